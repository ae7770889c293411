//! A model of the patch `ordered-writes`: two writes to one point on three replicas. The *first replica*, which orders
//! the shard's writes, changes and changes back, and requests arrive late or twice.
//!
//! The node that received a write from the client retries until it is acknowledged, or is partitioned for so long
//! that the client goes on to the second write. The other files of this model check that a transfer loses no write, so
//! a rebuild is a single step here.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use anyhow::{anyhow, bail};
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::writes::few::Few;

pub const REPLICAS_AGREE: &str = "all Active replicas hold the same value";
pub const LATER_WRITE_STAYS: &str =
    "a write that starts after another was acknowledged or abandoned is never overwritten by it";
const REBUILT: &str = "both writes are acknowledged after the last Raft entry";

const NODES: usize = 3;
/// The replica that orders writes initially, and the one that takes over from it.
const FIRST: usize = 2;
const NEXT: usize = 1;
/// The Raft log: `NEXT` becomes the first replica, then `FIRST` again.
const AWAY: u8 = 1;
const BACK: u8 = 2;

/// Why the first replica changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It is marked Dead and rebuilt.
    Failover,
    /// The nodes choose another one, because the last peer with an unpatched Qdrant leaves or one joins. All replicas stay
    /// Active, so no write fence moves.
    Switch,
}

/// The rules of the patch, each of which can be disabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The ordering replica runs one write per point at a time.
    PointLocks,
    /// A replica rejects a term that is older than the latest it has seen.
    Terms,
    /// The ordering replica starts a new term when a request times out.
    TermEndsWithAFailure,
    /// The ordering replica applies each ticket (a write's idempotency key) only once.
    Tickets,
    /// A write gets a new ticket when it is sent to a different ordering replica.
    TicketPerFirstReplica,
    /// The ordering replica rejects a request that was forwarded before it was rebuilt or another one ordered writes.
    ForwardsAreFenced,
    /// A write that was first sent to another ordering replica is ordered in a term from after that change.
    RerouteEndsTheTerm,
    /// A node that has lost its quorum no longer sends the writes of its clients.
    QuorumLossEndsWrites,
}

#[derive(Clone, Copy, Debug)]
pub struct Ordering {
    pub left_out: Option<Rule>,
    /// The number of times that the ordering replica may time out while waiting for responses.
    pub timeouts: u8,
    pub change: Option<Change>,
    /// The node that has received the first write may be partitioned, and then sees no disconnect.
    pub partition: bool,
}

/// A Raft log index, and a counter within that index.
type Term = (u8, u8);
/// A write's idempotency key: the write, and the Raft index that its sender had applied when it chose the key.
type Ticket = (usize, u8);

/// A write's request to the ordering replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Forward {
    write: usize,
    applied: u8,
    rerouted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Attempt {
    ticket: Ticket,
    term: Term,
    confirmed: Few,
    refused: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    applied: u8,
    value: Option<usize>,
    term: Term,
    owns_term: bool,
    /// The Raft index before which another node may have ordered writes.
    foreign_entry: u8,
    running: [Option<Attempt>; 2],
    completed: BTreeSet<Ticket>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct World {
    committed: u8,
    nodes: [Node; NODES],
    /// The Raft index that each write's sender had applied at its latest request.
    sent_at: [Option<u8>; 2],
    acknowledged: [bool; 2],
    /// The client has stopped waiting for the first write, whose node is partitioned.
    abandoned: bool,
    /// The second write started after the first was acknowledged or abandoned.
    sequential: bool,
    /// Each can arrive repeatedly, unless its write is abandoned.
    forwards: BTreeSet<Forward>,
    /// Replication requests as (sender, receiver, write, term), sorted, with one entry per attempt.
    in_flight: Vec<(usize, usize, usize, Term)>,
    timeouts: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    Commit,
    Apply(usize),
    Forward { write: usize, applied: u8 },
    Begin(Forward),
    Replicate((usize, usize, usize, Term)),
    Complete { node: usize, write: usize },
    Fail { node: usize, write: usize },
    Acknowledge(usize),
    Abandon,
}

fn first(applied: u8) -> usize {
    if applied == AWAY { NEXT } else { FIRST }
}

impl Ordering {
    fn rebuilds(&self) -> bool {
        self.change == Some(Change::Failover)
    }

    fn active(&self, applied: u8) -> RangeInclusive<usize> {
        0..=if self.rebuilds() {
            first(applied)
        } else {
            FIRST
        }
    }

    fn fence(&self, applied: u8) -> u8 {
        if self.rebuilds() && applied == BACK {
            BACK
        } else {
            0
        }
    }

    fn values(&self, world: &World) -> BTreeSet<Option<usize>> {
        let active = self.active(world.committed);
        active.map(|node| world.nodes[node].value).collect()
    }

    fn keeps(&self, rule: Rule) -> bool {
        self.left_out != Some(rule)
    }

    fn ticket(&self, write: usize, applied: u8) -> Ticket {
        let renewed = self.keeps(Rule::TicketPerFirstReplica);
        (write, if renewed { applied } else { 0 })
    }

    fn take(&self, world: &mut World, step: Step) -> Option<()> {
        match step {
            Step::Commit => world.commit(self.change?),
            Step::Apply(node) => {
                let node = &mut world.nodes[node];
                (node.applied < world.committed).then(|| node.applied += 1)
            }
            Step::Forward { write, applied } => {
                let new = Some(applied) > world.sent_at[write] && !world.acknowledged[write];
                let ended = write == 0 && world.abandoned && self.keeps(Rule::QuorumLossEndsWrites);
                (new && !ended).then_some(())?;
                if write == 1 && world.sent_at[1].is_none() {
                    world.sequential = world.acknowledged[0] || world.abandoned;
                }
                let rerouted = world.sent_at[write].replace(applied).is_some();
                world.forwards.insert(Forward {
                    write,
                    applied,
                    rerouted,
                });
                Some(())
            }
            Step::Begin(forward) => self.begin(world, forward),
            Step::Replicate(request) => {
                self.replicate(world, request);
                Some(())
            }
            Step::Complete { node, write } => {
                let node = &mut world.nodes[node];
                let attempt = node.running[write].take()?;
                let all = self
                    .active(node.applied)
                    .all(|other| attempt.confirmed.has(other));
                (all && attempt.term.0 >= self.fence(node.applied)).then_some(())?;
                node.completed.insert(attempt.ticket);
                Some(())
            }
            Step::Fail { node, write } => {
                let node = &mut world.nodes[node];
                let attempt = node.running[write].take()?;
                if !attempt.refused && attempt.term.0 >= self.fence(node.applied) {
                    (world.timeouts < self.timeouts).then_some(())?;
                    world.timeouts += 1;
                }
                let ends = attempt.refused || self.keeps(Rule::TermEndsWithAFailure);
                node.owns_term &= !(ends && node.term == attempt.term);
                Some(())
            }
            Step::Acknowledge(write) => {
                let applied = world.sent_at[write]?;
                let completed = &world.nodes[first(applied)].completed;
                (completed.contains(&self.ticket(write, applied)))
                    .then(|| world.acknowledged[write] = true)
            }
            Step::Abandon => {
                let waits = world.sent_at[0].is_some() && !world.acknowledged[0];
                (self.partition && waits && world.sent_at[1].is_none()).then_some(())?;
                world.abandoned = true;
                // A request in transit expires, but an ordering replica that has begun the write may repeat it.
                let terms = world.nodes.each_ref().map(|node| node.term);
                (world.forwards).retain(|it| terms[first(it.applied)] > (it.applied, 0));
                Some(())
            }
        }
    }

    fn begin(&self, world: &mut World, forward: Forward) -> Option<()> {
        let Forward { write, applied, .. } = forward;
        let (at, ticket) = (first(applied), self.ticket(write, applied));
        let node = &mut world.nodes[at];
        if forward.rerouted && self.keeps(Rule::RerouteEndsTheTerm) {
            (node.applied >= applied).then_some(())?;
            node.foreign_entry = node.foreign_entry.max(applied);
            node.owns_term &= node.term.0 >= applied;
        }
        let locked = self.keeps(Rule::PointLocks) && node.running[1 - write].is_some();
        let repeated = self.keeps(Rule::Tickets) && node.completed.contains(&ticket);
        let last_change = self.fence(node.applied).max(node.foreign_entry);
        let fenced = self.keeps(Rule::ForwardsAreFenced) && applied < last_change;
        let superseded = self.keeps(Rule::Terms) && node.term.0 > node.applied;
        let busy = node.running[write].is_some();
        if first(node.applied) != at || locked || repeated || fenced || superseded || busy {
            return None;
        }
        if !node.owns_term || node.term.0 < self.fence(node.applied) {
            // The term counter only has to increase; its upper bound keeps the search finite.
            let round = if node.term.0 == node.applied {
                node.term.1 + 1
            } else {
                1
            };
            (round <= self.timeouts + 1).then_some(())?;
            (node.term, node.owns_term) = ((node.applied, round), true);
        }
        if write == 1 && world.abandoned {
            // The abandoned write keeps its lock for as long as it is repeated.
            (world.forwards).retain(|earlier| earlier.write == 1 || first(earlier.applied) != at);
        }
        node.value = Some(write);
        node.running[write] = Some(Attempt {
            ticket,
            term: node.term,
            confirmed: Few::of([at]),
            refused: false,
        });
        let others = self.active(node.applied).filter(|other| *other != at);
        (world.in_flight).extend(others.map(|other| (at, other, write, node.term)));
        world.in_flight.sort_unstable();
        Some(())
    }

    /// A request from a superseded term is rejected whenever it arrives, so deliver it now to reduce the state space.
    fn deliver_refused(&self, world: &mut World) {
        for request @ (_, to, _, term) in world.in_flight.clone() {
            if self.keeps(Rule::Terms) && term < world.nodes[to].term {
                self.replicate(world, request);
            }
        }
    }

    fn replicate(&self, world: &mut World, (from, to, write, term): (usize, usize, usize, Term)) {
        if let Ok(at) = world.in_flight.binary_search(&(from, to, write, term)) {
            world.in_flight.remove(at);
        }
        let node = &mut world.nodes[to];
        let superseded = self.keeps(Rule::Terms) && term < node.term;
        let is_active = self.active(node.applied).contains(&to);
        let taken = !superseded && term.0 >= self.fence(node.applied) && is_active;
        if term > node.term {
            (node.term, node.owns_term) = (term, false);
            node.foreign_entry = node.foreign_entry.max(term.0);
        }
        if taken {
            node.value = Some(write);
        }
        let attempt = world.nodes[from].running[write].as_mut();
        match attempt.filter(|attempt| attempt.term == term) {
            Some(attempt) if taken => attempt.confirmed = attempt.confirmed.with(to),
            Some(attempt) => attempt.refused = true,
            None => {}
        }
    }
}

impl World {
    fn commit(&mut self, change: Change) -> Option<()> {
        (self.committed < BACK).then(|| self.committed += 1)?;
        if self.committed == BACK && change == Change::Failover {
            // The transfer's source forwards every write until it applies the Raft entry that finishes the transfer.
            self.nodes[FIRST].value = self.nodes[NEXT].value;
            (self.nodes[FIRST].applied, self.nodes[NEXT].applied) = (BACK, BACK);
        }
        Some(())
    }

    fn all_acknowledged(&self) -> bool {
        (0..2).all(|write| self.sent_at[write].is_none() || self.acknowledged[write])
    }
}

impl Model for Ordering {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        steps.extend([Step::Commit, Step::Abandon]);
        steps.extend((0..NODES).map(Step::Apply));
        for write in 0..2 {
            steps.push(Step::Acknowledge(write));
            steps.extend((0..=world.committed).map(|applied| Step::Forward { write, applied }));
            for node in [NEXT, FIRST] {
                steps.extend([Step::Complete { node, write }, Step::Fail { node, write }]);
            }
        }
        steps.extend(world.forwards.iter().copied().map(Step::Begin));
        steps.extend(world.in_flight.iter().copied().map(Step::Replicate));
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut next = world.clone();
        self.take(&mut next, step)?;
        self.deliver_refused(&mut next);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(REPLICAS_AGREE, |ordering: &Self, world: &World| {
                !world.all_acknowledged() || ordering.values(world).len() == 1
            }),
            Property::always(LATER_WRITE_STAYS, |ordering: &Self, world: &World| {
                !(world.sequential && world.acknowledged[1])
                    || ordering.values(world) == [Some(1)].into()
            }),
            Property::sometimes(REBUILT, |ordering: &Self, world: &World| {
                let last = if ordering.change.is_some() { BACK } else { 0 };
                world.acknowledged == [true; 2] && world.sent_at == [Some(last); 2]
            }),
        ]
    }
}

/// Returns the number of states searched, or the shortest counterexample as an error.
pub fn search(ordering: Ordering) -> anyhow::Result<usize> {
    let checker = ordering.checker().finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_bfs().join();
    for name in [REPLICAS_AGREE, LATER_WRITE_STAYS] {
        if let Some(path) = checker.discovery(name) {
            bail!("property violated: {name}, after {:?}", path.into_actions());
        }
    }
    match checker.discovery(REBUILT) {
        Some(_) => Ok(checker.unique_state_count()),
        None => Err(anyhow!("the search never saw both writes acknowledged")),
    }
}
