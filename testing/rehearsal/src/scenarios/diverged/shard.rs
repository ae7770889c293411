//! A shard with three replicas that the cases write to, damage and check.
//!
//! Damage is a write to one replica through Qdrant's internal port while the controller is paused.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, bail, ensure};
use qdrant_api::{ApiKey, Client, PointId, StoredPoints};
use serde_json::{Value, json};

use super::super::prelude::*;
use super::super::repairing::COLLECTION;
use super::{DIVERGENCE_TIMEOUT, ONE_SHARD, divergence, holder_tasks, nothing_differs};
use crate::direct::Direct;
use crate::observe::ask;
use crate::observe::sample::Sample;
use crate::world::points::rest::Rest;

/// The points that are written once at the start, with version 1.
pub(super) const POINTS: Range<u64> = 0..100;
/// The points that the client overwrites continuously. They share scroll pages with the other points.
const BUSY: Range<u64> = 40..60;
/// Delay between two client writes.
const WRITE_PAUSE: Duration = Duration::from_millis(50);

/// The version of each point.
pub(super) type Versions = BTreeMap<u64, u64>;

pub(super) struct Shard<'w> {
    pub world: &'w World,
    pub holders: [Arc<Task>; 3],
    pub direct: Direct,
}

impl<'w> Shard<'w> {
    pub(super) async fn create(world: &'w World) -> Result<Self, Failure> {
        form(world).await?;
        let since = world.timeline.now();
        world
            .create(&world.leader()?, COLLECTION, ONE_SHARD)
            .await?;
        world
            .repaired("the collection was created", since, world.size())
            .await?;
        let shard = Self::of(world)?;
        shard.write(0, POINTS, 1).await?;
        shard.until_cleared("entrypoint.lineage").await?;
        Ok(shard)
    }

    /// The shard with its current holders.
    pub(super) fn of(world: &'w World) -> Result<Self, Failure> {
        let holders = holder_tasks(world, world.ecs.running())?.try_into();
        let holders = holders.map_err(|_| {
            Failure::new(
                "three tasks hold replicas",
                "a different number of tasks do",
            )
        })?;
        Ok(Self {
            world,
            holders,
            direct: Direct::new()?,
        })
    }

    /// Kills a task, and returns the shard once the cluster is repaired.
    pub(super) async fn without(self, task: &Arc<Task>, why: &str) -> Result<Self, Failure> {
        let (world, since) = (self.world, self.world.timeline.now());
        world.kill(task, why).await?;
        world.repaired(why, since, world.size()).await?;
        Self::of(world)
    }

    pub(super) async fn peer(&self, task: &Task) -> anyhow::Result<u64> {
        let cluster = self.direct.get(&host(task), "/cluster").await?;
        let peer = cluster.get("peer_id").and_then(Value::as_u64);
        peer.context("read a peer id")
    }

    /// A record in the cluster metadata; null if there is none.
    pub(super) async fn record(&self, key: &str) -> anyhow::Result<Value> {
        let client = Client::new(
            format!("http://{}:6333", self.holders[0].address).parse()?,
            Some(ApiKey::new(&self.holders[0].api_key)?),
            timing::WATCH,
        )?;
        Ok(client.metadata_key(key).await?.unwrap_or_default())
    }

    /// Waits until a list in the cluster metadata is empty.
    pub(super) async fn until_cleared(&self, key: &str) -> Result<(), Failure> {
        self.world
            .eventually("equal content ends marks and lineage", async || {
                let record = self.record(key).await?;
                ensure!(record.get(0).is_none(), "{key} is {record}");
                Ok(())
            })
            .await
    }

    /// Reads points that do not exist, so that writing them to a replica deletes those ids.
    pub(super) async fn absent(&self, ids: Range<u64>) -> Result<StoredPoints, Failure> {
        self.save(&ids.collect::<Vec<_>>()).await
    }

    pub(super) async fn write(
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

    pub(super) async fn save(&self, ids: &[u64]) -> Result<StoredPoints, Failure> {
        let ids: Vec<PointId> = ids.iter().copied().map(PointId::from).collect();
        let stored = internal(&self.holders[0])?
            .stored_points(COLLECTION, 0, &ids)
            .await;
        Ok(stored.context("read points from a replica")?)
    }

    pub(super) async fn damage(
        &self,
        late_writes: &[(&Arc<Task>, &StoredPoints)],
    ) -> Result<(), Failure> {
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

    pub(super) fn expect_repairs(&self, why: &str) {
        self.holders
            .iter()
            .for_each(|task| self.world.repairing.harm(task));
        self.world.fault(&self.holders.each_ref(), why);
    }

    pub(super) async fn alarm(&self, expected: impl Fn(&str) -> bool) -> Result<(), Failure> {
        let raised = |sample: &Sample| match divergence(sample) {
            Some(alarm) if expected(&alarm) => Ok(()),
            other => bail!("{other:?}"),
        };
        self.world
            .until("the alarm names the points", DIVERGENCE_TIMEOUT, raised)
            .await
            .map(drop)
            .map_err(|late| late.violates(super::DETECTED))
    }

    /// Checks that the alarm is raised and then clears while a client writes, and that no write is lost.
    pub(super) async fn repaired_under_writes(
        &self,
        mut expected: Versions,
    ) -> Result<(), Failure> {
        let before = expected.clone();
        let stop = AtomicBool::new(false);
        let repair = async {
            self.alarm(|text| text.contains("disagrees with the majority on"))
                .await?;
            self.until_repaired(&before).await?;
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
    pub(super) async fn until_repaired(&self, expected: &Versions) -> Result<(), Failure> {
        let mut expected = expected.clone();
        expected.retain(|id, _| !BUSY.contains(id));
        let mut ids: BTreeSet<u64> = POINTS.chain(expected.keys().copied()).collect();
        ids.retain(|id| !BUSY.contains(id));
        let path = format!("/collections/{COLLECTION}/shards/0/points");
        let request = json!({"ids": ids, "with_payload": true});
        self.world
            .eventually("the points are repaired", async || {
                for task in &self.holders {
                    let held = versions(&self.direct.post(&host(task), &path, &request).await?);
                    ensure!(
                        held.as_ref() == Some(&expected),
                        "{}: {held:?}",
                        task.name()
                    );
                }
                Ok(())
            })
            .await
    }

    pub(super) async fn ends_with(&self, expected: &Versions) -> Result<(), Failure> {
        self.until_repaired(expected).await?;
        nothing_differs(self.world).await?;
        self.all_hold(expected).await
    }

    pub(super) async fn all_hold(&self, expected: &Versions) -> Result<(), Failure> {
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

    pub(super) async fn read(&self, task: &Task) -> Result<Versions, Failure> {
        let rest = Rest::new().context("build a client")?;
        Ok(rest
            .copy(task, COLLECTION, 0)
            .await
            .context("read a replica")?)
    }

    pub(super) async fn holds(&self, task: &Task, expected: &Versions) -> Result<(), Failure> {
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

pub(super) fn host(task: &Task) -> String {
    task.address.to_string()
}

pub(super) fn internal(task: &Task) -> anyhow::Result<Client> {
    let base = format!("http://{}:6335", task.address).parse()?;
    Ok(Client::new(
        base,
        Some(ApiKey::new(&task.api_key)?),
        timing::WATCH,
    )?)
}
