//! Ordered writes (patch `ordered-writes`): two writes to one point on three replicas, while the first
//! replica is declared Dead and rebuilt, and requests arrive late or twice.
//!
//! The node that took a write from its client retries until it is acknowledged. The other files of
//! this model check that a transfer loses no write, so here a rebuild is one step.

use std::collections::BTreeSet;

use anyhow::{anyhow, bail};
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::few::Few;

pub const REPLICAS_AGREE: &str = "all Active replicas hold the same value";
pub const LATER_WRITE_STAYS: &str = "a write that began after another was acknowledged stays";
const REBUILT: &str = "both writes are acknowledged after the last Raft entry";

const NODES: usize = 3;
/// The first replica, and the one that takes over.
const FIRST: usize = 2;
const NEXT: usize = 1;
/// Raft's log: `FIRST` is declared Dead, then it is Active again.
const DEAD: u8 = 1;
const BACK: u8 = 2;

/// The rules of the patch, any of which can be left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The first replica runs one write to a point at a time.
    PointLocks,
    /// A replica refuses a term that is earlier than the latest it has seen.
    Terms,
    /// A first replica that stops waiting for a request begins a new term.
    TermEndsWithAFailure,
    /// The first replica applies a ticket once.
    Tickets,
    /// A write gets a new ticket when it goes to another first replica.
    TicketPerFirstReplica,
    /// The first replica refuses a request that was forwarded before it was rebuilt.
    ForwardsAreFenced,
}

#[derive(Clone, Copy, Debug)]
pub struct Ordering {
    pub left_out: Option<Rule>,
    /// How often a first replica stops waiting for answers although nothing has refused it.
    pub timeouts: u8,
    /// The first replica is declared Dead and rebuilt.
    pub failover: bool,
}

/// A Raft entry and a round.
type Term = (u8, u8);
/// A write, and the entry that its sender had applied when it chose the ticket.
type Ticket = (usize, u8);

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
    running: [Option<Attempt>; 2],
    completed: BTreeSet<Ticket>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct World {
    committed: u8,
    nodes: [Node; NODES],
    /// What the sender of each write had applied at its latest request.
    sent_at: [Option<u8>; 2],
    acknowledged: [bool; 2],
    /// The second write began after the first was acknowledged.
    sequential: bool,
    /// Write and applied entry. They stay, because each can arrive any number of times.
    forwards: BTreeSet<(usize, u8)>,
    /// Sender, receiver, write and term; sorted, and once for each attempt.
    in_flight: Vec<(usize, usize, usize, Term)>,
    timeouts: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    Commit,
    Apply(usize),
    Forward { write: usize, applied: u8 },
    Begin { write: usize, applied: u8 },
    Replicate((usize, usize, usize, Term)),
    Complete { node: usize, write: usize },
    Fail { node: usize, write: usize },
    Acknowledge(usize),
}

fn first(applied: u8) -> usize {
    if applied == DEAD { NEXT } else { FIRST }
}

fn active(applied: u8) -> impl Iterator<Item = usize> {
    0..=first(applied)
}

fn fence(applied: u8) -> u8 {
    if applied == BACK { BACK } else { 0 }
}

impl Ordering {
    fn keeps(&self, rule: Rule) -> bool {
        self.left_out != Some(rule)
    }

    fn ticket(&self, write: usize, applied: u8) -> Ticket {
        let renewed = self.keeps(Rule::TicketPerFirstReplica);
        (write, if renewed { applied } else { 0 })
    }

    fn take(&self, world: &mut World, step: Step) -> Option<()> {
        match step {
            Step::Commit => self.failover.then(|| world.commit())?,
            Step::Apply(node) => {
                let node = &mut world.nodes[node];
                (node.applied < world.committed).then(|| node.applied += 1)
            }
            Step::Forward { write, applied } => {
                let new = Some(applied) > world.sent_at[write] && !world.acknowledged[write];
                new.then_some(())?;
                if write == 1 && world.sent_at[1].is_none() {
                    world.sequential = world.acknowledged[0];
                }
                world.sent_at[write] = Some(applied);
                world.forwards.insert((write, applied));
                Some(())
            }
            Step::Begin { write, applied } => self.begin(world, write, applied),
            Step::Replicate(request) => {
                self.replicate(world, request);
                Some(())
            }
            Step::Complete { node, write } => {
                let node = &mut world.nodes[node];
                let attempt = node.running[write].take()?;
                let all = active(node.applied).all(|other| attempt.confirmed.has(other));
                (all && attempt.term.0 >= fence(node.applied)).then_some(())?;
                node.completed.insert(attempt.ticket);
                Some(())
            }
            Step::Fail { node, write } => {
                let node = &mut world.nodes[node];
                let attempt = node.running[write].take()?;
                if !attempt.refused && attempt.term.0 >= fence(node.applied) {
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
        }
    }

    fn begin(&self, world: &mut World, write: usize, applied: u8) -> Option<()> {
        let (at, ticket) = (first(applied), self.ticket(write, applied));
        let node = &mut world.nodes[at];
        let locked = self.keeps(Rule::PointLocks) && node.running[1 - write].is_some();
        let repeated = self.keeps(Rule::Tickets) && node.completed.contains(&ticket);
        let fenced = self.keeps(Rule::ForwardsAreFenced) && applied < fence(node.applied);
        let superseded = self.keeps(Rule::Terms) && node.term.0 > node.applied;
        let busy = node.running[write].is_some();
        if first(node.applied) != at || locked || repeated || fenced || superseded || busy {
            return None;
        }
        if !node.owns_term || node.term.0 < fence(node.applied) {
            // Rounds only have to grow; the bound keeps the search finite.
            let round = if node.term.0 == node.applied {
                node.term.1 + 1
            } else {
                1
            };
            (round <= self.timeouts + 1).then_some(())?;
            (node.term, node.owns_term) = ((node.applied, round), true);
        }
        node.value = Some(write);
        node.running[write] = Some(Attempt {
            ticket,
            term: node.term,
            confirmed: Few::of([at]),
            refused: false,
        });
        let others = active(node.applied).filter(|other| *other != at);
        (world.in_flight).extend(others.map(|other| (at, other, write, node.term)));
        world.in_flight.sort_unstable();
        Some(())
    }

    /// A request of a superseded term is refused whenever it arrives, so only one moment is searched.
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
        let taken = !superseded && term.0 >= fence(node.applied) && to <= first(node.applied);
        if term > node.term {
            (node.term, node.owns_term) = (term, false);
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
    fn commit(&mut self) -> Option<()> {
        (self.committed < BACK).then(|| self.committed += 1)?;
        if self.committed == BACK {
            // The source forwards every write until it applies the end of the transfer.
            self.nodes[FIRST].value = self.nodes[NEXT].value;
            (self.nodes[FIRST].applied, self.nodes[NEXT].applied) = (BACK, BACK);
        }
        Some(())
    }

    fn values(&self) -> BTreeSet<Option<usize>> {
        active(self.committed)
            .map(|node| self.nodes[node].value)
            .collect()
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
        steps.push(Step::Commit);
        steps.extend((0..NODES).map(Step::Apply));
        for write in 0..2 {
            steps.push(Step::Acknowledge(write));
            steps.extend((0..=world.committed).map(|applied| Step::Forward { write, applied }));
            for node in [NEXT, FIRST] {
                steps.extend([Step::Complete { node, write }, Step::Fail { node, write }]);
            }
        }
        let forwards = world.forwards.iter().copied();
        steps.extend(forwards.map(|(write, applied)| Step::Begin { write, applied }));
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
            Property::always(REPLICAS_AGREE, |_, world: &World| {
                !world.all_acknowledged() || world.values().len() == 1
            }),
            Property::always(LATER_WRITE_STAYS, |_, world: &World| {
                !(world.sequential && world.acknowledged[1]) || world.values() == [Some(1)].into()
            }),
            Property::sometimes(REBUILT, |ordering: &Self, world: &World| {
                let last = if ordering.failover { BACK } else { 0 };
                world.acknowledged == [true; 2] && world.sent_at == [Some(last); 2]
            }),
        ]
    }
}

/// The number of worlds searched, or the shortest way to a broken promise.
pub fn search(ordering: Ordering) -> anyhow::Result<usize> {
    let checker = ordering.checker().finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_bfs().join();
    for name in [REPLICAS_AGREE, LATER_WRITE_STAYS] {
        if let Some(path) = checker.discovery(name) {
            bail!("not so: {name}, after {:?}", path.into_actions());
        }
    }
    match checker.discovery(REBUILT) {
        Some(_) => Ok(checker.unique_state_count()),
        None => Err(anyhow!("the search never saw both writes acknowledged")),
    }
}
