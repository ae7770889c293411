//! When ECS takes a deployment back: by its circuit breaker, or by the templates' alarm on a task that stays unready.
//!
//! After the Developer Guide: deployment-circuit-breaker, deployment-alarm-failure.

use std::time::{Duration, Instant};

use super::deployment::{Health, Service, Snapshot};

/// How the service is configured; by default nothing is rolled back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Rollback {
    /// After this many tasks of the deployment have ended by themselves.
    pub failures: Option<usize>,
    /// After a task has been unready for this long, while as many as desired are healthy.
    pub unready: Option<Duration>,
}

/// Follows one deployment after the other.
#[derive(Debug, Default)]
pub(super) struct Watch {
    unready_since: Option<Instant>,
}

impl Watch {
    /// The deployment to go back to, if the primary one has failed. `failures` counts its tasks that have ended.
    pub(super) fn observe(
        &mut self,
        rollback: Rollback,
        service: &Service,
        snapshot: &Snapshot,
        failures: usize,
    ) -> Option<u32> {
        let healthy = snapshot
            .tasks
            .iter()
            .filter(|seen| seen.health == Health::Healthy)
            .count();
        let stuck = healthy >= service.desired && snapshot.tasks.len() > healthy;
        self.unready_since = stuck.then(|| self.unready_since.unwrap_or_else(Instant::now));
        let lasted = self.unready_since.zip(rollback.unready);
        let failed = lasted.is_some_and(|(since, limit)| since.elapsed() >= limit)
            || rollback.failures.is_some_and(|limit| failures >= limit);
        let earlier = snapshot.tasks.iter().map(|seen| seen.deployment);
        earlier
            .filter(|number| failed && *number < service.primary)
            .max()
    }
}
