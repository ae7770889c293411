//! Reaps orphaned processes that were reparented to the entrypoint. Tracks the entrypoint's own children, so that it
//! never consumes their exit status.

use nix::{
    errno::Errno,
    sys::{
        prctl,
        wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid},
    },
    unistd::Pid,
};
use std::{
    collections::BTreeSet,
    io,
    sync::{Mutex, MutexGuard, PoisonError, TryLockError},
};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::{Notify, watch},
};

/// The pids of the entrypoint's own unreaped children. It is static because child pids are process-wide.
static OURS: Mutex<BTreeSet<Pid>> = Mutex::new(BTreeSet::new());
/// Wakes the reaper when `OURS` is unlocked or changed, so that it retries a sweep that it had to skip.
static CHANGED: Notify = Notify::const_new();

/// Locks the list of our own children during a fork, so that a child that exits at once is not mistaken for an orphan.
pub(super) struct OwnChildrenGuard(Option<MutexGuard<'static, BTreeSet<Pid>>>);

impl OwnChildrenGuard {
    pub(super) fn acquire() -> Self {
        Self(Some(OURS.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    pub(super) fn add(mut self, pid: Pid) {
        if let Some(ours) = &mut self.0 {
            ours.insert(pid);
        }
    }
}

impl Drop for OwnChildrenGuard {
    fn drop(&mut self) {
        // Unlock before notifying, or the reaper would find the list locked and go back to sleep.
        self.0 = None;
        CHANGED.notify_one();
    }
}

/// Removes a pid from the list of our own children. Call this after the child has been reaped.
pub(super) fn unregister_child(pid: Pid) {
    OURS.lock()
        .unwrap_or_else(PoisonError::into_inner)
        .remove(&pid);
    CHANGED.notify_one();
}

/// Reaps orphans without consuming the exit status of children started by [`super::spawn`]. While it runs, the process
/// must not start children in any other way.
#[derive(Debug)]
pub struct Reaper {
    sigchld: Signal,
    reaped: watch::Sender<u64>,
}

impl Reaper {
    /// Returns a reaper if this process is PID 1. Otherwise returns `None`, because the real PID 1 (the host's init, or
    /// the one that ECS adds for `initProcessEnabled`) reaps orphans. Needs a tokio runtime with signals.
    ///
    /// # Errors
    /// The handler for SIGCHLD could not be installed.
    pub fn if_pid_one() -> io::Result<Option<Self>> {
        if std::process::id() == 1 {
            Self::install().map(Some)
        } else {
            Ok(None)
        }
    }

    /// Makes this process a subreaper, so that it adopts and reaps its orphaned descendants.
    ///
    /// # Errors
    /// As for [`Reaper::if_pid_one`], or `prctl` failed.
    pub fn as_subreaper() -> io::Result<Self> {
        prctl::set_child_subreaper(true)?;
        Self::install()
    }

    fn install() -> io::Result<Self> {
        Ok(Self {
            sigchld: signal(SignalKind::child())?,
            reaped: watch::Sender::new(0),
        })
    }

    #[must_use]
    pub fn reaped_count(&self) -> watch::Receiver<u64> {
        self.reaped.subscribe()
    }

    /// Reaps orphans until the future is dropped.
    pub async fn run(mut self) -> ! {
        loop {
            let n = reap_orphans();
            if n > 0 {
                self.reaped.send_modify(|all| *all = all.saturating_add(n));
                tracing::debug!(event = "orphans.reaped", count = n);
            }
            tokio::select! {
                // One SIGCHLD can stand for several exits; each sweep reaps all of them.
                more = self.sigchld.recv() => if more.is_none() { CHANGED.notified().await },
                () = CHANGED.notified() => {}
            }
        }
    }
}

/// Reaps all exited orphans. Stops early if one of the entrypoint's own children is next in the queue; that child's
/// thread reaps it and then wakes the reaper.
fn reap_orphans() -> u64 {
    let ours = match OURS.try_lock() {
        Ok(ours) => ours,
        Err(TryLockError::Poisoned(e)) => e.into_inner(),
        // A child is being started; the reaper is woken afterwards.
        Err(TryLockError::WouldBlock) => return 0,
    };
    let mut reaped = 0;
    loop {
        let peek = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        let pid = match waitid(Id::All, peek) {
            Ok(WaitStatus::Exited(pid, _) | WaitStatus::Signaled(pid, ..)) => pid,
            Err(Errno::EINTR) => continue,
            // A process was terminated by a real-time signal, for which nix returns no pid. Waiting for any pid is safe
            // while the entrypoint has no children of its own.
            Err(Errno::EINVAL) if ours.is_empty() => Pid::from_raw(-1),
            Ok(_) | Err(_) => return reaped,
        };
        if ours.contains(&pid) {
            return reaped;
        }
        // EINVAL means that a real-time signal terminated the process, which has still been reaped.
        match waitpid(pid, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(..) | WaitStatus::Signaled(..)) | Err(Errno::EINVAL) => {
                reaped += 1;
            }
            Ok(_) | Err(_) => return reaped,
        }
    }
}
