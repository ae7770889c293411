//! The model's state: each node's applied index, data and transfers, and the progress of the write.

use std::sync::Arc;

use crate::writes::few::Few;
use crate::writes::raft::{Entry, History, Method, NODES, Replica, ReplicaSet, Running};
use crate::writes::rules::{Rule, Setting};

/// The progress of a transfer on its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    Begun,
    /// The shard's data is in flight.
    Copying,
    /// The snapshot has arrived; later updates are queued.
    Copied,
    /// All data has arrived; updates are forwarded.
    Forwarding,
    /// The source has restarted and no longer forwards updates.
    Orphaned,
}

/// The task that runs a transfer on its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Driver {
    pub running: Running,
    pub stage: Stage,
    /// The write is queued for the target.
    pub queued: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Node {
    /// The number of Raft entries applied.
    pub applied: usize,
    /// The node's initial write fence. The fence is only kept in memory, so a restart or Raft snapshot resets it to the
    /// index applied at that time.
    pub fence_at_start: usize,
    pub has_write: bool,
    pub driver: Option<Driver>,
}

/// Transfer data in flight. It overwrites the target's data, even if that removes the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SentCopy {
    pub from: usize,
    pub to: usize,
    pub method: Method,
    pub has_write: bool,
    /// The source's applied index when it sent the data.
    pub sender: usize,
    pub start: usize,
    /// The source has timed out waiting for the response.
    pub given_up: bool,
    /// Newer data from the same source has already arrived.
    pub overtaken: bool,
}

/// The model's single write. Its coordinator may have applied any prefix of the log, at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Write {
    None,
    Sent {
        /// The coordinator's applied index when it read the replica list.
        applied: usize,
        /// The replicas that the coordinator has disabled locally.
        left_out: Few,
        confirmed: Few,
    },
    Acknowledged,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub history: Arc<History>,
    pub nodes: [Node; NODES],
    pub copies: Vec<SentCopy>,
    /// The transfers, by start index, whose target is ready to become Partial.
    pub recovered: Few,
    /// The transfers, by start index, that have been reported as finished by their source.
    pub finished: Few,
    pub write: Write,
    /// The replicas that rejected the write and were treated as failed.
    pub blamed: Few,
    pub restarts: u8,
}

/// A node's response to an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Taken,
    /// The fence rejected the update.
    Refused,
    /// The node has no replica that accepts updates.
    Rejected,
    /// The node is waiting for streamed records to reach the transfer's target.
    Busy,
    /// The node has the write, but its transfer's target does not.
    NotForwarded,
}

/// The sender of an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// A coordinator or a transfer's proxy shard, with its applied index.
    Applied(usize),
    /// A transfer's update queue, which a replica in the Recovery state also accepts.
    Queue(usize),
    /// A version without the fence, which sends no applied index.
    Old,
}

impl World {
    pub fn new(setting: &Setting) -> Self {
        Self {
            history: Arc::new(History::new(setting.holders)),
            nodes: [Node::default(); NODES],
            copies: Vec::new(),
            recovered: Few::NONE,
            finished: Few::NONE,
            write: Write::None,
            blamed: Few::NONE,
            restarts: 0,
        }
    }

    /// The replica set as this node knows it.
    pub fn known(&self, node: usize) -> &ReplicaSet {
        self.history.after(self.nodes[node].applied)
    }

    /// The main invariant: an acknowledged write is on every replica that is Active in Raft.
    pub fn acknowledged_write_is_present(&self) -> bool {
        let holders = Few::of((0..NODES).filter(|node| self.nodes[*node].has_write));
        self.write != Write::Acknowledged
            || self.history.newest().active().minus(holders).is_empty()
    }

    fn fence(&self, setting: &Setting, node: usize) -> usize {
        let known = self.known(node);
        let own = match setting.keeps(Rule::TargetRaisesItsFence) {
            true => known.last_start_to[node],
            false => 0,
        };
        setting
            .fence(known)
            .max(own)
            .max(self.nodes[node].fence_at_start)
    }

    pub fn refuses(&self, setting: &Setting, node: usize, sender: Sender) -> bool {
        match sender {
            Sender::Applied(applied) | Sender::Queue(applied) => {
                setting.keeps(Rule::Fence)
                    && !setting.old_holders.has(node)
                    && applied < self.fence(setting, node)
            }
            Sender::Old => false,
        }
    }

    /// How this node identifies itself when it sends an update.
    pub fn sender_for(&self, setting: &Setting, node: usize) -> Sender {
        match setting.old_holders.has(node) {
            true => Sender::Old,
            false => Sender::Applied(self.nodes[node].applied),
        }
    }

    /// A replica receives the write, and forwards it if it is the source of a transfer.
    pub fn update(
        &mut self,
        setting: &Setting,
        node: usize,
        sender: Sender,
        forward_arrives: bool,
    ) -> Answer {
        let known = self.known(node);
        let forced =
            matches!(sender, Sender::Queue(_)) && known.replicas[node] == Replica::Recovery;
        if !known.updatable().has(node) && !forced {
            return Answer::Rejected;
        }
        if self.refuses(setting, node, sender) {
            return Answer::Refused;
        }
        let Some(driver) = self.nodes[node].driver else {
            self.nodes[node].has_write = true;
            return Answer::Taken;
        };
        let streams = driver.running.transfer.method == Method::StreamRecords;
        match driver.stage {
            Stage::Orphaned => return Answer::Refused,
            Stage::Copying if streams => return Answer::Busy,
            Stage::Begun => {}
            Stage::Copying | Stage::Copied => {
                self.nodes[node].driver = Some(Driver {
                    queued: true,
                    ..driver
                });
            }
            Stage::Forwarding => {
                self.nodes[node].has_write = true;
                let source = match setting.keeps(Rule::ForwardsAreFenced) {
                    true => self.sender_for(setting, node),
                    false => Sender::Old,
                };
                let target = driver.running.transfer.to;
                if !forward_arrives || self.update(setting, target, source, true) != Answer::Taken {
                    return Answer::NotForwarded;
                }
            }
        }
        self.nodes[node].has_write = true;
        Answer::Taken
    }

    /// The node applies the next entry, or several at once as a Raft snapshot.
    pub fn apply(&mut self, node: usize, up_to: usize) {
        let by_snapshot = up_to > self.nodes[node].applied + 1;
        let held = self.known(node).replicas[node] != Replica::Absent;
        self.nodes[node].applied = up_to;
        let history = Arc::clone(&self.history);
        let known = history.after(up_to);
        let mut changed = self.nodes[node];
        if held && known.replicas[node] == Replica::Absent {
            changed.has_write = false;
        }
        if changed
            .driver
            .is_some_and(|driver| !known.runs(driver.running.start))
        {
            changed.driver = None;
        }
        if by_snapshot {
            changed.fence_at_start = up_to;
        } else {
            let begins =
                |running: &&Running| running.start == up_to && running.transfer.from == node;
            if let Some(running) = known.running().find(begins) {
                changed.driver = Some(Driver {
                    running: *running,
                    stage: Stage::Begun,
                    queued: false,
                });
            }
        }
        self.nodes[node] = changed;
    }

    /// Commits one more entry, unless Qdrant rejects it.
    pub fn commit(&mut self, setting: &Setting, entry: Entry) -> Option<()> {
        self.history = Arc::new(self.history.with(entry)?);
        let runs = Few::of(self.history.newest().running().map(|running| running.start));
        if !setting.late {
            self.recovered = self.recovered.both(runs);
        }
        if setting.keeps(Rule::FinishNamesItsStart) {
            self.finished = self.finished.both(runs);
        }
        Some(())
    }

    /// Reduces the state space: the applied index of a node without a replica is unobservable, so advance it as far as
    /// possible.
    pub fn skip_idle_nodes(&mut self) {
        for node in 0..NODES {
            while self.nodes[node].applied < self.history.len() {
                let next = self.history.after(self.nodes[node].applied + 1);
                let absent = Replica::Absent;
                if self.known(node).replicas[node] != absent || next.replicas[node] != absent {
                    break;
                }
                self.nodes[node].applied += 1;
            }
        }
    }
}
