//! A simulated task: its identity, its lifecycle state, and the signals that can be sent to it.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::deployment::Health;
use super::health::{self, Checks};
use super::process::{self, Exit, Spawned};
use crate::lock;

/// Group ids for tasks, chosen not to collide with those of users and system services.
pub(crate) const GROUPS: std::ops::Range<u32> = 20_000..60_000;

/// What to stop when a task is paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pause {
    /// Only the entrypoint; Qdrant keeps running.
    Entrypoint,
    /// All processes, like a frozen microVM.
    Whole,
    /// No process: the task keeps running but is partitioned (see `cut`), so checks treat it as paused.
    Nothing,
}

#[derive(Debug)]
pub(crate) struct Task {
    /// Sequence number in the run, from 1; printed as `t1`.
    pub number: usize,
    /// ECS task id.
    pub id: String,
    /// Revision of its task definition.
    pub revision: u32,
    /// The deployment that launched it.
    pub deployment: u32,
    pub zone: String,
    /// Its own loopback address.
    pub address: Ipv4Addr,
    /// The directory that serves as its ephemeral storage.
    pub disk: PathBuf,
    /// Where its output goes.
    pub log: PathBuf,
    /// The Qdrant API key it was launched with.
    pub api_key: String,
    /// When it was launched.
    pub launched: Instant,
    pub program: PathBuf,
    pub(super) env: Vec<(String, String)>,
    pub(super) liveness: Mutex<Life>,
}

/// The mutable state of a task.
#[derive(Debug, Default)]
pub(super) struct Life {
    process: Option<Spawned>,
    /// When it was asked to stop, by the scheduler or a scenario.
    stopping: Option<Instant>,
    checks: Checks,
    /// Whether it was stopped in order to restart on the same disk.
    restarting: bool,
    ended: Option<Exit>,
    paused: Option<Pause>,
    resumed: Option<Instant>,
}

impl Task {
    /// `t1`, `t2`, …
    pub(crate) fn name(&self) -> String {
        format!("t{}", self.number)
    }

    /// The running (or last) process.
    pub(crate) fn process(&self) -> Option<Spawned> {
        lock(&self.liveness).process.clone()
    }

    /// Whether its process runs, paused or not.
    pub(crate) fn running(&self) -> bool {
        lock(&self.liveness)
            .process
            .as_ref()
            .is_some_and(|process| process.exit().is_none())
    }

    /// The exit status, once the task has stopped permanently.
    pub(crate) fn ended(&self) -> Option<Exit> {
        lock(&self.liveness).ended
    }

    /// When it was asked to stop. From then on the load balancer sends it nothing.
    pub(crate) fn stopping(&self) -> Option<Instant> {
        lock(&self.liveness).stopping
    }

    /// Marks the task as stopping. Returns false if it already was.
    pub(super) fn set_stopping(&self) -> bool {
        let mut liveness = lock(&self.liveness);
        let first = liveness.stopping.is_none();
        liveness.stopping.get_or_insert_with(Instant::now);
        first
    }

    /// The health check result, with the grace period counted from launch.
    pub(crate) fn health(&self, grace: Duration) -> Health {
        let checks = lock(&self.liveness).checks;
        checks.health(health::in_grace(self.launched.elapsed(), grace))
    }

    pub(super) fn set_checks(&self, checks: Checks) {
        lock(&self.liveness).checks = checks;
    }

    /// Whether a scenario has paused it.
    pub(crate) fn paused(&self) -> bool {
        lock(&self.liveness).paused.is_some()
    }

    /// The group id of its processes, if tasks run with separate groups.
    pub(crate) fn group(&self) -> u32 {
        GROUPS.start + self.number as u32 % (GROUPS.end - GROUPS.start)
    }

    /// Time since it was last resumed, if ever.
    pub(crate) fn awake_for(&self) -> Option<Duration> {
        lock(&self.liveness).resumed.map(|at| at.elapsed())
    }

    pub(super) fn set_process(&self, process: Spawned) {
        let mut liveness = lock(&self.liveness);
        liveness.process = Some(process);
        liveness.restarting = false;
    }

    pub(super) fn set_ended(&self, exit: Exit) {
        lock(&self.liveness).ended = Some(exit);
    }

    /// Whether this process's exit ends the task. It does not if a restart is pending or has already happened.
    pub(super) fn ends_with(&self, process: &Spawned) -> bool {
        let liveness = lock(&self.liveness);
        let current = liveness
            .process
            .as_ref()
            .is_some_and(|p| p.pid == process.pid);
        current && !liveness.restarting
    }

    /// Marks the next exit as a restart, so that it does not end the task.
    pub(super) fn restarts(&self) {
        lock(&self.liveness).restarting = true;
    }

    /// Sends SIGKILL to the entrypoint only. Its Qdrant is expected to die with it.
    pub(crate) fn kill(&self) {
        if let Some(process) = self.process() {
            process.signal(Signal::SIGKILL);
        }
    }

    /// Sends SIGKILL to Qdrant only.
    pub(crate) fn crash(&self) {
        for pid in self.below() {
            process::send(pid, Signal::SIGKILL);
        }
    }

    /// SIGTERM to the entrypoint, as ECS sends it.
    pub(crate) fn terminate(&self) {
        if let Some(process) = self.process() {
            process.signal(Signal::SIGTERM);
        }
    }

    /// Kills the entrypoint and all its descendants.
    pub(crate) fn destroy(&self) {
        let Some(process) = self.process() else {
            return;
        };
        let below = process::descendants(process.pid);
        process.signal(Signal::SIGKILL);
        for pid in below {
            process::send(pid, Signal::SIGKILL);
        }
    }

    /// Marks the task as paused and sends SIGSTOP to the processes that `what` selects.
    pub(crate) fn pause(&self, what: Pause) {
        let Some(process) = self.process() else {
            return;
        };
        lock(&self.liveness).paused = Some(what);
        if what == Pause::Nothing {
            return;
        }
        process.signal(Signal::SIGSTOP);
        if what == Pause::Whole {
            for pid in process::descendants(process.pid) {
                process::send(pid, Signal::SIGSTOP);
            }
        }
    }

    /// Undoes [`Task::pause`].
    pub(crate) fn resume(&self) {
        let Some(process) = self.process() else {
            return;
        };
        // During a partition the entrypoint may have suspended Qdrant itself, and only it may resume Qdrant.
        if lock(&self.liveness).paused != Some(Pause::Nothing) {
            for pid in process::descendants(process.pid) {
                process::send(pid, Signal::SIGCONT);
            }
            process.signal(Signal::SIGCONT);
        }
        let mut liveness = lock(&self.liveness);
        liveness.paused = None;
        liveness.resumed = Some(Instant::now());
    }

    /// Process ids of its Qdrant (whatever runs below the entrypoint).
    pub(crate) fn below(&self) -> Vec<i32> {
        self.process()
            .map(|process| process::descendants(process.pid))
            .unwrap_or_default()
    }
}
