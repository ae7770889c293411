//! Measures how much disk and memory this task can spare for the temporary Qdrant of a test restore.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use planner::verify::capacity::test_restore_disk_limit;

use super::scratch_folder::ScratchFolder;
use crate::platform::vitals::ProcessUsage;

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
    memory(Path::new("/")).context("cannot read the amount of free memory")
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

/// The available memory: the lower of what the host has and what the cgroup still allows. In a container, the cgroup's
/// files are at the root of its mount.
fn memory(root: &Path) -> Option<u64> {
    let text = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let available = text.lines().find_map(|line| {
        let kilobytes = line.strip_prefix("MemAvailable:")?.trim();
        kilobytes.strip_suffix("kB")?.trim().parse::<u64>().ok()
    })?;
    let machine = available.saturating_mul(1024);
    let cgroup = root.join("sys/fs/cgroup");
    let files = [
        ("memory.max", "memory.current", "memory.stat"),
        (
            "memory/memory.limit_in_bytes",
            "memory/memory.usage_in_bytes",
            "memory/memory.stat",
        ),
    ];
    let limits = files.into_iter().filter_map(|(limit, used, stat)| {
        let number = |file: &str| {
            let text = fs::read_to_string(cgroup.join(file)).ok()?;
            text.trim().parse::<u64>().ok()
        };
        // The value "max" means no limit, and fails to parse.
        let (limit, used) = (number(limit)?, number(used)?);
        // The usage includes inactive page cache, which the kernel reclaims first.
        let cached = fs::read_to_string(cgroup.join(stat)).ok()?;
        let cached = cached
            .lines()
            .find_map(|line| line.strip_prefix("inactive_file ")?.trim().parse().ok());
        Some(limit.saturating_sub(used.saturating_sub(cached.unwrap_or(0))))
    });
    Some(limits.min().unwrap_or(machine).min(machine))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn root(files: &[(&str, &str)]) -> TempDir {
        let dir = TempDir::new().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        dir
    }

    const MEMINFO: (&str, &str) = (
        "proc/meminfo",
        "MemTotal: 8000 kB\nMemAvailable:    4000 kB\n",
    );

    #[tokio::test]
    async fn a_process_is_watched_until_it_exceeds_its_limit() {
        let us = std::process::id();
        wait_until_memory_exceeds(us, 1).await.unwrap();
        let within = tokio::time::timeout(SAMPLE * 3, wait_until_memory_exceeds(us, u64::MAX));
        assert!(within.await.is_err());
        assert!(wait_until_memory_exceeds(u32::MAX, u64::MAX).await.is_err());
    }

    #[test]
    fn available_memory_is_the_minimum_of_host_and_cgroup() {
        assert_eq!(memory(root(&[]).path()), None);
        assert_eq!(memory(root(&[MEMINFO]).path()), Some(4_096_000));
        let limit = |max| {
            root(&[
                MEMINFO,
                ("sys/fs/cgroup/memory.max", max),
                ("sys/fs/cgroup/memory.current", "900000\n"),
                (
                    "sys/fs/cgroup/memory.stat",
                    "anon 1\ninactive_file 400000\n",
                ),
            ])
        };
        assert_eq!(memory(limit("1000000\n").path()), Some(500_000));
        assert_eq!(memory(limit("max\n").path()), Some(4_096_000));
        assert_eq!(memory(limit("300000\n").path()), Some(0));
    }
}
