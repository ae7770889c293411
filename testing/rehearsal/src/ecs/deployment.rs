//! The ECS service scheduler's next step, as a pure, deterministic function of the service's state.
//!
//! Based on these pages of the ECS Developer Guide: deployment-type-ecs (how the percentages are rounded; an unhealthy
//! task is replaced with the same revision), ecs_services (unhealthy tasks; surplus tasks are stopped at random),
//! service-rebalancing, task-scale-in-protection, and task-maintenance (a replacement must be running, but need not be
//! healthy, before a retired task is stopped).
//!
//! Where the guide is unclear, this assumes the worst case: a stopping task frees its slot almost at once, scale-in
//! protection covers neither unhealthy nor retired tasks, and protection is refused as soon as more tasks than desired
//! would be protected. Launch throttling is not modeled.

use std::collections::BTreeMap;

/// How far a deployment may go below and above the desired count, as a percentage of that count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Percent {
    /// `minimumHealthyPercent`.
    pub minimum: usize,
    /// `maximumPercent`.
    pub maximum: usize,
}

/// The desired state of the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Service {
    /// `desiredCount`.
    pub desired: usize,
    /// The number of the primary deployment.
    pub primary: u32,
    pub percent: Percent,
    /// `availabilityZoneRebalancing`.
    pub rebalancing: bool,
}

impl Service {
    /// Minimum number of healthy tasks, rounded up.
    pub(crate) fn floor(&self) -> usize {
        (self.desired * self.percent.minimum).div_ceil(100)
    }

    /// Maximum number of tasks, rounded down.
    pub(crate) fn ceiling(&self) -> usize {
        self.desired * self.percent.maximum / 100
    }
}

/// The combined result of the load balancer and container health checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    /// The task is within its grace period and does not pass its health checks.
    Pending,
    /// Counts towards the deployment's healthy tasks.
    Healthy,
    /// The task has failed a health check after its grace period, so ECS replaces it.
    Unhealthy,
}

/// The scheduler's view of a task that has not exited and is not being stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seen {
    pub task: usize,
    /// The deployment that launched the task. Two deployments can have the same task definition.
    pub deployment: u32,
    /// Index of the task's Availability Zone.
    pub zone: usize,
    pub health: Health,
    /// Whether the task has scale-in protection.
    pub protected: bool,
    /// Whether Fargate has scheduled the task for retirement.
    pub retired: bool,
}

/// The actual state of the ECS service at one point in time.
#[derive(Debug, Clone, Default)]
pub(crate) struct Snapshot {
    pub tasks: Vec<Seen>,
    /// The deployment numbers of tasks that recently began stopping or exited, and still count toward `maximumPercent`.
    pub leaving: Vec<u32>,
    /// The deployment numbers of failed tasks that await replacement. Tasks of the primary deployment are not listed.
    pub owed: Vec<u32>,
    /// Zones that currently accept new tasks.
    pub zones: Vec<usize>,
}

/// Why the scheduler stops a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Why {
    /// The task fails a health check, and its grace period is over.
    Unhealthy,
    /// A newer deployment replaces the task.
    Deployment,
    /// There are more tasks than desired.
    Surplus,
    /// Fargate is retiring the task.
    Retired,
}

impl std::fmt::Display for Why {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Unhealthy => "it is unhealthy",
            Self::Deployment => "a new deployment replaces it",
            Self::Retired => "Fargate is retiring it",
            Self::Surplus => "more tasks are running than desired",
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Start a task of this deployment in this zone.
    Launch { deployment: u32, zone: usize },
    /// Stop one of these tasks, chosen at random.
    Stop {
        /// Task numbers, never empty.
        candidates: Vec<usize>,
        why: Why,
    },
}

/// The ECS scheduler's next step, or `None` if there is nothing to do yet.
pub(crate) fn next(service: &Service, snapshot: &Snapshot) -> Option<Step> {
    let planner = Planner { service, snapshot };
    planner
        .unhealthy()
        .or_else(|| planner.above_ceiling())
        .or_else(|| planner.maintenance())
        .or_else(|| match planner.old().next() {
            Some(_) => planner.launch_owed(),
            None => None,
        })
        .or_else(|| planner.launch())
        .or_else(|| match planner.old().next() {
            Some(_) => planner.retire(),
            None => planner.surplus().or_else(|| planner.rebalance()),
        })
}

/// Whether scale-in protection is the only thing that keeps the scheduler from stopping a task.
pub(crate) fn blocked(service: &Service, snapshot: &Snapshot) -> bool {
    if matches!(next(service, snapshot), Some(Step::Stop { .. })) {
        return false;
    }
    let mut bare = snapshot.clone();
    for seen in &mut bare.tasks {
        seen.protected = false;
    }
    matches!(next(service, &bare), Some(Step::Stop { .. }))
}

/// Whether ECS returns `DEPLOYMENT_BLOCKED` when this task requests or renews protection: some task must be stopped,
/// and more tasks than desired would be protected.
pub(crate) fn refuses(service: &Service, snapshot: &Snapshot, task: usize) -> bool {
    let to_stop = snapshot.tasks.len() > service.desired
        || snapshot
            .tasks
            .iter()
            .any(|seen| seen.deployment != service.primary);
    let others = snapshot.tasks.iter();
    let others = others.filter(|seen| seen.protected && seen.task != task);
    to_stop && others.count() + 1 > service.desired
}

struct Planner<'a> {
    service: &'a Service,
    snapshot: &'a Snapshot,
}

impl<'a> Planner<'a> {
    fn tasks(&self) -> impl Iterator<Item = &'a Seen> + use<'a> {
        self.snapshot.tasks.iter()
    }

    fn old(&self) -> impl Iterator<Item = &'a Seen> + use<'a> {
        let primary = self.service.primary;
        self.tasks().filter(move |seen| seen.deployment != primary)
    }

    fn count(&self, health: Health) -> usize {
        self.tasks().filter(|seen| seen.health == health).count()
    }

    /// Whether `maximumPercent` leaves room to start another task.
    fn room(&self) -> bool {
        let occupied = self.snapshot.tasks.len() + self.snapshot.leaving.len();
        occupied < self.service.ceiling()
    }

    /// Stops unhealthy tasks once they are replaced, or one at a time if there is no room for a replacement. Scale-in
    /// protection is ignored, because AWS does not document that it covers unhealthy tasks.
    fn unhealthy(&self) -> Option<Step> {
        let unhealthy = self.count(Health::Unhealthy);
        let replaced = self.count(Health::Healthy) + unhealthy > self.service.desired;
        let in_the_way =
            !self.room() && self.count(Health::Pending) == 0 && self.snapshot.leaving.is_empty();
        let candidates = self
            .tasks()
            .filter(|seen| seen.health == Health::Unhealthy)
            .map(|seen| seen.task);
        match replaced || in_the_way {
            true => stop(candidates.collect(), Why::Unhealthy),
            false => None,
        }
    }

    /// Replaces one retired task at a time, and only while the desired number of tasks is healthy.
    fn maintenance(&self) -> Option<Step> {
        let retired = self.tasks().find(|seen| seen.retired)?;
        if self.count(Health::Healthy) < self.service.desired || !self.snapshot.leaving.is_empty() {
            return None;
        }
        match self.snapshot.tasks.len() == self.service.desired && self.room() {
            true => Some(Step::Launch {
                deployment: self.service.primary,
                zone: retired.zone,
            }),
            false => stop(vec![retired.task], Why::Retired),
        }
    }

    /// Stops tasks when the desired count was lowered so far that they exceed `maximumPercent`.
    fn above_ceiling(&self) -> Option<Step> {
        if self.snapshot.tasks.len() <= self.service.ceiling() {
            return None;
        }
        let pending = |seen: &&Seen| seen.health == Health::Pending;
        self.stop_in_fullest_zone(self.tasks().filter(pending), Why::Surplus)
            .or_else(|| self.stop_in_fullest_zone(self.old(), Why::Surplus))
            .or_else(|| self.stop_in_fullest_zone(self.tasks(), Why::Surplus))
    }

    /// Replaces a task that failed during a rolling update with a new task from the same deployment.
    fn launch_owed(&self) -> Option<Step> {
        let deployment = *self.snapshot.owed.first()?;
        let primary = self.service.primary;
        let done = self
            .tasks()
            .filter(|seen| seen.deployment == primary && seen.health == Health::Healthy);
        match self.room() && done.count() < self.service.desired {
            true => self.launch_in_emptiest_zone(deployment),
            false => None,
        }
    }

    fn launch(&self) -> Option<Step> {
        let primary = self.service.primary;
        let counts = |seen: &&Seen| seen.deployment == primary && seen.health != Health::Unhealthy;
        let existing = self.tasks().filter(counts).count();
        let leaving = self.snapshot.leaving.iter();
        let leaving = leaving.filter(|deployment| **deployment == primary).count();
        match existing + leaving < self.service.desired && self.room() {
            true => self.launch_in_emptiest_zone(primary),
            false => None,
        }
    }

    /// Stops a task of an older deployment if enough healthy tasks remain.
    fn retire(&self) -> Option<Step> {
        let primary = self.service.primary;
        let done = self
            .tasks()
            .filter(|seen| seen.deployment == primary && seen.health == Health::Healthy);
        if done.count() >= self.service.desired {
            return self.stop_in_fullest_zone(self.old(), Why::Deployment);
        }
        let healthy = |seen: &&Seen| seen.health == Health::Healthy;
        if self.count(Health::Healthy) > self.service.floor() {
            return self.stop_in_fullest_zone(self.old().filter(healthy), Why::Deployment);
        }
        // If the deployment is only waiting for a free slot, stop an old task that is not healthy: no capacity is lost.
        let arriving = self
            .tasks()
            .any(|seen| seen.deployment == primary && seen.health == Health::Pending);
        match arriving || self.room() {
            true => None,
            false => {
                self.stop_in_fullest_zone(self.old().filter(|seen| !healthy(seen)), Why::Deployment)
            }
        }
    }

    /// Stops a random healthy task when there are more than desired. During zone rebalancing, only tasks in the fullest
    /// zones are candidates.
    fn surplus(&self) -> Option<Step> {
        let healthy = |seen: &&Seen| seen.health == Health::Healthy;
        if self.count(Health::Healthy) <= self.service.desired {
            return None;
        }
        let zones = self.zones();
        let (poor, rich) = (zones.values().min(), zones.values().max());
        let rebalances =
            self.rebalances() && poor.zip(rich).is_some_and(|(poor, rich)| poor + 2 <= *rich);
        let eligible = |seen: &&Seen| !rebalances || zones.get(&seen.zone) == rich;
        self.stop_in_fullest_zone(self.tasks().filter(healthy).filter(eligible), Why::Surplus)
    }

    fn rebalances(&self) -> bool {
        self.service.rebalancing && self.service.percent.maximum > 100
    }

    /// In the steady state, launches one extra task in the emptiest zone if the zones are uneven.
    fn rebalance(&self) -> Option<Step> {
        let steady = self.snapshot.tasks.len() == self.service.desired
            && self.count(Health::Healthy) == self.service.desired
            && self.snapshot.leaving.is_empty();
        let zones = self.zones();
        let poor = zones.values().min()?;
        let uneven = zones.values().max().is_some_and(|rich| poor + 2 <= *rich);
        match self.rebalances() && steady && uneven && self.room() {
            true => self.launch_in_emptiest_zone(self.service.primary),
            false => None,
        }
    }

    /// Task count per zone, for zones that accept or already have tasks.
    fn zones(&self) -> BTreeMap<usize, usize> {
        let open = self.snapshot.zones.iter().map(|zone| (*zone, 0));
        let mut zones: BTreeMap<usize, usize> = open.collect();
        for seen in self.tasks() {
            *zones.entry(seen.zone).or_default() += 1;
        }
        zones
    }

    fn launch_in_emptiest_zone(&self, deployment: u32) -> Option<Step> {
        let zones = self.zones();
        let open = self.snapshot.zones.iter();
        let zone = *open.min_by_key(|zone| zones.get(zone).copied().unwrap_or(0))?;
        Some(Step::Launch { deployment, zone })
    }

    /// Stops one of the unprotected `tasks` in the zone with the most tasks.
    fn stop_in_fullest_zone(
        &self,
        tasks: impl Iterator<Item = &'a Seen>,
        why: Why,
    ) -> Option<Step> {
        let zones = self.zones();
        let free: Vec<&Seen> = tasks.filter(|seen| !seen.protected).collect();
        let crowd = |seen: &&&Seen| zones.get(&seen.zone).copied().unwrap_or(0);
        let most = free.iter().map(|seen| crowd(&seen)).max()?;
        let candidates = free.iter().filter(|seen| crowd(seen) == most);
        stop(candidates.map(|seen| seen.task).collect(), why)
    }
}

fn stop(candidates: Vec<usize>, why: Why) -> Option<Step> {
    (!candidates.is_empty()).then_some(Step::Stop { candidates, why })
}
