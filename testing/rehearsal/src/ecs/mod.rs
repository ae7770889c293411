//! Simulates the ECS service scheduler: keeps the desired number of tasks running across zones, replaces dead and
//! unhealthy tasks, and rolls out new revisions. It knows nothing about Qdrant clusters.
//!
//! `deployment` decides the next step, `scheduler` executes it, `launch` starts tasks and `health` checks them.
//! `metadata`, `agent` and `api` are the endpoints that tasks call.

pub(crate) mod agent;
pub(crate) mod api;
pub(crate) mod cgroup;
pub(crate) mod cut;
pub(crate) mod deployment;
#[cfg(test)]
mod deployment_tests;
mod described_tasks;
pub(crate) mod disks;
pub(crate) mod health;
mod launch;
pub(crate) mod metadata;
pub(crate) mod network;
pub(crate) mod process;
pub(crate) mod rollback;
mod scheduler;
pub(crate) mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::{Context, Result};
use jiff::Timestamp;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use self::agent::Agent;
use self::api::Api;
use self::deployment::Percent;
use self::health::HealthChecks;
use self::metadata::Metadata;
use self::network::Network;
use self::process::Spawner;
use self::task::Task;
use crate::lock;
use crate::timeline::{Kind, Timeline};

/// Service discovery as the scheduler sees it: a task's address is registered before its first
/// process starts (ECS registers while ACTIVATING) and deregistered after its last process has exited.
pub(crate) trait Names: Send + Sync {
    fn register(&self, task: &str, address: Ipv4Addr);
    fn deregister(&self, task: &str);
}

/// The ECS service configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Policy {
    /// The service's `minimumHealthyPercent` and `maximumPercent`.
    pub percent: Percent,
    /// `availabilityZoneRebalancing`.
    pub rebalancing: bool,
    /// `healthCheckGracePeriodSeconds`.
    pub grace: Duration,
    /// `stopTimeout` of the container.
    pub stop: Duration,
    /// The scheduler never gets around to stopping an old or a surplus task. AWS names no time for that.
    pub leaves_tasks_running: bool,
    /// The conditions that trigger a deployment rollback.
    pub rollback: rollback::Rollback,
    /// Initial mode of the agent endpoint.
    pub agent: agent::Mode,
    /// Initial mode of the ECS API.
    pub api: api::Mode,
}

/// The task definition and service settings.
#[derive(Debug, Clone)]
pub(crate) struct Definition {
    /// The entrypoint binary.
    pub entrypoint: PathBuf,
    /// ECS service name, and the family of its task definition.
    pub service: String,
    /// Zones, in the order in which tasks are spread.
    pub zones: Vec<String>,
    /// The directory for the tasks' disks and logs.
    pub folder: PathBuf,
    /// Whether to keep a task's directory after it exits.
    pub keep: bool,
    /// Environment variables common to all tasks.
    pub env: BTreeMap<String, String>,
    /// Whether each task gets its own group id, which lets the packet filter isolate it while it runs.
    pub groups: bool,
    pub policy: Policy,
    pub checks: HealthChecks,
    /// Seed for task ids, small delays and random choices.
    pub seed: u64,
}

/// How a new task definition revision differs from that of the primary deployment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Change {
    /// A program to run instead of the entrypoint.
    pub program: Option<PathBuf>,
    /// Environment variables to add or override.
    pub env: BTreeMap<String, String>,
}

pub(crate) struct Ecs {
    shared: Arc<Shared>,
    _scheduler: AbortOnDropHandle<()>,
}

struct Shared {
    definition: Definition,
    network: Arc<Network>,
    names: Arc<dyn Names>,
    metadata: Metadata,
    agent: Agent,
    api: Api,
    checker: reqwest::Client,
    spawner: Spawner,
    timeline: Arc<Timeline>,
    state: Mutex<State>,
    wake: Notify,
}

/// One revision of the task definition.
#[derive(Debug, Clone)]
struct Revision {
    program: PathBuf,
    env: BTreeMap<String, String>,
}

struct State {
    desired: usize,
    closed: bool,
    deleted: bool,
    tasks: Vec<Arc<Task>>,
    /// All task definition revisions; revision 1 is at index 0.
    revisions: Vec<Revision>,
    /// The task definition revision of each deployment; deployment 1 is at index 0.
    deployments: Vec<u32>,
    /// The number of the primary deployment.
    primary: u32,
    /// Tasks that Fargate has scheduled for retirement.
    retired: BTreeSet<usize>,
    policy: Policy,
    /// The deployment numbers of failed tasks that await replacement. Tasks of the primary deployment are not listed.
    owed: Vec<u32>,
    /// Zones that accept no new tasks.
    shut: BTreeSet<usize>,
    overrides: BTreeMap<String, String>,
    reuse: bool,
    free: Vec<(usize, Ipv4Addr)>,
    newest: Timestamp,
    random: StdRng,
}

impl Ecs {
    /// Starts the scheduler with a desired count of 0.
    ///
    /// # Errors
    /// When a simulated endpoint or the process spawner cannot start.
    pub(crate) async fn start(
        definition: Definition,
        network: Arc<Network>,
        names: Arc<dyn Names>,
        timeline: Arc<Timeline>,
    ) -> Result<Self> {
        let policy = definition.policy;
        let guard = std::env::current_exe().context("locate the current executable")?;
        let first = Revision {
            program: definition.entrypoint.clone(),
            env: BTreeMap::new(),
        };
        let state = State {
            desired: 0,
            closed: false,
            deleted: false,
            tasks: Vec::new(),
            revisions: vec![first],
            deployments: vec![1],
            primary: 1,
            retired: BTreeSet::new(),
            policy,
            owed: Vec::new(),
            shut: BTreeSet::new(),
            overrides: BTreeMap::new(),
            reuse: false,
            free: Vec::new(),
            newest: Timestamp::UNIX_EPOCH,
            random: StdRng::seed_from_u64(definition.seed),
        };
        let shared = Arc::new(Shared {
            metadata: Metadata::start(network.metadata()).await?,
            agent: Agent::start(network.agent(), policy.agent).await?,
            api: Api::start(network.api(), policy.api)?,
            checker: health::client().context("build the health checks' client")?,
            spawner: Spawner::start(guard)?,
            definition,
            network,
            names,
            timeline,
            state: Mutex::new(state),
            wake: Notify::new(),
        });
        let weak: Weak<Shared> = Arc::downgrade(&shared);
        shared.agent.ask(weak);
        let scheduler = tokio::spawn(scheduler::schedule(shared.clone()));
        Ok(Self {
            shared,
            _scheduler: AbortOnDropHandle::new(scheduler),
        })
    }

    /// Sets the desired count.
    pub(crate) fn scale(&self, desired: usize) {
        let text = format!("desired count set to {desired}");
        self.shared.timeline.push(Kind::Ecs, &[], text);
        let mut state = lock(&self.shared.state);
        state.desired = desired;
        // Scaling up a deleted service recreates it.
        state.deleted &= desired == 0;
        drop(state);
        self.shared.wake.notify_one();
    }

    /// Rolls out a new revision of the task definition, and returns its number.
    pub(crate) fn deploy(&self, change: Change) -> u32 {
        let revision = {
            let mut state = lock(&self.shared.state);
            let mut next = state.current();
            if let Some(program) = change.program {
                next.program = program;
            }
            next.env.extend(change.env);
            state.revisions.push(next);
            u32::try_from(state.revisions.len()).unwrap_or(u32::MAX)
        };
        self.roll_out(revision);
        revision
    }

    /// Deploys an existing revision, as a rollback does. Tasks that already run that revision are kept.
    pub(crate) fn roll_out(&self, revision: u32) {
        let text = format!("deploying revision {revision}");
        self.shared.timeline.push(Kind::Ecs, &[], text);
        let mut state = lock(&self.shared.state);
        let running = state.tasks.iter().filter(|task| task.ended().is_none());
        let active = running.filter(|task| task.revision == revision);
        let active = active.map(|task| task.deployment).max();
        let primary = active.unwrap_or_else(|| state.new_deployment(revision));
        state.make_primary(primary);
        drop(state);
        self.shared.wake.notify_one();
    }

    /// Replaces all tasks with new ones of the same revision, as `--force-new-deployment` does.
    pub(crate) fn force_deployment(&self) {
        self.shared
            .timeline
            .push(Kind::Ecs, &[], "forcing a new deployment");
        let mut state = lock(&self.shared.state);
        let revision = state.revision_of(state.primary);
        state.primary = state.new_deployment(revision);
        drop(state);
        self.shared.wake.notify_one();
    }

    /// Simulates `DeleteService` with `force`.
    pub(crate) fn delete_service(&self) {
        self.shared
            .timeline
            .push(Kind::Ecs, &[], "deleting the service");
        lock(&self.shared.state).deleted = true;
        self.scale(0);
    }

    /// Makes Fargate retire every running task, one after the other.
    pub(crate) fn retire_all(&self) {
        self.shared
            .timeline
            .push(Kind::Ecs, &[], "Fargate is retiring all tasks");
        let running = self.running();
        lock(&self.shared.state)
            .retired
            .extend(running.iter().map(|task| task.number));
        self.shared.wake.notify_one();
    }

    /// Grants the task role permission to call `StopTask`.
    pub(crate) fn permit_stop_task(&self) {
        let shared = Arc::downgrade(&self.shared);
        self.shared.api.on_stop_task(Box::new(move |id| {
            let shared = shared.upgrade()?;
            let tasks = lock(&shared.state).tasks.clone();
            let task = tasks.iter().find(|task| task.id == id)?;
            if task.ended().is_none() {
                if !shared.is_due_to_stop(task) {
                    shared.failed(task);
                }
                shared.stop(task, "a task called StopTask");
            }
            Some(())
        }));
    }

    /// Checks that the service is in its steady state: the desired number of tasks is running, all are healthy and
    /// belong to the primary deployment, and none is retired or being stopped.
    ///
    /// # Errors
    /// Names the first condition that is not met.
    pub(crate) fn steady(&self) -> Result<()> {
        self.shared.steady()
    }

    pub(crate) fn desired(&self) -> usize {
        lock(&self.shared.state).desired
    }

    pub(crate) fn agent(&self) -> &Agent {
        &self.shared.agent
    }

    /// Whether a task is protected from scale-in now.
    pub(crate) fn protects(&self, task: &Task) -> bool {
        self.shared.agent.protects(&metadata::task_arn(&task.id))
    }

    /// Blocks launches in exactly these zones; running tasks are unaffected. All zones change at once, because the
    /// scheduler would otherwise fill the first one that opens.
    pub(crate) fn shut_zones<'a>(&self, letters: impl IntoIterator<Item = &'a str>) {
        let letters = BTreeSet::from_iter(letters);
        let zones = letters.iter().filter_map(|it| self.shared.zone(it));
        lock(&self.shared.state).shut = zones.collect();
        let text = match Vec::from_iter(letters).join(", ") {
            letters if letters.is_empty() => "all zones accept new tasks".to_owned(),
            letters => format!("zones that accept no new tasks: {letters}"),
        };
        self.shared.timeline.push(Kind::Ecs, &[], text);
        self.shared.wake.notify_one();
    }

    /// Blocks launches in every zone.
    pub(crate) fn shut_all_zones(&self) {
        self.shut_zones(self.shared.definition.zones.iter().map(String::as_str));
    }

    /// Allows launches in every zone again.
    pub(crate) fn open_all_zones(&self) {
        self.shut_zones([]);
    }

    /// Stops a task as an operator would: deregistration, SIGTERM, then SIGKILL after the stop timeout. The task is
    /// replaced, and scale-in protection does not apply.
    pub(crate) fn stop(&self, task: &Arc<Task>) {
        self.shared.failed(task);
        self.shared.stop(task, "requested by the operator");
    }

    /// Kills every process of a task but keeps its disk and address, so that [`Ecs::bring_up`] can restart it.
    pub(crate) fn take_down(&self, task: &Arc<Task>) {
        task.restarts();
        task.destroy();
    }

    /// Sends SIGTERM to a task but keeps its disk and address, so that [`Ecs::bring_up`] can restart it.
    pub(crate) fn put_down(&self, task: &Arc<Task>) {
        task.restarts();
        task.terminate();
    }

    /// Starts a task again on its old disk after [`Ecs::take_down`] or [`Ecs::put_down`].
    ///
    /// # Errors
    /// When the process cannot be started.
    pub(crate) async fn bring_up(&self, task: &Arc<Task>) -> Result<()> {
        if let Some(process) = task.process() {
            process.wait().await;
        }
        self.shared
            .timeline
            .push(Kind::Ecs, &[task.number], "restarted on the same disk");
        self.shared.execute(task).await
    }

    /// Makes each future replacement task reuse the address of the task it replaces.
    pub(crate) fn reuse_addresses(&self) {
        lock(&self.shared.state).reuse = true;
    }

    /// Sets an environment variable for all tasks launched from now on, regardless of revision, like a rotated secret.
    pub(crate) fn change(&self, name: &str, value: &str) {
        lock(&self.shared.state)
            .overrides
            .insert(name.into(), value.into());
    }

    /// All tasks ever launched, oldest first.
    pub(crate) fn tasks(&self) -> Vec<Arc<Task>> {
        lock(&self.shared.state).tasks.clone()
    }

    /// The task with this ECS id or number.
    pub(crate) fn task(&self, id: &str) -> Option<Arc<Task>> {
        self.tasks()
            .into_iter()
            .find(|task| task.id == id || task.name() == id)
    }

    /// Whether each task runs with a group id of its own.
    pub(crate) fn has_groups(&self) -> bool {
        self.shared.definition.groups
    }

    /// Tasks whose process is running.
    pub(crate) fn running(&self) -> Vec<Arc<Task>> {
        self.tasks()
            .into_iter()
            .filter(|task| task.running())
            .collect()
    }

    /// The process spawner, for benchmarks that start processes outside the scheduler.
    pub(crate) fn spawner(&self) -> &Spawner {
        &self.shared.spawner
    }
}

impl Ecs {
    /// Sets the desired count to 0 and kills every process.
    pub(crate) fn close(&self) {
        {
            let mut state = lock(&self.shared.state);
            state.desired = 0;
            state.closed = true;
        }
        for task in self.tasks() {
            task.destroy();
        }
    }

    /// Calls [`Ecs::close`] and waits for the processes to exit.
    pub(crate) async fn end(&self) {
        self.close();
        for task in self.tasks() {
            if let Some(process) = task.process() {
                process.wait().await;
            }
        }
    }
}

impl Drop for Ecs {
    fn drop(&mut self) {
        self.close();
    }
}

impl State {
    /// The task definition revision of the primary deployment.
    fn current(&self) -> Revision {
        self.revision(self.revision_of(self.primary))
    }

    fn revision_of(&self, deployment: u32) -> u32 {
        let at = (deployment as usize).saturating_sub(1);
        self.deployments.get(at).copied().unwrap_or_default()
    }

    fn make_primary(&mut self, deployment: u32) {
        self.primary = deployment;
        self.owed.retain(|owed| *owed != deployment);
    }

    fn new_deployment(&mut self, revision: u32) -> u32 {
        self.deployments.push(revision);
        u32::try_from(self.deployments.len()).unwrap_or(u32::MAX)
    }

    fn revision(&self, number: u32) -> Revision {
        let at = (number as usize).saturating_sub(1);
        let found = self.revisions.get(at).or(self.revisions.last());
        found.cloned().unwrap_or_else(|| Revision {
            program: PathBuf::new(),
            env: BTreeMap::new(),
        })
    }
}

impl Shared {
    /// The index of the Availability Zone with this letter.
    fn zone(&self, letter: &str) -> Option<usize> {
        let mut zones = self.definition.zones.iter();
        zones.position(|zone| zone == letter)
    }
}
