//! Decides how long a stopping task waits for the other nodes to take over its replicas.
//!
//! The controller drops the stopping peer's replicas that also exist elsewhere and removes the peer from Raft, so that
//! the cluster need not wait for the dead timeout. The stopping task changes nothing itself and only decides how long
//! to wait.
//!
//! The peer stays in Raft while it is still serving clients, because a Qdrant that was removed returns errors.

use core::fmt;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;

use crate::cluster::view::{Collection, Shard};
use crate::ids::PeerId;
use crate::membership::evidence::other_members;
use crate::membership::own_removal::raft_membership_reports;
use crate::names::{CollectionName, ShardRef};
use crate::observation::{Observation, Qdrant, QdrantProcess};
use crate::observed::Observed;
use crate::records::{NodeReport, Stage};
use crate::settings::{LEADER_WAIT_BEFORE_JOIN, Settings};

/// All collections according to the local Qdrant.
pub type Collections = Observed<BTreeMap<CollectionName, Observed<Collection>>>;

/// The inputs to one hand-over decision.
#[derive(Clone, Copy, Debug)]
pub struct HandOverInput<'a> {
    /// The current iteration's observation.
    pub observation: &'a Observation,
    /// The collections according to the local Qdrant.
    pub collections: &'a Collections,
    /// Whether the controller is paused or in plan-only mode.
    pub is_controller_paused: bool,
    /// Whether this task is still serving clients. The hand-over does not start until it has stopped serving.
    pub is_still_serving_clients: bool,
    /// Whether backups are enabled and a final backup would need all the remaining time.
    pub final_backup_is_due: bool,
    pub since_last_iteration: Duration,
}

/// Whether a stopping task keeps waiting for the hand-over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandOverDecision {
    /// The other nodes may still take over.
    Wait,
    /// This peer has been removed from the cluster, which no longer needs its data.
    Done {
        /// Whether the local Qdrant has stopped its consensus thread. If not, it may disrupt the other peers by
        /// starting elections.
        quiet: bool,
    },
    /// Further waiting is pointless.
    Abandon(HandOverFailure),
}

/// Why a hand-over cannot succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandOverFailure {
    /// This task's Qdrant is not a member of the cluster, or is not running.
    NotARunningMember,
    NoOtherPeer,
    /// No other member is reachable.
    NoPeerReachable,
    /// All other reachable members are stopping too.
    AllStopping,
    /// There is no leader, or Raft does not commit.
    NoConsensus,
    /// The controller is paused or in plan-only mode.
    ControllerPaused,
    /// These shards have their only replica on this peer, and no transfer has started.
    SoleReplicasNotMoving(BTreeSet<ShardRef>),
    /// Collections that exist only on this peer were not moved in time.
    CollectionsNotMovedInTime,
}

impl fmt::Display for HandOverFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotARunningMember => f.write_str("this node is not a member of the cluster"),
            Self::NoOtherPeer => f.write_str("this is the only node"),
            Self::NoPeerReachable => f.write_str("no other member is reachable"),
            Self::AllStopping => f.write_str("every other member is being stopped too"),
            Self::NoConsensus => f.write_str("the cluster has no leader or cannot commit"),
            Self::ControllerPaused => f.write_str("repairs are paused or in dry-run mode"),
            Self::CollectionsNotMovedInTime => {
                f.write_str("shards whose only replica is on this node were not moved within half of the stop timeout")
            }
            Self::SoleReplicasNotMoving(shards) => {
                write!(f, "these shards have their only replica on this node and are not being moved:")?;
                shards.iter().try_for_each(|shard| write!(f, " {shard}"))
            }
        }
    }
}

/// Tracks the current obstacle to the hand-over and its duration, because it may be transient.
#[derive(Clone, Debug, Default)]
pub struct HandOverTracker {
    hindered: Option<(HandOverFailure, Duration)>,
}

impl HandOverTracker {
    /// Decides whether to keep waiting for the hand-over, tolerating transient obstacles for a grace period.
    pub fn decide(&mut self, settings: &Settings, input: HandOverInput<'_>) -> HandOverDecision {
        let why = match decide_hand_over(settings, input) {
            HandOverDecision::Abandon(why) => why,
            verdict => {
                self.hindered = None;
                return verdict;
            }
        };
        // An election takes seconds, and a single probe can fail.
        let grace_period = match why {
            HandOverFailure::NoConsensus => LEADER_WAIT_BEFORE_JOIN,
            HandOverFailure::NoPeerReachable => settings.heartbeat_interval,
            // A member that is only briefly unreachable may not be stopping.
            HandOverFailure::AllStopping if !all_listed_end(settings, input.observation) => {
                capped_heartbeat_interval(settings)
            }
            HandOverFailure::SoleReplicasNotMoving(_) => ONLY_REPLICAS,
            _ => Duration::ZERO,
        };
        let counts = !(input.is_still_serving_clients
            && matches!(why, HandOverFailure::SoleReplicasNotMoving(_)));
        let lasted = match &self.hindered {
            Some((before, lasted)) if *before == why && counts => {
                lasted.saturating_add(input.since_last_iteration)
            }
            _ => Duration::ZERO,
        };
        self.hindered = Some((why.clone(), lasted));
        match lasted >= grace_period {
            true => HandOverDecision::Abandon(why),
            false => HandOverDecision::Wait,
        }
    }
}

/// How long the controller may take to start moving this task's only replicas, once the task has stopped serving
/// clients. The controller delays the move in case all tasks are being stopped, because they then make a final backup
/// together.
const ONLY_REPLICAS: Duration = Duration::from_secs(12);

/// One heartbeat interval, capped so that a long interval does not use up the stop timeout. Node reports are refreshed
/// more often than heartbeats.
pub(crate) fn capped_heartbeat_interval(settings: &Settings) -> Duration {
    settings.heartbeat_interval.min(Duration::from_secs(2))
}

fn decide_hand_over(settings: &Settings, input: HandOverInput<'_>) -> HandOverDecision {
    let seen = input.observation;
    let stage = seen.disk.label.as_ref().map(|label| label.membership_stage);
    let (Some(Stage::Member), QdrantProcess::Running(qdrant)) = (stage, &seen.qdrant_process)
    else {
        return HandOverDecision::Abandon(HandOverFailure::NotARunningMember);
    };
    let us = match qdrant {
        Observed::Known(qdrant) => Some(qdrant.peer_id),
        Observed::Unknown(_) => seen.disk.peer_id,
    };
    let Some(us) = us else {
        return HandOverDecision::Abandon(HandOverFailure::NotARunningMember);
    };
    if is_out_of_cluster(settings, seen, us) {
        let quiet = matches!(qdrant, Observed::Known(qdrant) if qdrant.consensus_stopped);
        return HandOverDecision::Done { quiet };
    }
    let mut others = other_members(settings, seen).peekable();
    if others.peek().is_none() {
        let why = match qdrant {
            Observed::Known(qdrant) if qdrant.peers.len() < 2 => HandOverFailure::NoOtherPeer,
            _ => HandOverFailure::NoPeerReachable,
        };
        return HandOverDecision::Abandon(why);
    }
    if others.all(|report| report.details.is_stopping) {
        return HandOverDecision::Abandon(match is_last_peer(qdrant, us) {
            true => HandOverFailure::NoOtherPeer,
            false => HandOverFailure::AllStopping,
        });
    }
    if let Observed::Known(qdrant) = qdrant
        && (!qdrant.has_leader || qdrant.can_commit == Some(false))
    {
        return HandOverDecision::Abandon(HandOverFailure::NoConsensus);
    }
    if input.is_controller_paused {
        return HandOverDecision::Abandon(HandOverFailure::ControllerPaused);
    }
    let saves =
        can_back_up_alone(seen, input.collections, us) && !is_half_moved(input.collections, us);
    if input.final_backup_is_due && !input.is_still_serving_clients && saves {
        return HandOverDecision::Abandon(HandOverFailure::CollectionsNotMovedInTime);
    }
    let alone: Vec<UnderReplicatedShard> =
        under_replicated_shards(settings, seen, input.collections)
            .into_iter()
            .filter(|short| short.active_replicas_elsewhere == 0)
            .collect();
    // Keep waiting if a replication factor above 1 may still produce another replica, or if a transfer is running.
    let moves = is_source(input.collections, us);
    if !alone.is_empty() && alone.iter().all(|short| short.replication_factor <= 1) && !moves {
        let shards = alone.into_iter().map(|short| short.shard).collect();
        return HandOverDecision::Abandon(HandOverFailure::SoleReplicasNotMoving(shards));
    }
    HandOverDecision::Wait
}

/// Whether the only Active replica of every shard of the collection is on this peer.
pub fn is_collection_only_on_peer(collection: &Collection, peer: PeerId) -> bool {
    let mut shards = collection.shards.values();
    !collection.shards.is_empty() && shards.all(|shard| is_only_holder(shard, peer))
}

fn is_only_holder(shard: &Shard, peer: PeerId) -> bool {
    let active = shard
        .replicas
        .iter()
        .filter(|(_, replica)| replica.is_active());
    active.map(|(holder, _)| *holder).eq([peer])
}

/// Whether a backup of this peer alone would save at least one collection. That requires at most two voters: a majority
/// without this peer would keep creating collections and backups, which this backup would contradict.
pub(crate) fn can_back_up_alone(
    observation: &Observation,
    collections: &Collections,
    us: PeerId,
) -> bool {
    observation.disk.voters.len() <= 2
        && known(collections).any(|collection| is_collection_only_on_peer(collection, us))
}

/// Whether a collection has some shards only on this peer and others elsewhere. A backup of this peer alone cannot save
/// it, so its move must finish.
fn is_half_moved(collections: &Collections, us: PeerId) -> bool {
    known(collections).any(|collection| {
        let mut shards = collection.shards.values();
        shards.any(|shard| is_only_holder(shard, us)) && !is_collection_only_on_peer(collection, us)
    })
}

fn known(collections: &Collections) -> impl Iterator<Item = &Collection> {
    let all = collections.known().into_iter().flatten();
    all.filter_map(|(_, collection)| collection.known())
}

/// Whether this peer is the source of a running transfer.
fn is_source(collections: &Collections, us: PeerId) -> bool {
    known(collections).any(|collection| {
        collection
            .transfers
            .iter()
            .any(|transfer| transfer.from == us)
    })
}

/// Whether all other peers in the local Raft configuration report that they are stopping.
fn all_listed_end(settings: &Settings, observation: &Observation) -> bool {
    let stopping = other_members(settings, observation).filter(|report| report.details.is_stopping);
    let stopping: BTreeSet<_> = stopping.filter_map(|report| report.peer_id).collect();
    match &observation.qdrant_process {
        QdrantProcess::Running(Observed::Known(qdrant)) => {
            let mut others = qdrant.peers.iter().filter(|peer| **peer != qdrant.peer_id);
            others.all(|peer| stopping.contains(peer))
        }
        _ => false,
    }
}

impl HandOverFailure {
    /// Whether no other node remains that could take over this task's data.
    pub fn is_whole_cluster_stopping(&self) -> bool {
        matches!(
            self,
            Self::NotARunningMember | Self::NoOtherPeer | Self::NoPeerReachable | Self::AllStopping
        )
    }
}

/// Whether other nodes may still list this peer after the hand-over. Its heartbeat record must then stay, because they
/// rely on the stopped heartbeat to detect that the task is gone; the controller removes the record later. `verdict` is
/// `None` if the hand-over had no result.
pub fn may_still_be_in_raft(verdict: Option<&HandOverDecision>, observation: &Observation) -> bool {
    match verdict {
        Some(
            HandOverDecision::Done { .. } | HandOverDecision::Abandon(HandOverFailure::NoOtherPeer),
        ) => false,
        // Qdrant may merely be in its restart backoff, in which case other nodes still list this peer.
        Some(HandOverDecision::Abandon(HandOverFailure::NotARunningMember)) => {
            observation.disk.has_joined_raft
        }
        _ => true,
    }
}

/// Whether this peer has been removed, according to the local Qdrant or the leader. A removed peer does not always
/// learn of its removal (conformance.rs). After a leader removes itself, there is no leader for some seconds and its
/// Qdrant may be suspended (R9), so a majority of the members decides instead.
pub(crate) fn is_out_of_cluster(
    settings: &Settings,
    observation: &Observation,
    us: PeerId,
) -> bool {
    let unlisted =
        |report: &NodeReport| !report.raft_peers.is_empty() && !report.raft_peers.contains(&us);
    let others = || other_members(settings, observation);
    // A Qdrant that applies its own removal forgets all other peers.
    let forgot = match &observation.qdrant_process {
        QdrantProcess::Running(known @ Observed::Known(qdrant)) => {
            !is_last_peer(known, us) && qdrant.peers.iter().all(|peer| *peer == us)
        }
        _ => false,
    };
    let majority = || {
        let unanswered = matches!(
            observation.qdrant_process,
            QdrantProcess::Running(Observed::Unknown(_))
        );
        let mut label = observation.disk.label.iter();
        unanswered
            && !others().any(|report| report.is_leader)
            && label.any(|label| {
                raft_membership_reports(settings, observation, label, us).majority_excludes_us()
            })
    };
    (forgot && others().next().is_some())
        || others().any(|report| report.is_leader && unlisted(report))
        || majority()
}

/// Whether this peer is the leader and the only one left, because all others handed over their replicas and were
/// removed.
fn is_last_peer(qdrant: &Observed<Qdrant>, us: PeerId) -> bool {
    qdrant.known().is_some_and(|qdrant| {
        let alone = qdrant.peers.iter().all(|peer| *peer == us);
        alone && qdrant.is_leader && !qdrant.consensus_stopped
    })
}

/// A shard with a replica on this task and too few replicas on the remaining nodes.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord)]
#[display("{shard} has {active_replicas_elsewhere} of {replication_factor} replicas elsewhere")]
pub struct UnderReplicatedShard {
    pub shard: ShardRef,
    /// The number of Active replicas on reachable members that are not stopping.
    pub active_replicas_elsewhere: usize,
    pub replication_factor: u32,
}

/// The shards that will be under-replicated once this task has stopped, according to the local Qdrant.
pub fn under_replicated_shards(
    settings: &Settings,
    observation: &Observation,
    collections: &Collections,
) -> Vec<UnderReplicatedShard> {
    let us = observation.peer_id();
    let stay: BTreeSet<PeerId> = other_members(settings, observation)
        .filter(|report| !report.details.is_stopping && report.is_serving)
        .filter_map(|report| report.peer_id)
        .collect();
    let known = collections.known().into_iter().flatten();
    let known = known.filter_map(|(name, collection)| Some((name, collection.known()?)));
    let mut all = Vec::new();
    for (name, collection) in known {
        let here = |replicas: &BTreeMap<PeerId, _>| us.is_some_and(|us| replicas.contains_key(&us));
        for (id, shard) in collection.shards.iter().filter(|(_, s)| here(&s.replicas)) {
            let active = shard
                .replicas
                .iter()
                .filter(|(_, replica)| replica.is_active());
            let active_replicas_elsewhere = active.filter(|(peer, _)| stay.contains(peer)).count();
            if active_replicas_elsewhere
                < usize::try_from(collection.replication_factor).unwrap_or(usize::MAX)
            {
                let shard = ShardRef {
                    collection: name.clone(),
                    shard: *id,
                };
                all.push(UnderReplicatedShard {
                    shard,
                    active_replicas_elsewhere,
                    replication_factor: collection.replication_factor,
                });
            }
        }
    }
    all
}
