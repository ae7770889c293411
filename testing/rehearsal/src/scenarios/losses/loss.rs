//! One loss of any tasks under writes, and what must hold once the cluster has recovered.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use planner::records::backup::{Pin, layout};
use serde_json::json;

use crate::direct::Direct;
use crate::scenarios::lose_everything::RESTORED;
use crate::scenarios::prelude::*;
use crate::scenarios::rescue::command;
use crate::scenarios::write_log::{NAME, WINDOW, expect, pass};
use crate::world::backups;
use crate::world::points::timed::TimedLedger;

const SHARDS: u64 = 2;
/// So many points are on all shards.
const SPREAD: usize = 30;

pub(super) struct Loss {
    /// From when the lost shards may lack writes.
    since: Instant,
    began: Instant,
    pub ended: Instant,
    /// The shards that have lost all replicas.
    shards: BTreeSet<u64>,
}

/// The tasks that have an Active replica, by shard.
async fn holders(world: &World) -> Result<BTreeMap<u64, Vec<Arc<Task>>>, Failure> {
    let copies = Direct::new()?
        .copies(&world.leader()?.address.to_string(), NAME)
        .await?;
    let tasks = BTreeMap::from_iter(world.tasks_by_peer());
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (shard, peer, _) in copies.all.into_iter().filter(|(.., is_active)| *is_active) {
        let holders = all.entry(shard).or_default();
        holders.extend(tasks.get(&peer).cloned());
    }
    Ok(all)
}

pub(super) async fn holders_of(world: &World, shard: u64) -> Result<Vec<Arc<Task>>, Failure> {
    Ok(holders(world)
        .await?
        .remove(&shard)
        .context("the shard has no Active replica")?)
}

/// Any tasks. Every other time, they include all holders of a shard, which chance alone seldom gives.
pub(super) async fn any_tasks(world: &World) -> Result<Vec<Arc<Task>>, Failure> {
    let mut tasks = world.ecs.running();
    let certain = match world.draw(2) {
        0 => holders_of(world, world.draw(2) as u64).await?,
        _ => vec![world.any(&tasks)?],
    };
    let share = world.draw(4);
    tasks.retain(|task| world.draw(4) < share || certain.iter().any(|it| it.number == task.number));
    Ok(tasks)
}

/// Repeats `attempt` until it succeeds, for as long as two recoveries may take.
pub(super) async fn eventually(
    world: &World,
    what: &'static str,
    attempt: impl AsyncFn() -> anyhow::Result<()>,
) -> Result<(), Failure> {
    let last = world.attempts(RESTORED * 2, attempt).await?;
    let tasks = || world.observer.latest().describe();
    last.map_err(|why| Failure::late(what, format!("{why:#} [{}]", tasks())))
}

pub(super) fn ready_task(world: &World) -> anyhow::Result<Arc<Task>> {
    let sample = world.observer.latest();
    let mut ready = sample.running().filter(|it| it.ready());
    ready
        .find_map(|it| world.ecs.task(&it.id))
        .context("no task is ready")
}

/// Waits until all shards can be read and written.
pub(super) async fn until_served(world: &World, ledger: &TimedLedger) -> Result<(), Failure> {
    let direct = Direct::new()?;
    let attempt = async || {
        let task = ready_task(world)?;
        tokio::time::timeout(timing::WATCH, direct.ids(&task.address.to_string(), NAME)).await??;
        ledger
            .upsert(&task, &Vec::from_iter((0..SPREAD).map(|_| ledger.next())))
            .await
    };
    eventually(world, "every shard serves again", attempt).await
}

/// Waits until all shards have their replicas, and no lost task is a peer.
pub(super) async fn until_whole(world: &World) -> Result<(), Failure> {
    let direct = Direct::new()?;
    let attempt = async || {
        let sample = world.observer.latest();
        crate::verdict::at_rest(&sample, world.size())?;
        let mut rafts = sample.running().filter_map(|it| it.raft.as_ref());
        ensure!(
            rafts.all(|it| it.peers.len() == world.size()),
            "a lost task is a peer"
        );
        let copies = direct
            .copies(&ready_task(world)?.address.to_string(), NAME)
            .await?;
        // A replica that a user has added stays.
        let has_enough =
            |shard| copies.all.iter().filter(|it| it.0 == shard).count() >= world.size().min(3);
        ensure!(
            copies.settled(copies.all.len()) && (0..SHARDS).all(has_enough),
            "{copies:?}"
        );
        Ok(())
    };
    eventually(world, "every shard has its replicas again", attempt).await?;
    settled(world).await
}

impl Loss {
    /// Notes that the `tasks` are about to be lost.
    pub(super) async fn of(world: &World, tasks: &[Arc<Task>]) -> Result<Self, Failure> {
        let mut holders = holders(world).await?;
        holders.retain(|_, all| {
            all.iter()
                .all(|it| tasks.iter().any(|task| task.number == it.number))
        });
        world.watcher()?.lost();
        // A quorum recovery changes the replicas of the others too.
        world
            .ecs
            .running()
            .iter()
            .for_each(|it| world.repairing.harm(it));
        let began = Instant::now();
        Ok(Self {
            since: began - WINDOW,
            began,
            ended: began,
            shards: holders.into_keys().collect(),
        })
    }

    /// Kills the `tasks`, after writes for longer than may be lost.
    pub(super) async fn cause(
        world: &World,
        ledger: &TimedLedger,
        tasks: &[Arc<Task>],
    ) -> Result<Self, Failure> {
        let kill = async {
            pass(WINDOW + Duration::from_secs(2)).await;
            let loss = Self::of(world, tasks).await?;
            world.kill_all(tasks, "a loss").await?;
            Ok(Self {
                ended: Instant::now() + timing::STILL,
                ..loss
            })
        };
        ledger.during(world, kill).await
    }

    /// The same loss, happening only now.
    pub(super) fn now(self) -> Self {
        let began = Instant::now();
        Self {
            since: began - WINDOW,
            began,
            ended: began,
            ..self
        }
    }

    pub(super) fn since(self, since: Instant) -> Self {
        Self { since, ..self }
    }

    /// Kills the holders of a shard just after its transfers to all other tasks have begun.
    pub(super) async fn in_transfers(
        world: &World,
        ledger: &TimedLedger,
        shard: u64,
    ) -> Result<Self, Failure> {
        ledger.during(world, pass(WINDOW)).await;
        let (tasks, sample, direct) = (
            holders_of(world, shard).await?,
            world.observer.latest(),
            Direct::new()?,
        );
        let peers = |holds: bool| {
            let views = sample
                .running()
                .filter(|view| tasks.iter().any(|it| it.id == view.id) == holds);
            Vec::from_iter(views.filter_map(|it| Some(it.raft.as_ref()?.peer_id)))
        };
        let (loss, host) = (
            Self::of(world, &tasks).await?,
            world.leader()?.address.to_string(),
        );
        let copy = async |(from, to)| {
            let transfer = json!({"shard_id": shard, "from_peer_id": from, "to_peer_id": to});
            direct
                .post(
                    &host,
                    &format!("/collections/{NAME}/cluster"),
                    &json!({"replicate_shard": transfer}),
                )
                .await
        };
        try_join_all(peers(true).into_iter().zip(peers(false)).map(copy)).await?;
        world.kill_all(&tasks, "a loss during transfers").await?;
        Ok(loss)
    }

    /// Kills any tasks at some moment of the recovery. No client may write meanwhile, so no more writes may be lost.
    pub(super) async fn repeat(&mut self, world: &World) -> Result<(), Failure> {
        pass(timing::DEAD + Duration::from_millis(world.draw(12_000) as u64)).await;
        let mut tasks = world.ecs.running();
        tasks.retain(|_| world.draw(2) == 0);
        self.add(world, &tasks).await
    }

    /// Kills the `tasks` too, at once.
    pub(super) async fn add(&mut self, world: &World, tasks: &[Arc<Task>]) -> Result<(), Failure> {
        self.shards = (0..SHARDS).collect();
        self.ended = Instant::now();
        world.kill_all(tasks, "a second loss").await
    }

    /// Checks that only the last writes to the lost shards are missing, and that a pin says so. Removes the pins.
    pub(super) async fn check(&self, world: &World, ledger: &TimedLedger) -> Result<(), Failure> {
        let lost = ledger.check_except(world, self.since..self.ended).await?;
        let pins = acknowledge(world).await?;
        let is_forgotten = async || {
            let path = "/cluster/metadata/keys/entrypoint.losses";
            let record = Direct::new()?
                .get(&ready_task(world)?.address.to_string(), path)
                .await?;
            ensure!(!record.to_string().contains(NAME), "{record}");
            Ok(())
        };
        eventually(
            world,
            "a shard that is back is not recorded as lost",
            is_forgotten,
        )
        .await?;
        let Some(oldest) = lost.values().min() else {
            world.step(format!("lost no write; {pins:?}"));
            return Ok(());
        };
        world.step(format!(
            "lost the last {:.1?}; {pins:?}",
            self.began.saturating_duration_since(*oldest)
        ));
        let since = |text: &String| {
            text.split_once("writes since ")?
                .1
                .split(' ')
                .next()?
                .parse::<jiff::Timestamp>()
                .ok()
        };
        let is_reported = pins
            .iter()
            .filter_map(since)
            .any(|it| it + oldest.elapsed() <= jiff::Timestamp::now());
        expect(
            "a pin says from when writes are missing",
            is_reported,
            &pins,
        )?;
        // Only an existing point shows which shard it is on.
        let ids = Vec::from_iter(lost.into_keys());
        ledger.upsert(&*world.leader()?, &ids).await?;
        for shard in (0..SHARDS).filter(|it| !self.shards.contains(it)) {
            let host = world
                .any(&holders_of(world, shard).await?)?
                .address
                .to_string();
            let path = format!("/collections/{NAME}/shards/{shard}/points");
            let found = Direct::new()?
                .post(&host, &path, &json!({"ids": ids}))
                .await?;
            expect(
                "a shard that kept a replica loses no write",
                found == json!([]),
                found,
            )?;
        }
        Ok(())
    }
}

/// Removes the pins as an operator does, and returns the parts of their texts.
pub(super) async fn acknowledge(world: &World) -> Result<Vec<String>, Failure> {
    let mut parts = Vec::new();
    for backup in backups::all(world)? {
        if let Some(Pin { why, .. }) = backup.record(layout::PIN_FILE)? {
            parts.extend(why.split("; ").map(str::to_owned));
            command(
                &*world.leader()?,
                &["backup", "unpin", &backup.id.to_string()],
            )
            .await?;
        }
    }
    Ok(parts)
}
