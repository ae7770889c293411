//! Loads every replica of a collection from a backup, through the tasks that hold them.

use std::collections::BTreeMap;

use anyhow::{Context, Result, anyhow, ensure};
use futures::future::join_all;
use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::records::backup::ManifestSnapshotEntry;
use planner::restore::disaster_recovery::ReplicaHolders;
use planner::restore::replicas::{self, SnapshotLoadState, SnapshotLoadsByShard};
use planner::restore::wait_reason::WaitReason;
use qdrant_api::ClusterInfo;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::collection::CollectionRestore;
use super::context::RestoreContext;
use super::loader::{self, LoadReplicaCommand, LoadRequest};
use super::outcome::{StepError, StepResult, is_out_of_capacity};
use super::retry::{TRANSIENT_RETRY_PERIOD, retry_briefly};
use crate::qdrant::other_qdrant::host_of_peer;

/// How many times Qdrant may fail to load a replica before the backup file is checked for corruption.
const TRIES: u32 = 3;
const MAX_RESPONSE_BYTES: usize = 4 << 20;

impl RestoreContext {
    /// Sends `request` to the peer's replica loader.
    async fn request_loads(
        &self,
        info: &ClusterInfo,
        request: &LoadRequest,
    ) -> Result<SnapshotLoadsByShard> {
        self.call_holder(info, request.recipient, loader::ROUTE, request)
            .await
    }

    pub(super) async fn call_holder<T: DeserializeOwned>(
        &self,
        info: &ClusterInfo,
        peer: PeerId,
        route: &str,
        request: &(impl Serialize + Sync),
    ) -> Result<T> {
        let (host, body) = (host_of_peer(info, peer)?, serde_json::to_vec(request)?);
        let response = self.prober.post(
            host,
            route,
            body,
            loader::LONG_POLL_TIMEOUT + TRANSIENT_RETRY_PERIOD,
        );
        let response = response
            .await
            .with_context(|| format!("peer {peer} is unreachable"))?;
        let code = response.code();
        let body = response.whole(MAX_RESPONSE_BYTES).await?;
        let body = body.with_context(|| format!("the response of peer {peer} is too large"))?;
        let text = String::from_utf8_lossy(&body);
        ensure!(
            code == 200,
            "peer {peer} returns HTTP {code}: {}",
            text.trim()
        );
        Ok(serde_json::from_slice(&body)?)
    }

    async fn loads_on(
        &self,
        info: &ClusterInfo,
        recipient: PeerId,
        uuid: &str,
    ) -> Result<SnapshotLoadsByShard> {
        let request = LoadRequest {
            recipient,
            collection_uuid: uuid.to_owned(),
            load_to_start: None,
            wait_for_shard: None,
        };
        self.request_loads(info, &request).await
    }

    /// The state of the collection's replica loads on each peer that responds.
    pub(super) async fn replica_load_states(
        &self,
        view: &ClusterView,
        uuid: &str,
    ) -> StepResult<BTreeMap<PeerId, SnapshotLoadsByShard>> {
        let peers: Vec<_> = view
            .peers
            .keys()
            .copied()
            .filter(|peer| !view.is_dead(*peer))
            .collect();
        let info = self.cluster_info().await?;
        let responses = join_all(peers.iter().map(|peer| self.loads_on(&info, *peer, uuid))).await;
        let mut reports = BTreeMap::new();
        for (peer, response) in peers.into_iter().zip(responses) {
            match response {
                Ok(loads) => drop(reports.insert(peer, loads)),
                Err(error) => {
                    tracing::debug!(
                        "Cannot read the shard restore status from peer {peer}: {error:#}"
                    )
                }
            }
        }
        Ok(reports)
    }
}

impl CollectionRestore<'_> {
    /// Loads the replicas that are not loaded yet. All replicas of a shard get the same file.
    pub(super) async fn load_replicas(
        &self,
        holders: &ReplicaHolders,
        uuid: &str,
    ) -> StepResult<()> {
        let (context, info) = (self.context, self.context.cluster_info().await?);
        let mut reports = BTreeMap::new();
        for peer in holders.values().flatten() {
            if !reports.contains_key(peer) {
                let loads =
                    retry_briefly(|| async { Ok(context.loads_on(&info, *peer, uuid).await?) });
                reports.insert(*peer, loads.await?);
            }
        }
        let mut pending = Vec::new();
        for file in &self.source.manifest_entry.files {
            let peers = holders.get(&file.shard).into_iter().flatten();
            for peer in peers.clone() {
                let load = reports.get(peer).and_then(|loads| loads.get(&file.shard));
                if load.is_none_or(|load| load.state != SnapshotLoadState::Loaded) {
                    pending.push((file, *peer));
                    self.batch
                        .progress
                        .add_replica_to_total_bytes(file.bytes, peers.clone().count());
                }
            }
        }
        let loads = pending
            .iter()
            .map(|(file, peer)| self.load(&info, file, *peer, uuid));
        let states = tokio::select! {
            biased;
            // The holders finish their running loads, and the next step resumes the collection, as after an election.
            why = self.until_a_voter_dies() => return Err(why),
            states = join_all(loads) => states,
        };
        for ((file, peer), state) in pending.iter().zip(states) {
            let (shard, name) = (file.shard, self.source.target_name);
            let explain = |why| WaitReason::LoadFailed {
                name: name.clone(),
                shard,
                peer: *peer,
                why,
            };
            let (manifest, entry) = self.source.origin(file);
            let why = match state {
                Ok(SnapshotLoadState::Loaded) => continue,
                Ok(SnapshotLoadState::Failed(why)) if is_out_of_capacity(&why) => {
                    return Err(StepError::NoCapacity(explain(why).to_string()));
                }
                // The write log may hold what has crashed the cluster.
                Ok(SnapshotLoadState::Failed(why) | SnapshotLoadState::Unknown(why))
                    if file.is_folded() =>
                {
                    // Qdrant leaves the replica unusable.
                    context.mark_not_resumable(uuid);
                    // An outage of the store looks the same.
                    context.verify_file(manifest, entry, file).await?;
                    return Err(StepError::BackupCorrupt(
                        manifest.backup,
                        explain(why).to_string(),
                    ));
                }
                Ok(SnapshotLoadState::Failed(why)) => {
                    // Qdrant returns the same error for a corrupt file and for a failed download.
                    context.verify_file(manifest, entry, file).await?;
                    why
                }
                Ok(SnapshotLoadState::Unknown(why)) => why,
                Ok(SnapshotLoadState::Running) => "the shard is still being loaded".to_owned(),
                Err(failed) => failed.into_message(),
            };
            return Err(explain(why).into());
        }
        Ok(())
    }

    /// Returns once the loads must make way for repair to remove a dead voter.
    pub(super) async fn until_a_voter_dies(&self) -> StepError {
        loop {
            let now = self.context.dead_voters();
            if let Err(why) = replicas::may_keep_loading(&self.batch.dead_voters_at_start, &now) {
                return why.into();
            }
            if let Err(stopped) = self.context.wait_for_next_reconcile().await {
                return stopped;
            }
        }
    }

    async fn load(
        &self,
        info: &ClusterInfo,
        file: &ManifestSnapshotEntry,
        peer: PeerId,
        uuid: &str,
    ) -> StepResult<SnapshotLoadState> {
        let context = self.context;
        let slots = self.batch.replica_load_slots(peer);
        let _slot = slots
            .acquire()
            .await
            .context("an earlier request to this node failed")?;
        let order = LoadReplicaCommand {
            controller_term: self.record_at_step_start.term,
            collection: self.source.target_name.clone(),
            shard: file.shard,
            file: self.source.backup_file(context, file),
            lost_in: None,
        };
        let mut tries = 0;
        loop {
            // A controller that was frozen must not overwrite what its successor has finished.
            self.ensure_still_owns_collection(uuid).await?;
            let state = context.load_through_holder(info, peer, uuid, &order).await;
            // On an error, fail this peer's queued loads too, so that repair can replace the peer sooner.
            let state = state.inspect_err(|_| slots.close())?;
            tries += 1;
            match state {
                SnapshotLoadState::Failed(why) if tries < TRIES && !is_out_of_capacity(&why) => {
                    tracing::debug!(
                        "Retrying shard {} of {}: {why}",
                        file.shard,
                        order.collection
                    );
                }
                state => return Ok(state),
            }
        }
    }
}

impl RestoreContext {
    /// Asks the peer to load its replica, and polls until the load ends.
    pub(super) async fn load_through_holder(
        &self,
        info: &ClusterInfo,
        recipient: PeerId,
        uuid: &str,
        order: &LoadReplicaCommand,
    ) -> StepResult<SnapshotLoadState> {
        let mut request = LoadRequest {
            recipient,
            collection_uuid: uuid.to_owned(),
            load_to_start: Some(order.clone()),
            wait_for_shard: Some(order.shard),
        };
        loop {
            let poll = || async { Ok(self.request_loads(info, &request).await?) };
            let load = retry_briefly(poll).await?.remove(&order.shard);
            match load.filter(|load| load.snapshot_url_path == order.file.url_path) {
                Some(load) if load.state == SnapshotLoadState::Running => {
                    request.load_to_start = None
                }
                Some(load) => return Ok(load.state),
                None => {
                    return Err(anyhow!(
                        "the node does not report a restore status for {}",
                        order.file.url_path
                    )
                    .into());
                }
            }
        }
    }
}
