//! Avoids polling Qdrant's cluster metadata for operator requests while the Raft commit index is unchanged. Requests
//! are written through Raft, so no new request can have arrived.

use std::time::Duration;

use tokio::sync::watch as channel;

use crate::runtime::status::SharedState;

/// How long to allow for a committed Raft entry to be applied. Qdrant reports an entry as committed before applying it.
const APPLIED: Duration = Duration::from_secs(3);

/// Remembers the Raft commit index at which the cluster metadata held no pending operator request.
#[derive(Debug, Default)]
pub(crate) struct RaftCommitWatch {
    asking_at: Option<u64>,
    nothing_at: Option<u64>,
}

impl RaftCommitWatch {
    /// Whether Raft has committed nothing since [`RaftCommitWatch::record_no_operator_request`], as last seen by the reconcile loop.
    pub(crate) fn is_unchanged(&mut self, shared_state: &channel::Sender<SharedState>) -> bool {
        let raft = shared_state.borrow().status.observations.raft.clone();
        let settled = raft.filter(|raft| {
            raft.unapplied_entries == 0 && raft.commit_index_changed_at.elapsed() > APPLIED
        });
        self.asking_at = settled.map(|raft| raft.commit_index);
        self.nothing_at.take_if(|at| Some(*at) != self.asking_at);
        self.nothing_at.is_some()
    }

    /// Records that the cluster metadata, read after the last call to [`RaftCommitWatch::is_unchanged`], held no operator request.
    pub(crate) fn record_no_operator_request(&mut self) {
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
        let (shared_state, _reader) =
            channel::channel(crate::api::control_port::tests::shared_status());
        let mut idle = RaftCommitWatch::default();
        for (commit_index, age, skips_poll) in [
            (7, 0, false),
            (7, 4, false),
            (7, 5, true),
            (8, 9, false),
            (8, 9, true),
            (9, 0, false),
        ] {
            let commit_index_changed_at = Instant::now()
                .checked_sub(Duration::from_secs(age))
                .unwrap();
            let raft = Raft {
                term: 1,
                commit_index,
                commit_index_changed_at,
                unapplied_entries: 0,
                leader: None,
                peers_with_send_failures: 0,
            };
            shared_state
                .send_modify(|shared_state| shared_state.status.observations.raft = Some(raft));
            assert_eq!(
                idle.is_unchanged(&shared_state),
                skips_poll,
                "{commit_index} {age}"
            );
            idle.record_no_operator_request();
        }
    }
}
