//! Reads peers, collections, replicas and transfers from the local Qdrant. The number of requests does not grow with
//! the number of nodes, and no request waits for a dead node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use planner::cluster::liveness::{DeathUnconfirmedReason, Liveness};
use planner::cluster::view::CollectionOperation;
use planner::cluster::view::{
    ClusterView, Collection, Peer, Replica, ReplicaState, ServiceView, Shard, Transfer,
};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId, ShardRef};
use planner::observed::Observed;
use planner::records::NodeDetails;
use qdrant_api::{Client, Cluster, ClusterInfo, CollectionCluster, CollectionParams, PeerUri};

use super::committed_state::{Collections, CommittedState};
use super::settled_collections;
use super::timers::{TimerUpdate, Timers};
use super::transfer_progress::{self, QueryablePeers};
use super::unchanged_cluster::CollectionReusePredicate;
use crate::log::unknown_on_error;
use crate::qdrant::metadata::{self, MetadataError};
use crate::runtime::leader::LeaderContext;
use crate::runtime::pause;

/// The number of collections that are read concurrently.
const AT_ONCE: usize = 8;

/// Why the cluster's state could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterReadError {
    #[error("cannot read the cluster state from the local Qdrant")]
    Qdrant(#[from] Box<qdrant_api::Error>),
    /// The controller's records in the cluster metadata, which planning requires, are unavailable.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The reconcile loop has not updated the leader context recently.
    #[error("node information is stale ({0:?} old)")]
    StaleLeaderContext(Duration),
    #[error("the local Qdrant is not the Raft leader")]
    NotLeader,
}

/// Reads the cluster's state, and returns the view and the updated timers. `step` is the time since the read that
/// produced `timers`. Does not check whether Raft can commit.
pub(crate) async fn read_cluster(
    client: &Client,
    context: &LeaderContext,
    timers: &Timers,
    step: Duration,
) -> Result<(ClusterView, Timers), ClusterReadError> {
    read_cluster_reusing(client, context, timers, step, &|_, _| false).await
}

/// Like [`read_cluster`], but collections for which `reuse` holds are taken from the last read.
pub(crate) async fn read_cluster_reusing(
    client: &Client,
    context: &LeaderContext,
    timers: &Timers,
    step: Duration,
    reuse: &CollectionReusePredicate<'_>,
) -> Result<(ClusterView, Timers), ClusterReadError> {
    let peer_status_age = context.observed_at.elapsed();
    if peer_status_age > context.fresh_for {
        return Err(ClusterReadError::StaleLeaderContext(peer_status_age));
    }
    let info = match client.cluster().await.map_err(Box::new)? {
        Cluster::Enabled(info) if info.leads_itself() => info,
        _ => return Err(ClusterReadError::NotLeader),
    };
    let mut running = timers.begin_update(step);
    let committed = match timers.cluster_cache.cached_if_unchanged(&info, step) {
        Some(committed) => {
            running.advance_unchanged();
            committed
        }
        None => {
            let unasked = timers.cluster_cache.reusable_collections(reuse);
            Arc::new(request(client, &info, context, &mut running, unasked).await?)
        }
    };
    let local_peer = PeerId(info.peer_id);
    let unseen = |(id, uri): (&u64, &PeerUri)| (PeerId(*id), unseen(uri.address().unwrap_or("")));
    let peers = info.peers.iter().map(unseen).collect();
    let cluster_identity = committed.cluster_identity.as_ref();
    let mut view = ClusterView {
        local_peer,
        can_commit: Observed::Unknown("not checked yet".to_owned()),
        paused: committed.paused.clone(),
        desired_tasks: Some(context.desired_tasks),
        peers,
        peer_status_age,
        collections: committed.collections.clone(),
        lost_shards: BTreeSet::new(),
        service: ServiceView {
            desired_revision: context.desired_revision.clone(),
            primary_deployment_id: context.primary_deployment_id.clone(),
            is_desired_count_from_ecs: context.is_desired_state_from_ecs,
            ecs_cannot_start_task: context.is_at_ecs_task_limit,
            is_restoring: context.may_be_restoring,
            silent_peers: context.silent_peers.clone(),
            reached_initial_size: cluster_identity
                .is_some_and(|cluster_identity| cluster_identity.reached_initial_size),
            quorum_recovery_survivors: cluster_identity
                .map(|cluster_identity| cluster_identity.quorum_loss_survivors.clone())
                .unwrap_or_default(),
            collections_with_cached_factor: committed.collections_with_cached_params.clone(),
            ..ServiceView::default()
        },
    };
    match &committed.admission_and_drain {
        Observed::Known(orders) => view.service.admission_and_drain.clone_from(orders),
        Observed::Unknown(why) => view.service.admission_and_drain_error = Some(why.clone()),
    }
    add_peers(&mut view, context);
    for peer in unlisted_peers(&view) {
        let lasted = running.outside_raft_for(peer);
        view.service
            .replica_holders_outside_raft
            .insert(peer, lasted);
    }
    let losses = committed
        .lost_shards
        .iter()
        .filter(|shard| still_lost(&view, shard));
    view.lost_shards = losses.cloned().collect();
    let mut after = running.finish();
    after.cluster_cache = timers.cluster_cache.after_read(&info, step, committed);
    Ok((view, after))
}

async fn request(
    client: &Client,
    info: &ClusterInfo,
    context: &LeaderContext,
    timers: &mut TimerUpdate<'_>,
    unasked: Collections,
) -> Result<CommittedState, ClusterReadError> {
    let lost_shards = BTreeSet::from_iter(metadata::LOST_SHARDS.read_or_default(client).await?);
    let collections = match client.collections().await {
        Ok(names) => {
            let sources = Some(QueryablePeers::from_reachable_peers(client, info, context));
            let all = collections(client, names, unasked, sources, &lost_shards, timers);
            Observed::Known(all.await)
        }
        Err(error) => Observed::Unknown(crate::log::error_chain(&error)),
    };
    Ok(CommittedState {
        collections,
        lost_shards,
        paused: pause::read(client).await?,
        admission_and_drain: unknown_on_error(
            metadata::ADMISSION_AND_DRAIN.read_or_default(client).await,
        ),
        cluster_identity: metadata::CLUSTER_IDENTITY.read(client).await?,
        collections_with_cached_params: std::mem::take(&mut timers.collections_with_cached_params),
    })
}

/// Adds the reconcile loop's observations of peers and waiting tasks to `view`. Peers that the loop has not observed
/// are left unchanged.
pub(crate) fn add_peers(view: &mut ClusterView, context: &LeaderContext) {
    for (id, peer) in &mut view.peers {
        if let Some(seen) = context.other_peers.get(id) {
            *peer = seen.clone();
        }
    }
    view.peers
        .insert(view.local_peer, context.local_peer.clone());
    if let Some(leaving) = &view.service.admission_and_drain.drain
        && let Some(peer) = view.peers.get_mut(&leaving.peer)
    {
        peer.draining = true;
    }
    view.treat_unloaded_as_inactive();
    view.service
        .non_member_tasks
        .clone_from(&context.waiting_tasks);
    view.peer_status_age = context.observed_at.elapsed();
}

/// Reads the replicas of all collections from the local Qdrant, without timers or caching.
pub(crate) async fn read_replicas(client: &Client) -> Observed<Collections> {
    let timers = Timers::default();
    match client.collections().await {
        Ok(names) => {
            let mut running = timers.begin_update(Duration::ZERO);
            let none = BTreeSet::new();
            Observed::Known(
                collections(client, names, Collections::new(), None, &none, &mut running).await,
            )
        }
        Err(error) => Observed::Unknown(crate::log::error_chain(&error)),
    }
}

/// Returns the peers that replicas or transfers refer to but that Raft does not list.
fn unlisted_peers(view: &ClusterView) -> BTreeSet<PeerId> {
    let named = view.readable_collections().flat_map(|(_, entry)| {
        let holders = entry
            .shards
            .values()
            .flat_map(|shard| shard.replicas.keys());
        let ends = entry.transfers.iter().flat_map(|t| [&t.from, &t.to]);
        holders.chain(ends).copied()
    });
    named
        .filter(|peer| !view.peers.contains_key(peer))
        .collect()
}

/// A shard stays lost until it has an Active replica again, or is deleted with its collection or shard key. It also
/// counts as lost while its state cannot be read.
pub(crate) fn still_lost(view: &ClusterView, lost: &ShardRef) -> bool {
    let Observed::Known(all) = &view.collections else {
        return true;
    };
    match all.get(&lost.collection) {
        None => false,
        Some(Observed::Unknown(_)) => true,
        Some(Observed::Known(collection)) => {
            collection.shards.get(&lost.shard).is_some_and(|entry| {
                // The record may still name a shard that is back. A briefly unreachable peer must not make that
                // count as lost again.
                let stays = |peer| {
                    view.peers
                        .get(peer)
                        .is_some_and(|entry| !entry.liveness.is_dead())
                };
                let mut replicas = entry.replicas.iter();
                !replicas.any(|(peer, replica)| replica.is_active() && stays(peer))
            })
        }
    }
}

/// A peer that joined after the last iteration of the reconcile loop.
fn unseen(uri: &str) -> Peer {
    Peer {
        liveness: Liveness::SuspectedDead {
            why: DeathUnconfirmedReason::DeadTimeoutNotReached,
            lasted: Duration::ZERO,
        },
        zone: None,
        voter: true,
        uri: uri.to_owned(),
        draining: false,
        task: None,
        details: NodeDetails::default(),
    }
}

async fn collections(
    client: &Client,
    mut names: Vec<String>,
    mut unasked: Collections,
    sources: Option<QueryablePeers<'_>>,
    recorded: &BTreeSet<ShardRef>,
    timers: &mut TimerUpdate<'_>,
) -> Collections {
    let mut all = Collections::new();
    names.retain(|name| {
        let name = CollectionName(name.clone());
        let Some(before) = unasked.remove(&name) else {
            return true;
        };
        timers.keep_cached_params(&name);
        all.insert(name, before);
        false
    });
    let focused = !all.is_empty();
    if !focused {
        all = settled_collections::take_idle(client, &mut names, timers).await;
    }
    // The request for collection parameters covers all collections, so a partial read of the cluster sends that request
    // only if a collection is new.
    let is_new = |name: &String| !timers.has_cached_params(&name.as_str().into());
    let needed = names.iter().any(|name| !focused || is_new(name));
    let params = async {
        match needed {
            true => client.collection_params().await,
            false => Ok(BTreeMap::new()),
        }
    };
    let (sources, before) = (sources.as_ref(), &*timers);
    let clusters = futures::stream::iter(names)
        .map(|name| async move {
            let inactive = before.longest_inactive(&name.as_str().into());
            let sources = sources.filter(|_| inactive >= transfer_progress::QUERY_SOURCE_AFTER);
            let mut cluster = client.collection_cluster(&name).await;
            if let (Some(sources), Ok(cluster)) = (sources, &mut cluster) {
                sources.query_progress(&name, cluster).await;
            }
            (name, cluster)
        })
        .buffer_unordered(AT_ONCE)
        .collect::<Vec<_>>();
    let (clusters, params) = tokio::join!(clusters, params);
    for (name, cluster) in clusters {
        let name = CollectionName(name);
        let fetched = match &params {
            Ok(params) => params.get(&name.0).copied().ok_or_else(missing_params),
            Err(error) => Err(crate::log::error_chain(error)),
        };
        let params = timers.current_or_cached_params(&name, fetched);
        let collection = match (cluster, params) {
            // The collection was deleted after it was listed.
            (Err(error), _) if error.is_not_found() => continue,
            (Err(error), _) => Observed::Unknown(crate::log::error_chain(&error)),
            (_, Err(why)) => Observed::Unknown(why),
            (Ok(mut cluster), Ok(params)) => {
                cluster.take_promoted();
                Observed::Known(collection(&name, &cluster, &params, recorded, timers))
            }
        };
        all.insert(name, collection);
    }
    all
}

pub(crate) fn replica_state(state: &qdrant_api::ReplicaState) -> ReplicaState {
    match state {
        qdrant_api::ReplicaState::Active => ReplicaState::Active,
        qdrant_api::ReplicaState::Initializing => ReplicaState::Initializing,
        qdrant_api::ReplicaState::Dead => ReplicaState::Dead,
        other => ReplicaState::Other(format!("{other:?}")),
    }
}

fn missing_params() -> String {
    "Qdrant did not return the collection's parameters".to_owned()
}

fn collection(
    name: &CollectionName,
    cluster: &CollectionCluster,
    params: &CollectionParams,
    recorded: &BTreeSet<ShardRef>,
    timers: &mut TimerUpdate<'_>,
) -> Collection {
    let mut shards: BTreeMap<ShardId, Shard> = BTreeMap::new();
    for replica in cluster.replicas() {
        let (shard, peer) = (ShardId(replica.shard_id), PeerId(replica.peer_id));
        // Repair overwrites a replica that stays inactive, but a state of a newer Qdrant may be a healthy one.
        let untimed = matches!(
            replica.state,
            qdrant_api::ReplicaState::Active | qdrant_api::ReplicaState::Unknown(_)
        );
        let copy = Replica {
            state: replica_state(replica.state),
            disk_bytes: None,
            estimated_memory_bytes: None,
            inactive_for: timers.inactive_for((name.clone(), shard, peer), untimed),
            missing_data: None,
        };
        shards.entry(shard).or_default().replicas.insert(peer, copy);
    }
    for (id, key) in cluster.shard_keys() {
        let entry = shards.entry(ShardId(id));
        entry.and_modify(|shard| shard.key = Some(key.to_string()));
    }
    // Qdrant reports the shard count, but does not list shards without replicas. Take the ids of those shards from the
    // recorded losses first (unless the shard key was deleted), and guess the rest.
    let recorded = recorded.iter().filter(|lost| lost.collection == *name);
    let recorded = recorded.map(|lost| lost.shard);
    let unlisted = recorded.clone().filter(|id| !shards.contains_key(id));
    let all = cluster
        .shard_count
        .unwrap_or(shards.len() + unlisted.count());
    let mut missing = recorded.chain((0..).map(ShardId));
    while shards.len() < all {
        let Some(id) = missing.next() else { break };
        shards.entry(id).or_default();
    }
    let transfers = cluster.transfers.iter().map(|transfer| {
        let shard = ShardId(transfer.shard_id);
        let (from, to) = (PeerId(transfer.from), PeerId(transfer.to));
        Transfer {
            shard,
            from,
            to,
            keeps_source: transfer.sync,
            is_snapshot: transfer.method.as_deref() == Some("snapshot"),
            stalled_for: timers
                .transfer_stalled_for((name.clone(), shard, from, to), transfer.comment.as_deref()),
        }
    });
    Collection {
        replication_factor: params.replication_factor,
        running_operation: cluster
            .is_resharding()
            .then_some(CollectionOperation::Resharding),
        transfers: transfers.collect(),
        shards,
    }
}

#[cfg(test)]
pub(crate) mod tests;
