//! Decides whether a half-restored collection is resumed or restored again from the start.
//!
//! A *load* is the recovery of one replica from its backup file. The task that holds the replica runs the load and
//! remembers the result, so a load survives the controller that requested it and never runs twice concurrently. Loads
//! are requested only once a collection has its shard keys and indexes, so any reported load also proves that the
//! collection needs nothing but data.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::disaster_recovery::ReplicaHolders;
use crate::cluster::view::{ClusterView, Peer};
use crate::ids::PeerId;
use crate::names::{CollectionName, ShardId, ShardRef};
use crate::obstacle::Obstacle;
use crate::records::backup::ManifestSnapshotEntry;
use crate::records::backup::ids::BackupId;
use crate::repair::moves_await_shard_sizes;

/// How many collections are restored at a time.
pub const COLLECTIONS_PER_BATCH: usize = 32;
/// A shard whose backup file is smaller than this is about as cheap to move after it is loaded as before.
const SMALL_FILE_BYTES: u64 = 32 << 20;
/// So is one with fewer points. Its file is mostly zeros, because each segment with a payload has a page of 32 MiB.
const FEW_POINTS: u64 = 1000;
/// Moving an empty replica takes less than this. A longer transfer is copying data, and may take hours.
const EMPTY_MOVE_TIMEOUT: Duration = Duration::from_secs(15);

/// The progress of loading a backup file into one replica, as reported by the replica's task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotLoadState {
    /// Qdrant is downloading or opening the backup file.
    Running,
    /// The replica holds the backup file's data.
    Loaded,
    /// Qdrant returned this error, so the load has ended and can be repeated.
    Failed(String),
    /// Qdrant did not respond, so the load may still overwrite the replica.
    Unknown(String),
}

/// The state of one replica's recovery from a backup file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaSnapshotLoad {
    /// The path of the backup's file on the control port.
    #[serde(rename = "file")]
    pub snapshot_url_path: String,
    /// The progress of loading the file.
    pub state: SnapshotLoadState,
    /// Set once the load of a lost shard has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<LoadFailure>,
}

/// Which load of a lost shard has failed, and what was at fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadFailure {
    pub backup: BackupId,
    pub round: u32,
    /// Qdrant has rejected the file or died of it. Otherwise the task lacked the store, the cluster or room.
    pub is_due_to_content: bool,
}

/// The backup files that one task is loading or has loaded for one collection, by shard.
pub type SnapshotLoadsByShard = BTreeMap<ShardId, ReplicaSnapshotLoad>;

/// Checks that the restore of the collection `name` from `files` can continue with what the peers have loaded.
///
/// # Errors
/// Why the collection must be deleted and restored again.
pub fn may_resume_collection(
    view: &ClusterView,
    name: &CollectionName,
    files: &BTreeMap<ShardId, String>,
    reports: &BTreeMap<PeerId, SnapshotLoadsByShard>,
) -> Result<(), Obstacle> {
    if reports.values().all(SnapshotLoadsByShard::is_empty) {
        return Err("no node has started loading the collection".into());
    }
    for (shard, load) in reports.values().flatten() {
        if files.get(shard) != Some(&load.snapshot_url_path) {
            return Err(format!("shard {shard} was loaded from another backup").into());
        }
        if let SnapshotLoadState::Unknown(why) = &load.state {
            return Err(format!("the result of loading shard {shard} is unknown: {why}").into());
        }
    }
    every_shard_has_a_source(view, name)
}

/// Checks that repair can still give each shard its replicas, which it can only copy from an Active one. A load that
/// Qdrant has rejected leaves its replica unusable, and the last of them stays Active all the same.
///
/// # Errors
/// The shard for which the collection must be deleted and restored again.
pub fn every_shard_has_a_source(view: &ClusterView, name: &CollectionName) -> Result<(), Obstacle> {
    for (id, shard) in view.collection(name).iter().flat_map(|it| &it.shards) {
        let this_shard = ShardRef {
            collection: name.clone(),
            shard: *id,
        };
        let is_usable = |peer: &PeerId| {
            let health = view.peers.get(peer).map(|it| &it.details.health);
            !is_gone(view, *peer)
                && health.is_some_and(|it| !it.replicas_failed_to_load.contains(&this_shard))
        };
        let mut replicas = shard.replicas.iter();
        if !replicas.any(|(peer, replica)| replica.is_active() && is_usable(peer)) {
            return Err(format!("shard {id} has no Active replica left that can be read").into());
        }
    }
    Ok(())
}

/// Whether replicas should be spread over the zones during a disaster recovery that has yet to load these
/// files. Qdrant ignores zones when it places a new collection. A large replica is moved while it is empty, but moving
/// a small one takes longer than loading it, so that can wait until clients are served.
pub fn should_rebalance_first<'a>(
    files: impl IntoIterator<Item = &'a ManifestSnapshotEntry>,
) -> bool {
    files.into_iter().any(|file| {
        file.bytes >= SMALL_FILE_BYTES && file.points_after_snapshot.points >= FEW_POINTS
    })
}

/// Whether a new collection should stay empty for now, although the repair plan made from `planned_from` has no
/// actions. While moves wait for a transfer or for a shard's size, the plan is empty even if this collection is next.
/// `files` are the collection's backup files, and `since_last_move` is the time since the placement of its batch last
/// changed.
pub fn should_wait_for_replica_moves(
    planned_from: &ClusterView,
    files: &[ManifestSnapshotEntry],
    since_last_move: Duration,
) -> bool {
    should_rebalance_first(files)
        && since_last_move < EMPTY_MOVE_TIMEOUT
        && (planned_from.transfers().next().is_some() || moves_await_shard_sizes(planned_from))
}

/// Whether one of `holders` is dead or removed, so that repair must replace its replicas before the restore continues.
pub fn is_any_replica_holder_lost(view: &ClusterView, holders: &ReplicaHolders) -> bool {
    holders.values().flatten().any(|peer| is_gone(view, *peer))
}

fn is_gone(view: &ClusterView, peer: PeerId) -> bool {
    view.liveness(peer)
        .is_none_or(|liveness| liveness.is_dead())
}

/// The dead peers that count against the quorum.
pub fn dead_voters(peers: &BTreeMap<PeerId, Peer>) -> BTreeSet<PeerId> {
    peers
        .iter()
        .filter(|(_, peer)| peer.voter && peer.liveness.is_dead())
        .map(|(id, _)| *id)
        .collect()
}

/// Checks that a batch may keep loading replicas, given the [`dead_voters`] when it began and now. Repair removes no
/// peer while a collection is being loaded, which can take hours. A voter that was already dead does not interrupt the
/// batch: repair had its chance to remove it, and every following batch would be interrupted too.
///
/// # Errors
/// The voter that has died since the batch began.
pub fn may_keep_loading(before: &BTreeSet<PeerId>, now: &BTreeSet<PeerId>) -> Result<(), Obstacle> {
    match now.difference(before).next() {
        Some(peer) => {
            Err(format!("the restore continues once dead peer {peer} is removed from Raft").into())
        }
        None => Ok(()),
    }
}

/// Checks that no dead peer is still in Raft. A dead peer may only be frozen or partitioned. If it returns and finishes
/// loading a backup file, Qdrant marks that replica Active even though it has missed all writes since the restore.
///
/// # Errors
/// The dead peer that repair has not removed yet.
pub fn dead_peers_are_removed(view: &ClusterView) -> Result<(), Obstacle> {
    match view.peers.keys().find(|peer| view.is_dead(**peer)) {
        Some(peer) => Err(format!("dead peer {peer} has not been removed from Raft yet").into()),
        None => Ok(()),
    }
}

/// Checks that no peer can still overwrite or add a replica of a resumed collection. An earlier controller may have
/// started loading a backup file on a peer that no longer holds the shard.
///
/// # Errors
/// The peer that is dead, has not reported, or whose load has not ended.
pub fn check_snapshot_loads_ended(
    view: &ClusterView,
    reports: &BTreeMap<PeerId, SnapshotLoadsByShard>,
) -> Result<(), Obstacle> {
    dead_peers_are_removed(view)?;
    no_live_peer_loads(view, reports, |state| {
        matches!(
            state,
            SnapshotLoadState::Running | SnapshotLoadState::Unknown(_)
        )
    })
}

/// Checks that a half-restored collection can be deleted now, because no peer is still loading a replica. Qdrant stops
/// applying the Raft log until the snapshot recoveries of a deleted collection have ended; patch 0005 cancels only
/// their downloads. A load also ends by activating its replica by the collection's name, so a dead peer that returns
/// would add an empty Active replica to a collection that has been re-created since. Qdrant rejects that only from a
/// peer that was removed.
///
/// # Errors
/// The peer that is dead, has not reported, or is still loading.
pub fn may_delete_partly_restored(
    view: &ClusterView,
    reports: &BTreeMap<PeerId, SnapshotLoadsByShard>,
) -> Result<(), Obstacle> {
    dead_peers_are_removed(view)?;
    no_live_peer_loads(view, reports, |state| *state == SnapshotLoadState::Running)
}

fn no_live_peer_loads(
    view: &ClusterView,
    reports: &BTreeMap<PeerId, SnapshotLoadsByShard>,
    is_loading: fn(&SnapshotLoadState) -> bool,
) -> Result<(), Obstacle> {
    for peer in view.peers.keys().filter(|peer| !view.is_dead(**peer)) {
        let loads = reports.get(peer);
        let loads = loads
            .ok_or_else(|| format!("peer {peer} has not reported which shards it is loading"))?;
        if let Some((shard, _)) = loads.iter().find(|(_, load)| is_loading(&load.state)) {
            return Err(format!("peer {peer} may still be loading shard {shard}").into());
        }
    }
    Ok(())
}

/// Checks that a task in Raft term `current` may start a replica restore that was requested in term `ordered`.
///
/// # Errors
/// The request comes from a former controller, and the collection may be serving clients by now.
pub fn may_load_snapshot_in_term(ordered: u64, current: u64) -> Result<(), Obstacle> {
    match ordered >= current {
        true => Ok(()),
        false => Err(format!(
            "the request to load the shard is from Raft term {ordered}, but the current term is {current}"
        )
        .into()),
    }
}
