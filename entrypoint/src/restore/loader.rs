//! Loads this task's replicas from a backup at the controller's request, and remembers the results.
//!
//! Qdrant finishes a snapshot recovery even if its caller disconnects. The task that holds the replica makes the call,
//! so the result survives a leader election, and a repeated request joins the running load instead of starting another.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::records::RestoreJob;
use planner::records::write_log::Origin;
use planner::restore::replicas::{
    self, ReplicaSnapshotLoad, SnapshotLoadState, SnapshotLoadsByShard,
};
use qdrant_api::{Client, Cluster, Recovery};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::backup::BackupStore;
use crate::backup::write_log::shipper::Shipper;
use crate::clock::timed_size;
use crate::config::Secret;
use crate::log::error_chain;
use crate::qdrant::other_qdrant::host_of_peer;
use crate::restore::downloader::Downloader;
use crate::restore::{lost_shards, serve_file};

pub(crate) const ROUTE: &str = "/v1/replica-loads";
/// The maximum time that a response is delayed while a load is running.
pub(super) const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a load is one minute, plus the time to read the file at this rate, plus the wait for a read slot.
const BYTES_PER_SECOND: u64 = 1 << 20;

/// Asks a task for the state of its replica loads for one collection, and optionally starts a load.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LoadRequest {
    /// The intended recipient, which is needed because IP addresses are reused.
    #[serde(rename = "peer")]
    pub recipient: PeerId,
    /// Qdrant's uuid of the collection.
    #[serde(rename = "uuid")]
    pub collection_uuid: String,
    /// A replica load to start before responding. Ignored if the shard already has a load that has not failed.
    #[serde(rename = "start")]
    pub load_to_start: Option<LoadReplicaCommand>,
    /// Delays the response while this shard is being loaded.
    #[serde(rename = "wait_for")]
    pub wait_for_shard: Option<ShardId>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LoadReplicaCommand {
    /// The Raft term of the controller that requests the load.
    #[serde(rename = "term")]
    pub controller_term: u64,
    pub collection: CollectionName,
    pub shard: ShardId,
    #[serde(flatten)]
    pub file: BackupFile,
    /// Set if the collection is live and has lost this shard: the job, as of the round that orders the load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_in: Option<RestoreJob>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BackupFile {
    /// Its path on the control port of the task that holds the replica.
    #[serde(rename = "file")]
    pub url_path: String,
    pub sha256: Option<String>,
    pub bytes: u64,
}

impl BackupFile {
    /// A path without the `/v1/` prefix could change the host of the URL to which Qdrant sends the API key.
    pub(super) fn check_path(&self) -> Result<()> {
        let path = &self.url_path;
        ensure!(
            path.starts_with("/v1/"),
            "{path:?} is not the path of a backup file"
        );
        Ok(())
    }

    pub(super) fn recovery(&self, control_port: SocketAddr, key: Option<&Secret>) -> Recovery {
        Recovery {
            location: format!("http://{control_port}{}", self.url_path),
            sha256: self.sha256.clone(),
            api_key: key.map(|key| key.expose().to_owned()),
        }
    }

    pub(super) fn timeout(&self) -> Duration {
        let seconds = 60 + timed_size(self.bytes) / BYTES_PER_SECOND;
        serve_file::READ_SLOT_TIMEOUT + Duration::from_secs(seconds)
    }
}

impl LoadReplicaCommand {
    /// Tells `qdrant` to replace its replica with the backup file that `control_port` serves.
    pub(super) async fn run(
        &self,
        qdrant: &Client,
        control_port: SocketAddr,
        key: Option<&Secret>,
    ) -> SnapshotLoadState {
        let (from, timeout) = (self.file.recovery(control_port, key), self.file.timeout());
        let recovery = qdrant.recover_shard(&self.collection.0, self.shard.0, &from, timeout);
        match recovery.await {
            Ok(()) => SnapshotLoadState::Loaded,
            Err(error) if error.code().is_some() => SnapshotLoadState::Failed(error_chain(&error)),
            // The connection to the local Qdrant ends only with its process, and no other collection can be begun instead.
            Err(error) if self.lost_in.is_some() && !error.is_timeout() => {
                SnapshotLoadState::Failed(error_chain(&error))
            }
            Err(error) => SnapshotLoadState::Unknown(error_chain(&error)),
        }
    }
}

/// This task's peer id and a collection's uuid. After a quarantine, the task rejoins empty and with a new peer id.
type LoadsKey = (PeerId, String);

#[derive(Clone)]
pub(crate) struct ReplicaLoader {
    qdrant: Client,
    control_port: u16,
    key: Option<Secret>,
    pub downloader: Downloader,
    shipper: Shipper,
    /// The store from which the control port serves the files.
    store: BackupStore,
    /// Entries are never removed, so that a delayed request cannot overwrite a loaded replica.
    loads: Arc<watch::Sender<BTreeMap<LoadsKey, SnapshotLoadsByShard>>>,
}

impl ReplicaLoader {
    pub(crate) fn new(
        qdrant: Client,
        control_port: u16,
        key: Option<Secret>,
        shipper: Shipper,
        store: BackupStore,
    ) -> Self {
        Self {
            downloader: Downloader::new(qdrant.clone(), control_port, key.clone()),
            qdrant,
            control_port,
            key,
            shipper,
            store,
            loads: Arc::default(),
        }
    }

    pub(crate) async fn handle(&self, request: LoadRequest) -> Result<SnapshotLoadsByShard> {
        let LoadRequest {
            recipient,
            collection_uuid,
            load_to_start,
            wait_for_shard,
        } = request;
        let key = (recipient, collection_uuid);
        if let Some(order) = load_to_start {
            self.start(key.clone(), order).await?;
        }
        let mut updates = self.loads.subscribe();
        let ended = updates.wait_for(|all| {
            let load = wait_for_shard.and_then(|shard| all.get(&key)?.get(&shard));
            load.is_none_or(|load| load.state != SnapshotLoadState::Running)
        });
        // After a timeout the response reports the load as running.
        drop(tokio::time::timeout(LONG_POLL_TIMEOUT, ended).await);
        Ok(self.loads.borrow().get(&key).cloned().unwrap_or_default())
    }

    async fn start(&self, key: LoadsKey, order: LoadReplicaCommand) -> Result<()> {
        order.file.check_path()?;
        let Cluster::Enabled(info) = self.qdrant.cluster().await? else {
            bail!("Qdrant is not in cluster mode");
        };
        replicas::may_load_snapshot_in_term(order.controller_term, info.raft.term)?;
        let control_port = SocketAddr::new(host_of_peer(&info, key.0)?, self.control_port);
        let is_new = self.loads.send_if_modified(|all| {
            let loads = all.entry(key.clone()).or_default();
            let state = loads.get(&order.shard).map(|load| &load.state);
            let is_new = matches!(state, None | Some(SnapshotLoadState::Failed(_)))
                || (order.lost_in.is_some() && state == Some(&SnapshotLoadState::Loaded));
            if is_new {
                let (snapshot_url_path, state) =
                    (order.file.url_path.clone(), SnapshotLoadState::Running);
                loads.insert(
                    order.shard,
                    ReplicaSnapshotLoad {
                        snapshot_url_path,
                        state,
                        failure: None,
                    },
                );
            }
            is_new
        });
        if is_new {
            let loader = self.clone();
            tokio::spawn(async move {
                let load = order.run(&loader.qdrant, control_port, loader.key.as_ref());
                let (state, failure) = match &order.lost_in {
                    Some(job) => {
                        lost_shards::load_if_vacant(
                            (&loader.qdrant, &loader.store),
                            job,
                            &order,
                            load,
                        )
                        .await
                    }
                    None => (load.await, None),
                };
                // A live shard may have taken writes by now. Its log goes on from that of the lost replicas instead.
                if state == SnapshotLoadState::Loaded
                    && order.lost_in.is_none()
                    && let Some((backup, index, ..)) = serve_file::parse_path(&order.file.url_path)
                {
                    let (shard, origin) =
                        ((key.1.clone(), order.shard), Origin::Backup(backup, index));
                    loader
                        .shipper
                        .note_loaded(&order.collection, shard, origin)
                        .await;
                }
                let snapshot_url_path = order.file.url_path;
                loader.loads.send_modify(|all| {
                    let loads = all.entry(key).or_default();
                    loads.insert(
                        order.shard,
                        ReplicaSnapshotLoad {
                            snapshot_url_path,
                            state,
                            failure,
                        },
                    );
                });
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::Router;
    use axum::http::StatusCode;
    use axum::routing::put;
    use tokio::sync::{Mutex, mpsc};

    use super::*;
    use crate::qdrant::standins::{Standins, result};

    /// A loader whose Qdrant is in Raft term 5. Each snapshot recovery returns the status code that the test sends.
    async fn loader() -> (ReplicaLoader, mpsc::Sender<StatusCode>, Arc<AtomicUsize>) {
        let (end, ends) = mpsc::channel(4);
        let (ends, calls) = (Arc::new(Mutex::new(ends)), Arc::new(AtomicUsize::new(0)));
        let counter = calls.clone();
        let recover = move || async move {
            counter.fetch_add(1, Ordering::Relaxed);
            let code: StatusCode = ends.lock().await.recv().await.unwrap();
            (code, result(true.into()))
        };
        let qdrant = Standins::start(1).await;
        for _ in qdrant.peers[0].consensus().term..5 {
            qdrant.peers[0].campaign();
        }
        let route = "/collections/c/shards/0/snapshots/recover";
        qdrant.replace_routes(1, Router::new().route(route, put(recover)));
        let nothing = Arc::new(crate::store::DirectoryStore::new("/nonexistent"));
        let store = BackupStore::new(nothing, LONG_POLL_TIMEOUT, crate::backup::OPEN);
        let loader = ReplicaLoader::new(qdrant.client, 6336, None, Shipper::default(), store);
        (loader, end, calls)
    }

    fn request(controller_term: u64, file: &str, wait: bool) -> LoadRequest {
        LoadRequest {
            recipient: PeerId(1),
            collection_uuid: "u".to_owned(),
            load_to_start: Some(LoadReplicaCommand {
                lost_in: None,
                controller_term,
                collection: CollectionName("c".to_owned()),
                shard: ShardId(0),
                file: BackupFile {
                    url_path: file.to_owned(),
                    sha256: None,
                    bytes: 1,
                },
            }),
            wait_for_shard: wait.then_some(ShardId(0)),
        }
    }

    async fn order(loader: &ReplicaLoader, term: u64, wait: bool) -> SnapshotLoadState {
        let mut loads = loader.handle(request(term, "/v1/f", wait)).await.unwrap();
        loads.remove(&ShardId(0)).unwrap().state
    }

    #[tokio::test]
    async fn a_repeated_order_starts_a_load_only_after_a_failure() {
        let (loader, end, calls) = loader().await;
        end.send(StatusCode::BAD_REQUEST).await.unwrap();
        assert_matches!(order(&loader, 5, true).await, SnapshotLoadState::Failed(_));
        assert_eq!(order(&loader, 5, false).await, SnapshotLoadState::Running);
        assert_eq!(order(&loader, 6, false).await, SnapshotLoadState::Running);
        end.send(StatusCode::OK).await.unwrap();
        assert_eq!(order(&loader, 6, true).await, SnapshotLoadState::Loaded);
        assert_eq!(order(&loader, 7, false).await, SnapshotLoadState::Loaded);
        assert_eq!(calls.load(Ordering::Relaxed), 2);
        let after_rejoining = LoadRequest {
            recipient: PeerId(2),
            load_to_start: None,
            ..request(7, "/v1/f", false)
        };
        assert!(loader.handle(after_rejoining).await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn an_order_of_a_former_controller_or_with_a_foreign_path_is_refused() {
        let (loader, _end, _) = loader().await;
        for (term, file, expected) in [
            (4, "/v1/f", "Raft term 4"),
            (5, "@127.0.0.1/", "not the path"),
        ] {
            let error = loader.handle(request(term, file, false)).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
        assert!(loader.loads.borrow().is_empty());
    }
}
