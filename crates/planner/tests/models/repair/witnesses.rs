//! Searches all orders of silent damage, interrupted and retried writes, copies, deaths, drains, leader changes and
//! comparisons on one point, with the real lineage tracker, vote and guards.
//!
//! The invariant: nothing automatic destroys a value that an Active replica holds and no later write has replaced. A
//! fault occurs only while the replicas agree, because no vote survives the same damage on two independent replicas.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use planner::cluster::lineage::LineageTracker;
use planner::cluster::view::{ClusterView, ReplicaState};
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::repair::content::{PointDigestsByReplica, all_replicas_agree, vote, witness_groups};

use crate::depth;
use crate::repair::content::values;
use crate::repair::guards::{ONE, collection, copy, good, may, shard, transfer};
use crate::repair::missing_writes::{drain_first, drop_first};

/// A replica without the point. Other values are the numbers of the writes.
const ABSENT: u64 = 0;
const PEERS: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Active,
    Dead,
    /// The target of a transfer from this peer.
    Partial(PeerId),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    replicas: BTreeMap<PeerId, (State, u64)>,
    /// The last acknowledged write, and the last one that was sent.
    acknowledged: u64,
    sent: u64,
    tracker: LineageTracker,
    /// Whether the controller has seen the current replicas.
    is_observed: bool,
    /// Whether a copy exists that the controller has neither requested nor seen.
    is_hidden: bool,
    /// Whether the running comparison has found the point equal.
    was_equal: bool,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A new write, or the retry of an interrupted one.
    Write,
    /// A write that reaches only this replica, or all others.
    Interrupt(PeerId, bool),
    Lose(PeerId),
    Die(PeerId),
    Deactivate(PeerId),
    /// Qdrant recovers the Dead replica from the second one: entirely, or only the writes that it has missed.
    Recover(PeerId, PeerId, bool),
    /// A transfer from this peer begins; the controller has requested it, or else a user.
    Copy(PeerId, bool),
    /// The transfer ends, as a move or as a copy.
    Finish(bool),
    Observe,
    NewLeader,
    Compare,
    Conclude,
    /// The controller drops the replica of the draining peer 1, without a move.
    Drain,
}

impl World {
    fn new() -> Self {
        let replicas = (1..=3).map(|peer| (PeerId(peer), (State::Active, 1)));
        let mut world = Self {
            replicas: replicas.collect(),
            acknowledged: 1,
            sent: 1,
            tracker: LineageTracker::default(),
            is_observed: false,
            is_hidden: false,
            was_equal: false,
        };
        world.observe();
        world
    }

    fn of(&self, state: impl Fn(State) -> bool) -> Vec<PeerId> {
        let matching = self.replicas.iter().filter(|(_, it)| state(it.0));
        matching.map(|(peer, _)| *peer).collect()
    }

    fn view(&self) -> ClusterView {
        let mut view = good();
        let peer = view.peers[&ONE].clone();
        view.peers = self.replicas.keys().map(|id| (*id, peer.clone())).collect();
        view.service.lineages = self.tracker.lineages().clone();
        let collection = collection(&mut view);
        collection.replication_factor = 3;
        collection.shards.remove(&ShardId(1));
        let replicas = &mut collection.shards.get_mut(&ShardId(0)).unwrap().replicas;
        replicas.clear();
        for (peer, (state, _)) in &self.replicas {
            let mut replica = copy(*state == State::Active);
            if let State::Partial(from) = state {
                replica.state = ReplicaState::parse("Partial");
                (collection.transfers).push(transfer(0, *from, *peer, Duration::ZERO));
            }
            replicas.insert(*peer, replica);
        }
        view
    }

    fn observe(&mut self) {
        self.was_equal &= self.tracker.observe(&self.view()).is_empty();
        (self.is_observed, self.is_hidden) = (true, false);
    }

    fn values(&self) -> PointDigestsByReplica {
        let digest = |value| values(&[value]).remove(&ONE).unwrap();
        let replicas = self.replicas.iter();
        replicas.map(|(peer, it)| (*peer, digest(it.1))).collect()
    }

    /// The Active replicas that hold the acknowledged write or a later one.
    fn right(&self) -> BTreeSet<PeerId> {
        let active = self.of(|state| state == State::Active).into_iter();
        let is_right = |peer: &PeerId| self.replicas[peer].1 >= self.acknowledged;
        active.filter(is_right).collect()
    }

    fn steps(&self) -> Vec<Step> {
        let active = self.of(|state| state == State::Active);
        let is_calm = active.len() == self.replicas.len();
        let is_transferring = !self.of(|it| matches!(it, State::Partial(_))).is_empty();
        let mut steps = vec![Step::Observe];
        steps.extend((self.acknowledged == 1).then_some(Step::Write));
        steps.extend((!self.is_hidden).then_some(Step::NewLeader));
        steps.extend(self.was_equal.then_some(Step::Conclude));
        if is_transferring {
            steps.extend([Step::Finish(false), Step::Finish(true)]);
        }
        if is_calm && self.is_observed && active.len() > 1 {
            steps.push(Step::Compare);
            steps.extend((active.len() > 2 && active.contains(&ONE)).then_some(Step::Drain));
        }
        for peer in active.iter().copied() {
            if all_replicas_agree(&self.values()) && !self.right().is_empty() {
                steps.push(Step::Lose(peer));
                if self.sent == 1 {
                    steps.extend([true, false].map(|only| Step::Interrupt(peer, only)));
                }
            }
            if is_calm && active.len() > 1 {
                steps.extend([Step::Die(peer), Step::Deactivate(peer)]);
            }
            // A task does not lose a replica and get a new one between two views.
            if is_calm && self.is_observed && self.replicas.len() < PEERS as usize {
                steps.extend([true, false].map(|ours| Step::Copy(peer, ours)));
            }
            for dead in self.of(|state| state == State::Dead) {
                steps.extend([true, false].map(|whole| Step::Recover(dead, peer, whole)));
            }
        }
        steps
    }

    /// Writes to these replicas. A transfer's source forwards its writes to the target.
    fn write(&mut self, reaches: impl Fn(PeerId) -> bool) {
        self.sent = 2;
        for (peer, (state, value)) in &mut self.replicas {
            match *state {
                State::Active if reaches(*peer) => *value = 2,
                State::Partial(from) if reaches(from) => *value = 2,
                _ => {}
            }
        }
    }

    /// Takes a step. Without `uses_lineage`, every replica is a witness.
    fn take(&mut self, step: Step, uses_lineage: bool) {
        let view = |world: &Self| {
            let mut view = world.view();
            view.service.lineages.retain(|_, _| uses_lineage);
            view
        };
        let layout = |world: &Self| {
            (world.replicas.iter())
                .map(|(peer, it)| (*peer, it.0))
                .collect()
        };
        let before: Vec<_> = layout(self);
        match step {
            Step::Write => {
                self.write(|_| true);
                self.acknowledged = 2;
            }
            Step::Interrupt(one, only) => self.write(|peer| (peer == one) == only),
            Step::Lose(peer) => drop(self.replicas.insert(peer, (State::Active, ABSENT))),
            Step::Die(peer) => drop(self.replicas.remove(&peer)),
            Step::Deactivate(peer) => {
                self.replicas.get_mut(&peer).unwrap().0 = State::Dead;
                return self.observe();
            }
            Step::Recover(peer, from, whole) => {
                let (own, source) = (self.replicas[&peer].1, self.replicas[&from].1);
                let value = if whole || source == 2 { source } else { own };
                self.replicas.insert(peer, (State::Active, value));
            }
            Step::Copy(from, is_ours) => {
                let mut peers = (1..=PEERS).map(PeerId);
                let to = peers.find(|it| !self.replicas.contains_key(it)).unwrap();
                if is_ours {
                    self.tracker.record_planned_transfer(&shard(0), from, to);
                    self.was_equal = false;
                }
                self.is_hidden = !is_ours;
                let value = self.replicas[&from].1;
                self.replicas.insert(to, (State::Partial(from), value));
            }
            Step::Finish(is_move) => {
                let to = self.of(|state| matches!(state, State::Partial(_)))[0];
                let target = &mut self.replicas.get_mut(&to).unwrap().0;
                if let (State::Partial(from), true) =
                    (std::mem::replace(target, State::Active), is_move)
                {
                    self.replicas.remove(&from);
                }
            }
            Step::Observe => self.observe(),
            Step::NewLeader => {
                self.tracker = LineageTracker::new(self.tracker.lineages().clone());
                self.was_equal = false;
                self.observe();
            }
            Step::Compare => {
                let witnesses = witness_groups(&view(self), &shard(0));
                if let Some(majority) = vote(&self.values(), &witnesses) {
                    let winner = self.replicas[&majority.source_peer];
                    (self.replicas).extend(majority.outvoted.iter().map(|peer| (*peer, winner)));
                }
                self.was_equal = all_replicas_agree(&self.values());
            }
            Step::Conclude => {
                self.tracker.record_replicas_equal(&shard(0));
                self.was_equal = false;
            }
            Step::Drain => {
                let mut view = view(self);
                drain_first(&mut view);
                if may(&view, drop_first()).is_ok() {
                    self.replicas.remove(&ONE);
                }
            }
        }
        self.is_observed &= before == layout(self);
    }
}

/// Returns the number of states and of repairs, or the shortest way to a violation.
fn search(uses_lineage: bool, most_steps: usize) -> Result<(usize, usize), Vec<Step>> {
    let mut queue = VecDeque::from([(World::new(), Vec::new())]);
    let (mut seen, mut repairs) = (BTreeSet::new(), 0);
    while let Some((world, path)) = queue.pop_front() {
        for step in world.steps() {
            let (mut next, path) = (world.clone(), [&path[..], &[step]].concat());
            next.take(step, uses_lineage);
            let (before, after) = (world.right(), next.right());
            let is_violated = match step {
                Step::Compare => !after.is_superset(&before),
                Step::Drain => after.is_empty() && !before.is_empty(),
                _ => false,
            };
            if is_violated {
                return Err(path);
            }
            repairs += usize::from(matches!(step, Step::Compare) && after != before);
            if path.len() < most_steps && seen.insert(next.clone()) {
                queue.push_back((next, path));
            }
        }
    }
    Ok((seen.len(), repairs))
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn no_repair_or_drain_destroys_a_value_that_no_write_has_replaced() {
    let (states, repairs) = search(true, if depth::long() { 12 } else { 9 }).unwrap();
    println!("{states} states, {repairs} repairs");
    assert!(repairs > 100, "{repairs} repairs in {states} states");
}

#[test]
fn without_the_lineage_a_copy_outvotes_the_only_right_replica() {
    let path = format!("{:?}", search(false, 10).unwrap_err());
    assert!(
        path.contains("Lose") && path.ends_with("Compare]"),
        "{path}"
    );
}
