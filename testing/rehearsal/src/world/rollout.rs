//! Waits for rolling updates and measures them.

use std::time::Duration;

use anyhow::ensure;
use serde::Serialize;

use super::World;
use crate::report::figures::Spread;
use crate::timing;
use crate::verdict::Failure;

/// The measurements of a rolling update; times are in seconds.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Rollout {
    /// Description of the update.
    pub what: String,
    /// Seconds from the start of the update until the service is steady and all replicas are in place.
    pub total_s: f64,
    /// Seconds from the start of the update until ECS reports a steady state.
    pub steady_s: f64,
    /// Intervals between the exits of replaced tasks.
    pub task_s: Option<Spread>,
    /// Number of tasks launched during the update.
    pub launched: usize,
    /// Fraction of the total time during which a shard transfer was running.
    pub transfer_share: f64,
}

/// The state at the start of a rolling update.
#[derive(Debug, Clone)]
pub(crate) struct Begun {
    what: String,
    since: f64,
    transferring: f64,
}

impl World {
    /// Marks the start of a rolling update. From now on, a shard may be missing at most one replica.
    ///
    /// # Errors
    /// When the case does not monitor replicas.
    pub(crate) fn rolls(&self, what: &str) -> Result<Begun, Failure> {
        let watcher = self.watcher()?;
        let copies = self
            .repairing
            .wanted()
            .into_values()
            .map(|wanted| wanted.copies);
        watcher.require(copies.min().map(|copies| copies.saturating_sub(1)));
        Ok(Begun {
            what: what.into(),
            since: self.timeline.now(),
            transferring: watcher.transferring(),
        })
    }

    /// How many tasks have ended so far.
    pub(crate) fn exited(&self) -> usize {
        let tasks = self.ecs.tasks();
        tasks.iter().filter(|task| task.ended().is_some()).count()
    }

    /// Waits until ECS has replaced every task that it is going to.
    pub(crate) async fn steady(&self, what: &str, members: usize) -> Result<(), Failure> {
        let bound = timing::ROLL * u32::try_from(members.max(1)).unwrap_or(u32::MAX);
        let what = format!("a steady service after {what}");
        self.until(&what, bound, |_| self.ecs.steady()).await?;
        Ok(())
    }

    /// Waits until ECS reports a steady state and the cluster is fully repaired.
    ///
    /// # Errors
    /// When the timeout expires. The error names the unmet condition.
    pub(crate) async fn rolled(&self, begun: Begun, members: usize) -> Result<(), Failure> {
        let Begun {
            what,
            since,
            transferring,
        } = begun;
        self.steady(&what, members).await?;
        let steady_s = self.timeline.now() - since;
        self.repaired(&what, since, members).await?;
        let total_s = self.timeline.now() - since;
        let moved = self.watcher()?.transferring() - transferring;
        let tasks = self.ecs.tasks();
        let after = |at: f64| (at >= since).then_some(at);
        let mut ends: Vec<f64> = (tasks.iter())
            .filter_map(|task| after(self.timeline.seconds(task.ended()?.at)))
            .collect();
        ends.sort_by(f64::total_cmp);
        let starts = std::iter::once(since).chain(ends.iter().copied());
        let gaps = starts.zip(&ends).map(|(from, to)| to - from);
        let launched = tasks
            .iter()
            .map(|task| self.timeline.seconds(task.launched));
        let rollout = Rollout {
            total_s,
            steady_s,
            task_s: Spread::of(gaps.collect()),
            launched: launched.filter(|at| *at >= since).count(),
            transfer_share: moved / total_s.max(f64::EPSILON),
            what,
        };
        let each = rollout
            .task_s
            .map_or("no task".into(), |spread| spread.to_string());
        self.step(format!(
            "{}: {total_s:.1} s in total, steady after {steady_s:.1} s; per task {each}; {} \
             launched; shard transfers ran {:.0} % of the time",
            rollout.what,
            rollout.launched,
            rollout.transfer_share * 100.0,
        ));
        self.repairing.rollout(rollout);
        Ok(())
    }

    /// Waits until all currently running tasks have exited, and returns how long that took.
    ///
    /// # Errors
    /// When `bound` expires. The error lists the tasks that are still running.
    pub(crate) async fn all_end(&self, bound: Duration) -> Result<f64, Failure> {
        let since = self.timeline.now();
        self.until("all tasks have exited", bound, |_| {
            let left = self
                .ecs
                .tasks()
                .into_iter()
                .filter(|task| task.ended().is_none());
            let names: Vec<String> = left.map(|task| task.name()).collect();
            ensure!(names.is_empty(), "still running: {}", names.join(", "));
            Ok(())
        })
        .await?;
        Ok(self.timeline.now() - since)
    }
}
