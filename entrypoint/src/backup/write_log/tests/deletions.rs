//! The list of a collection's deletions.

use std::fs;
use std::time::Duration;

use planner::names::CollectionName;
use planner::records::write_log::second;
use planner::time::Utc;
use serde_json::json;
use tokio::time::Instant;

use super::{Task, entry, files};
use crate::backup::write_log::deletions::{DeletionList, list};
use crate::backup::write_log::entry::encode;
use crate::backup::write_log::wal::WalFile;

/// Deletes this many IDs, or by a filter.
fn deletion(tick: u64, ids: Option<usize>) -> Vec<u8> {
    let mut entry = minicbor::Encoder::new(Vec::new());
    entry.map(2).unwrap();
    match ids {
        Some(count) => {
            entry.str("delete_points").unwrap().map(1).unwrap();
            entry
                .str("ids")
                .unwrap()
                .encode(vec![7_u64; count])
                .unwrap()
        }
        None => entry
            .str("delete_points_by_filter")
            .unwrap()
            .map(0)
            .unwrap(),
    };
    entry.str("clock_tag").unwrap();
    let tag = json!({"peer_id": 9, "clock_id": 2, "clock_tick": tick});
    [entry.into_writer(), encode(&tag).unwrap()].concat()
}

/// Rewrites the replica's log, and polls one second after the last time. Returns that second.
fn ship(task: &mut Task, entries: &[Vec<u8>]) -> Utc {
    let mut file = WalFile::new();
    entries.iter().for_each(|it| file.append(it));
    file.bytes.extend([0; 64]);
    fs::write(task.wal("open-1"), file.bytes).unwrap();
    task.now -= 1000;
    task.poll();
    second(task.now)
}

async fn search(task: &Task, name: &str, until: Utc) -> DeletionList {
    let (names, deadline) = (
        [CollectionName(name.to_owned())],
        Instant::now() + Duration::from_secs(60),
    );
    list(&task.store, &names, until, deadline).await.unwrap()
}

async fn search_all(task: &mut Task) -> DeletionList {
    task.poll();
    search(task, "notes", second(task.now)).await
}

fn rows(list: &DeletionList) -> Vec<(&str, Utc)> {
    Vec::from_iter(
        list.deletions
            .iter()
            .map(|it| (it.text.as_str(), it.restore_to)),
    )
}

#[tokio::test]
async fn a_deletion_counts_once_and_is_dated_by_the_first_replica_that_has_it() {
    let mut fast = Task::new();
    let mut slow = Task::of_peer(8, tempfile::tempdir().unwrap(), fast.store.clone());
    let log = [
        entry(1, 9),
        deletion(2, Some(100)),
        deletion(3, Some(0)),
        deletion(4, None),
    ];
    let first = ship(&mut fast, &log[..2]);
    ship(&mut slow, &log[..1]);
    for count in 2..=4 {
        ship(&mut fast, &log[..count]);
        ship(&mut slow, &log[..count]);
    }
    let last = second(fast.now);
    let expected = [
        ("Deleted points by a filter, count unknown", last),
        ("Deleted 100 points", first),
    ];
    let all = search_all(&mut fast).await;
    assert_eq!((rows(&all), all.cut_short), (expected.to_vec(), false));
    assert_eq!(rows(&search(&fast, "notes", last).await), expected[1..]);
    assert!(all.notes.concat().contains("begins within the 15 minutes"));
    let earlier = search(&fast, "notes", all.since).await;
    assert!(earlier.notes.concat().contains("does not cover"));
    assert!(search(&fast, "other", all.until).await.deletions.is_empty());
}

#[tokio::test]
async fn a_new_stream_does_not_repeat_the_deletions_of_an_earlier_quarter() {
    let mut task = Task::new();
    let log = [deletion(1, Some(3)), entry(2, 9)];
    let time = ship(&mut task, &log);
    task.now += 900_000;
    task.poll();
    // A truncated log is shipped again from its beginning.
    ship(&mut task, &[log[0].clone(), entry(3, 9), entry(4, 9)]);
    let all = search_all(&mut task).await;
    assert_eq!(rows(&all), [("Deleted 3 points", time)]);
}

#[tokio::test]
async fn many_small_deletions_do_not_hide_a_large_one() {
    let (mut task, mut log) = (Task::new(), Vec::new());
    for tick in 1..=60 {
        log.push(deletion(tick, Some(if tick == 1 { 500 } else { 1 })));
        ship(&mut task, &log);
    }
    let all = search_all(&mut task).await;
    assert_eq!((all.deletions.len(), all.deletions[49].points), (50, 500));
    assert_eq!(
        all.notes[0],
        "Only the 50 largest of 60 deletions are listed."
    );
    assert!(all.notes.last().unwrap().contains("the start of a second"));
}

#[tokio::test]
async fn a_corrupt_block_and_a_passed_deadline_are_reported() {
    let mut task = Task::new();
    let log = task.root.path().join("store/log");
    let intact = files(&log);
    ship(&mut task, &[deletion(1, Some(3))]);
    task.poll();
    for path in files(&log).iter().filter(|it| !intact.contains(it)) {
        let bytes = fs::read(path).unwrap();
        fs::remove_file(path).unwrap();
        fs::write(path, &bytes[..bytes.len() - 1]).unwrap();
    }
    let all = search_all(&mut task).await;
    assert!(
        all.deletions.is_empty() && all.notes[0].contains("may be incomplete"),
        "{all:?}"
    );

    let late = list(
        &task.store,
        &[],
        all.until,
        Instant::now() - Duration::from_secs(1),
    )
    .await
    .unwrap();
    assert_eq!((late.cut_short, late.since), (true, all.until));
    assert!(late.notes[0].contains("ran out of time"), "{late:?}");
}
