//! The scheduler loop: reads the service's state, executes the steps that `deployment` chooses, and updates the API.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use rand::RngExt;

use super::agent::Blocks;
use super::api::{Deployment, Description};
use super::deployment::{self, Health, Seen, Service, Snapshot, Step, Why};
use super::task::Task;
use super::{Shared, State, metadata, rollback};
use crate::lock;
use crate::timeline::Kind;
use crate::timing;

/// Runs the ECS scheduler loop until its Tokio task is aborted.
pub(super) async fn schedule(shared: Arc<Shared>) {
    let mut blocked = false;
    let mut deploying = false;
    let mut watch = rollback::Watch::default();
    loop {
        shared.roll_back_if_failed(&mut watch);
        while let Some(step) = shared.next() {
            if let Err(error) = shared.take(step).await {
                let text = format!("cannot launch a task: {error:#}");
                shared.timeline.push(Kind::Violation, &[], text);
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
        let (service, snapshot) = shared.look();
        shared.api.describe(shared.description(&service, &snapshot));
        let now = deployment::blocked(&service, &snapshot);
        if now != blocked {
            blocked = now;
            let text = match blocked {
                true => "blocked by scale-in protection",
                false => "no longer blocked by scale-in protection",
            };
            shared.timeline.push(Kind::Ecs, &[], text);
        }
        let old = snapshot
            .tasks
            .iter()
            .any(|seen| seen.deployment != service.primary);
        if deploying && !old && shared.steady().is_ok() {
            deploying = false;
            let text = format!("deployment {} is complete", service.primary);
            shared.timeline.push(Kind::Ecs, &[], text);
        }
        deploying |= old;
        tokio::select! {
            () = shared.wake.notified() => {}
            () = tokio::time::sleep(timing::SCHEDULE) => {}
        }
    }
}

impl Shared {
    fn roll_back_if_failed(&self, watch: &mut rollback::Watch) {
        let (service, snapshot) = self.look();
        let mut state = lock(&self.state);
        let own = state
            .tasks
            .iter()
            .filter(|task| task.deployment == service.primary);
        let failures = own
            .filter(|task| task.ended().is_some() && task.stopping().is_none())
            .count();
        if let Some(earlier) = watch.observe(state.policy.rollback, &service, &snapshot, failures) {
            state.make_primary(earlier);
            self.timeline
                .push(Kind::Ecs, &[], "the deployment failed; rolling back");
        }
    }

    fn next(&self) -> Option<Step> {
        if lock(&self.state).closed {
            return None;
        }
        let (service, snapshot) = self.look();
        let is_slow = self.definition.policy.leaves_tasks_running;
        deployment::next(&service, &snapshot).filter(|step| {
            !(is_slow
                && matches!(
                    step,
                    Step::Stop {
                        why: Why::Deployment | Why::Surplus,
                        ..
                    }
                ))
        })
    }

    /// Whether the scheduler has decided to do without the task, and so will not replace it.
    pub(super) fn is_due_to_stop(&self, task: &Task) -> bool {
        let (service, snapshot) = self.look();
        let step = deployment::next(&service, &snapshot);
        matches!(step, Some(Step::Stop { candidates, why: Why::Deployment }) if candidates.contains(&task.number))
    }

    async fn take(self: &Arc<Self>, step: Step) -> anyhow::Result<()> {
        match step {
            Step::Launch { deployment, zone } => {
                lock(&self.state).replace_failed(deployment);
                self.launch(deployment, zone).await
            }
            Step::Stop { candidates, why } => {
                let drawn = {
                    let mut state = lock(&self.state);
                    let lot = state.random.random_range(0..candidates.len().max(1));
                    let number = candidates.get(lot);
                    let mut tasks = state.tasks.iter();
                    tasks.find(|task| Some(&task.number) == number).cloned()
                };
                if let Some(task) = drawn {
                    if why == Why::Unhealthy {
                        self.failed(&task);
                    }
                    self.stop(&task, &why.to_string());
                }
                Ok(())
            }
        }
    }

    /// The desired and the actual state of the service.
    fn look(&self) -> (Service, Snapshot) {
        let mut state = lock(&self.state);
        let service = state.service();
        let grace = state.policy.grace;
        let mut snapshot = Snapshot {
            zones: (0..self.definition.zones.len())
                .filter(|zone| !state.shut.contains(zone))
                .collect(),
            ..Snapshot::default()
        };
        for task in &state.tasks {
            let left = match (task.stopping(), task.ended()) {
                (Some(asked), _) => Some(asked),
                (None, ended) => ended.map(|exit| exit.at),
            };
            match left {
                None => snapshot.tasks.push(Seen {
                    task: task.number,
                    deployment: task.deployment,
                    zone: self.zone(&task.zone).unwrap_or(0),
                    health: task.health(grace),
                    protected: self.agent.protects(&metadata::task_arn(&task.id)),
                    retired: state.retired.contains(&task.number),
                }),
                Some(left) if left.elapsed() < timing::REPLACE => {
                    snapshot.leaving.push(task.deployment);
                }
                Some(_) => {}
            }
        }
        let done = snapshot
            .tasks
            .iter()
            .filter(|seen| seen.deployment == service.primary && seen.health == Health::Healthy);
        if done.count() >= service.desired {
            state.owed.clear();
        }
        snapshot.owed.clone_from(&state.owed);
        (service, snapshot)
    }

    /// Fails unless the service is in its steady state; see [`super::Ecs::steady`].
    pub(super) fn steady(&self) -> Result<()> {
        let (service, snapshot) = self.look();
        let (running, desired) = (snapshot.tasks.len(), service.desired);
        ensure!(running == desired, "{running} tasks, {desired} desired");
        for seen in &snapshot.tasks {
            ensure!(
                seen.deployment == service.primary,
                "t{} belongs to deployment {}",
                seen.task,
                seen.deployment
            );
            ensure!(!seen.retired, "t{} is retired", seen.task);
            ensure!(
                seen.health == Health::Healthy,
                "t{} is {:?}",
                seen.task,
                seen.health
            );
        }
        let state = lock(&self.state);
        let mut ending = state.tasks.iter();
        match ending.find(|task| task.stopping().is_some() && task.ended().is_none()) {
            Some(task) => bail!("t{} is being stopped", task.number),
            None => Ok(()),
        }
    }

    fn description(&self, service: &Service, snapshot: &Snapshot) -> Description {
        let mut deployments: Vec<u32> = snapshot.tasks.iter().map(|seen| seen.deployment).collect();
        deployments.sort_unstable_by(|a, b| b.cmp(a));
        deployments.dedup();
        deployments.retain(|deployment| *deployment != service.primary);
        deployments.insert(0, service.primary);
        let describe = |deployment: u32| {
            let tasks = snapshot.tasks.iter();
            let running = tasks.filter(|seen| seen.deployment == deployment).count();
            let pending = 0;
            Deployment {
                id: deployment,
                revision: lock(&self.state).revision_of(deployment),
                desired: match deployment == service.primary {
                    true => service.desired,
                    false => running + pending,
                },
                running,
                pending,
            }
        };
        let status = match (lock(&self.state).deleted, snapshot.tasks.is_empty()) {
            (false, _) => "ACTIVE",
            (true, false) => "DRAINING",
            (true, true) => "INACTIVE",
        };
        let grace_seconds = lock(&self.state).policy.grace.as_secs();
        Description {
            status,
            service: self.definition.service.clone(),
            desired: service.desired,
            percent: service.percent,
            grace_seconds,
            deployments: deployments.into_iter().map(describe).collect(),
        }
    }

    /// Records a failed task of an older deployment, so that its replacement comes from the same deployment.
    pub(super) fn failed(&self, task: &Task) {
        let mut state = lock(&self.state);
        if task.deployment != state.primary && task.stopping().is_none() {
            state.owed.push(task.deployment);
        }
    }

    /// Deregisters a task from the load balancer, sends SIGTERM, and sends SIGKILL after the stop timeout.
    pub(super) fn stop(self: &Arc<Self>, task: &Arc<Task>, why: &str) {
        if !task.set_stopping() {
            return;
        }
        let text = format!("stopping: {why}");
        self.timeline.push(Kind::Ecs, &[task.number], text);
        let (task, timeline) = (task.clone(), self.timeline.clone());
        let limit = self.definition.policy.stop;
        let drain = self.definition.checks.drain;
        tokio::spawn(async move {
            tokio::time::sleep(drain).await;
            while task.process().is_none() && task.ended().is_none() {
                // Wait until the task's process has been spawned, so that it can be signaled.
                tokio::time::sleep(timing::AIM).await;
            }
            timeline.push(Kind::Ecs, &[task.number], "SIGTERM");
            task.terminate();
            let Some(process) = task.process() else {
                return;
            };
            if tokio::time::timeout(limit, process.wait()).await.is_err() {
                let text = "stop timeout expired: SIGKILL";
                timeline.push(Kind::Ecs, &[task.number], text);
                task.destroy();
            }
        });
    }
}

impl State {
    /// Counts a launch in this deployment as the replacement of one failed task.
    fn replace_failed(&mut self, deployment: u32) {
        if let Some(at) = self.owed.iter().position(|owed| *owed == deployment) {
            self.owed.remove(at);
        }
    }

    fn service(&self) -> Service {
        Service {
            desired: self.desired,
            primary: self.primary,
            percent: self.policy.percent,
            rebalancing: self.policy.rebalancing,
        }
    }
}

impl Blocks for Shared {
    fn refuses(&self, arn: &str) -> bool {
        let number = {
            let state = lock(&self.state);
            let mut tasks = state.tasks.iter();
            let found = tasks.find(|task| metadata::task_arn(&task.id) == arn);
            found.map(|task| task.number)
        };
        let (service, snapshot) = self.look();
        number.is_some_and(|number| deployment::refuses(&service, &snapshot, number))
    }
}
