//! Tests when a manual restore is refused for lack of disk space.

use planner::ids::Token;
use planner::records::Usage;
use planner::records::backup::ManifestSnapshotEntry;
use planner::records::{FORMAT, RestoreJob, RestoreJobState};
use planner::restore::capacity::check_capacity;
use planner::restore::request::{ExistingCollections, RestoreRequest, plan_job_collections};

use crate::backup::sample;

const MIB: u64 = 1 << 20;

/// Restores shards of these sizes onto disks of 1,000 MiB with this much free, and returns the refusal.
fn refusal(shards: &[u64], replicas: u32, free: &[Option<u64>]) -> Option<String> {
    let mut manifest = sample::manifest();
    let entry = &mut manifest.collections[0];
    let file = |size: &u64| ManifestSnapshotEntry {
        bytes: size * MIB,
        ..entry.files[0].clone()
    };
    entry.files = shards.iter().map(file).collect();
    entry.description.as_mut().unwrap().replication_factor = replicas;
    let request = RestoreRequest {
        collection: Some(entry.name.clone()),
        ..RestoreRequest::default()
    };
    let job = RestoreJob {
        format: FORMAT,
        token: Token("job".to_owned()),
        requested_by: "on call".to_owned(),
        requested_at: manifest.ended,
        backup: manifest.backup,
        source_store: None,
        collections: plan_job_collections(&request, &manifest, &ExistingCollections::default())
            .unwrap(),
        times_found_corrupt: 0,
        state: RestoreJobState::Running,
        closed: Default::default(),
        keeps_names: false,
        undo_backup: None,
        until: None,
        lost_shards: None,
        further_losses: Default::default(),
        put_back: None,
    };
    let disk = |free| Usage {
        used_bytes: (1000 - free) * MIB,
        total_bytes: 1000 * MIB,
    };
    let disks: Vec<_> = free.iter().map(|free| free.map(disk)).collect();
    let refused = check_capacity(&job, &manifest, &disks).err()?;
    Some(refused.message().to_owned())
}

#[test]
fn a_restore_must_leave_the_reserve_on_every_task_that_gets_a_replica() {
    assert_eq!(refusal(&[190], 3, &[Some(240); 3]), None);
    let why = refusal(&[190], 3, &[Some(900), Some(174), Some(900)]).unwrap();
    assert!(
        why.contains("gets 190 MiB") && why.contains("is 66 MiB of disk space short"),
        "{why}"
    );
}

#[test]
fn shards_add_up_on_a_task_unless_there_are_enough_tasks() {
    assert!(refusal(&[100, 100], 3, &[Some(200); 3]).is_some());
    assert_eq!(refusal(&[100, 100], 3, &[Some(200); 6]), None);
}

#[test]
fn a_task_that_needs_no_replica_or_is_unmeasured_blocks_nothing() {
    assert_eq!(refusal(&[100], 2, &[Some(0), Some(200), None]), None);
    assert_eq!(refusal(&[100], 3, &[Some(200)]), None);
}
