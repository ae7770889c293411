//! Checks that replicas with the same clocks but different points are repaired from the majority while a client writes,
//! and that an alarm lists the points on which no majority agrees.
//!
//! The cases simulate a late write: they write an old value to one replica through Qdrant's internal port while the
//! controller is paused.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, bail};
use planner::repair::content::FEW_POINTS;
use qdrant_api::{ApiKey, Client, PointId, StoredPoints};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::super::prelude::*;
use super::super::repairing::COLLECTION;
use super::{DIVERGENCE_TIMEOUT, ONE_SHARD, divergence, holder_tasks, nothing_differs};
use crate::direct::Direct;
use crate::observe::ask;
use crate::observe::sample::Sample;
use crate::world::points::rest::Rest;

/// The points that are written once at the start, with version 1.
const POINTS: Range<u64> = 0..100;
/// The points that the client overwrites continuously. They share scroll pages with the other points.
const BUSY: Range<u64> = 40..60;
/// Delay between two client writes.
const WRITE_PAUSE: Duration = Duration::from_millis(50);

/// The version of each point.
type Versions = BTreeMap<u64, u64>;

struct Shard<'w> {
    world: &'w World,
    holders: [Arc<Task>; 3],
    direct: Direct,
}

/// One replica has so many stale points that it is replaced by a shard transfer. It is also missing one point and still
/// has a deleted one, so the point counts match.
pub(super) async fn outvoted(world: &World) -> Result<(), Failure> {
    let shard = Shard::create(world).await?;
    let many = 1000..1100 + FEW_POINTS;
    shard.write(0, many.clone(), 1).await?;
    let old = shard
        .save(&many.clone().chain([50_000, 99]).collect::<Vec<_>>())
        .await?;
    shard.write(0, many.chain([50_000]), 2).await?;
    let path = format!("/collections/{COLLECTION}/points/delete?wait=true");
    shard
        .direct
        .post(&host(&shard.holders[0]), &path, &json!({"points": [99]}))
        .await?;
    let expected = shard.read(&shard.holders[0]).await?;
    let [.., stale] = &shard.holders;
    shard.damage(&[(stale, &old)]).await?;
    shard.repaired_under_writes(expected).await
}

/// Every replica has a stale point, so none can be a transfer source. Strict mode limits clients to small pages.
pub(super) async fn each_outvoted(world: &World) -> Result<(), Failure> {
    let shard = Shard::create(world).await?;
    let [first, second, third] = &shard.holders;
    let strict = json!({"strict_mode_config": {"enabled": true, "max_query_limit": 40}});
    let old = [
        shard.save(&[1]).await?,
        shard.save(&[39, 70]).await?,
        shard.save(&[98, 50_000]).await?,
    ];
    shard.write(0, [1, 39, 70, 98, 50_000], 2).await?;
    let expected = shard.read(first).await?;
    shard
        .direct
        .change(&host(first), COLLECTION, &strict)
        .await?;
    shard
        .damage(&[(first, &old[0]), (second, &old[1]), (third, &old[2])])
        .await?;
    shard.repaired_under_writes(expected).await
}

/// Point 7 has a different value on each replica, and must be left alone until a client overwrites it. For point 8, a
/// majority of the replicas agree.
pub(super) async fn no_majority(world: &World) -> Result<(), Failure> {
    let shard = Shard::create(world).await?;
    let [first, second, _] = &shard.holders;
    let oldest = shard.save(&[7, 8]).await?;
    shard.write(0, [7], 2).await?;
    let older = shard.save(&[7]).await?;
    shard.write(0, [7, 8], 3).await?;
    shard.damage(&[(first, &oldest), (second, &older)]).await?;
    shard
        .alarm(|alarm| alarm.ends_with("/0: no majority on 1 point (7)"))
        .await?;
    let ended = |sample: &Sample| {
        divergence(sample)
            .is_none()
            .then(|| "the alarm ended".to_owned())
    };
    world
        .never("the alarm stays", timing::WATCH / 2, ended)
        .await?;
    for (task, version) in shard.holders.iter().zip(1..) {
        let mut expected: Versions = POINTS.map(|id| (id, 1)).collect();
        expected.extend([(7, version), (8, 3)]);
        shard.holds(task, &expected).await?;
    }
    shard.write(0, [7], 4).await?;
    let expected = shard.read(first).await?;
    shard.ends_with(&expected).await
}

/// Two clients at a time write the same points through different nodes with `ordering=weak`.
pub(super) async fn contended(world: &World) -> Result<(), Failure> {
    let shard = Shard::create(world).await?;
    let leader = world.leader()?;
    ask::pause(&leader, true).await?;
    for (id, node) in (0..300).zip(0..) {
        tokio::try_join!(shard.write(node, [id], 2), shard.write(node + 1, [id], 4))?;
    }
    let [first, second, third] = &shard.holders;
    let (first, second, third) = (
        shard.read(first).await?,
        shard.read(second).await?,
        shard.read(third).await?,
    );
    let mut expected = Versions::new();
    let mut differing = 0;
    for (((id, first), second), third) in first.iter().zip(second.values()).zip(third.values()) {
        expected.insert(*id, if first == second { *first } else { *third });
        differing += usize::from(first != second || first != third);
    }
    if differing == 0 {
        return Err(Failure::new(
            "weak ordering makes replicas differ",
            "no point differs",
        ));
    }
    shard.expect_repairs(&format!("{differing} points differ after contended writes"));
    ask::pause(&leader, false).await?;
    shard
        .alarm(|alarm| alarm.contains("disagrees with the majority on"))
        .await?;
    shard.ends_with(&expected).await
}

impl<'w> Shard<'w> {
    async fn create(world: &'w World) -> Result<Self, Failure> {
        form(world).await?;
        let since = world.timeline.now();
        world
            .create(&world.leader()?, COLLECTION, ONE_SHARD)
            .await?;
        world
            .repaired("the collection was created", since, world.size())
            .await?;
        let holders = holder_tasks(world, world.ecs.running())?.try_into();
        let holders = holders.map_err(|_| {
            Failure::new(
                "three tasks hold replicas",
                "a different number of tasks do",
            )
        })?;
        let shard = Self {
            world,
            holders,
            direct: Direct::new()?,
        };
        shard.write(0, POINTS, 1).await?;
        Ok(shard)
    }

    async fn write(
        &self,
        node: usize,
        ids: impl IntoIterator<Item = u64>,
        version: u64,
    ) -> Result<(), Failure> {
        let point = |id| json!({"id": id, "vector": [version, 0.5, 0.25, 1.0], "payload": {"version": version}});
        let points: Vec<Value> = ids.into_iter().map(point).collect();
        let path = format!("/collections/{COLLECTION}/points?wait=true&ordering=weak");
        let through = self
            .holders
            .get(node % self.holders.len())
            .context("choose a node")?;
        self.direct
            .put(&host(through), &path, &json!({"points": points}))
            .await?;
        Ok(())
    }

    async fn save(&self, ids: &[u64]) -> Result<StoredPoints, Failure> {
        let ids: Vec<PointId> = ids.iter().copied().map(PointId::from).collect();
        let stored = internal(&self.holders[0])?
            .stored_points(COLLECTION, 0, &ids)
            .await;
        Ok(stored.context("read points from a replica")?)
    }

    async fn damage(&self, late_writes: &[(&Arc<Task>, &StoredPoints)]) -> Result<(), Failure> {
        let leader = self.world.leader()?;
        ask::pause(&leader, true).await?;
        self.expect_repairs("late writes put old values on single replicas");
        for (task, points) in late_writes {
            let written = internal(task)?
                .overwrite_points(COLLECTION, 0, points)
                .await;
            written.context("write to one replica")?;
        }
        Ok(ask::pause(&leader, false).await?)
    }

    fn expect_repairs(&self, why: &str) {
        self.holders
            .iter()
            .for_each(|task| self.world.repairing.harm(task));
        self.world.fault(&self.holders.each_ref(), why);
    }

    async fn alarm(&self, expected: impl Fn(&str) -> bool) -> Result<(), Failure> {
        let raised = |sample: &Sample| match divergence(sample) {
            Some(alarm) if expected(&alarm) => Ok(()),
            other => bail!("{other:?}"),
        };
        self.world
            .until("the alarm names the points", DIVERGENCE_TIMEOUT, raised)
            .await
            .map(drop)
    }

    /// Checks that the alarm is raised and then clears while a client writes, and that no write is lost.
    async fn repaired_under_writes(&self, mut expected: Versions) -> Result<(), Failure> {
        let mut idle = expected.clone();
        idle.retain(|id, _| !BUSY.contains(id));
        let stop = AtomicBool::new(false);
        let repair = async {
            self.alarm(|text| text.contains("disagrees with the majority on"))
                .await?;
            self.until_repaired(&idle).await?;
            nothing_differs(self.world).await?;
            stop.store(true, Ordering::Relaxed);
            Ok(())
        };
        let client = async {
            for (id, version) in BUSY.cycle().zip(10..) {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                self.write(0, [id], version).await?;
                expected.insert(id, version);
                tokio::time::sleep(WRITE_PAUSE).await;
            }
            Ok::<_, Failure>(())
        };
        tokio::try_join!(repair, client)?;
        self.all_hold(&expected).await
    }

    /// Waits until each replica holds these point versions. The alarm may clear prematurely once, because a comparison
    /// that was already running when the replicas were corrupted finds only some of the differences.
    async fn until_repaired(&self, expected: &Versions) -> Result<(), Failure> {
        let mut ids: BTreeSet<u64> = POINTS.chain(expected.keys().copied()).collect();
        ids.retain(|id| !BUSY.contains(id));
        let path = format!("/collections/{COLLECTION}/shards/0/points");
        let (request, deadline) = (
            json!({"ids": ids, "with_payload": true}),
            Instant::now() + DIVERGENCE_TIMEOUT,
        );
        for task in &self.holders {
            loop {
                // A replica that is being replaced refuses reads.
                let response = self.direct.post(&host(task), &path, &request).await;
                if response.as_ref().ok().and_then(versions).as_ref() == Some(expected) {
                    break;
                }
                if Instant::now() > deadline {
                    return Err(Failure::new(
                        "the points are repaired",
                        format!("{}: {response:?}", task.name()),
                    ));
                }
                tokio::time::sleep(timing::WATCH / 20).await;
            }
        }
        Ok(())
    }

    async fn ends_with(&self, expected: &Versions) -> Result<(), Failure> {
        nothing_differs(self.world).await?;
        self.all_hold(expected).await
    }

    async fn all_hold(&self, expected: &Versions) -> Result<(), Failure> {
        let world = self.world;
        world
            .repaired("the replicas differed", world.timeline.now(), world.size())
            .await?;
        let (leader, unlimited) = (
            world.leader()?,
            json!({"strict_mode_config": {"enabled": false}}),
        );
        for task in &self.holders {
            // Disable strict mode through every task: only the responding node is known to have applied the change.
            self.direct
                .change(&host(task), COLLECTION, &unlimited)
                .await?;
            self.holds(task, expected).await?;
        }
        let metric = format!(
            r#"entrypoint_shard_comparison_age_seconds{{collection="{COLLECTION}",shard="0"}}"#
        );
        match ask::figure(&ask::client().context("build a client")?, &leader, &metric).await {
            Some(_) => Ok(()),
            None => Err(Failure::new(
                "the leader reports the age of the comparison",
                metric,
            )),
        }
    }

    async fn read(&self, task: &Task) -> Result<Versions, Failure> {
        let rest = Rest::new().context("build a client")?;
        Ok(rest
            .copy(task, COLLECTION, 0)
            .await
            .context("read a replica")?)
    }

    async fn holds(&self, task: &Task, expected: &Versions) -> Result<(), Failure> {
        let actual = self.read(task).await?;
        if actual == *expected {
            return Ok(());
        }
        let detail = format!("{} holds {actual:?}, expected {expected:?}", task.name());
        Err(Failure::new(
            "each replica holds the majority's points and every later write",
            detail,
        ))
    }
}

fn versions(points: &Value) -> Option<Versions> {
    let version = |point: &Value| {
        Some((
            point.get("id")?.as_u64()?,
            point.pointer("/payload/version")?.as_u64()?,
        ))
    };
    points.as_array()?.iter().map(version).collect()
}

fn host(task: &Task) -> String {
    task.address.to_string()
}

fn internal(task: &Task) -> anyhow::Result<Client> {
    let base = format!("http://{}:6335", task.address).parse()?;
    Ok(Client::new(
        base,
        Some(ApiKey::new(&task.api_key)?),
        timing::WATCH,
    )?)
}
