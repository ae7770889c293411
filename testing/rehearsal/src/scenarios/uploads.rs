//! Checks the way of a snapshot from Qdrant's API through the entrypoint's restore. The sweep adds the faults.

mod order;
mod queue;

use std::collections::BTreeSet;
use std::io::Read as _;
use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};
use planner::alarms::AlarmName;
use serde_json::json;
use tokio::net::TcpListener;

use self::order::in_order;
use self::queue::{cancelled, repeated, stopped};
use super::lose_everything::quiet_setup;
use super::prelude::*;
use super::restore_in_use::WEIGHT;
use crate::direct::Direct;
use crate::observe::logs::Tails;
use crate::world::points::application::Application;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "uploads",
    about: "uploaded snapshots that are bad, that lack shards, that have other shard keys, that wait, or that are repeated",
    cases: &[
        case!("bad", single, bad),
        case!("parts", setup, parts),
        case!("shard-keys", setup, shard_keys),
        case!("in-order", daily, in_order),
        case!("stopped", daily, stopped),
        case!("cancelled", daily, cancelled),
        case!("repeated", six, repeated),
    ],
};

/// The warnings of an upload that succeeds.
pub(super) const EVENTS: [&str; 3] = ["restore.done", "restore.replaced", "restore.waits"];

const NAME: &str = "notes";
const PATH: &str = "/collections/notes";
const IN_FILE: Range<u64> = 0..100;
const LATER: Range<u64> = 100..150;

fn setup(setup: &mut Setup) {
    quiet_setup(setup);
    (setup.size, setup.real, setup.patch) = (3, true, Some("cluster-snapshots"));
    setup.allowed.events.extend(EVENTS);
}

fn single(single: &mut Setup) {
    setup(single);
    (single.size, single.at_least) = (1, 1);
    single.allowed.events.push("restore.failed");
    single.allowed.alarms.push(AlarmName::RestoreFails);
}

fn daily(daily: &mut Setup) {
    setup(daily);
    (daily.size, daily.at_least) = (1, 1);
    daily
        .allowed
        .events
        .extend(["restore.undone", "set.not_lent", "set.given_up"]);
    daily.allowed.alarms.push(AlarmName::NoTaskWanted);
}

fn six(six: &mut Setup) {
    setup(six);
    (six.size, six.at_least) = (6, 6);
}

/// The file with each entry's data replaced by what `change` returns for its path; `None` drops the entry.
fn edited(file: &[u8], change: impl Fn(&str, Vec<u8>) -> Option<Vec<u8>>) -> Result<Vec<u8>> {
    let mut edited = tar::Builder::new(Vec::new());
    for entry in tar::Archive::new(file).entries()? {
        let (mut entry, mut data) = (entry?, Vec::new());
        entry.read_to_end(&mut data)?;
        let path = entry.path()?.display().to_string();
        if let Some(data) = change(&path, data).filter(|_| !entry.header().entry_type().is_dir()) {
            let mut header = tar::Header::new_gnu();
            header.set_size(data.len() as u64);
            header.set_mode(0o644);
            edited.append_data(&mut header, path, data.as_slice())?;
        }
    }
    Ok(edited.into_inner()?)
}

/// Creates the collection with two shards, takes its snapshot, and writes more points.
async fn begin(world: &World) -> Result<(Direct, String, Vec<u8>), Failure> {
    form(world).await?;
    let (direct, host) = (Direct::new()?, world.leader()?.address.to_string());
    direct
        .create(&host, NAME, WEIGHT, 2, world.size().min(3))
        .await?;
    direct
        .upsert(&host, NAME, IN_FILE, WEIGHT, "wait=true")
        .await?;
    let file = direct.snapshot(&host, NAME).await?;
    direct
        .upsert(&host, NAME, LATER, WEIGHT, "wait=true")
        .await?;
    Ok((direct, host, file))
}

fn expect_error(result: Result<()>, words: &str) -> Result<()> {
    let said = format!("{result:?}");
    ensure!(said.contains(words), "expected {words:?}, but got {said}");
    Ok(())
}

async fn expect_ids(
    world: &World,
    name: &str,
    expected: impl IntoIterator<Item = u64>,
) -> Result<()> {
    let expected = BTreeSet::from_iter(expected);
    for task in world.ecs.running() {
        let found = Direct::new()?.ids(&task.address.to_string(), name).await?;
        ensure!(
            found == expected,
            "{name} differs in {:?}",
            &found ^ &expected
        );
    }
    Ok(())
}

async fn bad(world: &World) -> Result<(), Failure> {
    let (direct, host, file) = begin(world).await?;
    let spoil = |path: &str, data| {
        Some(
            if path.starts_with("1/") && path.ends_with("/segment.json") {
                vec![0; 64]
            } else {
                data
            },
        )
    };
    let corrupt = edited(&file, spoil)?;
    let cut = file.split_at(file.len() / 2).0;
    for path in [PATH, "/collections/new"] {
        expect_error(
            direct.upload(&host, path, "", &corrupt).await,
            "does not load",
        )?;
        expect_error(direct.upload(&host, path, "", cut).await, "400")?;
    }
    expect_error(direct.get(&host, "/collections/new").await.map(drop), "404")?;
    expect_ids(world, NAME, 0..LATER.end).await?;
    let stored = direct.get(&host, &format!("{PATH}/snapshots")).await?;
    if stored != json!([]) {
        return Err(Failure::new(
            "a refused file is not kept",
            stored.to_string(),
        ));
    }

    let task = world.leader()?;
    let has_alarm = || {
        let lines = Tails::default().read(task.number, &task.log);
        lines
            .iter()
            .any(|line| line.event == "alarm" && line.text.contains("was not restored"))
    };
    if has_alarm() {
        return Err(Failure::new(
            "a refusal that the client hears raises no alarm",
            "it has",
        ));
    }
    expect_error(
        direct.upload(&host, PATH, "wait=false", &corrupt).await,
        "does not load",
    )?;
    let recover = format!("{PATH}/snapshots/recover?wait=false");
    let missing = json!({"location": "file:///nowhere.snapshot"});
    expect_error(direct.put(&host, &recover, &missing).await.map(drop), "400")?;
    leave_during_download(&direct, &host, &recover).await?;
    world
        .aim("restore_fails", timing::REST, || has_alarm().then_some(()))
        .await?;
    direct.upload(&host, PATH, "", &file).await?;
    Ok(expect_ids(world, NAME, IN_FILE).await?)
}

/// Requests a recovery, and leaves before its download fails.
async fn leave_during_download(direct: &Direct, host: &str, route: &str) -> Result<()> {
    let server = TcpListener::bind((host, 0)).await?;
    let source = json!({"location": format!("http://{}/", server.local_addr()?)});
    let download = tokio::select! {
        download = server.accept() => download?,
        answer = direct.put(host, route, &source) => bail!("it is answered before its download: {answer:?}"),
    };
    // Gives Qdrant a turn to see that its client has left.
    direct.get(host, PATH).await?;
    drop(download);
    Ok(())
}

async fn ids_of_shard(direct: &Direct, host: &str, shard: u32) -> Result<BTreeSet<u64>> {
    let path = format!("{PATH}/shards/{shard}/points/scroll");
    let page = direct.post(host, &path, &json!({"limit": 100_000})).await?;
    let points = page
        .get("points")
        .and_then(|it| it.as_array())
        .context("a page has points")?;
    Ok(points
        .iter()
        .filter_map(|it| it.get("id")?.as_u64())
        .collect())
}

async fn parts(world: &World) -> Result<(), Failure> {
    let (direct, host, file) = begin(world).await?;
    let other = ordinary(world)?.address.to_string();
    let half = |shard| {
        edited(&file, |path, data| {
            (path.starts_with(shard) || !path.contains("/segments/")).then_some(data)
        })
    };
    let (first, second) = (half('0')?, half('1')?);
    expect_error(
        direct.upload(&host, PATH, "", &first).await,
        "lacks shard 1",
    )?;

    let upload = |host, file| direct.upload(host, "/collections/new", "priority=snapshot", file);
    for answer in <[_; 2]>::from(tokio::join!(upload(&host, &first), upload(&other, &second))) {
        expect_error(answer, "the snapshot lacks shards")?;
    }
    expect_ids(world, "new", IN_FILE).await?;

    // The other shard keeps every write, also those that are acknowledged during the upload.
    let shard = direct
        .download(&host, &format!("{PATH}/shards/0/snapshot"))
        .await?;
    let application = Application::new(NAME)?;
    let upload = async {
        Ok(direct
            .upload(&other, &format!("{PATH}/shards/0"), "", &shard)
            .await?)
    };
    application.during(world, upload).await?;
    let (kept, acknowledged) = (
        direct.ids(&host, NAME).await?,
        application.acknowledged.take(),
    );
    for id in acknowledged.difference(&kept).copied().chain(0..LATER.end) {
        direct.write(&host, NAME, id, WEIGHT).await?;
    }
    let lost = &ids_of_shard(&direct, &host, 1).await? - &kept;
    if !lost.is_empty() || application.misses.get() > 0 {
        return Err(Failure::new(
            "an upload of one shard leaves the other whole",
            format!("{lost:?}"),
        ));
    }
    Ok(())
}

async fn shard_keys(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let (direct, host) = (Direct::new()?, world.leader()?.address.to_string());
    let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "sharding_method": "custom", "shard_number": 2});
    world.repairing.unpromised(NAME);
    direct.put(&host, PATH, &config).await?;
    let add_key = async |key: u64| {
        direct
            .put(&host, &format!("{PATH}/shards"), &json!({"shard_key": key}))
            .await?;
        let points = (key..key + 10).map(|id| json!({"id": id, "vector": [1.0]}));
        let write = json!({"shard_key": key, "points": Vec::from_iter(points)});
        direct
            .put(&host, &format!("{PATH}/points?wait=true"), &write)
            .await
    };
    add_key(0).await?;
    let file = direct.snapshot(&host, NAME).await?;
    add_key(10).await?;
    expect_error(
        direct.upload(&host, PATH, "priority=snapshot", &file).await,
        "the snapshot lacks shards",
    )?;
    expect_ids(world, NAME, 0..20).await?;
    direct.upload(&host, PATH, "", &file).await?;
    Ok(expect_ids(world, NAME, 0..10).await?)
}
