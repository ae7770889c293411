//! Damages the log's objects, and checks them.

use std::fs;

use planner::backup::write_log::upkeep::{QUARTER, quarter};
use planner::records::write_log::second;
use planner::time::Utc;

use super::Task;
use crate::backup::check_files::FileCheckSummary;
use crate::backup::throttle::ReadThrottle;
use crate::backup::write_log::check::check_log;
use crate::store::testing::files;

fn with_two_objects() -> Task {
    let mut task = Task::new();
    task.log("open-1", 1..3, 1);
    task.poll();
    task
}

async fn checked(task: &Task, first: Option<Utc>) -> FileCheckSummary {
    check_log(&task.store, first, &mut ReadThrottle::unlimited()).await
}

#[tokio::test]
async fn every_flipped_byte_and_every_cut_is_found() {
    let task = with_two_objects();
    let objects = files(&task.root.path().join("store/log"));
    let intact = checked(&task, None).await;
    assert_eq!((intact.intact_count, intact.corrupt.len()), (2, 0));
    for path in &objects {
        let whole = fs::read(path).unwrap();
        let replace = |bytes: &[u8]| {
            fs::remove_file(path).unwrap();
            fs::write(path, bytes).unwrap();
        };
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped[..], &whole[..at]] {
                replace(damaged);
                let found = checked(&task, None).await;
                let name = path.file_name().unwrap().to_str().unwrap();
                assert!(
                    matches!(&found.corrupt[..], [why] if why.contains(name)),
                    "{at}: {found:?}"
                );
            }
        }
        replace(&whole);
    }
    fs::rename(&objects[0], &objects[1]).unwrap();
    assert!(checked(&task, None).await.corrupt[0].contains("it belongs at"));
}

#[tokio::test]
async fn earlier_quarters_and_other_files_are_left_out() {
    let task = with_two_objects();
    let objects = files(&task.root.path().join("store/log"));
    fs::write(objects[0].with_file_name("notes.txt"), "no object").unwrap();
    let own = quarter(second(task.now));
    let found = checked(&task, Some(own)).await;
    assert_eq!((found.intact_count, found.corrupt.len()), (2, 0));
    assert_eq!(
        checked(&task, Some(own.plus(QUARTER))).await,
        FileCheckSummary::default()
    );
}
