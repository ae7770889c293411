//! Simulates the load balancer's target health check and the ECS container health check.
//!
//! A new target is healthy after one success (target-group-health-checks); a container check fails once its retries are
//! used up. Failures during the grace period are ignored (CreateService).

use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::deployment::Health;
use super::task::Task;
use crate::{lock, timing};

/// The entrypoint's control port.
const CONTROL: u16 = 6336;

/// A task's health checks, and the load balancer's deregistration delay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HealthChecks {
    /// The load balancer's check, if there is a load balancer.
    pub target: Option<HealthCheck>,
    /// The container health check that ECS runs.
    pub container: HealthCheck,
    /// The delay between a task's removal from the load balancer and its SIGTERM.
    pub drain: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HealthCheck {
    pub ask: Ask,
    /// Interval between checks.
    pub every: Duration,
    pub timeout: Duration,
    /// Consecutive successes that make an unhealthy task healthy again.
    pub healthy: u32,
    /// Consecutive failures that make a task unhealthy.
    pub unhealthy: u32,
}

/// How a health check probes the task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ask {
    /// An HTTP GET that must return 200.
    Get { port: u16, path: String },
    /// Runs the entrypoint with these arguments and the task's environment; it must exit with 0.
    Run(Vec<String>),
}

impl Default for HealthChecks {
    /// Uses short health check intervals, so that a rehearsal takes only seconds.
    fn default() -> Self {
        let check = |path: &str, healthy, unhealthy| HealthCheck {
            ask: Ask::Get {
                port: CONTROL,
                path: path.into(),
            },
            every: timing::CHECK,
            timeout: timing::CHECK_TIMEOUT,
            healthy,
            unhealthy,
        };
        Self {
            target: Some(check("/readyz", 2, 2)),
            container: check("/livez", 2, 3),
            drain: timing::DRAIN,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Check {
    passes: bool,
    /// Number of consecutive probe results that differ from the current state, `passes`.
    against: u32,
    ever: bool,
    successes: u32,
    failures: u32,
}

impl Check {
    /// A health check starts in the failing state.
    fn new(check: &HealthCheck) -> Self {
        Self {
            passes: false,
            against: 0,
            ever: false,
            successes: check.healthy,
            failures: check.unhealthy,
        }
    }

    /// Records the result of one probe, and flips the state after enough consecutive opposite results.
    fn add(&mut self, passed: bool) {
        if passed == self.passes {
            self.against = 0;
            return;
        }
        self.against += 1;
        let enough = match (passed, self.ever) {
            (true, false) => 1,
            (true, true) => self.successes,
            (false, _) => self.failures,
        };
        if self.against >= enough {
            self.passes = passed;
            self.ever |= passed;
            self.against = 0;
        }
    }
}

/// The current state of one task's health checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Checks {
    target: Option<Check>,
    container: Check,
}

impl Checks {
    /// The state of the health checks before their first probe.
    pub(crate) fn new(checks: &HealthChecks) -> Self {
        Self {
            target: checks.target.as_ref().map(Check::new),
            container: Check::new(&checks.container),
        }
    }

    /// The task's health according to both checks. `grace` is whether the task is within its grace period.
    pub(crate) fn health(&self, grace: bool) -> Health {
        let target = self.target.is_none_or(|target| target.passes);
        match (target && self.container.passes, grace) {
            (true, _) => Health::Healthy,
            (false, true) => Health::Pending,
            (false, false) => Health::Unhealthy,
        }
    }
}

impl Default for Checks {
    fn default() -> Self {
        Self::new(&HealthChecks::default())
    }
}

/// Runs the health checks until the task ends.
pub(super) async fn watch(client: reqwest::Client, task: Arc<Task>, checks: HealthChecks) {
    let counted = Mutex::new(Checks::new(&checks));
    let target = async {
        if let Some(check) = &checks.target {
            let add = |checks: &mut Checks, passed| {
                if let Some(target) = &mut checks.target {
                    target.add(passed);
                }
            };
            repeat(&client, &task, check, &counted, add).await;
        }
    };
    let add = |checks: &mut Checks, passed| checks.container.add(passed);
    let container = repeat(&client, &task, &checks.container, &counted, add);
    tokio::join!(target, container);
}

/// Runs one check periodically and records each result.
async fn repeat(
    client: &reqwest::Client,
    task: &Task,
    check: &HealthCheck,
    counted: &Mutex<Checks>,
    add: fn(&mut Checks, bool),
) {
    let mut tick = tokio::time::interval(check.every);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while task.ended().is_none() {
        tick.tick().await;
        let passed = tokio::time::timeout(check.timeout, ask(client, task, &check.ask)).await;
        let mut counted = lock(counted);
        add(&mut counted, passed.unwrap_or(false));
        task.set_checks(*counted);
    }
}

async fn ask(client: &reqwest::Client, task: &Task, ask: &Ask) -> bool {
    match ask {
        Ask::Get { port, path } => {
            let url = format!("http://{}:{port}{path}", task.address);
            let answer = client.get(url).send().await;
            answer.is_ok_and(|answer| answer.status() == reqwest::StatusCode::OK)
        }
        Ask::Run(arguments) => {
            let mut command = tokio::process::Command::new(&task.program);
            command.args(arguments).env_clear().kill_on_drop(true);
            command.envs(task.env.iter().map(|(name, value)| (name, value)));
            command
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            command.status().await.is_ok_and(|status| status.success())
        }
    }
}

/// The HTTP client for health checks.
///
/// # Errors
/// When the client cannot be built.
pub(super) fn client() -> reqwest::Result<reqwest::Client> {
    reqwest::Client::builder()
        .pool_max_idle_per_host(0)
        .no_proxy()
        .build()
}

/// Whether a task of this age is still within the grace period.
pub(super) fn in_grace(age: Duration, grace: Duration) -> bool {
    age < grace
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(results: &[(bool, bool)]) -> Checks {
        let mut checks = Checks::default();
        for (ready, alive) in results {
            checks.target.as_mut().unwrap().add(*ready);
            checks.container.add(*alive);
        }
        checks
    }

    #[test]
    fn a_new_target_is_healthy_after_one_success_and_unhealthy_after_two_failures() {
        let open = after(&[(false, false), (true, true)]);
        assert_eq!(open.health(false), Health::Healthy);
        let blinked = after(&[(true, true), (false, true), (true, true)]);
        assert_eq!(blinked.health(false), Health::Healthy);
        let closed = [(true, true), (false, true), (false, true), (true, true)];
        assert_eq!(after(&closed).health(false), Health::Unhealthy);
        assert_eq!(
            after(&[&closed[..], &[(true, true)]].concat()).health(false),
            Health::Healthy
        );
    }

    #[test]
    fn a_container_has_its_retries() {
        let two = [(true, true), (true, false), (true, false)];
        assert_eq!(after(&two).health(false), Health::Healthy);
        let three = [&two[..], &[(true, false)]].concat();
        assert_eq!(after(&three).health(false), Health::Unhealthy);
    }

    #[test]
    fn failures_are_ignored_within_the_grace_period() {
        assert_eq!(after(&[(false, false)]).health(true), Health::Pending);
        assert_eq!(after(&[(false, false)]).health(false), Health::Unhealthy);
        assert!(in_grace(Duration::from_secs(1), Duration::from_secs(2)));
        assert!(!in_grace(Duration::from_secs(2), Duration::from_secs(2)));
    }
}
