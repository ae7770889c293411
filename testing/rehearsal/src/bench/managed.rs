//! The entrypoint's side of the placement benchmarks: a service with the production heartbeat, which is scaled out,
//! loses a task or is updated. [`manual`](super::manual) takes the same steps on plain Qdrant.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::broken;
use super::placement::{Collections, FACTOR, LIMIT, SHARDS};
use crate::ecs::Change;
use crate::ecs::deployment::Health;
use crate::ecs::task::Task;
use crate::observe::ask;
use crate::scenario::Setup;
use crate::timing;
use crate::world::{Plan, World};

const DEAD_TIMEOUT: Duration = Duration::from_secs(10);
const SCRAPE_INTERVAL: Duration = Duration::from_secs(1);

/// A service and its collections.
pub(super) struct Managed<'a> {
    pub world: World,
    collections: &'a Collections,
}

impl<'a> Managed<'a> {
    /// Starts `tasks` tasks, creates the collections and waits until the controller has spread them. `final_tasks`
    /// is the size to which the service may grow.
    pub(super) async fn start(
        plan: &Plan,
        (tasks, final_tasks): (usize, usize),
        collections: &'a Collections,
        env: &[(&'static str, &str)],
    ) -> Result<Self> {
        ensure!(
            tasks >= FACTOR,
            "this benchmark starts with {tasks} tasks, too few for {FACTOR} replicas of a shard: raise --tasks"
        );
        let mut setup = Setup::new(tasks);
        let dead_timeout = format!("{DEAD_TIMEOUT:?}");
        let own = [
            ("ENTRYPOINT_DEAD_TIMEOUT", dead_timeout.as_str()),
            ("ENTRYPOINT_STORE_TIMEOUT", "5s"),
            ("ENTRYPOINT_ECS_POLL", "1s"),
        ];
        let env = timing::PRODUCTION.iter().chain(&own).chain(env);
        setup.env = env
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect();
        setup.allowed = super::any_warning();
        // A rolling update starts one new task at a time, as the baseline does.
        setup.policy.percent.maximum = 100 + 100_usize.div_ceil(final_tasks);
        let quiet = Plan {
            quiet: true,
            ..plan.clone()
        };
        let world = World::build(&quiet, setup).await?;
        world.observer.slow_down();
        world.ecs.scale(tasks);
        world.rest(tasks).await.map_err(broken)?;
        world.observer.stop();
        let managed = Self { world, collections };
        let host = managed.leader().await?.address.to_string();
        collections.create(&host).await?;
        managed.until_spread_over_zones().await?;
        managed.until_even(tasks).await?;
        Ok(managed)
    }

    /// Scales out to `tasks`, and returns the seconds until the replicas are spread evenly.
    pub(super) async fn grow(&self, tasks: usize) -> Result<f64> {
        let begun = Instant::now();
        self.world.ecs.scale(tasks);
        let even = self.until_even(tasks).await?;
        Ok((even - begun).as_secs_f64())
    }

    /// Kills a follower, and returns the seconds from the end of the dead timeout until its replicas are rebuilt.
    pub(super) async fn replace(&self) -> Result<f64> {
        let leader = self.leader().await?;
        let mut tasks = self.world.ecs.running().into_iter();
        let victim = tasks.find(|task| task.number != leader.number);
        let victim = victim.context("no follower found")?;
        let dead = self
            .collections
            .cluster(&victim.address.to_string(), "/peer_id")
            .await?;
        let begun = Instant::now() + DEAD_TIMEOUT;
        victim.destroy();
        tokio::time::sleep_until(begun.into()).await;
        let host = leader.address.to_string();
        let rebuilt = self
            .collections
            .until_placed(&host, |counts| !counts.contains_key(&dead));
        let took = rebuilt.await? - begun;
        self.until_even(self.world.ecs.desired()).await?;
        Ok(took.as_secs_f64())
    }

    /// Returns the seconds until a rolling update has replaced the next task. Starts an update if none is running.
    pub(super) async fn roll(&self) -> Result<f64> {
        let ecs = &self.world.ecs;
        let exited = || {
            ecs.tasks()
                .iter()
                .filter(|task| task.ended().is_some())
                .count()
        };
        let (begun, before) = (Instant::now(), exited());
        let revisions: BTreeSet<_> = ecs.running().iter().map(|task| task.revision).collect();
        if revisions.len() == 1 {
            ecs.deploy(Change::default());
        }
        let replaced = async || Ok(exited() > before);
        until("a task to be replaced", timing::LOOK, replaced).await?;
        Ok(begun.elapsed().as_secs_f64())
    }

    /// The addresses to which a load balancer would send requests, oldest task first.
    pub(super) fn serving(&self) -> Vec<String> {
        let tasks = self.world.ecs.running().into_iter();
        let tasks = tasks.filter(|task| {
            task.stopping().is_none() && task.health(Duration::ZERO) == Health::Healthy
        });
        tasks.map(|task| task.address.to_string()).collect()
    }

    /// The task that runs the controller.
    pub(super) async fn leader(&self) -> Result<Arc<Task>> {
        let (begun, client) = (Instant::now(), ask::client()?);
        loop {
            for task in self.world.ecs.running() {
                let raft = ask::raft(&client, &task.address.to_string(), &task.api_key).await;
                if raft.is_some_and(|raft| raft.leader == Some(raft.peer_id)) {
                    return Ok(task);
                }
            }
            ensure!(begun.elapsed() < timing::REST, "no task is the leader");
            tokio::time::sleep(timing::LOOK).await;
        }
    }

    /// Checks that no point is lost, and stops the service.
    pub(super) async fn end(self) -> Result<()> {
        // A rolling update that is still running replaces the newest task last.
        let host = self.serving().pop().context("no task is ready")?;
        let checked = self.collections.check_points(&host).await;
        self.world.end().await;
        checked
    }

    /// Qdrant places new replicas evenly but regardless of zones, and the moves would count toward the first run.
    async fn until_spread_over_zones(&self) -> Result<()> {
        let client = ask::client()?;
        let all = (self.collections.names.len() * SHARDS) as f64;
        let spread = async || {
            let leader = self.leader().await?;
            let figure = |name| ask::figure(&client, &leader, name);
            Ok(figure("entrypoint_shards").await == Some(all)
                && figure("entrypoint_shards_zone_short").await == Some(0.0))
        };
        until("replicas in every zone", SCRAPE_INTERVAL, spread).await
    }

    /// Returns when the replicas became even, once the service is steady too.
    async fn until_even(&self, tasks: usize) -> Result<Instant> {
        let host = self.leader().await?.address.to_string();
        let even = self
            .collections
            .until_placed(&host, |counts| self.collections.is_even(counts, tasks));
        let even = even.await?;
        let steady = async || Ok(self.world.ecs.steady().is_ok());
        until("a steady service", timing::LOOK, steady).await?;
        Ok(even)
    }
}

async fn until(what: &str, interval: Duration, done: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let begun = Instant::now();
    while !done().await? {
        ensure!(begun.elapsed() < LIMIT, "timed out waiting for {what}");
        tokio::time::sleep(interval).await;
    }
    Ok(())
}
