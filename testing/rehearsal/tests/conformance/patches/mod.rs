//! Tests what our patches guarantee. A patch's `patch.toml` names the test that fails without each of its hooks.
//!
//! The tests need the real binary, and are skipped if it lacks their patch. With `ASSUME_PATCHES=1` they run anyway,
//! which shows whether a release still needs the patch.

mod abandoned_writes;
mod access;
mod any_segment;
mod bounded_replays;
mod cluster_snapshots;
mod concurrent_clients;
mod crash_recovery;
mod deleted_metrics;
mod fence;
mod fenced_transfers;
mod filters;
mod first_replicas;
mod freezing;
mod fresh_reads;
mod frozen_segments;
mod full_disk;
mod grpc;
mod harmful_requests;
mod interrupted_entries;
mod interrupted_storage;
mod lost_proposals;
mod ordering;
mod peers;
mod quiet_backups;
mod raw_points;
mod refused_writes;
mod responsiveness;
mod slow_streams;
mod snapshot_content;
mod snapshot_files;
mod strace;
mod tap;
mod unindexed_filters;
mod unlocked_transfers;
mod waiting_writes;
mod whole_reads;

/// Generates a real-binary test for each `async fn(Lab)`, grouped by the patch that it needs.
macro_rules! proofs {
    ($($patch:literal: [$($name:ident),* $(,)?]),* $(,)?) => {
        mod real {
            $($(#[tokio::test]
            async fn $name() {
                match crate::subject::Lab::real(stringify!($name)).await {
                    Some(lab) if lab.has_patch($patch) => super::$name(lab).await,
                    Some(_) => eprintln!("skipped: this Qdrant does not have the patch {}", $patch),
                    None => {}
                }
            })*)*
        }
    };
}
use proofs;
