//! The model's parameters: its size, and the rules of the write fence, each of which can be disabled.

use crate::writes::few::Few;
use crate::writes::raft::{Method, NODES, ReplicaSet};

/// The rules that keep acknowledged writes on every Active replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A replica rejects a write whose sender's applied Raft index is below the replica's fence.
    Fence,
    /// The fence is the Raft index at which the last transfer finished, not the one at which it started.
    FenceIsTheFinish,
    /// The target of a transfer raises its own fence when the transfer starts.
    TargetRaisesItsFence,
    /// Transferred data is fenced like a write.
    CopiesAreFenced,
    /// Updates that a transfer's source forwards are fenced by the source's applied index.
    ForwardsAreFenced,
    /// The coordinator checks its own attempt against its own fence before acknowledging.
    CoordinatorIsFenced,
    /// Every replica that is Active in Raft must confirm, even if the coordinator has disabled it locally.
    DisabledHoldersCount,
    /// A source that restarted during a transfer rejects writes until that transfer has ended.
    RestartedSourceRefuses,
    /// A transfer's finish entry cannot finish a later transfer between the same nodes.
    FinishNamesItsStart,
    /// Transferred data is rejected once newer data from the same source has arrived.
    OvertakenCopiesAreRefused,
    /// A replica that rejects a write because of its fence is not treated as failed.
    RefusalIsNoFailure,
}

/// The parameters of one model to search.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    pub nodes: usize,
    pub holders: Few,
    /// The maximum length of the Raft log.
    pub entries: usize,
    pub restarts: u8,
    /// Nodes may receive a Raft snapshot instead of log entries.
    pub raft_snapshots: bool,
    pub methods: &'static [Method],
    /// Shards may be moved as well as replicated.
    pub moves: bool,
    /// Replicas may be dropped or marked Dead, and transfers aborted, at any time.
    pub losses: bool,
    /// Transfer requests may time out and be resent, and an acknowledgment may belong to an earlier transfer.
    pub late: bool,
    /// A replica may be disabled locally because an earlier write failed on it.
    pub disabled: bool,
    /// The replicas that run a version without the fence.
    pub old_holders: Few,
    /// The coordinator runs a version that sends no Raft index and checks no fence.
    pub old_coordinator: bool,
    pub left_out: Option<Rule>,
}

impl Setting {
    /// A model of two replicas that transfer the shard to each other.
    pub const PAIR: Self = Self {
        nodes: 2,
        holders: Few::FIRST_TWO,
        entries: 4,
        restarts: 0,
        raft_snapshots: false,
        methods: &[Method::StreamRecords, Method::Snapshot],
        moves: false,
        losses: true,
        late: false,
        disabled: false,
        old_holders: Few::NONE,
        old_coordinator: false,
        left_out: None,
    };

    /// Like `PAIR`, with delayed messages.
    pub const LATE: Self = Self {
        late: true,
        ..Self::PAIR
    };

    /// A model of two replicas and a third node.
    pub const THREE: Self = Self {
        nodes: 3,
        entries: 3,
        ..Self::PAIR
    };

    /// A large model, for long random histories.
    pub const LONG: Self = Self {
        nodes: NODES,
        entries: 14,
        restarts: 3,
        raft_snapshots: true,
        methods: &[Method::StreamRecords, Method::Snapshot, Method::WalDelta],
        moves: true,
        disabled: true,
        ..Self::LATE
    };

    pub fn keeps(&self, rule: Rule) -> bool {
        self.left_out != Some(rule)
    }

    /// The fence of a node that knows this replica set: the lowest Raft index that a write's sender must have applied.
    pub fn fence(&self, known: &ReplicaSet) -> usize {
        match self.keeps(Rule::FenceIsTheFinish) {
            true => known.last_finish,
            false => known.last_start,
        }
    }

    pub fn without(self, rule: Rule) -> Self {
        Self {
            left_out: Some(rule),
            ..self
        }
    }
}
