//! Decides whether a half-restored collection is resumed or restored again from the start.
//!
//! A *load* is the recovery of one replica from its backup file. The task that holds the replica runs the load and
//! remembers the result, so a load survives the controller that ordered it and never runs twice at a time. Loads are
//! ordered only once a collection has its shard keys and indexes, so any reported load also proves that the collection
//! needs nothing but data.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::everything::Holders;
use crate::ids::PeerId;
use crate::names::ShardId;
use crate::obstacle::Obstacle;
use crate::repair::cluster_view::{ClusterView, Collection};

/// How many collections are restored at a time.
pub const BATCH: usize = 32;

/// The progress of loading a backup file into one replica, as reported by the replica's task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LoadState {
    /// Qdrant is downloading or opening the backup file.
    Running,
    /// The replica holds the backup file's data.
    Loaded,
    /// Qdrant returned this error, so the load has ended and can be repeated.
    Failed(String),
    /// Qdrant did not respond, so the load may still overwrite the replica.
    Unknown(String),
}

/// The loading of a backup file into one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// The path of the backup's file on the control port.
    pub file: String,
    /// The progress of loading the file.
    pub state: LoadState,
}

/// The backup files that one task is loading or has loaded for one collection, by shard.
pub type Loads = BTreeMap<ShardId, Load>;

/// Checks that the restore of `collection` from `files` can continue with what the peers have loaded.
///
/// # Errors
/// Why the collection must be deleted and restored again.
pub fn may_resume(
    view: &ClusterView,
    collection: &Collection,
    files: &BTreeMap<ShardId, String>,
    reports: &BTreeMap<PeerId, Loads>,
) -> Result<(), Obstacle> {
    if reports.values().all(Loads::is_empty) {
        return Err("no task has begun to load it".into());
    }
    for (shard, load) in reports.values().flatten() {
        if files.get(shard) != Some(&load.file) {
            return Err(format!("shard {shard} was loaded from another backup").into());
        }
        if let LoadState::Unknown(why) = &load.state {
            return Err(format!("a load of shard {shard} has an unknown result: {why}").into());
        }
    }
    for (id, shard) in &collection.shards {
        let mut replicas = shard.replicas.iter();
        // Repair can replace a lost replica only from an Active one.
        if !replicas.any(|(peer, replica)| replica.is_active() && !is_gone(view, *peer)) {
            return Err(format!("shard {id} has no Active replica left").into());
        }
    }
    Ok(())
}

/// Whether one of `holders` is dead or removed, so that repair must replace its replicas before the restore continues.
pub fn has_lost_holder(view: &ClusterView, holders: &Holders) -> bool {
    holders.values().flatten().any(|peer| is_gone(view, *peer))
}

fn is_gone(view: &ClusterView, peer: PeerId) -> bool {
    view.liveness(peer)
        .is_none_or(|liveness| liveness.is_dead())
}

/// Checks that no live peer can still overwrite or add a replica of a resumed collection. An earlier controller may
/// have ordered a load on a peer that no longer holds the shard.
///
/// # Errors
/// The peer that has not reported, or whose load has not ended.
pub fn all_loads_ended(
    view: &ClusterView,
    reports: &BTreeMap<PeerId, Loads>,
) -> Result<(), Obstacle> {
    // Repair cannot remove a dead peer while replicas are being restored, so waiting for its report would never end.
    for peer in view.peers.keys().filter(|peer| !is_gone(view, **peer)) {
        let loads = reports.get(peer);
        let loads = loads.ok_or_else(|| format!("peer {peer} has not reported its loads"))?;
        for (shard, load) in loads {
            if matches!(load.state, LoadState::Running | LoadState::Unknown(_)) {
                return Err(format!("peer {peer} may still be loading shard {shard}").into());
            }
        }
    }
    Ok(())
}

/// Checks that a half-restored collection can be deleted now, because no peer is still loading a replica. Qdrant stops
/// applying the Raft log until the snapshot recoveries of a deleted collection have ended.
///
/// # Errors
/// The peer that is still loading.
pub fn may_interrupt(reports: &BTreeMap<PeerId, Loads>) -> Result<(), Obstacle> {
    let is_running = |load: &Load| load.state == LoadState::Running;
    match reports
        .iter()
        .find(|(_, loads)| loads.values().any(is_running))
    {
        Some((peer, _)) => Err(format!("peer {peer} is still loading a replica").into()),
        None => Ok(()),
    }
}

/// Checks that a task in Raft term `current` may start a replica restore that was requested in term `ordered`.
///
/// # Errors
/// The request comes from a former controller, and the collection may be serving clients by now.
pub fn may_load(ordered: u64, current: u64) -> Result<(), Obstacle> {
    match ordered >= current {
        true => Ok(()),
        false => Err(format!(
            "the order is from Raft term {ordered}, and the term is now {current}"
        )
        .into()),
    }
}
