//! Measures how much disk and memory this task can spare for the temporary Qdrant of a test restore.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use planner::verify::capacity::test_restore_disk_limit;

use super::scratch_folder::ScratchFolder;
use crate::platform::vitals::{Cgroup, ProcessUsage};

/// The interval at which the memory use of the temporary Qdrant is sampled.
const SAMPLE: Duration = Duration::from_millis(50);

/// The disk space that a test restore may use on this task now.
pub(crate) fn test_restore_room(scratch_folder: &ScratchFolder) -> Result<u64> {
    Ok(test_restore_disk_limit(
        scratch_folder.free_disk_bytes()?,
        free_memory()?,
    ))
}

pub(super) fn free_memory() -> Result<u64> {
    let cgroup = Cgroup::find(Path::new("/"));
    cgroup
        .free_memory()
        .context("cannot read the amount of free memory")
}

/// Waits until the process uses more than `limit` bytes of anonymous memory. Memory-mapped files do not count, because
/// the kernel can reclaim their pages.
///
/// # Errors
/// The process's memory use cannot be read, for example because it has exited.
pub(super) async fn wait_until_memory_exceeds(pid: u32, limit: u64) -> Result<()> {
    let mut samples = tokio::time::interval(SAMPLE);
    samples.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        samples.tick().await;
        let used =
            ProcessUsage::observe(pid.into()).and_then(|process| process.anonymous_memory_bytes);
        let used = used.context(
            "the temporary Qdrant used for test restores has exited, or its memory usage cannot be \
            read",
        )?;
        if used > limit {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_process_is_watched_until_it_exceeds_its_limit() {
        let us = std::process::id();
        wait_until_memory_exceeds(us, 1).await.unwrap();
        let within = tokio::time::timeout(SAMPLE * 3, wait_until_memory_exceeds(us, u64::MAX));
        assert!(within.await.is_err());
        assert!(wait_until_memory_exceeds(u32::MAX, u64::MAX).await.is_err());
    }
}
