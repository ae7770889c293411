//! Plans the restore of shards that have lost all replicas, into their live collections.
//!
//! The collection stays open, and a replica takes writes as soon as it is loaded. A second load would lack those writes,
//! or overwrite them. So each shard is loaded on one peer, from which repair replicates it, and loads go in *rounds*:
//!
//! 1. The leader records the next round, and only then checks that no peer reports a load ([`may_order_loads`]).
//! 2. A peer first reports its load, and only then checks that the round is still the latest ([`may_load`]).
//! 3. It reports the load until Raft has activated the replica, or has dropped that proposal.
//!
//! One job has all collections of a loss. [`super::lost_shard_rounds`] decides which of them a round loads, and when
//! one turns to another source.

use core::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::job::{with_collection_state, with_job_state};
use super::replicas::{
    LoadFailure, SnapshotLoadsByShard, check_snapshot_loads_ended, dead_peers_are_removed,
};
use crate::cluster::view::{ClusterView, ReplicaState};
use crate::ids::{PeerId, Token};
use crate::names::{CollectionName, ShardId, ShardRef};
use crate::obstacle::Obstacle;
use crate::records::{
    JobCollection, JobCollectionState, Loss, NameTakeover, RestoreJob, RestoreJobState,
};
use crate::repair::guard::shards_on;
use crate::repair::peer_capacity::Headroom;
use crate::repair::shortage::DisplayBytes;
use crate::time::Utc;

/// The owner of a restore that no operator has requested.
pub const OWNER: &str = "the leader";
/// A larger loss takes several jobs, because each order for a load carries the job's record.
const MAX_COLLECTIONS: usize = 256;

pub type Losses = BTreeMap<CollectionName, Loss>;

/// Whether nothing but a restore can give a shard with these replicas an Active one. A new shard with the id of a lost
/// one has replicas in other states.
pub fn is_vacant<'a>(mut replicas: impl Iterator<Item = &'a ReplicaState>) -> bool {
    replicas.all(|state| *state == ReplicaState::Dead)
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

/// How many collections the next job may have. It has none while a dead peer is in Raft, whose shards are part of the
/// same loss, and before whose removal nothing is loaded anyway.
pub fn collections_per_job(view: &ClusterView) -> usize {
    dead_peers_are_removed(view).map_or(0, |()| MAX_COLLECTIONS)
}

/// Returns `None` without a loss. The job's collections never count as begun, so no rollback deletes them and no backup
/// leaves them out.
pub fn new_job(token: Token, request: (String, Utc), losses: Losses) -> Option<RestoreJob> {
    let collection = |name: &CollectionName| JobCollection {
        name_in_backup: name.clone(),
        state: JobCollectionState::NotStarted,
        name_takeover: NameTakeover::NoTakeover,
        existing_collection: None,
        aliases: BTreeSet::new(),
    };
    let collections = losses.keys().map(|name| (name.clone(), collection(name)));
    let backup = losses.values().next()?.backup;
    let job = RestoreJob::new(token, request, backup, collections.collect());
    Some(with_losses(&job, losses))
}

/// What a job has to restore. Any other kind of job has no loss.
pub fn losses(job: &RestoreJob) -> Losses {
    let first = job
        .collections
        .keys()
        .next()
        .cloned()
        .zip(job.lost_shards.clone());
    let first = first.map(|(name, lost)| {
        (
            name,
            Loss {
                backup: job.backup,
                lost,
            },
        )
    });
    first
        .into_iter()
        .chain(job.further_losses.clone())
        .collect()
}

/// Returns the job with these of its losses changed.
pub fn with_losses(
    job: &RestoreJob,
    changed: impl IntoIterator<Item = (CollectionName, Loss)>,
) -> RestoreJob {
    let mut job = job.clone();
    for (name, loss) in changed {
        match job.collections.keys().next() == Some(&name) {
            true => (job.backup, job.lost_shards) = (loss.backup, Some(loss.lost)),
            false => drop(job.further_losses.insert(name, loss)),
        }
    }
    job
}

/// Returns the job after the last of its shards serves again.
pub fn with_shards_restored(job: &RestoreJob) -> RestoreJob {
    let mut restored = job.clone();
    for (name, Loss { lost, .. }) in losses(job) {
        restored = with_collection_state(
            &restored,
            &name,
            JobCollectionState::Done { uuid: lost.uuid },
        );
    }
    with_job_state(&restored, RestoreJobState::Finished)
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
    (ordered, name): (&RestoreJob, &CollectionName),
    recorded: Option<&RestoreJob>,
    uuid: Option<&str>,
    replicas: &[ReplicaState],
) -> Result<(), Obstacle> {
    let lost = losses(ordered).remove(name).map(|it| it.lost);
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

/// A lost shard that needs a peer.
#[derive(Clone, Debug)]
pub struct ShardToLoad {
    pub shard: ShardRef,
    pub bytes: u64,
    /// The last load of this file on each peer on which one has failed.
    pub failures: BTreeMap<PeerId, LoadFailure>,
}

/// Chooses the peer for each shard. Those on which its load has failed take turns, and one that has rejected the file
/// comes last. A peer's Dead replica is overwritten only for lack of another peer, and the leader comes last among
/// equals, because a replay can crash it.
///
/// # Errors
/// A shard fits on no peer.
pub fn choose_targets(
    view: &ClusterView,
    shards: impl Iterator<Item = ShardToLoad>,
) -> Result<BTreeMap<ShardRef, PeerId>, Obstacle> {
    let eligible = view
        .peers
        .iter()
        .filter(|(_, it)| it.is_eligible_for_replicas());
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
    for ShardToLoad {
        shard: lost,
        bytes,
        failures,
    } in shards
    {
        let holds = |peer| {
            view.shard(&lost)
                .is_some_and(|it| it.replicas.contains_key(&peer))
        };
        let fitting = peers.iter_mut().filter(|(_, _, room)| *room >= bytes);
        let best = fitting.min_by_key(|(peer, replicas, room)| {
            (
                failures
                    .get(peer)
                    .map(|it| (it.is_due_to_content, it.round)),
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
        targets.insert(lost, *peer);
    }
    Ok(targets)
}
