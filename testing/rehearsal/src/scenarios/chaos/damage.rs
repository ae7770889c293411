//! Silent damage to one replica: it loses points, or gets old values or deleted points back, and no clock shows it.
//!
//! Each fault damages new points, whose writes were all acknowledged, so each has exactly one valid value. At most one
//! of the two intact replicas is destroyed afterwards, so any loss of these points is the entrypoint's.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Instant;

use anyhow::{Context, bail};
use futures::future::try_join_all;
use qdrant_api::{ApiKey, Client, PointId, StoredPoints};

use super::clients::{Clients, DAMAGED, Op, PointWrite, collection};
use super::divergence::{self, Ties};
use super::faults::set_store;
use super::writers::BUSY;
use crate::histories::check::content::{self, BadPoint, Comparison};
use crate::histories::check::layout::REPLICAS;
use crate::scenarios::prelude::*;
use crate::scenarios::rolling::good;
use crate::{efs, lock};

const UNDER_WRITES: &str = "damage is repaired or reported while clients write";
const SAVED_FIRST: &str = "no value is overwritten before it is saved in the store";
/// The only shard of [`DAMAGED`].
const SHARD: u32 = 0;
/// The numbers of points to choose from for each kind of damage. One alarm can list all points of a fault.
const SIZES: [u64; 5] = [0, 0, 1, 3, 6];
/// How long a tie is watched, so that further comparisons have the chance to overwrite the intact replica.
const TIE: Duration = divergence::INTERVAL.saturating_mul(3);

/// How long damage may stay unnoticed. All shards share a sixteenth of a node's time for their comparisons, so on a
/// saturated machine each of the ten or so reads that confirm a difference waits for seconds.
const NOTICED: Duration = timing::REPAIRED.saturating_mul(4);

/// What happens directly after the damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Then {
    Nothing,
    /// A task with an intact replica is killed, so its replacement may be copied from the damaged replica.
    Kill,
    /// ECS stops a task with a replica, which may be the damaged one.
    Stop,
    Deploy,
    /// Like `Kill`, and a rolling update drains the last intact replica.
    KillAndDeploy,
    /// The store hangs, so the repair cannot save the values that it would overwrite.
    StoreHangs,
}

/// The damage of one fault.
pub(super) struct Damage {
    pub(super) ids: Range<u64>,
    lost: Range<u64>,
    stale: Range<u64>,
    resurrected: Range<u64>,
    /// The task with the damaged replica.
    victim: Arc<Task>,
}

impl Damage {
    /// Writes new points, damages them on one replica, and injects the fault that follows. Adds the victim of that
    /// fault to `touched`. The damaged task is not added: its replica must stay Active.
    pub(super) async fn cause(
        clients: &Clients<'_>,
        then: Then,
        touched: &Mutex<BTreeSet<usize>>,
    ) -> Result<Self, Failure> {
        let world = clients.world;
        let found = world.aim("the replicas to damage", timing::REPAIRED, || {
            holders(world)
        });
        let holders = found.await?;
        let damage = Self::draw(clients, world.any(&holders)?, then);
        let old = damage.write_points(clients).await?;
        if then == Then::StoreHangs {
            set_store(world, efs::Fault::Hang);
        }
        damage.inject(world, &old).await?;
        match then {
            Then::Nothing | Then::Deploy => {}
            Then::Kill | Then::KillAndDeploy => {
                let mut intact = holders;
                intact.retain(|task| task.number != damage.victim.number);
                let task = world.any(&intact)?;
                lock(touched).insert(task.number);
                world.kill(&task, "it holds an intact replica").await?;
            }
            Then::Stop => {
                let task = world.any(&holders)?;
                lock(touched).insert(task.number);
                world.stop(&task, "it holds a replica of the damaged shard");
            }
            Then::StoreHangs => {
                if let Err(failure) = damage.keeps_old_values(clients).await {
                    world.judge.fail(failure, &[], &world.timeline);
                }
                set_store(world, efs::Fault::None);
            }
        }
        if matches!(then, Then::Deploy | Then::KillAndDeploy) {
            world.ecs.deploy(good());
        }
        Ok(damage)
    }

    /// Chooses unused point ids for one or more kinds of damage.
    fn draw(clients: &Clients<'_>, victim: Arc<Task>, then: Then) -> Self {
        let world = clients.world;
        let first = BUSY.end + clients.damaged.load(Ordering::Relaxed);
        // One kind is always included. A replica that has only lost points has no value to save.
        let included = match then {
            Then::StoreHangs => 1 + world.draw(2),
            _ => world.draw(3),
        };
        let mut end = first;
        let [lost, stale, resurrected] = [0, 1, 2].map(|kind| {
            let size = SIZES.get(world.draw(SIZES.len())).copied();
            let start = end;
            end += size.unwrap_or_default().max(u64::from(kind == included));
            start..end
        });
        clients.damaged.fetch_add(end - first, Ordering::Relaxed);
        Self {
            ids: first..end,
            lost,
            stale,
            resurrected,
            victim,
        }
    }

    /// The points for which the damaged replica holds an old value.
    fn outdated(&self) -> Range<u64> {
        self.stale.start..self.resurrected.end
    }

    /// Writes the points as a client does, and returns their state before the last write of each.
    async fn write_points(&self, clients: &Clients<'_>) -> anyhow::Result<StoredPoints> {
        let write = async |ids: Range<u64>, op| {
            if ids.is_empty() {
                return Ok(());
            }
            let write = PointWrite::new(&DAMAGED.into(), ids, op).patient();
            let written = clients.write_via(&self.victim, &write).await;
            written.context("write the points to damage")
        };
        write(self.outdated(), Op::Upsert).await?;
        let ids: Vec<PointId> = self.ids.clone().map(PointId::from).collect();
        let old = self.internal()?.stored_points(DAMAGED, SHARD, &ids).await;
        let old = old.context("read points from a replica")?;
        write(self.lost.start..self.stale.end, Op::Upsert).await?;
        write(self.resurrected.clone(), Op::Delete).await?;
        Ok(old)
    }

    async fn inject(&self, world: &World, old: &StoredPoints) -> anyhow::Result<()> {
        let text = format!(
            "its replica of {DAMAGED} is damaged: points {:?} lost, {:?} stale, {:?} resurrected",
            self.lost, self.stale, self.resurrected
        );
        world.fault(&[&self.victim], text);
        let written = self.internal()?.overwrite_points(DAMAGED, SHARD, old).await;
        written.context("write to one replica")
    }

    /// A client for the internal port, which addresses a single replica.
    fn internal(&self) -> anyhow::Result<Client> {
        let base = format!("http://{}:6335", self.victim.address).parse()?;
        let key = ApiKey::new(&self.victim.api_key)?;
        Ok(Client::new(base, Some(key), timing::WATCH)?)
    }

    /// Checks that the damaged replica still holds its old values after several comparisons.
    async fn keeps_old_values(&self, clients: &Clients<'_>) -> Result<(), Failure> {
        tokio::time::sleep(timing::WATCH).await;
        let victim = std::slice::from_ref(&self.victim);
        let bad = self.bad_points(clients, victim).await?;
        let mut overwritten: BTreeSet<u64> = self.outdated().collect();
        overwritten.retain(|id| bad.iter().all(|point| point.id != *id));
        if overwritten.is_empty() {
            return Ok(());
        }
        let task = self.victim.name();
        let detail = format!("points {overwritten:?} changed on {task} while the store hung");
        Err(Failure::new(SAVED_FIRST, detail))
    }

    /// Waits until the replicas agree on each damaged point, or an alarm has reported a tie on it for some time. The
    /// values are checked later, with those of all other points.
    pub(super) async fn until_handled(&self, clients: &Clients<'_>) -> Result<(), Failure> {
        let deadline = Instant::now() + clients.world.patience(NOTICED);
        let mut tied_since = None;
        loop {
            match self.tied(clients).await {
                Ok(0) => return Ok(()),
                Ok(_) if tied_since.get_or_insert_with(Instant::now).elapsed() >= TIE => {
                    return Ok(());
                }
                Ok(_) => {}
                Err(why) if Instant::now() > deadline => {
                    return Err(Failure::new(UNDER_WRITES, format!("{why:#}")));
                }
                Err(_) => tied_since = None,
            }
            tokio::time::sleep(timing::STILL / 2).await;
        }
    }

    /// The number of damaged points that still differ. Fails unless an alarm names each of them.
    async fn tied(&self, clients: &Clients<'_>) -> anyhow::Result<usize> {
        let holders = holders(clients.world).context("the replicas are not settled")?;
        let mut differing = self.bad_points(clients, &holders).await?;
        differing.retain(|point| point.differs);
        let ties = Ties::of(&clients.world.observer.latest());
        let unnamed = |point: &&BadPoint| !ties.names(DAMAGED, SHARD, point.id, differing.len());
        match differing.iter().find(unnamed) {
            Some(point) => bail!(
                "point {} of {DAMAGED} differs, and no alarm names it",
                point.id
            ),
            None => Ok(differing.len()),
        }
    }

    /// The damaged points that differ or are wrong on the replicas of these tasks.
    async fn bad_points(
        &self,
        clients: &Clients<'_>,
        tasks: &[Arc<Task>],
    ) -> anyhow::Result<Vec<BadPoint>> {
        let reads = tasks
            .iter()
            .map(|task| content::scroll(&clients.shared.client, task, DAMAGED.into(), SHARD));
        let replicas = try_join_all(reads).await?;
        let comparison = Comparison {
            replicas: replicas.iter().collect(),
            history: &lock(&clients.shared.history),
            target: &DAMAGED.into(),
            vectors: &collection(1).vectors,
            since: None,
        };
        let judge = |id| comparison.judge(id);
        Ok(self.ids.clone().filter_map(judge).collect())
    }
}

/// The tasks with a replica of [`DAMAGED`], if all replicas are Active and none is being moved.
fn holders(world: &World) -> Option<Vec<Arc<Task>>> {
    let look = world.watcher().ok()?.latest();
    let collection = look.newest()?.collections.as_ref()?.get(DAMAGED)?;
    let replicas = collection.shards.get(&SHARD)?;
    let settled = collection.transfers.is_empty()
        && replicas.len() == REPLICAS
        && replicas.values().all(|replica| replica.active());
    let task = |peer: &u64| world.ecs.task(&format!("t{}", look.task_of(*peer)?));
    let mut tasks: Vec<_> = replicas.keys().map(task).collect::<Option<_>>()?;
    // Peer ids are random, but the seed must determine the victim.
    tasks.sort_by_key(|task| task.number);
    settled.then_some(tasks)
}
