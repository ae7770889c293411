//! The backup or verification that this task has a part in, as the leader says. A leader that is
//! silent for a moment ends nothing.

use std::time::{Duration, Instant};

use tokio::sync::watch as channel;

use super::worker::BackupCall;

/// For so long a call holds without a word.
const HOLDS: Duration = Duration::from_secs(20);

/// The call as the rounds hear it.
#[derive(Debug)]
pub(crate) struct CurrentWork<T = BackupCall> {
    call: channel::Sender<Option<T>>,
    heard: Instant,
}

impl<T: PartialEq> CurrentWork<T> {
    /// None yet.
    pub(crate) fn new() -> (Self, channel::Receiver<Option<T>>) {
        let (call, calls) = channel::channel(None);
        let heard = Instant::now();
        (Self { call, heard }, calls)
    }

    /// What a round has heard; `None`: of no backup.
    pub(crate) fn hear(&mut self, call: Option<T>) {
        if call.is_some() {
            self.heard = Instant::now();
        } else if self.heard.elapsed() < HOLDS {
            return;
        }
        self.call.send_if_modified(|now| {
            let changed = *now != call;
            *now = call;
            changed
        });
    }

    /// This task takes part in nothing any more.
    pub(crate) fn end(&self) {
        self.call.send_if_modified(|now| now.take().is_some());
    }
}

#[cfg(test)]
mod tests {
    use planner::ids::{GenerationId, PeerId};
    use planner::records::backup::ids::BackupId;

    use super::*;

    fn call(backup: &str) -> Option<BackupCall> {
        let backup: BackupId = backup.parse().unwrap();
        Some(BackupCall {
            backup,
            generation: GenerationId {
                number: 1,
                token: "t".into(),
            },
            peer: PeerId(1),
        })
    }

    #[test]
    fn a_call_holds_without_a_word_and_ends_for_another_or_at_once() {
        let (mut calls, heard) = CurrentWork::new();
        let (first, second) = (call("20260228T091500Z"), call("20260228T093000Z"));
        calls.hear(first.clone());
        calls.hear(None);
        assert_eq!(*heard.borrow(), first);
        calls.hear(second.clone());
        assert_eq!(*heard.borrow(), second);
        calls.end();
        assert_eq!(*heard.borrow(), None);
        calls.hear(first.clone());
        calls.heard = Instant::now().checked_sub(HOLDS).unwrap();
        calls.hear(None);
        assert_eq!(*heard.borrow(), None);
    }
}
