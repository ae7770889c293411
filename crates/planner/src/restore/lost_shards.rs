//! Plans the restore of shards that have lost all replicas, into their live collection.
//!
//! The collection stays open, and a replica takes writes as soon as it is loaded. A second load would lack those writes,
//! or overwrite them. So each shard is loaded on one peer, from which repair replicates it, and loads go in *rounds*:
//!
//! 1. The leader records the next round, and only then checks that no peer reports a load ([`may_order_loads`]).
//! 2. A peer first reports its load, and only then checks that the round is still the latest ([`may_load`]).
//! 3. It reports the load until Raft has activated the replica, or has dropped that proposal.

use core::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::job::{with_collection_state, with_job_state};
use super::replicas::{SnapshotLoadsByShard, check_snapshot_loads_ended};
use crate::cluster::view::{ClusterView, Peer, ReplicaState};
use crate::ids::{PeerId, Token};
use crate::names::{CollectionName, ShardId, ShardRef};
use crate::obstacle::Obstacle;
use crate::records::backup::ids::BackupId;
use crate::records::{
    JobCollection, JobCollectionState, LostShards, NameTakeover, RestoreJob, RestoreJobState,
    ShardSource,
};
use crate::repair::guard::shards_on;
use crate::repair::peer_capacity::Headroom;
use crate::repair::shortage::DisplayBytes;
use crate::time::Utc;

/// The owner of a restore that no operator has requested.
pub const OWNER: &str = "the leader";
/// How many rounds each source gets. A replay can kill its task, so each counts when it begins.
const ROUNDS: u32 = 2;

/// Whether nothing but a restore can give a shard with these replicas an Active one. A new shard with the id of a lost
/// one has replicas in other states.
pub fn is_vacant<'a>(mut replicas: impl Iterator<Item = &'a ReplicaState>) -> bool {
    replicas.all(|state| matches!(state, ReplicaState::Other(name) if name == "Dead"))
}

/// The shards that are recorded as lost and whose holders have been removed.
pub fn vacant_shards(view: &ClusterView) -> BTreeMap<CollectionName, BTreeSet<ShardId>> {
    let mut all: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for lost in &view.lost_shards {
        if view
            .shard(lost)
            .is_some_and(|shard| is_vacant(shard.replicas.values().map(|it| &it.state)))
        {
            all.entry(lost.collection.clone())
                .or_default()
                .insert(lost.shard);
        }
    }
    all
}

/// Whether every task that may become the leader can read such a job.
pub fn is_supported<'a>(mut peers: impl Iterator<Item = &'a Peer>) -> bool {
    peers.all(|peer| peer.details.restores_shards || peer.liveness.is_dead())
}

/// The job's collection never counts as begun, so no rollback deletes it and no backup leaves it out.
pub fn new_job(
    token: Token,
    request: (String, Utc),
    backup: BackupId,
    name: CollectionName,
    lost: LostShards,
) -> RestoreJob {
    let collection = JobCollection {
        name_in_backup: name.clone(),
        state: JobCollectionState::NotStarted,
        name_takeover: NameTakeover::NoTakeover,
        existing_collection: None,
        aliases: BTreeSet::new(),
    };
    RestoreJob {
        lost_shards: Some(lost),
        ..RestoreJob::new(token, request, backup, [(name, collection)].into())
    }
}

pub fn with_shards_restored(
    job: &RestoreJob,
    name: &CollectionName,
    lost: &LostShards,
) -> RestoreJob {
    let done = JobCollectionState::Done {
        uuid: lost.uuid.clone(),
    };
    with_job_state(
        &with_collection_state(job, name, done),
        RestoreJobState::Finished,
    )
}

/// Returns the job with its next round, unless its source has had all.
pub fn with_next_round(job: &RestoreJob) -> Option<RestoreJob> {
    let mut job = job.clone();
    job.lost_shards
        .as_mut()
        .filter(|it| it.round < ROUNDS)?
        .round += 1;
    Some(job)
}

/// Returns the job that folds its next source into `backup`, if there is one.
pub fn with_next_source(job: &RestoreJob, backup: BackupId) -> Option<RestoreJob> {
    let mut job = RestoreJob {
        backup,
        ..job.clone()
    };
    let lost = job.lost_shards.as_mut()?;
    lost.source = match lost.source {
        ShardSource::BackupAndLog => ShardSource::EarlierBackupAndLog,
        ShardSource::EarlierBackupAndLog => ShardSource::BackupAlone,
        ShardSource::BackupAlone => return None,
    };
    lost.round = 0;
    Some(job)
}

/// Checks that no peer can still activate a replica of `shards`. `reports` must be newer than the round's record.
///
/// # Errors
/// The peer that is dead, has not reported, or may still be loading.
pub fn may_order_loads(
    view: &ClusterView,
    mut reports: BTreeMap<PeerId, SnapshotLoadsByShard>,
    shards: &BTreeSet<ShardId>,
) -> Result<(), Obstacle> {
    for loads in reports.values_mut() {
        loads.retain(|shard, _| shards.contains(shard));
    }
    check_snapshot_loads_ended(view, &reports)
}

/// Checks that a peer may load a shard for the job `ordered`. The `recorded` job, the collection's `uuid` and the shard's
/// `replicas` must have been read after the peer began to report the load, and after it caught up with Raft.
///
/// # Errors
/// What has changed since the order.
pub fn may_load(
    ordered: &RestoreJob,
    recorded: Option<&RestoreJob>,
    uuid: Option<&str>,
    replicas: &[ReplicaState],
) -> Result<(), Obstacle> {
    let lost = ordered.lost_shards.as_ref();
    if recorded != Some(ordered) {
        Err("the restore has gone on without this load".into())
    } else if lost.is_none_or(|it| Some(it.uuid.as_str()) != uuid) {
        Err("the collection was deleted or replaced".into())
    } else if !is_vacant(replicas.iter()) {
        Err("the shard has a replica again".into())
    } else {
        Ok(())
    }
}

/// Chooses the peer for each shard, given the size of its file. A peer's Dead replica is overwritten only for lack of
/// another peer, and the leader comes last among equals, because a replay can crash it.
///
/// # Errors
/// A shard fits on no peer.
pub fn choose_targets(
    view: &ClusterView,
    name: &CollectionName,
    sizes: impl Iterator<Item = (ShardId, u64)>,
) -> Result<BTreeMap<ShardId, PeerId>, Obstacle> {
    let eligible = view
        .peers
        .iter()
        .filter(|(_, it)| it.is_eligible_for_replicas() && it.details.restores_shards);
    let mut peers: Vec<_> = eligible
        .map(|(id, peer)| {
            let room = peer.details.resources.disk().map_or(u64::MAX, |disk| {
                disk.free_bytes()
                    .saturating_sub(Headroom::Minimal.bytes_to_keep_free(disk.total_bytes, 0))
            });
            (*id, shards_on(view, *id).count(), room)
        })
        .collect();
    let mut targets = BTreeMap::new();
    for (shard, bytes) in sizes {
        let lost = ShardRef {
            collection: name.clone(),
            shard,
        };
        let holds = |peer| {
            view.shard(&lost)
                .is_some_and(|it| it.replicas.contains_key(&peer))
        };
        let fitting = peers.iter_mut().filter(|(_, _, room)| *room >= bytes);
        let best = fitting.min_by_key(|(peer, replicas, room)| {
            (
                holds(*peer),
                *replicas,
                *peer == view.local_peer,
                Reverse(*room),
            )
        });
        let (peer, replicas, room) = best.ok_or_else(|| {
            format!(
                "no node has {} of free disk space for shard {lost}",
                DisplayBytes(bytes)
            )
        })?;
        (*replicas, *room) = (*replicas + 1, *room - bytes);
        targets.insert(shard, *peer);
    }
    Ok(targets)
}
