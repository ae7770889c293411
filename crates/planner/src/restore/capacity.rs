//! Decides whether a manual restore fits on the tasks' disks.

use crate::names::CollectionName;
use crate::records::RestoreJob;
use crate::records::Usage;
use crate::records::backup::BackupManifest;
use crate::repair::peer_capacity::Headroom;
use crate::repair::shortage::DisplayBytes;

use super::request::Refusal;

/// Checks that the job's collections fit beside the existing data, even those that replace a collection at the end.
/// `disks` has an entry for every task that can hold a replica. An unmeasured disk takes everything.
///
/// Qdrant places the replicas. This assumes the best placement that a greedy choice finds, so a restore that passes can
/// still run out of room. It is then rolled back.
///
/// # Errors
/// [`Refusal::Conflict`] with the missing size.
pub fn check_capacity(
    job: &RestoreJob,
    manifest: &BackupManifest,
    disks: &[Option<Usage>],
) -> Result<(), Refusal> {
    let is_restored = |name: &CollectionName| {
        job.collections
            .values()
            .any(|target| target.name_in_backup == *name)
    };
    let mut shards = Vec::new();
    for entry in manifest
        .collections
        .iter()
        .filter(|it| is_restored(&it.name))
    {
        let replicas = entry
            .description
            .as_ref()
            .map_or(1, |it| it.replication_factor);
        shards.extend(entry.files.iter().map(|file| (file.bytes, replicas)));
    }
    shards.sort_unstable();
    let usable = |disk: Usage| {
        i128::from(disk.free_bytes())
            - i128::from(Headroom::Minimal.bytes_to_keep_free(disk.total_bytes, 0))
    };
    let mut tasks: Vec<_> = disks
        .iter()
        .map(|disk| (disk.map_or(i128::MAX, usable), 0_u64))
        .collect();
    for (bytes, replicas) in shards.into_iter().rev() {
        tasks.sort_unstable();
        for (left, added) in tasks.iter_mut().rev().take(replicas as usize) {
            *left -= i128::from(bytes);
            *added = added.saturating_add(bytes);
        }
    }
    let holders = tasks.into_iter().filter(|(_, added)| *added > 0);
    let Some((left, added)) = holders.min().filter(|(left, _)| *left < 0) else {
        return Ok(());
    };
    let missing = DisplayBytes(u64::try_from(-left).unwrap_or(u64::MAX));
    Err(Refusal::Conflict(format!(
        "the restore does not fit: a node gets {} from backup {} and is {missing} of disk space short, including a reserve of 5 %; delete data first, or use larger disks",
        DisplayBytes(added),
        job.backup
    )))
}
