//! The store does not take the log's objects.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use planner::records::write_log::Event;

use super::Task;
use crate::backup::write_log::entry::tag;
use crate::backup::write_log::object::{entries, read_block};
use crate::backup::write_log::read::Log;
use crate::backup::write_log::shipper::Shipper;

/// Only the log's directory is affected, as with a bucket policy for its prefix.
fn refuse_log(root: &Path) {
    fs::rename(root.join("store/log"), root.join("aside")).unwrap();
    fs::write(root.join("store/log"), "not a directory").unwrap();
}

fn accept_log(root: &Path) {
    fs::remove_file(root.join("store/log")).unwrap();
    fs::rename(root.join("aside"), root.join("store/log")).unwrap();
}

#[tokio::test]
async fn a_store_that_keeps_refusing_the_log_is_reported_until_it_takes_it() {
    let task = Task::new();
    task.log("open-1", 1..3, 1);
    let shipper = Shipper::default();
    let mut worker = shipper.attach(task.worker);
    let failure_later = || shipper.store_failure(Instant::now() + Duration::from_secs(15));
    assert_eq!(failure_later(), None);

    refuse_log(task.root.path());
    let before = Instant::now();
    assert!(worker.poll(task.now + 2000).is_err());
    assert_eq!(shipper.store_failure(before), None, "one failed attempt");
    let why = failure_later().unwrap();
    assert!(why.contains("store/log"), "{why}");

    accept_log(task.root.path());
    worker.poll(task.now + 4000).unwrap();
    assert_eq!(failure_later(), None);
}

/// The entries of a file in [`written_during_a_stall`], and the size of each.
const PER_FILE: u64 = 2;
const ENTRY_BYTES: usize = 100_000;

/// Fills `files` files while the store refuses the log. Like Qdrant, it deletes all but the newest closed one.
fn written_during_a_stall(files: u64, free: impl Fn(u64) -> u64) -> Task {
    let mut task = Task::new();
    refuse_log(task.root.path());
    for number in 1..=files {
        let first = (number - 1) * PER_FILE;
        let name = format!("open-{number}");
        task.log(&name, first + 1..=first + PER_FILE, ENTRY_BYTES);
        assert!(task.try_poll().is_err());
        task.close(&name, &format!("closed-{first}"));
        task.log(&format!("open-{}", number + 1), [], 0);
        if let Some(flushed) = first.checked_sub(PER_FILE) {
            fs::remove_file(task.wal(&format!("closed-{flushed}"))).unwrap();
        }
        task.worker.keeper.keep(free(number)).unwrap();
    }
    accept_log(task.root.path());
    task
}

/// How many of the task's deleted files this process has open.
fn deleted_files_in_use(task: &Task) -> usize {
    let descriptors = fs::read_dir("/proc/self/fd").unwrap();
    let paths = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    paths
        .filter(|path| path.starts_with(task.root.path()))
        .filter(|path| path.to_string_lossy().ends_with(" (deleted)"))
        .count()
}

/// The ticks of all entries in the store. A fold leaves out the last ones of a stream that no other continues.
async fn shipped(task: &Task) -> Vec<u64> {
    let log = Log::open(&task.store).await.unwrap().unwrap();
    let mut ticks = Vec::new();
    for quarter in task.store.quarters().await.unwrap() {
        for listed in task.store.objects(quarter).await.unwrap() {
            let key = listed.key.clone();
            let (body, header) = log.header(listed).await.unwrap().unwrap();
            for event in header.polls.iter().flat_map(|poll| &poll.events) {
                if let Event::Entries { block, .. } = event {
                    let content =
                        read_block(task.store.blocking(), &log.repository, (&key, body), *block);
                    let content = content.unwrap().unwrap();
                    ticks.extend(entries(&content).map(|entry| tag(entry).unwrap().1));
                }
            }
        }
    }
    ticks.sort_unstable();
    ticks
}

#[tokio::test]
async fn files_that_qdrant_deletes_during_a_stall_are_shipped_afterwards_and_released() {
    for files in 1..=6 {
        let mut task = written_during_a_stall(files, |_| u64::MAX);
        task.poll();
        assert_eq!(
            task.folded().await,
            ((1..=files * PER_FILE).collect(), false)
        );
        assert_eq!(deleted_files_in_use(&task), 0);
    }
}

#[tokio::test]
async fn a_replica_that_is_dropped_during_a_stall_is_read_to_its_last_closed_file() {
    let mut task = written_during_a_stall(4, |_| u64::MAX);
    fs::remove_dir_all(task.wal("")).unwrap();
    task.leave_to(8);
    task.poll();
    assert_eq!(shipped(&task).await, Vec::from_iter(1..=4 * PER_FILE));
}

#[tokio::test]
async fn the_kept_files_yield_to_a_disk_that_fills_up() {
    // With the four files that are kept by then, a quarter of the space holds two.
    let file_bytes = PER_FILE * ENTRY_BYTES as u64;
    let mut task = written_during_a_stall(
        6,
        |number| if number < 6 { u64::MAX } else { 6 * file_bytes },
    );
    assert_eq!(deleted_files_in_use(&task), 3, "the reader's own, and two");
    task.poll();
    assert_eq!(shipped(&task).await, [1, 2, 3, 4, 5, 6, 11, 12]);
    assert!(task.folded().await.1, "the gap needs a backup");
    assert_eq!(deleted_files_in_use(&task), 0);
}

#[tokio::test]
async fn a_kept_file_is_not_shipped_once_qdrant_has_taken_its_entries_back() {
    let mut task = written_during_a_stall(3, |_| u64::MAX);
    task.log("closed-6", 7..9, 1);
    task.worker.keeper.keep(u64::MAX).unwrap();
    fs::remove_file(task.wal("closed-6")).unwrap();
    task.worker.keeper.keep(u64::MAX).unwrap();
    fs::remove_dir_all(task.wal("")).unwrap();
    task.leave_to(8);
    task.poll();
    assert_eq!(shipped(&task).await, Vec::from_iter(1..=6));
}
