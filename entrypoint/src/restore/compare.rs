//! Checks that the loaded replicas of a collection are Active, have not moved, and hold the same number of points.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use planner::cluster::view::ClusterView;
use planner::restore::disaster_recovery::{self, PointCountCheck, ReplicaHolders};
use planner::restore::replicas;
use planner::restore::wait_reason::WaitReason;
use tokio::time::Instant;

use super::collection::{CollectionRestore, PLACEMENT_TIMEOUT};
use super::outcome::{StepError, StepResult, transient};
use crate::events;
use crate::qdrant::other_qdrant::rest_client_for_peer;

/// The timeout for an exact point count, which is slow because Qdrant collects the ids of all points.
const COUNT_TIMEOUT: Duration = Duration::from_secs(120);

/// Whether the replicas' point counts agree. Only a persistent mismatch discards the loaded data; after any other
/// failure the restore is resumed.
enum Counts {
    Match,
    Mismatch(String),
}

impl CollectionRestore<'_> {
    pub(super) async fn check_loaded_replicas(
        &self,
        holders: &ReplicaHolders,
        uuid: &str,
    ) -> StepResult<()> {
        let (name, began) = (self.source.target_name, Instant::now());
        loop {
            let compared = match self.read_cluster().await {
                // The next step resumes the collection once repair has replaced or moved the replicas.
                Ok(view) if self.has_other_holders(&view, holders) => {
                    return Err(WaitReason::HoldersChanged(name.clone()).into());
                }
                Ok(view) => {
                    // Do not wait here for a dead peer's removal, because this collection blocks it.
                    if self.uuid_to_resume.is_some() {
                        replicas::dead_peers_are_removed(&view)?;
                    }
                    tokio::select! {
                        biased;
                        // A dead holder's count would only time out, and its name may be closed meanwhile.
                        why = self.until_a_voter_dies() => return Err(why),
                        compared = self.compare_once(&view, holders, uuid) => compared,
                    }
                }
                Err(failed) => Err(failed),
            };
            let is_late = began.elapsed() > PLACEMENT_TIMEOUT;
            match compared {
                Ok(Counts::Match) => return Ok(()),
                Ok(Counts::Mismatch(why)) if is_late => {
                    return Err(self.mark_not_resumable(uuid, &why));
                }
                Ok(Counts::Mismatch(_)) => {}
                Err(StepError::Transient(_)) if !is_late => {}
                Err(failure) => return Err(failure),
            }
            self.context.wait_for_next_reconcile().await?;
        }
    }

    fn has_other_holders(&self, view: &ClusterView, holders: &ReplicaHolders) -> bool {
        let now = disaster_recovery::restored_replica_holders(
            view,
            self.source.target_name,
            self.source.manifest_entry,
        );
        replicas::is_any_replica_holder_lost(view, holders) || now.is_ok_and(|now| now != *holders)
    }

    async fn compare_once(
        &self,
        view: &ClusterView,
        holders: &ReplicaHolders,
        uuid: &str,
    ) -> StepResult<Counts> {
        let (context, name) = (self.context, self.source.target_name);
        disaster_recovery::restored_replica_holders(view, name, self.source.manifest_entry)?;
        if self.uuid_to_resume.is_some() {
            let reports = context.replica_load_states(view, uuid).await?;
            replicas::check_snapshot_loads_ended(view, &reports)?;
        }
        let info = &context.cluster_info().await?;
        for file in &self.source.manifest_entry.files {
            let counts = holders
                .get(&file.shard)
                .into_iter()
                .flatten()
                .map(|peer| async move {
                    let holder = rest_client_for_peer(&context.client, info, *peer)?
                        .with_timeout(COUNT_TIMEOUT);
                    let count =
                        holder.count_copy(&name.0, file.shard.0, !file.is_point_count_estimated());
                    StepResult::Ok((*peer, count.await.map_err(|error| transient(&error))?))
                });
            let counts: BTreeMap<_, _> = try_join_all(counts).await?.into_iter().collect();
            let shard = file.shard;
            match disaster_recovery::compare_point_counts(file, &counts) {
                Err(differ) => {
                    return Ok(Counts::Mismatch(format!(
                        "the replicas of shard {shard} differ: {differ}"
                    )));
                }
                Ok(PointCountCheck::WithinRecordedRange) => {}
                // Repair may have overwritten the loaded replicas with shard transfers from a replica that was still
                // empty.
                Ok(PointCountCheck::OutsideRecordedRange { restored: 0 })
                    if self.uuid_to_resume.is_some() =>
                {
                    return Ok(Counts::Mismatch(format!("shard {shard} is empty")));
                }
                Ok(PointCountCheck::OutsideRecordedRange { restored }) => tracing::warn!(
                    event = events::RESTORE_COUNTS,
                    "Restored {restored} points into shard {shard} of {name}; the original shard had {} points before \
                     the backup and {} after it",
                    file.points_before_snapshot.points,
                    file.points_after_snapshot.points
                ),
            }
        }
        // The counts are valid only if the collection was not replaced meanwhile.
        self.ensure_still_owns_collection(uuid).await?;
        Ok(Counts::Match)
    }
}
