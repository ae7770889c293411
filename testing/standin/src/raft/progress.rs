//! What a leader knows about one peer's log, and whether it may send to it (raft-rs tracker/progress.rs).
//!
//! Until a peer has accepted an append, the leader probes: it sends one append and waits for a reply to it or
//! to a heartbeat. A new peer is not listening yet when its first probe arrives, so it gets the log, and its
//! promotion, only after the next heartbeat.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    /// The leader does not know how far the peer's log matches its own, and may send one append to find out.
    Probe,
    /// A probing append was sent, and the leader is waiting for a reply.
    Paused,
    /// Entries are sent without waiting for replies.
    Replicate,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    /// The highest index that the peer has acknowledged.
    pub(super) matched: u64,
    /// The first index of the next append.
    pub(super) next: u64,
    flow: Flow,
}

impl Progress {
    pub(super) fn probing(next: u64) -> Self {
        Self {
            matched: 0,
            next,
            flow: Flow::Probe,
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        self.flow == Flow::Paused
    }

    /// Records that the log entries up to `last` were sent to the peer.
    pub(super) fn sent(&mut self, last: u64) {
        match self.flow {
            Flow::Replicate => self.next = last + 1,
            Flow::Probe | Flow::Paused => self.flow = Flow::Paused,
        }
    }

    pub(super) fn resume(&mut self) {
        if self.is_paused() {
            self.flow = Flow::Probe;
        }
    }

    /// Records that the peer has the log up to `index`. Returns false for a stale reply.
    pub(super) fn accepted(&mut self, index: u64) -> bool {
        if index <= self.matched {
            return false;
        }
        self.matched = index;
        self.next = match self.flow {
            Flow::Replicate => self.next.max(index + 1),
            Flow::Probe | Flow::Paused => index + 1,
        };
        self.flow = Flow::Replicate;
        true
    }

    /// Records that the peer is missing the entry at `index` and has no entries after `hint`. Returns false for a stale
    /// reply.
    pub(super) fn rejected(&mut self, index: u64, hint: u64) -> bool {
        self.next = match self.flow {
            Flow::Replicate if index > self.matched => self.matched + 1,
            Flow::Probe | Flow::Paused if index + 1 == self.next => {
                index.min(hint + 1).max(self.matched + 1)
            }
            _ => return false,
        };
        self.flow = Flow::Probe;
        true
    }
}
