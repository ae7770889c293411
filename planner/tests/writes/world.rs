//! The state of a world: what each node has applied, holds and copies, and how far the write has come.

use std::sync::Arc;

use crate::few::Few;
use crate::raft::{Entry, History, Method, NODES, Replica, ReplicaSet, Running};
use crate::rules::{Rule, Setting};

/// How far the source of a transfer is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    Begun,
    /// The copy is on its way.
    Copying,
    /// A snapshot has arrived; updates since then are queued.
    Copied,
    /// Everything has arrived; updates are forwarded.
    Forwarding,
    /// The source has restarted: nothing is forwarded any more.
    Orphaned,
}

/// The task that copies a shard, on the source of the transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Driver {
    pub running: Running,
    pub stage: Stage,
    /// The write is queued for the target.
    pub queued: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Node {
    /// So many entries of the log.
    pub applied: usize,
    /// The fence is kept in memory: this is what was applied at the last start or Raft snapshot.
    pub fence_at_start: usize,
    pub has_write: bool,
    pub driver: Option<Driver>,
}

/// A copy on its way to the target. It overwrites what is there, also with the lack of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SentCopy {
    pub from: usize,
    pub to: usize,
    pub method: Method,
    pub has_write: bool,
    /// What the source had applied when it sent this.
    pub sender: usize,
    pub start: usize,
    /// The source waits for its answer no longer.
    pub given_up: bool,
    /// A later copy of the same source has arrived.
    pub overtaken: bool,
}

/// The one write of a world. Its coordinator may have any beginning of the log applied, at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Write {
    None,
    Sent {
        /// What the coordinator had applied when it read the list of holders.
        applied: usize,
        /// Disabled locally.
        skipped: Few,
        confirmed: Few,
    },
    Acknowledged,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub history: Arc<History>,
    pub nodes: [Node; NODES],
    pub copies: Vec<SentCopy>,
    /// Transfers, by their start, that have only to be set Partial.
    pub recovered: Few,
    /// Transfers, by their start, that their source calls finished.
    pub finished: Few,
    pub write: Write,
    /// Holders that refused and were taken for failed.
    pub blamed: Few,
    pub restarts: u8,
}

/// What a holder answers to an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Taken,
    /// By the fence.
    Refused,
    /// It has no replica that takes updates.
    Rejected,
    /// It waits for a copy to arrive.
    Busy,
    /// It has the write, but the target of its transfer has not.
    NotForwarded,
}

/// Who sends an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// A coordinator, or the proxy of a transfer, that has applied so much.
    Applied(usize),
    /// The queue of a transfer: also a replica in recovery takes it.
    Queue(usize),
    /// A version that does not say what it has applied.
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

    /// An acknowledged write is on every replica that is Active for Raft.
    pub fn keeps_its_word(&self) -> bool {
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

    /// What a node says of itself when it sends.
    pub fn says(&self, setting: &Setting, node: usize) -> Sender {
        match setting.old_holders.has(node) {
            true => Sender::Old,
            false => Sender::Applied(self.nodes[node].applied),
        }
    }

    /// A holder gets the write, and forwards it where it is the source of a transfer.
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
                    true => self.says(setting, node),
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

    /// The node applies the next entry, or all of them at once as a snapshot of Raft's state.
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

    /// One more entry is committed, if Qdrant does not refuse it.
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

    /// Nobody can tell how much of the log a node has applied as long as it holds nothing: it counts as
    /// all. Fewer worlds are left to look at.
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
