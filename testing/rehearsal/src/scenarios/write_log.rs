//! Checks the write log: after the loss of all tasks, every write that was acknowledged five seconds earlier is back,
//! whatever happened to the replicas and to the store since the last backup.

mod changes;
mod contents;
mod damage;
mod deaths;
mod endings;
mod releases;
mod until;

use std::fmt::Debug;
use std::time::Instant;

use planner::alarms::AlarmName;

use self::changes::{bulk, catalog, exact};
pub(super) use self::contents::{dump, expect_same};
use self::damage::{bit_flipped, poisoned, poisoned_in_election, refused, store_hangs};
pub(super) use self::damage::{corrupt, sessions};
use self::deaths::{revived, unacknowledged};
pub(super) use self::endings::stop_and_start;
use self::endings::{
    emptied, emptied_twice, fatal, restarted, restarted_twice, restarted_unlogged,
};
use self::releases::of_release;
use self::until::{until, until_damaged};
use super::lose_everything::{RESTORED, replace_all};
use super::prelude::*;
use super::restore_beside::at_work;
use super::restore_in_use::WEIGHT;
use crate::direct::Direct;
use crate::older;
use crate::world::backups::made;
use crate::world::points::timed::TimedLedger;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "write-log",
    about: "all tasks die under writes, and the write log brings back all but the last seconds",
    cases: &[
        case!("killed", setup, killed),
        case!("revived", logged_transfers, revived),
        case!("unacknowledged", real_partitions, unacknowledged),
        case!("bulk", real_single, bulk),
        case!("rolled", rolling, rolled, 3),
        case!("rolled-single", one_replica, rolled, 1),
        case!("leader-dies", four_tasks, leader_dies),
        case!("password", with_password, password),
        case!("s3", bucket, once),
        case!("store-hangs", breakable_store, store_hangs),
        case!("refused", refusing, refused),
        case!("bit-flipped", failing_verification, bit_flipped),
        case!("poisoned", with_poison, poisoned),
        case!("poisoned-in-election", real_poison, poisoned_in_election),
        case!("fatal", fatal_replays, fatal),
        case!("restarted", rolling, restarted),
        case!("restarted-unlogged", rolling, restarted_unlogged),
        case!("restarted-twice", restarted_single, restarted_twice),
        case!("emptied", single, emptied),
        case!("emptied-twice", stopped_single, emptied_twice),
        case!("catalog", setup, catalog),
        case!("exact", real_kills, exact),
        case!("until", restoring, until),
        case!("until-damaged", failing_restore, until_damaged),
        case!("of-release", with_release, of_release).in_the_gate(),
        case!("verified", verifying, verified),
        case!("chaos", many_losses, chaos),
    ],
};

/// A write that was acknowledged this long before all tasks died must come back.
pub(super) const WINDOW: Duration = Duration::from_secs(5);
pub(super) const NAME: &str = "notes";
const PASSWORD: &str = "ENTRYPOINT_BACKUP_PASSWORD";

pub(super) fn setup(setup: &mut Setup) {
    super::lose_everything::setup(setup);
    (setup.size, setup.at_least, setup.generations) = (3, 3, 5);
    setup.longest = Duration::from_secs(600);
    setup.env = vec![
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
        ("ENTRYPOINT_BACKUP_VERIFY", "off".to_owned()),
    ];
    setup.allowed.events.extend(["set.incomplete", "log.waits"]);
    // The clients abandon a write that is slow, so it may stay on only some replicas.
    setup.allowed.events.extend(super::diverged::EVENTS);
    setup.allowed.alarms.push(AlarmName::CopiesDiverged);
}

fn rolling(rolling: &mut Setup) {
    setup(rolling);
    rolling
        .allowed
        .events
        .extend(["handover.short", "protection.refused", "protection.lost"]);
}

fn restoring(restoring: &mut Setup) {
    setup(restoring);
    restoring
        .allowed
        .events
        .extend(["restore.done", "restore.replaced"]);
}

fn failing_restore(failing: &mut Setup) {
    single(failing);
    failing
        .allowed
        .events
        .extend(["restore.undone", "restore.done"]);
}

fn with_poison(poisoned: &mut Setup) {
    setup(poisoned);
    poisoned.allowed.events.push("restore.failed");
}

/// The stand-in keeps a replica usable whose load has failed.
fn real_poison(real: &mut Setup) {
    with_poison(real);
    real.real = true;
}

fn single(single: &mut Setup) {
    setup(single);
    (single.size, single.at_least) = (1, 1);
}

fn stopped_single(stopped: &mut Setup) {
    rolling(stopped);
    (stopped.size, stopped.at_least) = (1, 1);
    stopped.allowed.alarms.push(AlarmName::NoTaskWanted);
}

fn restarted_single(restarted: &mut Setup) {
    stopped_single(restarted);
    let events = ["requorum.claimed", "requorum.formed", "requorum.resumed"];
    restarted.allowed.events.extend(events);
}

fn fatal_replays(fatal: &mut Setup) {
    single(fatal);
    fatal.breakable_store = true;
    fatal.allowed.events.push("restore.failed");
}

fn four_tasks(four: &mut Setup) {
    setup(four);
    four.size = 4;
}

fn one_replica(one: &mut Setup) {
    rolling(one);
    one.env
        .push(("ENTRYPOINT_REPLICATION_FACTOR", "1".to_owned()));
}

fn breakable_store(store: &mut Setup) {
    setup(store);
    store.breakable_store = true;
    store.allowed.events.push("store.unchecked");
}

fn with_password(first: &mut Setup) {
    rolling(first);
    first.env.push((PASSWORD, "the first password".to_owned()));
}

fn bucket(bucket: &mut Setup) {
    setup(bucket);
    let own = std::mem::take(&mut bucket.env);
    super::s3::use_bucket(bucket);
    bucket.env.extend(own);
    bucket.allowed.events.push("store.unchecked");
}

fn real_kills(kills: &mut Setup) {
    setup(kills);
    kills.real = true;
    kills.allowed.events.push("qdrant.exited");
}

fn logged_transfers(logged: &mut Setup) {
    real_kills(logged);
    let level = "INFO,collection::shards::transfer=DEBUG";
    logged.env.push(("QDRANT__LOG_LEVEL", level.to_owned()));
}

fn real_single(real: &mut Setup) {
    single(real);
    real.real = true;
}

fn real_partitions(network: &mut Setup) {
    setup(network);
    (network.real, network.breakable_network) = (true, true);
    network.allowed.events.extend(super::returns::EVENTS);
    network.allowed.alarms.extend(super::returns::ALARMS);
}

fn with_release(release: &mut Setup) {
    setup(release);
    release.released = Some(older::NEWEST_RELEASE);
    release.allowed.events.extend(super::two_versions::EVENTS);
}

fn verifying(verifying: &mut Setup) {
    rolling(verifying);
    verifying.env = vec![("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned())];
}

fn failing_verification(failing: &mut Setup) {
    single(failing);
    failing.env = vec![
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
        ("ENTRYPOINT_BACKUP_VERIFY", "1s".to_owned()),
    ];
    failing.allowed.alarms.push(AlarmName::VerificationFails);
}

fn refusing(refusing: &mut Setup) {
    single(refusing);
    refusing.allowed.events.push("store.lost");
}

fn many_losses(many: &mut Setup) {
    rolling(many);
    many.size = 4;
    many.allowed.events.push("qdrant.exited");
    (many.generations, many.longest) = (1000, Duration::from_secs(3600));
    many.env
        .insert(0, ("ENTRYPOINT_BACKUP_KEEP_ALL", "2m".to_owned()));
    many.env
        .retain(|(name, _)| *name != "ENTRYPOINT_BACKUP_INTERVAL");
    many.env
        .push(("ENTRYPOINT_BACKUP_INTERVAL", "1m".to_owned()));
}

pub(super) fn expect(what: &'static str, holds: bool, seen: impl Debug) -> Result<(), Failure> {
    match holds {
        true => Ok(()),
        false => Err(Failure::new(what, format!("{seen:?}"))),
    }
}

/// Lets the clients write for this long.
pub(super) async fn pass(time: Duration) {
    tokio::time::sleep(time).await;
}

pub(super) fn has_logged(world: &World, text: &str) -> bool {
    times_logged(world, text) > 0
}

pub(super) fn times_logged(world: &World, text: &str) -> usize {
    let tasks = world.ecs.tasks();
    let logs = tasks
        .iter()
        .filter_map(|it| std::fs::read_to_string(&it.log).ok());
    logs.map(|log| log.matches(text).count()).sum()
}

fn host(world: &World) -> Result<String, Failure> {
    Ok(world.leader()?.address.to_string())
}

/// Creates the collection, and backs it up under writes.
pub(super) async fn begin(world: &World, copies: usize) -> Result<TimedLedger, Failure> {
    form(world).await?;
    world.repairing.unpromised(NAME);
    Direct::new()?
        .create(&host(world)?, NAME, WEIGHT, 2, copies)
        .await?;
    let ledger = TimedLedger::new(NAME)?;
    let backup = async {
        pass(Duration::from_secs(2)).await;
        made(world).await
    };
    ledger.during(world, backup).await?;
    Ok(ledger)
}

/// Kills all tasks under writes, `after` they have gone on for that long, and returns when.
async fn kill(world: &World, ledger: &TimedLedger, after: Duration) -> Result<Instant, Failure> {
    let kill = async {
        pass(after).await;
        world.ecs.shut_all_zones();
        let (tasks, at) = (world.ecs.running(), Instant::now());
        world.kill_all(&tasks, "total loss").await?;
        let exited = || tasks.iter().all(|it| it.ended().is_some()).then_some(at);
        world.aim("the tasks' exit", RESTORED, exited).await
    };
    ledger.during(world, kill).await
}

/// Lets new tasks start, and waits until they serve.
pub(super) async fn recover(world: &World) -> Result<(), Failure> {
    let lost = world.ecs.tasks().iter().map(|task| task.number).max();
    world.ecs.open_all_zones();
    recover_after(world, lost).await
}

/// Waits until the tasks with a number above `lost` serve.
pub(super) async fn recover_after(world: &World, lost: Option<usize>) -> Result<(), Failure> {
    let is_ready = || {
        let sample = world.observer.latest();
        let mut new = sample.running_after(lost);
        new.any(|view| view.ready()).then_some(())
    };
    world.aim("the recovery", RESTORED * 2, is_ready).await?;
    settled(world).await
}

async fn check(world: &World, ledger: &TimedLedger, killed: Instant) -> Result<(), Failure> {
    let lost = ledger.check(world, killed - WINDOW).await?;
    let lost = lost
        .map(|at| killed.saturating_duration_since(at))
        .unwrap_or_default();
    world.step(format!("lost the last {:.1} s", lost.as_secs_f64()));
    Ok(())
}

/// Loses all tasks once the clients have written for longer than may be lost.
async fn lose(world: &World, ledger: &TimedLedger) -> Result<(), Failure> {
    let killed = kill(world, ledger, WINDOW + Duration::from_secs(2)).await?;
    recover(world).await?;
    check(world, ledger, killed).await
}

/// The second loss meets collections that have no backup of their own yet, and the third a running recovery.
async fn killed(world: &World) -> Result<(), Failure> {
    let ledger = begin(world, 3).await?;
    lose(world, &ledger).await?;
    let killed = kill(world, &ledger, WINDOW * 2).await?;
    world.ecs.open_all_zones();
    at_work(world, &["Folding", "Creating", "Placing", "Loading"]).await?;
    replace_all(world).await?;
    check(world, &ledger, killed).await?;
    let plans = crate::world::backups::all(world)?
        .into_iter()
        .filter_map(|it| it.plan);
    let later: Vec<_> = plans
        .filter(|it| it.provenance.generation.number > 1)
        .collect();
    expect("a restore needs no extra backup", later.is_empty(), later)
}

async fn once(world: &World) -> Result<(), Failure> {
    lose(world, &begin(world, 3).await?).await
}

/// The first leader of the new cluster dies as soon as it is seen to fold or restore.
async fn leader_dies(world: &World) -> Result<(), Failure> {
    let ledger = begin(world, 3).await?;
    let killed = kill(world, &ledger, WINDOW * 2).await?;
    world.ecs.open_all_zones();
    let leader = at_work(world, &["Folding", "Creating", "Placing", "Loading"]).await?;
    world.kill(&leader, "in the recovery").await?;
    recover_after(world, None).await?;
    check(world, &ledger, killed).await
}

/// The log spans a change of the password. After the next backup, a cluster that knows only the new one recovers too.
async fn password(world: &World) -> Result<(), Failure> {
    let ledger = begin(world, 3).await?;
    let deploy = |previous: &str| {
        let previous = (format!("{PASSWORD}_PREVIOUS"), previous.to_owned());
        world.ecs.deploy(crate::ecs::Change {
            env: [(PASSWORD.to_owned(), "the second one".to_owned()), previous].into(),
            ..Default::default()
        });
    };
    let old = world.ecs.running();
    deploy("the first password");
    let is_done = || old.iter().all(|it| !it.running()).then_some(());
    let update = world.aim("the update", timing::ROLL * 3, is_done);
    ledger.during(world, update).await?;
    let killed = kill(world, &ledger, WINDOW).await?;
    recover(world).await?;
    check(world, &ledger, killed).await?;
    made(world).await?;
    let killed = kill(world, &ledger, WINDOW * 2).await?;
    deploy("");
    recover(world).await?;
    check(world, &ledger, killed).await
}

/// A rolling update replaces every replica since the backup. The tasks die after it, and then in the middle of another.
async fn rolled(world: &World, copies: usize) -> Result<(), Failure> {
    let ledger = begin(world, copies).await?;
    for left in [0, 2] {
        let old = world.ecs.running();
        world.ecs.force_deployment();
        let is_done = || (old.iter().filter(|it| it.running()).count() <= left).then_some(());
        let update = world.aim("the update", timing::ROLL * 3, is_done);
        ledger.during(world, update).await?;
        let killed = kill(
            world,
            &ledger,
            if left == 0 { WINDOW } else { Duration::ZERO },
        )
        .await?;
        recover(world).await?;
        check(world, &ledger, killed).await?;
    }
    Ok(())
}

/// A test restore also folds the tested backup up to the next, and compares the result with that one's samples.
async fn verified(world: &World) -> Result<(), Failure> {
    let ledger = begin(world, 3).await?;
    let backup = async {
        pass(WINDOW).await;
        let backup = made(world).await?;
        pass(WINDOW).await;
        Ok::<_, Failure>(backup.id)
    };
    let backup = ledger.during(world, backup).await?;
    world.ecs.deploy(crate::ecs::Change {
        env: [("ENTRYPOINT_BACKUP_VERIFY".to_owned(), "1s".to_owned())].into(),
        ..Default::default()
    });
    let text = format!("of {NAME} in backup {backup}");
    let is_tested =
        || (has_logged(world, "The write log leads to") && has_logged(world, &text)).then_some(());
    world
        .aim("a test of the log", timing::ROLL * 4, is_tested)
        .await?;
    let is_steady = |_: &_| world.ecs.steady();
    world
        .until("a steady service", timing::ROLL * 3, is_steady)
        .await?;
    settled(world).await
}

/// Kills all tasks at random moments, `--times` times, some of them just after another fault.
async fn chaos(world: &World) -> Result<(), Failure> {
    let ledger = begin(world, 3).await?;
    let moment = |most: usize| Duration::from_millis(world.draw(most) as u64);
    for round in 1..=world.times.unwrap_or(4) {
        let fault = async {
            pass(moment(4000)).await;
            let task = world.any(&world.ecs.running())?;
            match world.draw(5) {
                0 => world.kill(&task, "before the loss").await?,
                1 => world.stop(&task, "before the loss"),
                2 => task.crash(),
                3 => drop(crate::world::backups::ask(&*world.leader()?, None).await?),
                _ => {}
            }
            Ok::<_, Failure>(())
        };
        ledger.during(world, fault).await?;
        let killed = kill(world, &ledger, WINDOW / 2 + moment(7000)).await?;
        recover(world).await?;
        world.step(format!("loss {round}"));
        check(world, &ledger, killed).await?;
    }
    Ok(())
}
