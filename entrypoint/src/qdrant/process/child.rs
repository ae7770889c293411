//! A child process and its parent thread. The thread forks the child, waits for it, kills the rest of its process
//! group, reaps it and then publishes the exit status. Signals are sent only to a child that has not been reaped yet.

use super::{
    error::SpawnError,
    exit::{Exit, StopOutcome},
    fork, orphans,
    spec::{Environment, Output, SpawnSpec, Stdin},
};
use nix::{
    errno::Errno,
    sys::{
        signal::{Signal, kill, killpg},
        wait::{Id, WaitPidFlag, waitid},
    },
    unistd::Pid,
};
use std::{
    io,
    process::{Child as StdChild, Command, Stdio},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};
use tokio::sync::{oneshot, watch};

/// A handle to a child process. Clones refer to the same process; dropping them neither stops it nor waits for it.
#[derive(Debug, Clone)]
pub struct Child {
    shared: Arc<Shared>,
    exit: watch::Receiver<Option<Exit>>,
}

#[derive(Debug)]
struct Shared {
    pid: Pid,
    started: Instant,
    liveness: Mutex<ChildState>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ChildState {
    Running { killed_by_us: bool },
    Reaped,
}

impl Shared {
    fn liveness(&self) -> MutexGuard<'_, ChildState> {
        self.liveness.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Starts a child from a dedicated thread, and returns once its exec has succeeded. If the returned future is dropped
/// before that, the child is killed.
///
/// # Errors
/// [`SpawnError`], whose message says how to fix the problem.
pub async fn spawn(spec: SpawnSpec) -> Result<Child, SpawnError> {
    let (tx, rx) = oneshot::channel();
    let program = spec.program.clone();
    let thread = |source| SpawnError::ParentThreadFailed {
        program: program.clone(),
        source,
    };
    thread::Builder::new()
        .name("child-parent".into())
        .stack_size(256 << 10)
        .spawn(move || parent(spec, tx))
        .map_err(thread)?;
    let mut unclaimed = rx.await.map_err(|gone| thread(io::Error::other(gone)))??;
    unclaimed
        .0
        .take()
        .ok_or_else(|| thread(io::Error::other("the child was claimed twice")))
}

/// A child that the caller has not received yet; it is killed on drop.
struct Unclaimed(Option<Child>);

impl Drop for Unclaimed {
    fn drop(&mut self) {
        if let Some(child) = &self.0 {
            child.kill();
        }
    }
}

impl Child {
    /// The process id, which is also the id of its process group.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.shared.pid.as_raw().unsigned_abs()
    }

    /// The time since the child was started.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        self.shared.started.elapsed()
    }

    /// Returns how the child exited, or `None` if it is still running.
    #[must_use]
    pub fn exited(&self) -> Option<Exit> {
        self.exit.borrow().clone()
    }

    /// Waits until the child has exited and its process group has been killed. Cancel-safe, and may be called
    /// repeatedly.
    pub async fn wait(&self) -> Exit {
        let mut exit = self.exit.clone();
        // Waiting fails only if the parent thread died without reporting; the exit status is then unknown.
        let finished = exit
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|e| e.clone());
        finished.unwrap_or_else(|| Exit::from_status(None, false, (None, None), self.uptime()))
    }

    /// Sends a signal to the child only, not to its group. Returns false if it has already exited.
    ///
    /// # Errors
    /// The error from `kill(2)`, in practice only EPERM if the child has changed its user.
    pub fn signal(&self, signal: Signal) -> io::Result<bool> {
        match *self.shared.liveness() {
            ChildState::Reaped => Ok(false),
            ChildState::Running { .. } => Ok(kill(self.shared.pid, signal).map(|()| true)?),
        }
    }

    /// Sends SIGKILL to the child and its process group. Returns false if it has already exited.
    pub fn kill(&self) -> bool {
        let mut liveness = self.shared.liveness();
        if *liveness == ChildState::Reaped {
            return false;
        }
        *liveness = ChildState::Running { killed_by_us: true };
        // Also signal the pid, in case the child changed its group. Nothing can be done about an error here.
        let _ = killpg(self.shared.pid, Signal::SIGKILL);
        let _ = kill(self.shared.pid, Signal::SIGKILL);
        true
    }

    /// Sends `signal` and waits for the child to exit. After `grace`, kills the process group and waits again; that
    /// wait is long only if the process is stuck in the kernel. With concurrent calls, the shortest grace period
    /// applies.
    pub async fn stop(&self, signal: Signal, grace: Duration) -> StopOutcome {
        // If the signal cannot be sent, SIGKILL still follows after the grace period.
        let _ = self.signal(signal);
        if let Ok(exit) = tokio::time::timeout(grace, self.wait()).await {
            return StopOutcome {
                exit,
                killed_after_grace_period: false,
            };
        }
        let killed_after_grace_period = self.kill();
        StopOutcome {
            exit: self.wait().await,
            killed_after_grace_period,
        }
    }
}

/// The body of the parent thread, which lives exactly as long as the child.
fn parent(mut spec: SpawnSpec, tx: oneshot::Sender<Result<Unclaimed, SpawnError>>) {
    let oom_kills_before = spec.cgroup.oom_kills();
    let (mut process, shared) = match start(&mut spec) {
        Ok(started) => started,
        // A failed send means that the caller is gone and does not need the error.
        Err(e) => return drop(tx.send(Err(e))),
    };
    let exit_tx = watch::Sender::new(None);
    let child = Child {
        shared: Arc::clone(&shared),
        exit: exit_tx.subscribe(),
    };
    // If the caller is gone, `Unclaimed` is dropped here or in the channel, which kills the child.
    drop(tx.send(Ok(Unclaimed(Some(child)))));

    // Wait without reaping, so that the pid and the group id cannot be reused before the group is killed.
    let mut waited = Err(Errno::EINTR);
    while waited == Err(Errno::EINTR) {
        waited = waitid(
            Id::Pid(shared.pid),
            WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT,
        )
        .map(drop);
    }
    let uptime = shared.started.elapsed();
    let (status, killed_by_us) = {
        let mut liveness = shared.liveness();
        // EINVAL means that the child was terminated by a real-time signal, which nix cannot represent.
        if matches!(waited, Ok(()) | Err(Errno::EINVAL)) {
            let _ = killpg(shared.pid, Signal::SIGKILL);
        }
        let killed_by_us = *liveness == ChildState::Running { killed_by_us: true };
        let status = process.wait();
        *liveness = ChildState::Reaped;
        (status, killed_by_us)
    };
    orphans::unregister_child(shared.pid);
    let oom_kills = (oom_kills_before, spec.cgroup.oom_kills());
    exit_tx.send_replace(Some(Exit::from_status(
        status.ok(),
        killed_by_us,
        oom_kills,
        uptime,
    )));
}

fn start(spec: &mut SpawnSpec) -> Result<(StdChild, Arc<Shared>), SpawnError> {
    SpawnError::check_executable(&spec.program, spec.cwd.as_deref())?;
    let mut command = command(spec).map_err(|source| SpawnError::ParentThreadFailed {
        program: spec.program.clone(),
        source,
    })?;
    fork::set_up_child_before_exec(&mut command, spec.lowest_priority);
    let registering = orphans::OwnChildrenGuard::acquire();
    let started = Instant::now();
    let process = command
        .spawn()
        .map_err(|source| SpawnError::from_os_error(&spec.program, spec.cwd.as_deref(), source))?;
    let pid = Pid::from_raw(process.id().cast_signed());
    registering.add(pid);

    let liveness = Mutex::new(ChildState::Running {
        killed_by_us: false,
    });
    Ok((
        process,
        Arc::new(Shared {
            pid,
            started,
            liveness,
        }),
    ))
}

fn command(spec: &mut SpawnSpec) -> io::Result<Command> {
    let mut command = Command::new(&spec.program);
    command.args(&spec.args);
    match &spec.env {
        Environment::Exactly(all) => {
            command.env_clear().envs(all.iter().map(|(k, v)| (k, v)));
        }
        Environment::InheritedPlus(more) => {
            command.envs(more.iter().map(|(k, v)| (k, v)));
        }
    }
    if let Some(cwd) = &spec.cwd {
        command.current_dir(cwd);
    }
    command.stdin(match spec.stdin {
        Stdin::Null => Stdio::null(),
        Stdin::Inherited => Stdio::inherit(),
    });
    if let Output::Redirected(to) = std::mem::replace(&mut spec.output, Output::Inherited) {
        command.stdout(to.try_clone()?).stderr(to);
    }
    Ok(command)
}
