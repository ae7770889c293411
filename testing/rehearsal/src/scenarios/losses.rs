//! Loses any tasks, and checks that the cluster recovers without an operator. With `--template` and `--times`, the first
//! six cases measure how long that takes.

mod during_rejoin;
mod loss;
mod operator;
mod single_replicas;
mod unusual;

use std::time::Instant;

use anyhow::{Context, ensure};
use planner::alarms::AlarmName;

use self::during_rejoin::{Rejoiner, during_rejoin};
use self::loss::{Loss, acknowledge, any_tasks, eventually, holders_of, until_served, until_whole};
use self::operator::until_served_with_operator;
use self::single_replicas::{index_deleted, loader_without_store, many_collections};
use self::unusual::{
    Newest, before_first_backup, left_behind, left_behind_by_a_backup, lose_after_partition,
};
use super::prelude::*;
use super::rescue::command;
use super::write_log::{self, NAME, WINDOW, dump, expect, has_logged, pass};
use crate::direct::Direct;
use crate::ecs::api;
use crate::report::figures::Spread;
use crate::world::absence::Away;
use crate::world::backups;
use crate::world::backups::made;
use crate::world::points::timed::TimedLedger;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "losses",
    about: "any tasks die under writes: every shard comes back by itself, and only a lost one lacks its last seconds",
    cases: &[
        case!("shard", with_ecs, timed, Victims::Holders),
        case!("majority", with_ecs, timed, Victims::Majority),
        case!("all", with_ecs, timed, Victims::All),
        case!("shard-without-ecs", without_ecs, timed, Victims::Holders),
        case!(
            "majority-without-ecs",
            without_ecs,
            timed,
            Victims::Majority
        ),
        case!("all-without-ecs", without_ecs, timed, Victims::All),
        case!("shard-then-all", with_ecs, shard_then_all),
        case!("all-then-shard", with_ecs, all_then_shard),
        case!(
            "learner-rejoins",
            six_real,
            during_rejoin,
            Rejoiner::Learner
        ),
        case!(
            "voter-rejoins",
            slow_rejoins,
            during_rejoin,
            Rejoiner::Voter
        ),
        case!(
            "rejoins-alone",
            real_returns,
            during_rejoin,
            Rejoiner::Alone
        ),
        case!(
            "rejoins-overtaken",
            real_returns,
            during_rejoin,
            Rejoiner::Overtaken
        ),
        case!("shard-in-transfers", with_ecs, shard_in_transfers),
        case!("shard-without-log", without_log, shard_without_log),
        case!("shard-on-request", waiting, shard_on_request),
        case!("holders-return", six_with_partitions, holders_return),
        case!("deleted", three, deleted),
        case!("left-behind", six_with_partitions, left_behind),
        case!(
            "left-behind-by-a-backup",
            unlogged_partitions,
            left_behind_by_a_backup
        ),
        case!("before-first-backup", with_ecs, before_first_backup),
        case!("loader-without-store", store_faults, loader_without_store),
        case!("index-deleted", real_store_faults, index_deleted),
        case!("many-collections", one_replica, many_collections),
        case!("any", partitions, any),
    ],
};

#[derive(Clone, Copy)]
enum Victims {
    /// Of one shard.
    Holders,
    Majority,
    All,
}

/// Allows what quorum recoveries, disaster recoveries and restores of lost shards report.
pub(super) fn allow_any_loss(setup: &mut Setup) {
    setup.generations = usize::MAX;
    super::lose_everything::allow_total_loss(setup);
    super::quorum_loss::allow_quorum_recovery(setup);
    setup.allowed.events.extend([
        "peer.gone",
        "heal.failed",
        "restore.done",
        "restore.skipped",
        "log.waits",
    ]);
    setup
        .allowed
        .alarms
        .extend([AlarmName::ShardLost, AlarmName::ShardUnavailable]);
}

fn setup(setup: &mut Setup) {
    let size = setup.size;
    write_log::setup(setup);
    allow_any_loss(setup);
    (setup.size, setup.at_least, setup.longest) = (size, 1, Duration::from_secs(3600));
    // No case can pass by waiting for it.
    setup
        .env
        .push(("ENTRYPOINT_LOST_COPY_TIMEOUT", "15m".into()));
}

fn with_ecs(answering: &mut Setup) {
    setup(answering);
    answering
        .env
        .push(("ENTRYPOINT_LOSS_TIMEOUT", "240s".into()));
}

/// The stand-in does not wait for a leader before it responds.
fn six_real(real: &mut Setup) {
    with_ecs(real);
    (real.at_least, real.real) = (6, true);
}

/// A voter finishes its rejoin after two heartbeats, and two replacements must join before that.
fn slow_rejoins(slow: &mut Setup) {
    six_real(slow);
    let timeouts = [
        ("ENTRYPOINT_HEARTBEAT", "3s"),
        ("ENTRYPOINT_CLAIM_TIMEOUT", "12s"),
        ("ENTRYPOINT_DEAD_TIMEOUT", "12s"),
    ];
    slow.env
        .extend(timeouts.map(|(name, it)| (name, it.to_owned())));
}

fn without_ecs(denying: &mut Setup) {
    setup(denying);
    denying.policy.api = api::Mode::Denies;
}

fn without_log(unlogged: &mut Setup) {
    with_ecs(unlogged);
    unlogged.at_least = 6;
    unlogged.without_write_log();
}

fn waiting(waiting: &mut Setup) {
    with_ecs(waiting);
    waiting.at_least = 6;
    waiting.env.push(("ENTRYPOINT_RESTORE", "wait".into()));
}

fn partitions(network: &mut Setup) {
    setup(network);
    super::quorum_loss::allow_return(network);
}

fn six_with_partitions(six: &mut Setup) {
    partitions(six);
    six.at_least = 6;
}

fn real_returns(real: &mut Setup) {
    six_with_partitions(real);
    real.real = true;
}

fn unlogged_partitions(unlogged: &mut Setup) {
    partitions(unlogged);
    unlogged.size = 3;
    unlogged.without_write_log();
}

fn one_replica(single: &mut Setup) {
    with_ecs(single);
    single.size = 3;
    single
        .env
        .push(("ENTRYPOINT_REPLICATION_FACTOR", "1".into()));
}

fn store_faults(store: &mut Setup) {
    one_replica(store);
    (store.breakable_store, store.breakable_network) = (true, true);
    store.allowed.events.push("set.not_lent");
    store.allowed.alarms.push(AlarmName::StoreFails);
}

/// The stand-in's shards have no indexes of their own.
fn real_store_faults(real: &mut Setup) {
    store_faults(real);
    real.real = true;
}

fn three(three: &mut Setup) {
    write_log::setup(three);
    three.allowed.events.push("restore.done");
}

pub(super) async fn begin(world: &World) -> Result<TimedLedger, Failure> {
    let ledger = write_log::begin(world, world.size().min(3)).await?;
    world.observer.sample_every(timing::STILL / 2);
    until_whole(world).await?;
    Ok(ledger)
}

/// Returns the seconds from the loss until all shards serve.
async fn lose(world: &World, ledger: &TimedLedger, victims: Victims) -> Result<f64, Failure> {
    let mut tasks = world.ecs.running();
    match victims {
        Victims::Holders => tasks = holders_of(world, 0).await?,
        Victims::Majority => {
            while tasks.len() > world.size() / 2 + 1 {
                tasks.remove(world.draw(tasks.len()));
            }
        }
        Victims::All => {}
    }
    let loss = Loss::cause(world, ledger, &tasks).await?;
    let recovery = async {
        until_served(world, ledger).await?;
        let time = loss.ended.elapsed();
        world.step(format!("served again after {time:.1?}"));
        until_whole(world).await.map(|()| time.as_secs_f64())
    };
    // Minutes of failing writes would measure the machine.
    let seconds = match world.template {
        Some(_) => recovery.await?,
        None => ledger.during(world, recovery).await?,
    };
    loss.check(world, ledger).await?;
    Ok(seconds)
}

async fn timed(world: &World, victims: Victims) -> Result<(), Failure> {
    let (ledger, mut seconds) = (begin(world).await?, Vec::new());
    for _ in 0..world.times.unwrap_or(1) {
        seconds.push(lose(world, &ledger, victims).await?);
    }
    world.step(format!(
        "until served: {}",
        Spread::of(seconds).context("--times is 0")?
    ));
    Ok(())
}

/// The log must lead across each restore of the shard, because the backup after it can take long.
async fn shard_then_all(world: &World) -> Result<(), Failure> {
    let ledger = begin(world).await?;
    let before = backups::all(world)?.pop().map(|it| it.id);
    for _ in 0..2 {
        lose(world, &ledger, Victims::Holders).await?;
    }
    world.ecs.shut_all_zones();
    let loss = Loss::cause(world, &ledger, &world.ecs.running()).await?;
    let mut later = backups::all(world)?;
    later.retain(|it| Some(it.id) > before && it.plan.is_some());
    expect(
        "a backup follows the restore of a shard",
        !later.is_empty(),
        before,
    )?;
    for backup in later {
        std::fs::remove_dir_all(&backup.folder).context("remove a backup")?;
    }
    write_log::recover(world).await?;
    loss.check(world, &ledger).await
}

/// The holders of a shard die while disaster recovery loads it, or just after. Each round waits longer.
async fn all_then_shard(world: &World) -> Result<(), Failure> {
    const STEP: Duration = Duration::from_millis(600);
    let ledger = begin(world).await?;
    for round in 0..world.times.unwrap_or(4) {
        let loss = Loss::cause(world, &ledger, &world.ecs.running()).await?;
        let is_placed = async || {
            let holders = holders_of(world, 0).await.ok();
            let holders = holders.filter(|it| it.len() == world.size().min(3));
            holders.context("the shard lacks replicas")
        };
        let holders = world
            .eventually("the recovery creates the collection", is_placed)
            .await?;
        pass(STEP * round as u32).await;
        world.kill_all(&holders, "a second loss").await?;
        until_served(world, &ledger).await?;
        until_whole(world).await?;
        loss.check(world, &ledger).await?;
    }
    Ok(())
}

/// The empty replicas on the survivors must not serve in its place.
async fn shard_in_transfers(world: &World) -> Result<(), Failure> {
    lose_in_transfers(world, &begin(world).await?).await
}

async fn lose_in_transfers(world: &World, ledger: &TimedLedger) -> Result<(), Failure> {
    let loss = Loss::in_transfers(world, ledger, 0).await?;
    until_served(world, ledger).await?;
    until_whole(world).await?;
    loss.check(world, ledger).await
}

async fn shard_without_log(world: &World) -> Result<(), Failure> {
    let ledger = begin(world).await?;
    let backed_up = Instant::now();
    made(world).await?;
    let loss = Loss::cause(world, &ledger, &holders_of(world, 0).await?).await?;
    until_served(world, &ledger).await?;
    until_whole(world).await?;
    loss.since(backed_up).check(world, &ledger).await
}

async fn shard_on_request(world: &World) -> Result<(), Failure> {
    let ledger = begin(world).await?;
    let loss = Loss::cause(world, &ledger, &holders_of(world, 0).await?).await?;
    let restore = async |flag| {
        let leader = world.leader().ok().context("there is no leader")?;
        command(&leader, &["restore", "--collection", NAME, flag]).await
    };
    let is_offered = async || {
        let said = restore("--dry-run").await?;
        ensure!(said.contains("Only the lost shards"), "{said}");
        Ok(())
    };
    eventually(
        world,
        "the restore of the lost shard is offered",
        is_offered,
    )
    .await?;
    ledger.during(world, pass(timing::WATCH)).await;
    let read = dump(world, NAME).await.map(|it| it.len());
    expect("a lost shard does not serve", read.is_err(), read)?;
    ledger.during(world, restore("--wait")).await?;
    until_whole(world).await?;
    loss.check(world, &ledger).await
}

/// ECS reports the holders as running all along.
async fn holders_return(world: &World) -> Result<(), Failure> {
    let ledger = begin(world).await?;
    ledger.during(world, pass(WINDOW)).await;
    let tasks = holders_of(world, 0).await?;
    let loss = Loss::of(world, &tasks).await?;
    let absences = [
        world.send_away(&tasks, Away::CutOff)?,
        world.send_away_unlisted(&tasks, Away::Frozen)?,
    ];
    until_served(world, &ledger).await?;
    ledger.during(world, pass(WINDOW)).await;
    absences.into_iter().for_each(|it| world.bring_back(it));
    until_whole(world).await?;
    expect(
        "a holder that returns is quarantined",
        has_logged(world, "disk.set_aside"),
        "no task has logged it",
    )?;
    loss.check(world, &ledger).await
}

/// Without a time, a live collection comes from the newest backup, and a deleted one from the log.
async fn deleted(world: &World) -> Result<(), Failure> {
    let (ledger, leader) = (begin(world).await?, world.leader()?);
    made(world).await?;
    let backed_up = dump(world, NAME).await?;
    ledger.during(world, pass(WINDOW)).await;
    world.repairing.unpromised("copy");
    command(
        &leader,
        &["restore", "--collection", NAME, "--as", "copy", "--wait"],
    )
    .await?;
    let copy = dump(world, "copy").await?;
    expect(
        "a live collection comes from its backup",
        copy == backed_up,
        (copy.len(), backed_up.len()),
    )?;
    for _ in 0..2 {
        ledger.during(world, pass(WINDOW)).await;
        let deleted = Instant::now();
        Direct::new()?
            .delete(&leader.address.to_string(), &format!("/collections/{NAME}"))
            .await?;
        command(&leader, &["restore", "--collection", NAME, "--wait"]).await?;
        let lost = ledger
            .check_except(world, deleted - WINDOW / 2..deleted)
            .await?;
        world.step(format!("{} points lack their last write", lost.len()));
    }
    let pins = acknowledge(world).await?;
    expect("a requested restore raises no alarm", pins.is_empty(), pins)
}

async fn any(world: &World) -> Result<(), Failure> {
    let ledger = begin(world).await?;
    for _ in 0..world.times.unwrap_or(4) {
        match world.draw(5) {
            0 => lose_in_transfers(world, &ledger).await?,
            _ => lose_any(world, &ledger).await?,
        }
    }
    Ok(())
}

/// Loses any tasks, every other time twice in a row, or else a majority after a partition. Checks the ledger.
pub(super) async fn lose_any(world: &World, ledger: &TimedLedger) -> Result<(), Failure> {
    if world.size() >= 3 && world.draw(5) == 0 {
        return lose_after_partition(world, ledger, Newest::InLog).await;
    }
    let mut loss = Loss::cause(world, ledger, &any_tasks(world).await?).await?;
    if world.draw(2) == 0 {
        loss.repeat(world).await?;
        until_served_with_operator(world, ledger).await?;
    } else {
        until_served(world, ledger).await?;
    }
    ledger.during(world, until_whole(world)).await?;
    loss.check(world, ledger).await
}
