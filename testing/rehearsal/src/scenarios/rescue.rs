//! Checks `entrypoint rescue`: when every Qdrant crashes on one collection or Raft entry, an operator makes them run
//! again without a shell. No task is replaced, and the other collection keeps every acknowledged write.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use planner::alarms::AlarmName;
use serde_json::{Value, json};

use super::prelude::*;
use super::repairing::{Points, begin, end, kill_and_repair};
use crate::direct::Direct;
use crate::observe::ask;
use crate::world::qdrants::who;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "rescue",
    about: "every Qdrant crashes on one collection or Raft entry: an operator sets it aside",
    cases: &[
        case!("undone", crash_loop, undone),
        case!("waiting", lost_claim, waiting),
        case!("collection", real, collection),
        case!("config", real, config),
        case!("entry", real, entry),
    ],
};

const HARMFUL: &str = "harmful";
const PATH: &str = "/collections/harmful";

fn setup(setup: &mut Setup) {
    super::repairing::setup(setup);
    (setup.size, setup.at_least, setup.breakable_qdrant) = (3, 3, true);
    setup.policy.grace = Duration::from_secs(i32::MAX.unsigned_abs().into());
    setup
        .env
        .push(("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()));
    let events = [
        "qdrant.exited",
        "qdrant.killed",
        "action.failed",
        "disk.rescued",
        "heal.failed",
        "set.missed",
    ];
    setup.allowed.events.extend(events);
    setup
        .allowed
        .events
        .extend(super::rolling::INTERRUPTED_BACKUP);
}

fn crash_loop(setup: &mut Setup) {
    self::setup(setup);
    super::qdrant_faults::allow_crash_loop(setup);
    // The Qdrant that runs again first has no quorum.
    setup.allowed.alarms.push(AlarmName::QuorumLost);
}

fn lost_claim(lost: &mut Setup) {
    setup(lost);
    lost.allowed.alarms.push(AlarmName::QuorumRecoveryStuck);
}

/// Only a patched Qdrant records what it crashes on.
fn real(real: &mut Setup) {
    crash_loop(real);
    real.real = true;
    // The panics on the corrupt segment, on the corrupt configuration and on the harmful entry.
    real.allowed.crashes.extend([
        "Failed to load local shard",
        "Can't read collection config",
        "lib/collection/src/config.rs",
    ]);
    real.allowed
        .events
        .extend(["restore.replaced", "restore.done", "restore.waits"]);
}

/// Runs a command as from a laptop, and returns its output.
pub(super) async fn command(task: &Task, arguments: &[&str]) -> Result<String> {
    let output = command_output(task, arguments).await?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

pub(super) async fn command_output(task: &Task, arguments: &[&str]) -> Result<Vec<u8>> {
    let mut command = tokio::process::Command::new(&task.program);
    command.env_clear().env("QDRANT_API_KEY", &task.api_key);
    command.arg(format!("--url=http://{}:6336", task.address));
    let output = command.args(arguments).output().await?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{arguments:?}: {error}");
    Ok(output.stdout)
}

/// Waits until `rescue list` shows this text for at least `count` tasks, and returns one of them.
async fn listed(world: &World, via: &Task, text: &str, count: usize) -> Result<Value, Failure> {
    let shown = async || {
        let list = command(via, &["rescue", "list", "--json"]).await?;
        let mut disks: Vec<Value> = serde_json::from_str(&list)?;
        disks.retain(|disk| disk.to_string().contains(text));
        ensure!(disks.len() >= count, "{text} is not in {list}");
        disks.pop().context("no task is listed")
    };
    world.eventually("the tasks say what is wrong", shown).await
}

/// Starts the load on the default collection, and creates the harmful one with one point on every task.
async fn begin_with_harmful(world: &World) -> Result<(Points, Arc<Task>), Failure> {
    let points = begin(world).await?;
    let (task, direct) = (world.leader()?, Direct::new()?);
    let host = task.address.to_string();
    world.repairing.unpromised(HARMFUL);
    let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "shard_number": 1, "replication_factor": 3});
    direct.put(&host, PATH, &config).await?;
    let point = json!({"points": [{"id": 1, "vector": [1.0]}]});
    direct
        .put(&host, &format!("{PATH}/points?wait=true"), &point)
        .await?;
    Ok((points, task))
}

async fn has_its_point(task: &Task) -> Result<()> {
    let (host, path) = (task.address.to_string(), format!("{PATH}/points/count"));
    let count = Direct::new()?.post(&host, &path, &json!({})).await?;
    ensure!(count == json!({"count": 1}), "{count}");
    Ok(())
}

async fn until_all_ready(world: &World, ready: bool) -> Result<(), Failure> {
    let all = async || {
        for task in world.ecs.running() {
            let response = ask::client()?.get(format!("http://{}:6336/readyz", task.address));
            let status = response.send().await?.status();
            ensure!(status.is_success() == ready, "{}: {status}", task.name());
        }
        Ok(())
    };
    world
        .eventually("a task is ready if its Qdrant can serve", all)
        .await
}

/// Empties one of the harmful collection's files on every disk, and kills every Qdrant.
fn corrupt(world: &World, file: fn(PathBuf) -> Result<PathBuf>) -> Result<()> {
    let tasks = world.ecs.running();
    world.signal_qdrants(&tasks, Signal::SIGSTOP, "a file is corrupt on every disk");
    for task in &tasks {
        std::fs::write(
            file(task.disk.join("storage/collections").join(HARMFUL))?,
            "",
        )?;
    }
    world.signal_qdrants(&tasks, Signal::SIGKILL, "every Qdrant is killed");
    Ok(())
}

/// Waits until every task fails on the harmful collection, and orders `remedy` after `mistake` has been refused.
async fn order(world: &World, via: &Task, mistake: &str, remedy: &str) -> Result<(), Failure> {
    let cause = r#"keeps failing while loading the data of collection \"harmful\""#;
    listed(world, via, cause, world.size()).await?;
    if let Ok(output) = command(via, &["rescue", mistake, HARMFUL]).await {
        return Err(Failure::new("the wrong remedy is refused", output));
    }
    world.step(command(via, &["rescue", remedy, HARMFUL]).await?);
    Ok(())
}

/// Starts a transfer between two replicas that are set aside, as Qdrant does for a Dead one, and waits for its abort.
async fn transfer_fails(world: &World, source: &Task) -> Result<(), Failure> {
    let (direct, host, path) = (
        Direct::new()?,
        source.address.to_string(),
        format!("{PATH}/cluster"),
    );
    let start = async || {
        let shards = direct.get(&host, &path).await?;
        let transfer = json!({"shard_id": 0, "method": "snapshot", "from_peer_id": shards.get("peer_id"),
            "to_peer_id": shards.pointer("/remote_shards/0/peer_id")});
        direct
            .post(&host, &path, &json!({"replicate_shard": transfer}))
            .await
    };
    world.eventually("the transfer starts", start).await?;
    let refused = || {
        let log = std::fs::read_to_string(&source.log).ok()?;
        // Qdrant aborts a transfer after its third attempt.
        (log.matches("the source replica is not loaded").count() >= 3).then_some(())
    };
    world
        .aim("the source refuses", timing::REPAIRED, refused)
        .await
}

/// Deletes the harmful collection, and checks the other one.
async fn finish(world: &World, via: &Task, points: Points) -> Result<(), Failure> {
    let since = world.timeline.now();
    let delete = async || Direct::new()?.delete(&via.address.to_string(), PATH).await;
    world
        .eventually("the collection is deleted", delete)
        .await?;
    world.repaired("the rescue", since, world.size()).await?;
    end(world, points).await
}

/// The cause is unknown, and the operator names a collection that turns out to be innocent.
async fn undone(world: &World) -> Result<(), Failure> {
    let (points, task) = begin_with_harmful(world).await?;
    let before = who(&world.observer.latest());
    world.breakable()?.set(true)?;
    world.signal_qdrants(&world.ecs.running(), Signal::SIGKILL, "no Qdrant can start");
    listed(world, &task, "keeps failing", world.size()).await?;
    until_all_ready(world, false).await?;
    command(&task, &["rescue", "set-aside", "points", "--dry-run"]).await?;
    command(&task, &["rescue", "set-aside", HARMFUL]).await?;
    world.breakable()?.set(false)?;
    until_all_ready(world, true).await?;
    listed(world, &task, r#""set_aside":["harmful"]"#, world.size()).await?;
    points.more(world, 30).await?;
    if has_its_point(&task).await.is_ok() {
        return Err(Failure::new("the collection is set aside", "it is served"));
    }
    command(&task, &["rescue", "load", HARMFUL]).await?;
    until_all_ready(world, true).await?;
    let served = async || has_its_point(&task).await;
    world.eventually("the collection is back", served).await?;
    finish(world, &task, points).await?;
    world.same_as(&before)
}

/// A segment is corrupt on every replica. The operator restores the collection from a backup that was made before.
async fn collection(world: &World) -> Result<(), Failure> {
    let (points, task) = begin_with_harmful(world).await?;
    let before = who(&world.observer.latest());
    command(&task, &["backup", "create", "--wait"]).await?;
    points.more(world, 30).await?;
    corrupt(world, |collection| {
        let segment = collection.join("0/segments").read_dir()?.next();
        Ok(segment.context("no segment")??.path().join("segment.json"))
    })?;
    until_all_ready(world, false).await?;
    world.nobody_is_replaced(timing::LOSS * 2).await?;
    order(world, &task, "quarantine", "set-aside").await?;
    until_all_ready(world, true).await?;
    transfer_fails(world, &task).await?;
    points.more(world, 30).await?;
    listed(world, &task, r#""set_aside":["harmful"]"#, world.size()).await?;
    command(
        &task,
        &["restore", "--collection", HARMFUL, "--replace", "--wait"],
    )
    .await?;
    has_its_point(&task).await?;
    listed(world, &task, r#""set_aside":[]"#, world.size()).await?;
    finish(world, &task, points).await?;
    world.same_as(&before)
}

/// The collection's own configuration is corrupt, so leaving out its replicas is not enough.
async fn config(world: &World) -> Result<(), Failure> {
    let (points, task) = begin_with_harmful(world).await?;
    corrupt(world, |collection| Ok(collection.join("config.json")))?;
    order(world, &task, "quarantine", "set-aside").await?;
    listed(world, &task, r#""set_aside":["harmful"]"#, world.size()).await?;
    order(world, &task, "set-aside", "quarantine").await?;
    until_all_ready(world, true).await?;
    listed(world, &task, r#""quarantined":true"#, world.size()).await?;
    finish(world, &task, points).await
}

/// An entry gets past the request limits. A task that joins after the rescue replays the log, and must not crash on it.
async fn entry(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let (task, before) = (world.leader()?, who(&world.observer.latest()));
    world
        .ecs
        .running()
        .iter()
        .for_each(|task| world.repairing.harm(task));
    let config =
        json!({"vectors": {"size": 1, "distance": "Dot"}, "wal_config": {"wal_retain_closed": 0}});
    let request = ask::client()
        .context("create a client")?
        .put(format!("http://{}:6333{PATH}", task.address));
    let request = request
        .header("api-key", &task.api_key)
        .header("x-restore", "1");
    let status = request.json(&config).send().await.map(|it| it.status());
    world.fault(&[], format!("a harmful entry is proposed: {status:?}"));
    let disk = listed(world, &task, "keeps failing while applying", 2).await?;
    let index = disk.pointer("/cause/entry/index").and_then(Value::as_u64);
    let index = index.context("no entry is named")?;
    // The remedy reaches only the tasks that are listed, and each task that knows the entry's commit is about to be.
    let sample = world.observer.latest();
    let rafts = sample.running().flat_map(|view| &view.raft);
    let failing = rafts.filter(|raft| raft.commit >= index).count();
    let cause = r#"(create_collection) of collection \"harmful\""#;
    listed(world, &task, cause, failing.max(2)).await?;
    let since = world.timeline.now();
    world.step(command(&task, &["rescue", "skip-entry", &index.to_string()]).await?);
    world
        .repaired("Qdrant passed over the entry", since, world.size())
        .await?;
    world.same_as(&before)?;
    kill_and_repair(world, &points, &task, "its replacement replays the log").await?;
    end(world, points).await
}

/// A task holds quarantined data, and waits for a claim that is not in the store. The operator reaches another task.
async fn waiting(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let (via, task) = (world.leader()?, ordinary(world)?);
    let own_files = task.disk.join("storage/.entrypoint");
    let prepare = || {
        std::fs::create_dir_all(own_files.join("aside/old"))?;
        std::fs::write(own_files.join("aside/old/data"), "the last replica")?;
        let mut label = task.stored_label()?;
        let held = json!({"task": "gone", "claim": {"number": 2, "token": "lost"}});
        label.insert("held".to_owned(), held);
        std::fs::write(own_files.join("new"), serde_json::to_vec(&label)?)?;
        std::fs::rename(own_files.join("new"), own_files.join("stamp.json"))
    };
    prepare().context("prepare the disk")?;
    world.signal_qdrants(
        &[Arc::clone(&task)],
        Signal::SIGKILL,
        "it stops for a claim",
    );
    listed(world, &via, "is stopped for a quorum recovery", 1).await?;
    let archive = command(&via, &["rescue", "download", &task.id]).await?;
    if !archive.contains("aside/old/data") || !archive.contains("the last replica") {
        return Err(Failure::new(
            "the archive has the quarantined data",
            archive,
        ));
    }
    let since = world.timeline.now();
    command(&via, &["rescue", "release", &task.id]).await?;
    world
        .repaired("the task was released", since, world.size())
        .await?;
    end(world, points).await
}
