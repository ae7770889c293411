//! The Raft log of one shard, and the replica set that results from each prefix of it.
//!
//! It follows `toc/collection_meta_ops.rs` and `collection/shard_transfer.rs` of Qdrant v1.19.0.

use std::hash::{Hash, Hasher};

use crate::writes::few::Few;

/// The maximum number of nodes in a model.
pub const NODES: usize = 4;

/// A replica's state in consensus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Replica {
    Absent,
    Active,
    /// The replica is the target of a transfer, and also accepts updates.
    Partial,
    /// The replica is the target of a transfer, and accepts only forced updates.
    Recovery,
    Dead,
}

/// The shard transfer method.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Method {
    StreamRecords,
    Snapshot,
    WalDelta,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Transfer {
    pub from: usize,
    pub to: usize,
    pub method: Method,
    /// True for a replication, false for a move.
    pub keeps_source: bool,
}

/// A running transfer, with the index of the Raft entry that started it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Running {
    pub transfer: Transfer,
    pub start: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Entry {
    Start(Transfer),
    /// The transfer's target becomes Partial, because the snapshot or the queued updates have arrived.
    ToPartial {
        from: usize,
        to: usize,
    },
    Finish {
        from: usize,
        to: usize,
    },
    Abort {
        from: usize,
        to: usize,
    },
    Dead(usize),
    /// The replica is removed, alone or with its peer.
    Drop(usize),
}

#[derive(Clone, Copy, Debug)]
pub struct ReplicaSet {
    pub replicas: [Replica; NODES],
    pub transfers: [Option<Running>; 2],
    /// The index of the last entry that made a replica Active.
    pub last_finish: usize,
    /// The index of the last entry that started a transfer.
    pub last_start: usize,
    /// For each node, the index of the last entry that started a transfer to it.
    pub last_start_to: [usize; NODES],
}

impl ReplicaSet {
    fn new(holders: Few) -> Self {
        let replica = |node| match holders.has(node) {
            true => Replica::Active,
            false => Replica::Absent,
        };
        Self {
            replicas: std::array::from_fn(replica),
            transfers: [None; 2],
            last_finish: 0,
            last_start: 0,
            last_start_to: [0; NODES],
        }
    }

    pub fn active(&self) -> Few {
        Few::of((0..NODES).filter(|node| self.replicas[*node] == Replica::Active))
    }

    /// The replicas to which a coordinator sends updates.
    pub fn updatable(&self) -> Few {
        let takes =
            |node: &usize| matches!(self.replicas[*node], Replica::Active | Replica::Partial);
        Few::of((0..NODES).filter(takes))
    }

    pub fn running(&self) -> impl Iterator<Item = &Running> {
        self.transfers.iter().flatten()
    }

    pub fn runs(&self, start: usize) -> bool {
        self.running().any(|running| running.start == start)
    }

    /// The replica set after one more entry; `None` if Qdrant rejects the entry.
    fn after(mut self, entry: Entry, index: usize) -> Option<Self> {
        match entry {
            Entry::Start(transfer) => self.start(transfer, index)?,
            Entry::ToPartial { from, to } => {
                self.place(from, to)?;
                if self.replicas[to] != Replica::Recovery {
                    return None;
                }
                self.replicas[to] = Replica::Partial;
            }
            Entry::Finish { from, to } => {
                let place = self.place(from, to)?;
                let ended = self.transfers[place].take()?;
                self.replicas[to] = Replica::Active;
                if !ended.transfer.keeps_source {
                    self.replicas[from] = Replica::Absent;
                }
                self.last_finish = index;
            }
            Entry::Abort { from, to } => {
                let place = self.place(from, to)?;
                self.abort(place);
            }
            Entry::Dead(node) => self.lose(node, Replica::Dead)?,
            Entry::Drop(node) => self.lose(node, Replica::Absent)?,
        }
        Some(self)
    }

    fn start(&mut self, transfer: Transfer, index: usize) -> Option<()> {
        let Transfer { from, to, .. } = transfer;
        let ends = Few::of([from, to]);
        let busy =
            |running: &Running| ends.has(running.transfer.from) || ends.has(running.transfer.to);
        let target = self.replicas[to];
        let possible = match transfer.method {
            // A WAL delta can only update a replica that already existed.
            Method::WalDelta => transfer.keeps_source && target == Replica::Dead,
            Method::StreamRecords | Method::Snapshot => {
                transfer.keeps_source || target == Replica::Absent
            }
        };
        if self.replicas[from] != Replica::Active || self.running().any(busy) || !possible {
            return None;
        }
        let free = self.transfers.iter().position(Option::is_none)?;
        self.transfers[free] = Some(Running {
            transfer,
            start: index,
        });
        self.replicas[to] = match transfer.method {
            Method::StreamRecords => Replica::Partial,
            Method::Snapshot | Method::WalDelta => Replica::Recovery,
        };
        self.last_start = index;
        self.last_start_to[to] = index;
        Some(())
    }

    fn place(&self, from: usize, to: usize) -> Option<usize> {
        let wanted = |running: &Running| running.transfer.from == from && running.transfer.to == to;
        let mut places = self.transfers.iter();
        places.position(|transfer| transfer.as_ref().is_some_and(wanted))
    }

    fn abort(&mut self, place: usize) {
        let Some(ended) = self.transfers[place].take() else {
            return;
        };
        self.replicas[ended.transfer.to] = match ended.transfer.keeps_source {
            true => Replica::Dead,
            false => Replica::Absent,
        };
    }

    /// Removes a replica or marks it Dead, unless it is the last Active one.
    fn lose(&mut self, node: usize, left: Replica) -> Option<()> {
        let now = self.replicas[node];
        let others = self.active().minus(Few::of([node]));
        if now == Replica::Absent || now == left || others.is_empty() {
            return None;
        }
        for place in 0..self.transfers.len() {
            let involved = self.transfers[place].is_some_and(|running| {
                running.transfer.from == node || running.transfer.to == node
            });
            if involved {
                self.abort(place);
            }
        }
        self.replicas[node] = left;
        Some(())
    }
}

/// The committed entries, and the replica set after each of them.
#[derive(Clone, Debug)]
pub struct History {
    entries: Vec<Entry>,
    sets: Vec<ReplicaSet>,
}

impl History {
    pub fn new(holders: Few) -> Self {
        Self {
            entries: Vec::new(),
            sets: vec![ReplicaSet::new(holders)],
        }
    }

    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn after(&self, entries: usize) -> &ReplicaSet {
        &self.sets[entries]
    }

    pub fn newest(&self) -> &ReplicaSet {
        &self.sets[self.len()]
    }

    pub fn with(&self, entry: Entry) -> Option<Self> {
        let set = self.newest().after(entry, self.len() + 1)?;
        let mut longer = self.clone();
        longer.entries.push(entry);
        longer.sets.push(set);
        Some(longer)
    }
}

// The replica sets are derived from the entries, so comparing the entries is enough.
impl PartialEq for History {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl Eq for History {}

impl Hash for History {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.entries.hash(state);
    }
}
