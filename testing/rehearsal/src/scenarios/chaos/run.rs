//! The main loop: clients run during each fault and its repair, then pause while the cluster is checked.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Mutex;
use std::time::Instant;

use futures::future::{join_all, join5};
use tokio_util::sync::CancellationToken;

use super::causes::{Cause, Causes};
use super::checks::Checks;
use super::clients::{Clients, DAMAGED, KEY, POINTS, TENANTS, collection, permanent};
use super::deactivations::{Deactivations, HEALTHY, ReplicaId};
use super::faults::{self, Fault};
use super::generated::Generated;
use super::in_use::InUse;
use super::outcomes::Outcomes;
use super::restore;
use super::restore::Restores;
use super::snapshots::Snapshots;
use super::violations::Violations;
use super::writers::Writers;
use crate::histories::application::Application;
use crate::histories::check::layout::REPLICAS;
use crate::histories::model::request::{Change, NewCollection, Request};
use crate::lock;
use crate::scenarios::losses;
use crate::scenarios::prelude::*;
use crate::scenarios::repairing::{USUAL, Wanted};
use crate::world::points::timed::TimedLedger;

/// The number of clients that send generated requests.
const GENERATED: u64 = 3;

/// How many tasks are lost at once.
#[derive(Clone, Copy)]
pub(super) enum Losses {
    AtMostTwo,
    /// Before each fault. Only a ledger writes in the last seconds, so the other clients may lose nothing.
    Any,
}

pub(super) async fn run(world: &World, losses: Losses) -> Result<(), Failure> {
    let clients = Clients::new(world)?;
    prepare(&clients).await?;
    let generated = (0..GENERATED).map(|number| Generated::new(world, number));
    let ledger = match losses {
        Losses::AtMostTwo => None,
        Losses::Any => Some(losses::begin(world).await?),
    };
    let run = Run {
        world,
        ledger,
        clients: &clients,
        writers: Writers::new(&clients),
        generated: generated.collect::<anyhow::Result<_>>()?,
        snapshots: Snapshots::new(&clients).await?,
        restores: Restores::default(),
        in_use: InUse::new(&clients).await?,
        touched: Mutex::default(),
        deactivated: Mutex::default(),
    };
    tokio::select! {
        result = run.all_faults() => result,
        Err(failure) = run.watch_replicas() => Err(failure),
    }
}

/// Forms the cluster and creates the permanent collections.
async fn prepare(clients: &Clients<'_>) -> Result<(), Failure> {
    let world = clients.world;
    form(world).await?;
    // Sample less often: the default of twenty times a second would use much of a small machine's CPU.
    world.observer.sample_every(timing::STILL / 2);
    let (since, leader) = (world.timeline.now(), world.leader()?);
    world.create(&leader, POINTS, USUAL).await?;
    let one_shard = Wanted { shards: 1, ..USUAL };
    world.create(&leader, DAMAGED, one_shard).await?;
    world.create_custom(&leader, TENANTS, REPLICAS).await?;
    let [_, tenant] = permanent();
    world.create_key(&leader, &tenant, 1, None).await?;
    let custom = NewCollection {
        custom_sharding: true,
        ..collection(1)
    };
    for request in [
        Request::CreateCollection(POINTS.into(), collection(USUAL.shards as u32)),
        Request::CreateCollection(DAMAGED.into(), collection(1)),
        Request::CreateCollection(TENANTS.into(), custom),
        Request::Change(TENANTS.into(), Change::CreateKey(KEY.into(), 1)),
    ] {
        lock(&clients.shared.history).apply(&request);
    }
    world
        .repaired("the collections were created", since, world.size())
        .await
}

/// The process ids of all running Qdrants.
fn qdrant_processes(world: &World) -> BTreeSet<i32> {
    let tasks = world.ecs.running();
    tasks.iter().flat_map(|task| task.below()).collect()
}

/// How the cluster recovered from one fault while the clients were running.
struct Repair {
    /// The time from the end of the fault until the tasks and replicas were back in place.
    seconds: f64,
    /// The points of [`DAMAGED`] that the fault damaged.
    damaged: Range<u64>,
    /// The violation, if the damage was neither repaired nor reported.
    failure: Option<Failure>,
}

struct Run<'c> {
    world: &'c World,
    ledger: Option<TimedLedger>,
    clients: &'c Clients<'c>,
    writers: Writers<'c>,
    generated: Vec<Generated<'c>>,
    snapshots: Snapshots<'c>,
    restores: Restores,
    in_use: InUse<'c>,
    /// The victims of the current fault.
    touched: Mutex<BTreeSet<usize>>,
    /// Healthy replicas that were deactivated during the current fault.
    deactivated: Mutex<BTreeMap<ReplicaId, String>>,
}

impl Run<'_> {
    async fn all_faults(&self) -> Result<(), Failure> {
        let world = self.world;
        let (mut checks, mut violations) = (Checks::default(), Violations::default());
        let mut outcomes = Outcomes::default();
        let (began, mut number) = (Instant::now(), 0);
        while world
            .lasting
            .map_or(number < world.faults, |time| began.elapsed() < time)
        {
            number += 1;
            let result = self.one_fault(number, &mut checks, &mut outcomes).await;
            // Stop if the cluster was not repaired: another fault could make data loss unavoidable.
            let repaired = result.is_ok();
            let mut failures = result.unwrap_or_else(|failure| vec![failure]);
            let deactivated = std::mem::take(&mut *lock(&self.deactivated)).into_values();
            failures.extend(deactivated.map(|detail| Failure::new(HEALTHY, detail)));
            for failure in failures {
                violations.report(number, failure, &world.timeline);
            }
            for failure in world.judge.take() {
                violations.record(number, failure);
            }
            if !repaired {
                break;
            }
        }
        for (name, tried) in world.repairing.tried() {
            world.step(format!("{name}: {tried}"));
        }
        world.step(format!("{number} faults in {:.0?}", began.elapsed()));
        world.step(outcomes.to_string());
        violations.verdict()
    }

    /// Injects one fault under load and returns the violations found. Fails if the cluster is not repaired.
    async fn one_fault(
        &self,
        number: usize,
        checks: &mut Checks,
        outcomes: &mut Outcomes,
    ) -> Result<Vec<Failure>, Failure> {
        let (world, clients) = (self.world, self.clients);
        if let Some(ledger) = &self.ledger {
            losses::lose_any(world, ledger).await?;
            world
                .repaired_within(
                    "a loss",
                    world.timeline.now(),
                    world.size(),
                    timing::REPAIRED * 4,
                )
                .await?;
            // A quorum recovery deactivates the replicas of healthy tasks by design.
            lock(&self.deactivated).clear();
        }
        let restore = self.in_use.begin().await?;
        let faults = faults::draw(world)?;
        let names: Vec<String> = faults.iter().map(|fault| format!("{fault:?}")).collect();
        let name = names.join(" and ");
        world.step(format!("fault {number}: {name}"));
        lock(&self.touched).clear();
        let (began, pause) = (world.timeline.now(), CancellationToken::new());
        let qdrants = qdrant_processes(world);
        // The operator would get 409 while an upload is being restored.
        let may_upload = restore.is_none();
        let (repair, uploaded, (), answers, ()) = join5(
            self.cause_and_repair(&faults, &name, &pause),
            self.snapshots.run(may_upload, &pause),
            self.writers.run(&pause),
            join_all(self.generated.iter().map(|client| client.run(&pause))),
            self.in_use.run(restore.as_ref(), &pause),
        )
        .await;
        let repair = repair?;
        let paused = world.timeline.now();
        let (acknowledged, gap) = self.acknowledgements(began, paused);
        uploaded?;
        let generated = self.generated.iter().map(|client| &client.application);
        let applications: Vec<&Application<'_>> = generated.chain([&clients.shared]).collect();
        let mut causes = Causes::default();
        if !qdrants.is_subset(&qdrant_processes(world)) {
            for application in &applications {
                for (target, ids) in lock(&application.history).unacknowledged() {
                    causes.add(Cause::InterruptedWrite, &target.collection, ids.into_iter());
                }
            }
        }
        causes.add(Cause::Damage, DAMAGED, repair.damaged.clone());
        let upload = self.snapshots.newest();
        let histories = (applications.as_slice(), upload.as_deref());
        let mut findings = checks.run(clients, &self.writers, histories, causes).await;
        findings
            .failures
            .extend(answers.into_iter().filter_map(Result::err));
        findings.failures.extend(repair.failure);
        outcomes.add(repair.damaged.count(), &findings);
        // Only one restore runs at a time.
        if let Some(restore) = restore {
            self.in_use.check(restore).await?;
        }
        findings.failures.extend(self.restores.check(clients).await);
        world.repairing.try_one(&name, |tried| {
            tried.add(acknowledged, repair.seconds, gap, &findings.difference)
        });
        world.step(format!(
            "fault {number}: {acknowledged} writes acknowledged in {:.1} s, checked in {:.1} s",
            paused - began,
            world.timeline.now() - paused,
        ));
        Ok(findings.failures)
    }

    /// Injects the faults, and waits until the cluster is repaired and any damage is handled.
    async fn cause_and_repair(
        &self,
        faults: &[Fault],
        name: &str,
        pause: &CancellationToken,
    ) -> Result<Repair, Failure> {
        let (world, _pauses_clients) = (self.world, pause.clone().drop_guard());
        // Let the clients start, so that the fault hits requests in flight.
        tokio::time::sleep(Duration::from_millis(300 + world.draw(500) as u64)).await;
        let caused = faults::cause(self.clients, faults, &self.touched).await?;
        let (ended, begun) = (world.timeline.now(), world.rolls(name)?);
        self.writers.through_returned(&caused.returned).await;
        self.until_steady(name).await?;
        world.replicated(name, ended, world.size()).await?;
        let seconds = world.timeline.now() - ended;
        let (failure, damaged) = match caused.damage {
            Some(damage) => (damage.until_handled(self.clients).await.err(), damage.ids),
            None => (None, 0..0),
        };
        // Rebalancing waits for a running backup, and beside the clients one backup follows the other.
        pause.cancel();
        world.rolled(begun, world.size()).await?;
        Ok(Repair {
            seconds,
            damaged,
            failure,
        })
    }

    /// The clients leave a rolling update little of a small machine, so the deadline begins again with each task that
    /// it replaces.
    async fn until_steady(&self, name: &str) -> Result<(), Failure> {
        let world = self.world;
        let bound = timing::ROLL * u32::try_from(world.size()).unwrap_or(u32::MAX);
        let what = format!("the next replacement after {name}");
        for _ in (0..world.size()).take_while(|_| world.ecs.steady().is_err()) {
            let before = world.exited();
            let goes_on = |_: &_| match world.exited() > before {
                true => Ok(()),
                false => world.ecs.steady(),
            };
            world.until(&what, bound, goes_on).await?;
        }
        world.steady(name, world.size()).await
    }

    /// The number of acknowledged writes in a period, and the longest gap between them.
    fn acknowledgements(&self, from: f64, to: f64) -> (u64, Duration) {
        let history = lock(&self.clients.shared.history);
        let mut times: Vec<f64> = history.acknowledgements().filter(|at| *at > from).collect();
        let count = times.len() as u64;
        times.extend([from, to]);
        times.sort_by(f64::total_cmp);
        let gaps = times
            .iter()
            .zip(times.iter().skip(1))
            .map(|(earlier, later)| later - earlier);
        (count, Duration::from_secs_f64(gaps.fold(0.0, f64::max)))
    }

    async fn watch_replicas(&self) -> Result<!, Failure> {
        let mut looks = self.world.watcher()?.looks();
        let mut deactivations = Deactivations::default();
        loop {
            looks.changed().await.map_err(anyhow::Error::from)?;
            let look = looks.borrow_and_update().clone();
            let mut touched = lock(&self.touched).clone();
            let stopped = self
                .world
                .ecs
                .tasks()
                .into_iter()
                .filter(|task| task.stopping().is_some());
            touched.extend(stopped.map(|task| task.number));
            for (replica, detail) in deactivations.observe(&look, &touched) {
                // Snapshot recovery deactivates replicas by design, so ignore recovered collections.
                let recovered = [super::snapshots::PREFIX, restore::PREFIX];
                if !recovered
                    .iter()
                    .any(|prefix| replica.collection.starts_with(prefix))
                {
                    lock(&self.deactivated)
                        .entry(replica)
                        .or_insert_with_key(|replica| detail + &self.logged_reasons(replica));
                }
            }
        }
    }

    /// Returns the last log line about a replica from every running node.
    fn logged_reasons(&self, replica: &ReplicaId) -> String {
        let ReplicaId {
            collection,
            shard,
            peer,
            ..
        } = replica;
        let (shard, peer) = (
            format!("shard {collection}:{shard} "),
            format!("on peer {peer}"),
        );
        let reason = |task: &Arc<Task>| {
            let log = std::fs::read_to_string(&task.log).ok()?;
            let line = log
                .lines()
                .rfind(|line| line.contains(&shard) && line.contains(&peer))?;
            Some(format!("\n  {} logged: {line:.600}", task.name()))
        };
        self.world.ecs.running().iter().filter_map(reason).collect()
    }
}
