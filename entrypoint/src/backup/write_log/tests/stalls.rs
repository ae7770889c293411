//! The store does not take the log's objects.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use super::Task;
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
    assert!(why.contains("log/"), "{why}");

    accept_log(task.root.path());
    worker.poll(task.now + 4000).unwrap();
    assert_eq!(failure_later(), None);
}
