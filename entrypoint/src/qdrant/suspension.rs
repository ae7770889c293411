//! Suspends Qdrant with SIGSTOP and resumes it with SIGCONT. Qdrant is suspended immediately after a long freeze of
//! this process; `planner::membership::suspension` decides when it resumes.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nix::sys::signal::Signal;
use tokio::sync::watch;

use crate::events;
use crate::qdrant::process::Child;

/// A handle to the suspension state of the local Qdrant. Clones share that state.
#[derive(Clone, Debug)]
pub(crate) struct Suspension {
    inner: Arc<Mutex<Inner>>,
    suspended: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct Inner {
    child: Option<Child>,
    wakes: u64,
}

/// The number of process freezes detected so far, used to recognize a decision that predates the latest freeze.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FreezeCount(u64);

impl Default for Suspension {
    fn default() -> Self {
        Self {
            inner: Arc::default(),
            suspended: watch::Sender::new(false),
        }
    }
}

impl Suspension {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the current Qdrant process, or `None` if none is running, and clears the suspended state.
    pub(crate) fn set_process(&self, child: Option<Child>) {
        let mut inner = self.inner();
        inner.child = child;
        self.suspended.send_replace(false);
    }

    pub(crate) fn is_suspended(&self) -> bool {
        *self.suspended.borrow()
    }

    /// Waits until Qdrant is suspended.
    pub(crate) async fn until_suspended(&self) {
        let mut suspended = self.suspended.subscribe();
        // Waiting cannot fail, because `self` holds the channel's sender.
        let _gone = suspended.wait_for(|suspended| *suspended).await;
    }

    /// Returns the number of process freezes so far. Call this before reading the freeze durations for a decision, and
    /// pass the result to [`Self::suspend_or_resume`].
    pub(crate) fn freeze_count(&self) -> FreezeCount {
        FreezeCount(self.inner().wakes)
    }

    /// Suspends Qdrant after this process was frozen, and invalidates any earlier decision to resume Qdrant.
    pub(crate) fn suspend_after_freeze(&self) {
        let mut inner = self.inner();
        inner.wakes += 1;
        self.stop(
            &inner,
            "this node was frozen, and its peer may have been removed in the meantime",
        );
    }

    /// Suspends or resumes Qdrant. It resumes only if no freeze has occurred since `wakes` was read.
    pub(crate) fn suspend_or_resume(&self, suspend: bool, wakes: FreezeCount) {
        let inner = self.inner();
        if suspend {
            self.stop(&inner, "its peer may have been removed from the cluster");
        } else if self.is_suspended() && wakes == FreezeCount(inner.wakes) {
            self.signal(&inner, Signal::SIGCONT);
            self.suspended.send_replace(false);
            tracing::info!(
                event = events::WENT_ON,
                "Resumed Qdrant: a majority still lists its peer"
            );
        }
    }

    fn stop(&self, inner: &Inner, why: &str) {
        // Send SIGSTOP in every iteration, in case another process has sent SIGCONT.
        if self.signal(inner, Signal::SIGSTOP) && !self.suspended.send_replace(true) {
            tracing::info!(event = events::SUSPENDED, "Suspended Qdrant: {why}");
        }
    }

    /// Returns whether the signal was sent.
    fn signal(&self, inner: &Inner, signal: Signal) -> bool {
        let Some(child) = &inner.child else {
            return false;
        };
        match child.signal(signal) {
            Ok(sent) => sent,
            Err(error) => {
                let error = format!("Cannot send {signal} to Qdrant: {error}");
                tracing::error!(event = events::FAILED, "{error}");
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::qdrant::process::{Environment, SpawnSpec, spawn};

    /// The state letter of a process: `S` sleeping, `T` stopped.
    fn state(pid: u32) -> char {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let after = stat.rsplit_once(") ").unwrap().1;
        after.chars().next().unwrap()
    }

    /// Waits until the kernel has applied a signal that was just sent.
    async fn becomes(pid: u32, stopped: bool) {
        let limit = std::time::Instant::now() + std::time::Duration::from_secs(5);
        while (state(pid) == 'T') != stopped {
            assert!(std::time::Instant::now() < limit, "it is {}", state(pid));
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn qdrant_resumes_only_on_a_decision_made_after_the_last_freeze() {
        let args = vec!["60".into()];
        let spec = SpawnSpec::new("sleep".into(), args, Environment::InheritedPlus(Vec::new()));
        let child = spawn(spec).await.unwrap();
        let pid = child.pid();
        let suspension = Suspension::default();
        suspension.set_process(Some(child.clone()));
        let before = suspension.freeze_count();
        suspension.suspend_after_freeze();
        assert!(suspension.is_suspended());
        becomes(pid, true).await;
        // A decision based on observations from before the freeze.
        suspension.suspend_or_resume(false, before);
        assert!(suspension.is_suspended());
        becomes(pid, true).await;
        suspension.suspend_or_resume(true, suspension.freeze_count());
        assert!(suspension.is_suspended());
        suspension.suspend_or_resume(false, suspension.freeze_count());
        assert!(!suspension.is_suspended());
        becomes(pid, false).await;
        child.kill();
        child.wait().await;
        suspension.set_process(None);
        suspension.suspend_after_freeze();
        assert!(!suspension.is_suspended(), "there is no process to suspend");
    }
}
