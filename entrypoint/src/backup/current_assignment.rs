//! Tracks the backup or verification that the leader has assigned to this task. The assignment survives a brief loss of
//! contact with the leader.

use std::time::Duration;

use tokio::sync::watch as channel;
use tokio::time::Instant;

use super::worker::BackupAssignment;

/// How long an assignment stays valid without being confirmed by the leader.
const GRACE_PERIOD: Duration = Duration::from_secs(20);

/// The backup or verification assigned to this task. The reconcile loop updates it, and a worker watches it.
#[derive(Debug)]
pub(crate) struct CurrentAssignment<T = BackupAssignment> {
    call: channel::Sender<Option<T>>,
    last_confirmed: Instant,
}

impl<T: PartialEq> CurrentAssignment<T> {
    /// Starts without an assignment. Also returns the receiver for the worker.
    pub(crate) fn new() -> (Self, channel::Receiver<Option<T>>) {
        let (call, calls) = channel::channel(None);
        let last_confirmed = Instant::now();
        (
            Self {
                call,
                last_confirmed,
            },
            calls,
        )
    }

    /// Updates the assignment from the leader's node report. `None` takes effect only after [`GRACE_PERIOD`].
    pub(crate) fn update(&mut self, call: Option<T>) {
        if call.is_some() {
            self.last_confirmed = Instant::now();
        } else if self.last_confirmed.elapsed() < GRACE_PERIOD {
            return;
        }
        self.call.send_if_modified(|now| {
            let changed = *now != call;
            *now = call;
            changed
        });
    }

    /// Cancels the assignment immediately.
    pub(crate) fn cancel(&self) {
        self.call.send_if_modified(|now| now.take().is_some());
    }
}

#[cfg(test)]
mod tests {
    use planner::ids::{GenerationId, PeerId};
    use planner::records::backup::ids::BackupId;

    use super::*;

    fn call(backup: &str) -> Option<BackupAssignment> {
        let backup: BackupId = backup.parse().unwrap();
        Some(BackupAssignment {
            backup,
            generation: GenerationId {
                number: 1,
                claim_token: "t".into(),
            },
            peer: PeerId(1),
        })
    }

    #[test]
    fn assignment_lasts_until_replaced_cancelled_or_expired() {
        let (mut calls, receiver) = CurrentAssignment::new();
        let (first, second) = (call("20260228T091500Z"), call("20260228T093000Z"));
        calls.update(first.clone());
        calls.update(None);
        assert_eq!(*receiver.borrow(), first);
        calls.update(second.clone());
        assert_eq!(*receiver.borrow(), second);
        calls.cancel();
        assert_eq!(*receiver.borrow(), None);
        calls.update(first.clone());
        calls.last_confirmed = Instant::now().checked_sub(GRACE_PERIOD).unwrap();
        calls.update(None);
        assert_eq!(*receiver.borrow(), None);
    }
}
