//! Avoids polling Qdrant's cluster metadata for operator requests while the Raft commit index is unchanged. Requests
//! are written through Raft, so no new request can have arrived.

use std::time::Duration;

use tokio::sync::watch as channel;

use crate::runtime::status::SharedStatus;

/// How long to allow for a committed Raft entry to be applied. Qdrant reports an entry as committed before applying it.
const APPLIED: Duration = Duration::from_secs(3);

/// Remembers the Raft commit index at which the cluster metadata held no pending operator request.
#[derive(Debug, Default)]
pub(crate) struct Idle {
    asking_at: Option<u64>,
    nothing_at: Option<u64>,
}

impl Idle {
    /// Whether Raft has committed nothing since [`Idle::found_nothing`], as last seen by the reconcile loop.
    pub(crate) fn lasts(&mut self, shared_status: &channel::Sender<SharedStatus>) -> bool {
        let raft = shared_status.borrow().status.seen.raft.clone();
        let settled = raft.filter(|raft| raft.pending == 0 && raft.committed.elapsed() > APPLIED);
        self.asking_at = settled.map(|raft| raft.commit);
        self.nothing_at.take_if(|at| Some(*at) != self.asking_at);
        self.nothing_at.is_some()
    }

    /// Records that the cluster metadata, read after the last call to [`Idle::lasts`], held no operator request.
    pub(crate) fn found_nothing(&mut self) {
        self.nothing_at = self.asking_at;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::runtime::status::Raft;

    #[test]
    fn polls_again_after_every_commit() {
        let (shared_status, _reader) =
            channel::channel(crate::api::control_port::tests::shared_status());
        let mut idle = Idle::default();
        for (commit, age, skips_poll) in [
            (7, 0, false),
            (7, 4, false),
            (7, 5, true),
            (8, 9, false),
            (8, 9, true),
            (9, 0, false),
        ] {
            let committed = Instant::now()
                .checked_sub(Duration::from_secs(age))
                .unwrap();
            let raft = Raft {
                term: 1,
                commit,
                committed,
                pending: 0,
                leader: None,
                failing: 0,
            };
            shared_status.send_modify(|shared_status| shared_status.status.seen.raft = Some(raft));
            assert_eq!(idle.lasts(&shared_status), skips_poll, "{commit} {age}");
            idle.found_nothing();
        }
    }
}
