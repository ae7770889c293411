//! Simulates deployment rollback, triggered by the ECS circuit breaker or by the templates' alarm on unready tasks.
//!
//! Based on the ECS Developer Guide: deployment-circuit-breaker, deployment-alarm-failure.

use std::time::{Duration, Instant};

use super::deployment::{Health, Service, Snapshot};

/// Rollback triggers; all are off by default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Rollback {
    /// Roll back once this many tasks of the deployment have exited on their own.
    pub failures: Option<usize>,
    /// Roll back once a task has been unready for this long while the desired number of tasks is healthy.
    pub unready: Option<Duration>,
}

/// Tracks the rollback triggers across deployments.
#[derive(Debug, Default)]
pub(super) struct Watch {
    unready_since: Option<Instant>,
}

impl Watch {
    /// The deployment to roll back to, if the primary one has failed. `failures` counts the primary deployment's tasks
    /// that exited on their own.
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
