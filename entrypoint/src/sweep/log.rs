//! Ships the tasks' write logs on the simulated time. These calls meet no fault, and do not count as an operation's.

mod restore_point;

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::bail;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::cluster::Cluster;
use super::task::{CONFIG, task_id};
use crate::backup::BackupStore;
use crate::backup::write_log::shipper::{AttachedWorker, LocalQdrant, Worker};
use crate::clock;
use crate::store::DirectoryStore;

/// The tasks poll every second until this is dropped.
pub(super) struct Shipping {
    workers: Arc<Mutex<Vec<AttachedWorker>>>,
    _polls: AbortOnDropHandle<()>,
}

fn poll(workers: &Mutex<Vec<AttachedWorker>>) {
    let now = clock::now().as_millisecond().try_into().unwrap();
    for worker in workers.lock().unwrap().iter_mut() {
        worker.poll(now).unwrap();
    }
}

impl Shipping {
    /// Brings the store up to the present. The second poll writes what the first has held back.
    pub(super) fn catch_up(&self) {
        poll(&self.workers);
        poll(&self.workers);
    }
}

impl Cluster {
    pub(super) fn ship_log(&self, root: &Path) -> Shipping {
        let mut workers = Vec::new();
        for task in &self.tasks {
            let local = LocalQdrant {
                task: task_id(task.number),
                storage: task.storage.clone(),
                client: self.client_of(task.number),
                qdrant_version: "1.19.0".to_owned(),
            };
            let store = Arc::new(DirectoryStore::new(root.join("store")));
            let store = BackupStore::from_config(&CONFIG, store);
            let clocks = Box::new(|_: &_, _| bail!("each log is whole, or was noted as loaded"));
            let mut worker = Worker::new(local, store, clocks);
            worker.generation = Some(self.generation.clone());
            workers.push(task.shipper.attach(worker));
        }
        let workers = Arc::new(Mutex::new(workers));
        let polled = Arc::clone(&workers);
        let polls = tokio::spawn(async move {
            loop {
                sleep(Duration::from_secs(1)).await;
                poll(&polled);
            }
        });
        let shipping = Shipping {
            workers,
            _polls: AbortOnDropHandle::new(polls),
        };
        shipping.catch_up();
        shipping
    }
}
