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

/// Which of a task's processes to pause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pause {
    /// Pauses only the entrypoint; Qdrant keeps running.
    Entrypoint,
    /// Pauses all of the task's processes, like a frozen microVM.
    Whole,
    /// Pauses no process, but marks a partitioned task (see `cut`) so that the invariant checks treat it as paused.
    Nothing,
}

#[derive(Debug)]
pub(crate) struct Task {
    /// Sequence number in the run, from 1; printed as `t1`.
    pub number: usize,
    /// ECS task id.
    pub id: String,
    /// The task definition revision.
    pub revision: u32,
    /// The deployment that launched the task.
    pub deployment: u32,
    pub zone: String,
    /// The task's own loopback address.
    pub address: Ipv4Addr,
    /// The directory that serves as the task's ephemeral storage.
    pub disk: PathBuf,
    /// The file that receives the task's stdout and stderr.
    pub log: PathBuf,
    /// The Qdrant API key that the task was launched with.
    pub api_key: String,
    pub launched: Instant,
    pub program: PathBuf,
    pub(super) env: Vec<(String, String)>,
    pub(super) liveness: Mutex<TaskState>,
}

/// The mutable state of a task.
#[derive(Debug, Default)]
pub(super) struct TaskState {
    process: Option<Spawned>,
    /// When the scheduler or a scenario asked the task to stop.
    stopping: Option<Instant>,
    checks: Checks,
    /// Whether the task was stopped in order to restart on the same disk.
    restarting: bool,
    ended: Option<Exit>,
    paused: Option<Pause>,
    resumed: Option<Instant>,
}

impl Task {
    /// The task's short name in the output: `t1`, `t2`, …
    pub(crate) fn name(&self) -> String {
        format!("t{}", self.number)
    }

    /// The task's main process: the running one, or else the last one that ran.
    pub(crate) fn process(&self) -> Option<Spawned> {
        lock(&self.liveness).process.clone()
    }

    /// Whether the task's process is alive, paused or not.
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

    /// When the task was asked to stop. From then on the load balancer sends it no requests.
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

    pub(super) fn variable(&self, wanted: &str) -> Option<&str> {
        let (_, value) = self.env.iter().find(|(name, _)| name == wanted)?;
        Some(value)
    }

    pub(super) fn set_checks(&self, checks: Checks) {
        lock(&self.liveness).checks = checks;
    }

    /// `None` before Qdrant's first start, and after a scenario has damaged the file.
    pub(crate) fn stored_raft_state(&self) -> Option<serde_json::Value> {
        let file = std::fs::read(self.disk.join("storage/raft_state.json")).ok()?;
        serde_json::from_slice(&file).ok()
    }

    /// The entrypoint's label on the task's data.
    pub(crate) fn stored_label(
        &self,
    ) -> std::io::Result<serde_json::Map<String, serde_json::Value>> {
        let file = std::fs::read(self.disk.join("storage/.entrypoint/stamp.json"))?;
        Ok(serde_json::from_slice(&file)?)
    }

    /// Whether the task has begun to rejoin after a quorum recovery, and has not finished.
    pub(crate) fn is_rejoining(&self) -> bool {
        self.stored_label()
            .is_ok_and(|it| it.contains_key("rejoin"))
    }

    /// Whether a scenario has paused or partitioned the task.
    pub(crate) fn paused(&self) -> bool {
        lock(&self.liveness).paused.is_some()
    }

    /// The group id of the task's processes, if tasks run with separate groups.
    pub(crate) fn group(&self) -> u32 {
        GROUPS.start + self.number as u32 % (GROUPS.end - GROUPS.start)
    }

    /// Time since the task was last resumed from a pause, if ever.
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

    /// Whether the exit of this process ends the task. Returns false if the task is about to restart or has restarted.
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

    /// Sends SIGTERM to the entrypoint, as ECS does.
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
        let below = process.descendants();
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
            for pid in process.descendants() {
                process::send(pid, Signal::SIGSTOP);
            }
        }
    }

    /// Undoes [`Task::pause`].
    pub(crate) fn resume(&self) {
        let Some(process) = self.process() else {
            return;
        };
        // During a partition, the entrypoint may have suspended its Qdrant. Leave it to the entrypoint to resume it.
        if lock(&self.liveness).paused != Some(Pause::Nothing) {
            for pid in process.descendants() {
                process::send(pid, Signal::SIGCONT);
            }
            process.signal(Signal::SIGCONT);
        }
        let mut liveness = lock(&self.liveness);
        liveness.paused = None;
        liveness.resumed = Some(Instant::now());
    }

    /// The process ids of the entrypoint's descendants, normally just Qdrant.
    pub(crate) fn below(&self) -> Vec<i32> {
        self.process()
            .map(|process| process.descendants())
            .unwrap_or_default()
    }
}
