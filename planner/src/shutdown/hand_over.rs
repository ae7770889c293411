//! Decides how long a stopping task waits for the others to take over its copies.
//!
//! The controller drops the copies of an ending peer that live elsewhere and takes it out of Raft,
//! so that nobody waits for the dead time-out. The ending task itself changes nothing; it only
//! decides for how long it stays for that.
//!
//! The peer stays in Raft while clients are still answered here, because a Qdrant outside Raft
//! answers them with errors.

use core::fmt;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;

use crate::ids::PeerId;
use crate::membership::own_removal::listing_reports;
use crate::names::{CollectionName, ShardRef};
use crate::observation::{Child, Observation, Probe, Qdrant};
use crate::observed::Observed;
use crate::records::{NodeReport, NodeState, Stage};
use crate::repair::cluster_view::{Collection, Shard};
use crate::settings::{ELECTION, Settings};

/// What our own Qdrant says of all collections.
pub type Collections = Observed<BTreeMap<CollectionName, Observed<Collection>>>;

/// What is known beside the round's observation.
#[derive(Clone, Copy, Debug)]
pub struct HandOverInput<'a> {
    /// The observation.
    pub seen: &'a Observation,
    /// Our Qdrant's collections.
    pub collections: &'a Collections,
    /// Somebody has asked the controller for no changes, or it may make none.
    pub held: bool,
    /// Clients are still answered here, and nothing is taken over meanwhile.
    pub lingers: bool,
    /// Backups are on, and a final backup would need the time that is left.
    pub backup_is_due: bool,
    /// The time since the last look.
    pub passed: Duration,
}

/// What a look came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandOverDecision {
    /// The others may still take over.
    Wait,
    /// Our peer is out of the cluster: nothing here is missed.
    Done {
        /// Our own Qdrant knows it and is quiet; else it may campaign against the others.
        quiet: bool,
    },
    /// Nothing can come of waiting.
    GiveUp(HandOverHopeless),
}

/// Why nothing can come of waiting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandOverHopeless {
    /// No peer runs here.
    NoPeer,
    /// This is the only peer.
    Alone,
    /// No other member answers.
    NobodyAnswers,
    /// Every other member that answers is being stopped too.
    AllEnd,
    /// Nobody leads, or nothing commits.
    NoConsensus,
    /// The controller may change nothing.
    Held,
    /// These shards are here alone, and nobody takes them.
    OnlyCopies(BTreeSet<ShardRef>),
    /// Collections that exist only here have not moved in time.
    TooSlow,
}

impl fmt::Display for HandOverHopeless {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoPeer => f.write_str("no peer of the cluster runs here"),
            Self::Alone => f.write_str("this is the only peer"),
            Self::NobodyAnswers => f.write_str("no other member answers"),
            Self::AllEnd => f.write_str("every other member is being stopped too"),
            Self::NoConsensus => f.write_str("the cluster cannot decide anything"),
            Self::Held => f.write_str("the controller is paused, or only plans"),
            Self::TooSlow => {
                f.write_str("the only replicas have not moved in half of the stop timeout")
            }
            Self::OnlyCopies(shards) => {
                write!(f, "only copies are here, and nobody takes them:")?;
                shards.iter().try_for_each(|shard| write!(f, " {shard}"))
            }
        }
    }
}

/// What is remembered between two looks: a hindrance that may pass, and for how long it has lasted.
#[derive(Clone, Debug, Default)]
pub struct HandOver {
    hindered: Option<(HandOverHopeless, Duration)>,
}

impl HandOver {
    /// Takes in one look.
    pub fn verdict(&mut self, settings: &Settings, look: HandOverInput<'_>) -> HandOverDecision {
        let why = match decide_hand_over(settings, look) {
            HandOverDecision::GiveUp(why) => why,
            verdict => {
                self.hindered = None;
                return verdict;
            }
        };
        // A vote takes seconds, and one question may get lost.
        let patience = match why {
            HandOverHopeless::NoConsensus => ELECTION,
            HandOverHopeless::NobodyAnswers => settings.heartbeat,
            // Somebody who is not heard for a moment may go on.
            HandOverHopeless::AllEnd if !all_listed_end(settings, look.seen) => {
                short_wait(settings)
            }
            HandOverHopeless::OnlyCopies(_) => ONLY_COPIES,
            _ => Duration::ZERO,
        };
        let counts = !(look.lingers && matches!(why, HandOverHopeless::OnlyCopies(_)));
        let lasted = match &self.hindered {
            Some((before, lasted)) if *before == why && counts => {
                lasted.saturating_add(look.passed)
            }
            _ => Duration::ZERO,
        };
        self.hindered = Some((why.clone(), lasted));
        match lasted >= patience {
            true => HandOverDecision::GiveUp(why),
            false => HandOverDecision::Wait,
        }
    }
}

/// So long the controller may take to begin moving what only this task has, once clients are
/// answered here no more. It waits, for all others may be asked to stop as well, and then they make
/// a final backup with us.
const ONLY_COPIES: Duration = Duration::from_secs(12);

/// A heartbeat, but no more of the time that a stop has where heartbeats are rare: node reports are
/// not.
pub(crate) fn short_wait(settings: &Settings) -> Duration {
    settings.heartbeat.min(Duration::from_secs(2))
}

fn decide_hand_over(settings: &Settings, look: HandOverInput<'_>) -> HandOverDecision {
    let seen = look.seen;
    let stage = seen.disk.label.as_ref().map(|label| label.stage);
    let (Some(Stage::Member), Child::Running(qdrant)) = (stage, &seen.child) else {
        return HandOverDecision::GiveUp(HandOverHopeless::NoPeer);
    };
    let us = match qdrant {
        Observed::Known(qdrant) => Some(qdrant.peer_id),
        Observed::Unknown(_) => seen.disk.peer_id,
    };
    let Some(us) = us else {
        return HandOverDecision::GiveUp(HandOverHopeless::NoPeer);
    };
    if is_out_of_cluster(settings, seen, us) {
        let quiet = matches!(qdrant, Observed::Known(qdrant) if qdrant.consensus_stopped);
        return HandOverDecision::Done { quiet };
    }
    let mut others = other_members(settings, seen).peekable();
    if others.peek().is_none() {
        let why = match qdrant {
            Observed::Known(qdrant) if qdrant.peers.len() < 2 => HandOverHopeless::Alone,
            _ => HandOverHopeless::NobodyAnswers,
        };
        return HandOverDecision::GiveUp(why);
    }
    if others.all(|report| report.details.ending) {
        return HandOverDecision::GiveUp(match outlasts(qdrant, us) {
            true => HandOverHopeless::Alone,
            false => HandOverHopeless::AllEnd,
        });
    }
    if let Observed::Known(qdrant) = qdrant
        && (!qdrant.has_leader || qdrant.commits == Some(false))
    {
        return HandOverDecision::GiveUp(HandOverHopeless::NoConsensus);
    }
    if look.held {
        return HandOverDecision::GiveUp(HandOverHopeless::Held);
    }
    let saves = can_save_alone(seen, look.collections, us) && !is_half_moved(look.collections, us);
    if look.backup_is_due && !look.lingers && saves {
        return HandOverDecision::GiveUp(HandOverHopeless::TooSlow);
    }
    let alone: Vec<ShortShard> = short_shards(settings, seen, look.collections)
        .into_iter()
        .filter(|short| short.elsewhere == 0)
        .collect();
    // A copy that should have others may still get one, and one that is on its way is waited for.
    let moves = is_source(look.collections, us);
    if !alone.is_empty() && alone.iter().all(|short| short.wanted <= 1) && !moves {
        let shards = alone.into_iter().map(|short| short.shard).collect();
        return HandOverDecision::GiveUp(HandOverHopeless::OnlyCopies(shards));
    }
    HandOverDecision::Wait
}

/// Whether the only Active replica of every shard of the collection is on this peer.
pub fn is_only_on(collection: &Collection, peer: PeerId) -> bool {
    let mut shards = collection.shards.values();
    !collection.shards.is_empty() && shards.all(|shard| is_only_holder(shard, peer))
}

fn is_only_holder(shard: &Shard, peer: PeerId) -> bool {
    let active = shard.copies.iter().filter(|(_, copy)| copy.is_active());
    active.map(|(holder, _)| *holder).eq([peer])
}

/// Whether a backup of this peer alone saves a collection. Only with at most two voters: a majority without this
/// peer would go on creating collections and backups, which this one would contradict.
pub(crate) fn can_save_alone(seen: &Observation, collections: &Collections, us: PeerId) -> bool {
    seen.disk.voters.len() <= 2 && known(collections).any(|collection| is_only_on(collection, us))
}

/// Whether a collection is partly here alone and partly elsewhere. Only the end of its move saves it.
fn is_half_moved(collections: &Collections, us: PeerId) -> bool {
    known(collections).any(|collection| {
        let mut shards = collection.shards.values();
        shards.any(|shard| is_only_holder(shard, us)) && !is_only_on(collection, us)
    })
}

fn known(collections: &Collections) -> impl Iterator<Item = &Collection> {
    let all = collections.known().into_iter().flatten();
    all.filter_map(|(_, collection)| collection.known())
}

/// A copy on this peer is being brought to another.
fn is_source(collections: &Collections, us: PeerId) -> bool {
    known(collections).any(|there| there.transfers.iter().any(|transfer| transfer.from == us))
}

/// Every other peer that our Qdrant lists says that it is being stopped.
fn all_listed_end(settings: &Settings, seen: &Observation) -> bool {
    let ending = other_members(settings, seen).filter(|report| report.details.ending);
    let ending: BTreeSet<_> = ending.filter_map(|report| report.peer_id).collect();
    match &seen.child {
        Child::Running(Observed::Known(qdrant)) => {
            let mut others = qdrant.peers.iter().filter(|peer| **peer != qdrant.peer_id);
            others.all(|peer| ending.contains(peer))
        }
        _ => false,
    }
}

impl HandOverHopeless {
    /// Nobody stays who could take over, so nobody is missing something that another has.
    pub fn is_the_end_of_all(&self) -> bool {
        matches!(
            self,
            Self::NoPeer | Self::Alone | Self::NobodyAnswers | Self::AllEnd
        )
    }
}

/// Whether the others may still list our peer once the hand-over has ended like this; `None` when
/// it came to no verdict. Then the heartbeat of our record, which stops, is what they tell its end
/// by: the record stays, and the controller removes it in time.
pub fn is_missed(verdict: Option<&HandOverDecision>, seen: &Observation) -> bool {
    match verdict {
        Some(HandOverDecision::Done { .. } | HandOverDecision::GiveUp(HandOverHopeless::Alone)) => {
            false
        }
        // Its Qdrant may only be resting.
        Some(HandOverDecision::GiveUp(HandOverHopeless::NoPeer)) => seen.disk.joined,
        _ => true,
    }
}

/// Whether our peer is out: our own Qdrant has read it, or the leader lists us no more. A removed
/// peer does not always learn of it (docs/qdrant.md). After a leader has removed itself there is no
/// leader for seconds, and its Qdrant may be suspended (R9); then a majority of the members decides.
pub(crate) fn is_out_of_cluster(settings: &Settings, seen: &Observation, us: PeerId) -> bool {
    let unlisted = |report: &NodeReport| !report.peers.is_empty() && !report.peers.contains(&us);
    let others = || other_members(settings, seen);
    // One that reads its own removal forgets all others.
    let forgot = match &seen.child {
        Child::Running(known @ Observed::Known(qdrant)) => {
            !outlasts(known, us) && qdrant.peers.iter().all(|peer| *peer == us)
        }
        _ => false,
    };
    let majority = || {
        let unanswered = matches!(seen.child, Child::Running(Observed::Unknown(_)));
        let mut label = seen.disk.label.iter();
        unanswered
            && !others().any(|report| report.leads)
            && label.any(|label| listing_reports(settings, seen, label, us).go_on_without_us())
    };
    (forgot && others().next().is_some())
        || others().any(|report| report.leads && unlisted(report))
        || majority()
}

/// It lists nobody but itself and leads on: all others were taken out, and it has what they had.
fn outlasts(qdrant: &Observed<Qdrant>, us: PeerId) -> bool {
    qdrant.known().is_some_and(|qdrant| {
        let alone = qdrant.peers.iter().all(|peer| *peer == us);
        alone && qdrant.leads && !qdrant.consensus_stopped
    })
}

/// The other members of our generation that answer.
pub(crate) fn other_members<'a>(
    settings: &'a Settings,
    seen: &'a Observation,
) -> impl Iterator<Item = &'a NodeReport> {
    let generation = seen.disk.label.as_ref().map(|label| &label.generation);
    seen.peers.values().filter_map(move |probe| match probe {
        Probe::Task { report, .. }
            if report.service == settings.service
                && report.state == NodeState::Member
                && report.generation.as_ref() == generation =>
        {
            Some(report.as_ref())
        }
        _ => None,
    })
}

/// A shard with a copy here and too few on those who stay.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord)]
#[display("{shard} has {elsewhere} of {wanted} copies elsewhere")]
pub struct ShortShard {
    /// The shard.
    pub shard: ShardRef,
    /// Active copies on members that answer and are not being stopped.
    pub elsewhere: usize,
    /// How many copies its collection asks for.
    pub wanted: u32,
}

/// What is short of copies once this task has ended, as far as its Qdrant says.
pub fn short_shards(
    settings: &Settings,
    seen: &Observation,
    collections: &Collections,
) -> Vec<ShortShard> {
    let us = seen.peer_id();
    let stay: BTreeSet<PeerId> = other_members(settings, seen)
        .filter(|report| !report.details.ending && report.serves)
        .filter_map(|report| report.peer_id)
        .collect();
    let known = collections.known().into_iter().flatten();
    let known = known.filter_map(|(name, collection)| Some((name, collection.known()?)));
    let mut all = Vec::new();
    for (name, collection) in known {
        let here = |copies: &BTreeMap<PeerId, _>| us.is_some_and(|us| copies.contains_key(&us));
        for (id, shard) in collection.shards.iter().filter(|(_, s)| here(&s.copies)) {
            let active = shard.copies.iter().filter(|(_, copy)| copy.is_active());
            let elsewhere = active.filter(|(peer, _)| stay.contains(peer)).count();
            if elsewhere < usize::try_from(collection.factor).unwrap_or(usize::MAX) {
                let shard = ShardRef {
                    collection: name.clone(),
                    shard: *id,
                };
                all.push(ShortShard {
                    shard,
                    elsewhere,
                    wanted: collection.factor,
                });
            }
        }
    }
    all
}
