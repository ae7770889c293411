//! The cluster as the controller observed it in one round. The input of
//! [`crate::repair::plan_repairs`].

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{PeerId, TaskId};
use crate::names::{CollectionName, ShardId, ShardRef, Zone};
use crate::observed::Observed;
use crate::records::{ControllerOrders, NodeDetails, NodeState, Protection};
use crate::repair::action::RepairAction;
use crate::repair::liveness::Liveness;
use crate::repair::missing_writes::{ComparedCopies, MissingData};

/// The whole cluster as one round saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    /// The peer beside which this controller runs.
    pub us: PeerId,
    /// A probe write of this round committed. Nothing else proves that consensus works (docs/qdrant.md).
    pub commits: Observed<bool>,
    /// Somebody has asked for no changes.
    pub paused: Option<Pause>,
    /// How many tasks the service is meant to have.
    pub wanted_tasks: Option<usize>,
    /// Every peer in Qdrant's address book, by id.
    pub peers: BTreeMap<PeerId, Peer>,
    /// How long ago it was seen what is said here of the peers.
    pub age: Duration,
    /// Every collection. Unknown when the list itself could not be read.
    pub collections: Observed<BTreeMap<CollectionName, Observed<Collection>>>,
    /// Shards whose loss is on record.
    pub losses: BTreeSet<ShardRef>,
    /// The service around the cluster.
    pub service: ServiceView,
}

/// The service around the cluster: what is wanted, what was ordered, who is outside.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceView {
    /// The wanted `family:revision`, when it is known.
    pub wanted_revision: Option<String>,
    /// The id of the primary deployment, when it is known.
    pub deployment: Option<String>,
    /// The number of tasks that are wanted was told by ECS itself. Otherwise it is what a configuration
    /// said when its task began, which nobody changes when the service is scaled.
    pub told: bool,
    /// ECS said that it has no room to start a task of the wanted revision before another ends.
    pub full: bool,
    /// The first formation was complete once. Before that everybody joins and nobody waits.
    pub complete: bool,
    /// The orders in force.
    pub orders: ControllerOrders,
    /// Why the orders cannot be read, when they cannot: then none is given or taken back.
    pub orders_unread: Option<String>,
    /// The tasks that answer and are no peers.
    pub outside: BTreeMap<TaskId, WaitingTask>,
    /// The peers that go on in this generation with their data, when it began by quorum recovery;
    /// some may not be back yet.
    pub survivors: BTreeSet<PeerId>,
    /// The peers on which copies are listed and that are not in the address book; for how long, by
    /// this task's own clock.
    pub unlisted: BTreeMap<PeerId, Duration>,
    /// The shards that are known to be so small that several may be on their way to one peer.
    pub small: BTreeMap<CollectionName, BTreeSet<ShardId>>,
    /// The copies that we made for others that did not answer.
    pub extra: ExtraCopies,
    /// The collections whose factor is the one that Qdrant told last, since it does not answer that now.
    pub remembered: BTreeSet<CollectionName>,
}

impl ServiceView {
    /// Whether the primary deployment replaces this task; `None` while a revision is unknown.
    pub(crate) fn is_outdated(&self, task: &NodeDetails) -> Option<bool> {
        let other_revision = task.revision.as_ref()? != self.wanted_revision.as_ref()?;
        let own = task
            .wanted
            .as_ref()
            .and_then(|told| told.deployments.as_ref());
        let ids = own.zip(self.deployment.as_ref());
        Some(other_revision || ids.is_some_and(|(ids, primary)| ids.own != *primary))
    }
}

/// A task that answers and is no peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingTask {
    /// What it is.
    pub state: NodeState,
    /// Its zone.
    pub zone: Option<Zone>,
    /// The peer id on its disk, when there is one.
    pub peer_id: Option<PeerId>,
    /// What it says of itself.
    pub details: NodeDetails,
}

/// A request for no changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pause {
    /// Who asked.
    pub owner: String,
    /// What for.
    pub reason: String,
}

/// One peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Whether it lives, as far as that is known.
    pub liveness: Liveness,
    /// Its zone, as it published it; absent until it has.
    pub zone: Option<Zone>,
    /// It votes in Raft; otherwise it is a learner.
    pub voter: bool,
    /// Its address in Qdrant's address book.
    pub uri: String,
    /// It was told to leave: never a target again, and its copies are moved away.
    pub leaving: bool,
    /// Its disk, when it was measured.
    pub disk: Option<Disk>,
    /// Its task, when it has answered.
    pub task: Option<TaskId>,
    /// What its task last said of itself.
    pub details: NodeDetails,
}

/// The disk of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disk {
    /// Free bytes.
    pub free: u64,
    /// Free bytes that must remain whatever is placed there.
    pub reserve: u64,
}

/// One collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Collection {
    /// Wanted copies of each shard, as the collection's configuration says.
    pub factor: u32,
    /// It is being resharded, or a snapshot is recovered into it; it is left alone meanwhile.
    pub resharding: bool,
    /// Its shards.
    pub shards: BTreeMap<ShardId, Shard>,
    /// Transfers of its shards that are under way, whoever began them.
    pub transfers: Vec<Transfer>,
}

/// One shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shard {
    /// The user's shard key, with custom sharding.
    pub key: Option<String>,
    /// Its copies, by the peer that Qdrant lists as holder.
    pub copies: BTreeMap<PeerId, Copy>,
}

/// One copy of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copy {
    /// Its state in consensus.
    pub state: CopyState,
    /// Its size, when it is known.
    pub bytes: Option<u64>,
    /// For how long it has not been Active, by this task's own clock; zero for an Active one.
    pub unwell: Duration,
    /// What it lacks of what others have, as far as that was found.
    pub lacks: Option<MissingData>,
}

/// The state of a copy, as far as it matters here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyState {
    /// Whole, and takes reads and writes.
    Active,
    /// Everything else, also states that this version has never heard of.
    Other(String),
}

impl CopyState {
    /// Reads Qdrant's name for a state.
    pub fn parse(name: &str) -> Self {
        match name {
            "Active" => Self::Active,
            other => Self::Other(other.to_owned()),
        }
    }
}

/// A transfer of a shard from one peer to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The shard.
    pub shard: ShardId,
    /// Where the data comes from.
    pub from: PeerId,
    /// Where it goes.
    pub to: PeerId,
    /// The source keeps its copy; otherwise the copy moves.
    pub sync: bool,
    /// It copies files, not points.
    pub files: bool,
    /// For how long nothing of it has changed, by this task's own clock.
    pub stalled: Duration,
}

impl Copy {
    /// Whether it is Active.
    pub fn is_active(&self) -> bool {
        self.state == CopyState::Active
    }
}

impl Shard {
    /// Whether the copy on this peer lacks something, and an Active one that lacks nothing is on
    /// another that is not dead: whatever is taken from it, or left to it alone, loses that.
    pub(crate) fn is_outdone(&self, view: &ClusterView, peer: PeerId) -> bool {
        let complete = |copy: &Copy| copy.lacks.is_none();
        let lacks = self.copies.get(&peer).is_some_and(|copy| !complete(copy));
        let mut others = self.copies.iter().filter(|(other, _)| **other != peer);
        lacks
            && others.any(|(other, copy)| copy.is_active() && complete(copy) && !view.dead(*other))
    }
}

impl ClusterView {
    /// The collections that could be read.
    pub fn known(&self) -> impl Iterator<Item = (&CollectionName, &Collection)> {
        let all = self.collections.known().into_iter().flatten();
        all.filter_map(|(name, collection)| Some((name, collection.known()?)))
    }

    /// One collection, when it could be read.
    pub fn collection(&self, name: &CollectionName) -> Option<&Collection> {
        self.collections.known()?.get(name)?.known()
    }

    /// One shard, when its collection could be read.
    pub fn shard(&self, shard: &ShardRef) -> Option<&Shard> {
        self.collection(&shard.collection)?.shards.get(&shard.shard)
    }

    /// The transfers that are under way, as far as that could be read.
    pub fn transfers(&self) -> impl Iterator<Item = (&CollectionName, &Transfer)> {
        let all = self.known();
        all.flat_map(|(name, there)| there.transfers.iter().map(move |transfer| (name, transfer)))
    }

    /// The first thing about the collections that could not be read, if any.
    pub fn unknown(&self) -> Option<Unread<'_>> {
        match &self.collections {
            Observed::Unknown(why) => Some((None, why)),
            Observed::Known(all) => all.iter().find_map(|(name, collection)| match collection {
                Observed::Unknown(why) => Some((Some(name), why.as_str())),
                Observed::Known(_) => None,
            }),
        }
    }

    /// Stops counting the Active replicas that their own node could not load. They are due for
    /// a transfer at once, because Qdrant repairs one only after a write has failed on it.
    pub fn mark_unloaded(&mut self) {
        let Observed::Known(all) = &mut self.collections else {
            return;
        };
        for (peer, there) in &self.peers {
            for name in &there.details.health.unloaded {
                if let Some(Observed::Known(collection)) = all.get_mut(&name.collection)
                    && let Some(shard) = collection.shards.get_mut(&name.shard)
                    && let Some(replica) = shard.copies.get_mut(peer).filter(|it| it.is_active())
                {
                    replica.state = CopyState::Other("Unloaded".to_owned());
                    replica.unwell = Duration::MAX;
                }
            }
        }
    }

    /// Leaves a collection alone if `peer` recovers more snapshots into it than transfers explain.
    pub fn mark_recoveries(&mut self, name: &CollectionName, peer: PeerId, running: usize) {
        if let Some(collection) = self.collection_mut(name) {
            let incoming = collection.transfers.iter().filter(|it| it.to == peer);
            collection.resharding |= running > incoming.count();
        }
    }

    /// What whoever asks for another change beside this one must reckon with.
    pub fn assume(&mut self, action: &RepairAction) {
        match action {
            RepairAction::DropReplica { shard, peer } => {
                let there = self.collection_mut(&shard.collection);
                if let Some(there) = there.and_then(|there| there.shards.get_mut(&shard.shard)) {
                    there.copies.remove(peer);
                }
            }
            RepairAction::Replicate { shard, from, to } => {
                self.assume_transfer(shard, *from, *to, true)
            }
            RepairAction::MoveReplica { shard, from, to } => {
                self.assume_transfer(shard, *from, *to, false);
            }
            _ => {}
        }
    }

    fn assume_transfer(&mut self, name: &ShardRef, from: PeerId, to: PeerId, sync: bool) {
        let Some(there) = self.collection_mut(&name.collection) else {
            return;
        };
        there.transfers.push(Transfer {
            shard: name.shard,
            from,
            to,
            sync,
            files: false,
            stalled: Duration::ZERO,
        });
        let Some(shard) = there.shards.get_mut(&name.shard) else {
            return;
        };
        let needed = needed(shard);
        let coming = Copy {
            state: CopyState::Other("Partial".to_owned()),
            bytes: shard.copies.get(&from).and_then(|copy| copy.bytes),
            unwell: Duration::ZERO,
            lacks: None,
        };
        shard.copies.insert(to, coming);
        if let Some(disk) = self.peers.get_mut(&to).and_then(|peer| peer.disk.as_mut()) {
            disk.free = disk.free.saturating_sub(needed);
        }
    }

    fn collection_mut(&mut self, name: &CollectionName) -> Option<&mut Collection> {
        let Observed::Known(all) = &mut self.collections else {
            return None;
        };
        match all.get_mut(name)? {
            Observed::Known(there) => Some(there),
            Observed::Unknown(_) => None,
        }
    }

    /// The living peer of this task.
    pub(crate) fn peer_of(&self, task: &TaskId) -> Option<(PeerId, &Peer)> {
        let mut peers = self.peers.iter();
        let peer =
            peers.find(|(_, p)| p.liveness == Liveness::Alive && p.task.as_ref() == Some(task))?;
        Some((*peer.0, peer.1))
    }

    /// How many tasks are wanted, as far as that may hold anybody back: as ECS says, or, while tasks of
    /// different revisions are here, as the newest of them does. More tasks of one revision are a
    /// service that was scaled out.
    pub fn limit(&self) -> Option<usize> {
        let peers = self
            .peers
            .values()
            .filter(|p| !p.liveness.is_dead())
            .map(|p| &p.details);
        let outside = self.service.outside.values().map(|task| &task.details);
        let revisions: BTreeSet<_> = peers
            .chain(outside)
            .filter_map(|s| s.revision.as_ref())
            .collect();
        self.wanted_tasks
            .filter(|_| self.service.told || revisions.len() > 1)
    }

    /// Tasks that may get traffic, peers or not.
    pub(crate) fn ready_tasks(&self) -> usize {
        let peers = self
            .peers
            .values()
            .filter(|p| p.liveness == Liveness::Alive);
        let peers = peers.filter(|p| p.details.ready).count();
        let outside = self.service.outside.values();
        peers + outside.filter(|task| task.details.ready).count()
    }

    /// Whether this peer answers.
    pub fn alive(&self, peer: PeerId) -> bool {
        matches!(self.liveness(peer), Some(Liveness::Alive))
    }

    /// Whether this peer is dead: proven, not supposed.
    pub fn dead(&self, peer: PeerId) -> bool {
        self.liveness(peer).is_some_and(Liveness::is_dead)
    }

    /// What is known of this peer's life; `None` when it is not in the address book.
    pub fn liveness(&self, peer: PeerId) -> Option<&Liveness> {
        self.peers.get(&peer).map(|peer| &peer.liveness)
    }
}

/// A collection that could not be read, or all of them, and why.
pub type Unread<'a> = (Option<&'a CollectionName>, &'a str);

impl Peer {
    /// It lives, votes, and was neither told to leave nor is being stopped: it counts, and may be
    /// given copies.
    pub(crate) fn stays(&self) -> bool {
        self.liveness == Liveness::Alive && self.voter && !self.leaving && !self.details.ending
    }

    /// It has data that the cluster needs, or serves: not one that joined a moment ago.
    pub fn is_settled(&self, holds: bool) -> bool {
        self.liveness == Liveness::Alive && (self.details.ready || holds)
    }

    /// ECS has confirmed that it does not stop its task.
    pub(crate) fn is_protected(&self) -> bool {
        self.details.protection == Some(Protection::Held)
    }

    /// It lives and is being stopped.
    pub fn ends(&self) -> bool {
        self.liveness == Liveness::Alive && self.details.ending
    }
}

/// The bytes that a copy of this shard needs: unpacking takes its size once more for a while.
pub(crate) fn needed(shard: &Shard) -> u64 {
    let bytes = shard.copies.values().filter_map(|copy| copy.bytes).max();
    bytes.unwrap_or(0).saturating_mul(2)
}

/// So many comparisons in a row must find that the copies agree.
const AGREE: usize = 2;

/// The shards of which we made copies too many.
pub type ExtraCopies = BTreeMap<ShardRef, ExtraCopyCount>;

/// What is known of the copies of such a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExtraCopyCount {
    /// How many we made too many.
    pub copies: usize,
    /// The holders that were compared and agreed, …
    holders: BTreeSet<PeerId>,
    /// … and how often in a row, with nothing amiss between.
    agreed: usize,
}

impl ExtraCopyCount {
    /// So many too many, of which nothing else is known.
    pub fn of(copies: usize) -> Self {
        Self {
            copies,
            ..Self::default()
        }
    }

    /// Whether all copies that are there now were compared, and agree.
    pub fn agree(&self, there: &Shard) -> bool {
        self.agreed >= AGREE && self.holders.iter().eq(there.copies.keys())
    }

    /// Takes in how the shard is, and what a comparison found, if there was one.
    pub(super) fn compare(&mut self, complete: bool, found: Option<&ComparedCopies>) {
        let agree = |found: &ComparedCopies| found.values().all(Option::is_none);
        let again = |found: &ComparedCopies| agree(found) && self.holders.iter().eq(found.keys());
        if !complete || !found.is_none_or(again) {
            self.agreed = 0;
        }
        if let Some(found) = found.filter(|found| complete && agree(found)) {
            self.holders = found.keys().copied().collect();
            self.agreed += 1;
        }
    }
}
