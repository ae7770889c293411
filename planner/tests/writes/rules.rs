//! What is searched: the size of a world, and the rules of the fence, any of which can be left out.

use crate::few::Few;
use crate::raft::{Method, NODES, ReplicaSet};

/// The rules that keep acknowledged writes on every copy that counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A holder refuses a write whose sender has applied less than the holder's fence.
    Fence,
    /// The fence is the finish of the last transfer. Without this rule it is the start.
    FenceIsTheFinish,
    /// The target of a transfer raises its own fence when the transfer begins.
    TargetRaisesItsFence,
    /// What a transfer copies is fenced like a write.
    CopiesAreFenced,
    /// What the source of a transfer forwards is fenced by what the source has applied.
    ForwardsAreFenced,
    /// The coordinator measures its own attempt by its own fence before it acknowledges.
    CoordinatorIsFenced,
    /// Whoever is Active for Raft has to confirm, also if the coordinator has disabled it.
    DisabledHoldersCount,
    /// A source that has restarted within a transfer takes no writes until that transfer has ended.
    RestartedSourceRefuses,
    /// The finish of a transfer does not end a later one between the same nodes.
    FinishNamesItsStart,
    /// A copy is refused once a later one of the same source has arrived.
    OvertakenCopiesAreRefused,
    /// Who refuses is not taken for one that failed.
    RefusalIsNoFailure,
}

/// One world to search.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    pub nodes: usize,
    pub holders: Few,
    /// The most entries of the log.
    pub entries: usize,
    pub restarts: u8,
    /// Nodes may get a snapshot of Raft's state instead of entries.
    pub raft_snapshots: bool,
    pub methods: &'static [Method],
    /// Shards are moved too, not only copied.
    pub moves: bool,
    /// Replicas are dropped, declared dead, transfers aborted, at any time.
    pub losses: bool,
    /// Copies are given up and sent again, and the word that one has arrived may be of an earlier transfer.
    pub late: bool,
    /// A holder may be disabled locally, since an earlier write failed there.
    pub disabled: bool,
    /// Holders of a version that knows no fence.
    pub old_holders: Few,
    /// The coordinator is of a version that sends no index and checks nothing.
    pub old_coordinator: bool,
    pub left_out: Option<Rule>,
}

impl Setting {
    /// Two holders that copy to each other.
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

    /// The same, where things arrive late.
    pub const LATE: Self = Self {
        late: true,
        ..Self::PAIR
    };

    /// Two holders and a third node.
    pub const THREE: Self = Self {
        nodes: 3,
        entries: 3,
        ..Self::PAIR
    };

    /// For long random histories.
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

    /// What a sender has to have applied, for all who know this replica set.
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
