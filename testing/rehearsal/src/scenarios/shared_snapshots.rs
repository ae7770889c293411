//! Checks that all tasks can share one directory for Qdrant's own snapshots. Temporary files stay on each task's disk,
//! so a starting Qdrant does not disturb another's snapshot, and the names of snapshots never collide.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::prelude::*;
use crate::direct::{Direct, Weight};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "shared-snapshots",
    about: "all tasks share one snapshot directory: a starting task disturbs no snapshot, and no names collide",
    cases: &[case!("", setup, run)],
};

const COLLECTION: &str = "shared";
const SHARDS: usize = 2;
const COPIES: usize = 3;
/// Enough points for about 100 MB per replica, which is more than pipes and sockets buffer for a stalled reader.
const POINTS: u64 = 10_000;
const WEIGHT: Weight = Weight {
    dimensions: 4,
    payload: 20_000,
};
/// The shared snapshot directory. The path is relative to a task's own directory, and is the same place for all tasks.
const SHARED: &str = "../shared-snapshots";
/// Number of bytes read from a stream before the reader pauses.
const BEGINNING: u64 = 1 << 20;
/// Timeout for the snapshots to start.
const START_TIMEOUT: Duration = Duration::from_secs(120);

fn setup(setup: &mut Setup) {
    setup.real = true;
    setup.patch = Some("durable-snapshot-paths");
    setup.at_least = 4;
    setup.longest = Duration::from_secs(600);
    // Writing gigabytes can make store operations time out, and a busy machine can make peers time out.
    setup.allowed.events = vec!["store.lost", "peer.gone"];
    setup.allowed.events.extend(super::uploads::EVENTS);
    setup.env = vec![("QDRANT__STORAGE__SNAPSHOTS_PATH", SHARED.to_owned())];
}

async fn run(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let (direct, leader) = (Direct::new()?, world.leader()?);
    let host = leader.address.to_string();
    direct
        .create(&host, COLLECTION, WEIGHT, SHARDS, COPIES)
        .await
        .context("create a collection")?;
    let hosts: Vec<String> = addresses(&world.ecs.running());
    direct
        .fill(&hosts, COLLECTION, 0..POINTS, WEIGHT)
        .await
        .context("fill the collection")?;
    world.step(format!("wrote {POINTS} points to {SHARDS} shards"));
    let shared = world.folder().join("shared-snapshots");
    let named = others_start(world, &direct, &shared).await?;
    let good = named.len();
    for host in addresses(&world.ecs.running()) {
        let listed = listed(&direct, &host).await?;
        if let Some(name) = named.keys().find(|name| !listed.contains(name)) {
            let detail = format!("{host} does not list {name}");
            return Err(Failure::new("every task lists every snapshot", detail));
        }
    }
    world.step(format!(
        "{good} collection snapshots are intact and listed on every task"
    ));
    names(world, &direct, &shared).await
}

fn addresses(tasks: &[Arc<Task>]) -> Vec<String> {
    tasks.iter().map(|task| task.address.to_string()).collect()
}

/// Kills and replaces one task while all others take a collection snapshot and stream a shard. Returns the checksum of
/// each snapshot, by name.
async fn others_start(
    world: &World,
    direct: &Direct,
    shared: &Path,
) -> Result<BTreeMap<String, String>, Failure> {
    let victim = ordinary(world)?;
    let newest = world.ecs.tasks().iter().map(|task| task.number).max();
    let mut busy = world.ecs.running();
    busy.retain(|task| task.number != victim.number);
    let (gate, open) = watch::channel(false);
    let mut streams = Vec::new();
    for task in &busy {
        let host = task.address.to_string();
        let copies = direct.copies(&host, COLLECTION).await?;
        let me = direct.get(&host, "/cluster").await?;
        let me = me.get("peer_id").and_then(Value::as_u64);
        for (shard, _, _) in copies.all.iter().filter(|(_, peer, _)| Some(*peer) == me) {
            let (direct, open, shard, host) = (direct.clone(), open.clone(), *shard, host.clone());
            let read = async move { streamed(&direct, &host, shard, open).await };
            streams.push(AbortOnDropHandle::new(tokio::spawn(read)));
        }
    }
    if streams.is_empty() {
        return Err(Failure::new("a task holds a replica", "none was found"));
    }
    let mut made = Vec::new();
    for task in &busy {
        let (direct, host) = (direct.clone(), task.address.to_string());
        let make = async move { collection_snapshot(&direct, &host).await };
        made.push(AbortOnDropHandle::new(tokio::spawn(make)));
    }
    let local = || {
        busy.iter()
            .any(|task| has_temporary_files(&task.disk.join("storage/tmp")))
            .then_some(())
    };
    world
        .aim("temporary files on tasks' own disks", START_TIMEOUT, local)
        .await?;
    world
        .kill(
            &victim,
            "its replacement starts while the others take snapshots",
        )
        .await?;
    // The replacement gets its replica only after the streams, because Qdrant takes one snapshot of a replica at a time.
    let has_joined = || {
        let sample = world.observer.latest();
        let mut new = sample.running_after(newest);
        new.any(|view| view.votes()).then_some(())
    };
    world
        .aim("the replacement's start", START_TIMEOUT, has_joined)
        .await?;
    if streams.iter().any(AbortOnDropHandle::is_finished) {
        return Err(Failure::new(
            "streams stay open while another task starts",
            "a stream has already ended",
        ));
    }
    if shared.join("tmp").exists() {
        return Err(Failure::new(
            "temporary files are on tasks' own disks",
            "the shared directory contains `tmp`",
        ));
    }
    // Sending fails only if every reader has already failed, which is reported below.
    let _ = gate.send(true);
    let count = streams.len();
    for stream in streams {
        let bytes = stream.await.context("wait for a stream")?;
        let whole = |why: anyhow::Error| Failure::new("a stream is complete", format!("{why:#}"));
        bytes.map_err(whole)?;
    }
    world.step(format!(
        "{count} streams completed although another task started"
    ));
    let mut named = BTreeMap::new();
    for snapshot in made {
        let made = snapshot.await.context("wait for a snapshot")?;
        let (name, sha256) =
            made.map_err(|why| Failure::new("a snapshot is created", format!("{why:#}")))?;
        verify_checksum(&shared.join(COLLECTION), &name, &sha256)
            .map_err(|why| Failure::new("a snapshot is intact", format!("{name}: {why:#}")))?;
        if named.insert(name.clone(), sha256).is_some() {
            return Err(Failure::new("no names collide", name));
        }
    }
    world.rest(world.size()).await?;
    Ok(named)
}

/// Whether Qdrant's temporary directory contains anything other than `upload`.
fn has_temporary_files(temporary: &Path) -> bool {
    let inside = std::fs::read_dir(temporary.join("tmp"));
    inside.is_ok_and(|entries| {
        let upload = |name: &std::ffi::OsStr| name == "upload";
        entries.flatten().any(|entry| !upload(&entry.file_name()))
    })
}

/// Reads the start of a shard stream, pauses until `open` is true, then reads the rest and verifies the archive.
async fn streamed(
    direct: &Direct,
    host: &str,
    shard: u64,
    mut open: watch::Receiver<bool>,
) -> Result<u64> {
    let mut answer = direct.stream(host, COLLECTION, shard).await?;
    let (mut verifier, mut read, mut waited) = (archive::Verifier::new(), 0, false);
    while let Some(piece) = answer.chunk().await.context("read a stream")? {
        verifier.push(&piece)?;
        read += piece.len() as u64;
        if read >= BEGINNING && !waited {
            open.wait_for(|open| *open).await.context("wait")?;
            waited = true;
        }
    }
    let summary = verifier.finish()?;
    ensure!(
        waited,
        "the stream has only {read} bytes, too few to pause it"
    );
    Ok(summary.bytes)
}

/// Takes a collection snapshot on one node, and returns its name and checksum.
async fn collection_snapshot(direct: &Direct, host: &str) -> Result<(String, String)> {
    let path = format!("/collections/{COLLECTION}/snapshots?wait=true");
    let made = direct.post(host, &path, &json!({})).await?;
    named(&made).with_context(|| host.to_owned())
}

fn named(made: &Value) -> Result<(String, String)> {
    let text = |name: &str| made.get(name).and_then(Value::as_str).map(str::to_owned);
    let both = text("name").zip(text("checksum"));
    both.with_context(|| format!("no name and checksum in {made}"))
}

/// Checks that a snapshot file and its checksum file both match the checksum that Qdrant reported.
fn verify_checksum(folder: &Path, name: &str, sha256: &str) -> Result<()> {
    let bytes = std::fs::read(folder.join(name)).context("read the snapshot")?;
    let found = store::sha256(&bytes).to_string();
    let recorded = std::fs::read_to_string(folder.join(format!("{name}.checksum")));
    let recorded = recorded.context("read the checksum file")?;
    if found != sha256 || recorded.trim() != sha256 {
        bail!(
            "the file's SHA-256 is {found}, Qdrant reported {sha256}, and the checksum file has {recorded}"
        );
    }
    Ok(())
}

async fn listed(direct: &Direct, host: &str) -> Result<Vec<String>> {
    let path = format!("/collections/{COLLECTION}/snapshots");
    let list = direct.get(host, &path).await?;
    let list = list.as_array().context("a list of snapshots")?;
    let names = list.iter().filter_map(|one| one.get("name")?.as_str());
    Ok(names.map(str::to_owned).collect())
}

/// Takes shard snapshots, then full snapshots, on all tasks in the same second.
async fn names(world: &World, direct: &Direct, shared: &Path) -> Result<(), Failure> {
    let shard = format!("/collections/{COLLECTION}/shards/0/snapshots?wait=true");
    let folder = shared.join(COLLECTION).join("shards").join("0");
    collide(world, direct, "shard snapshots", &shard, &folder).await?;
    collide(
        world,
        direct,
        "full snapshots",
        "/snapshots?wait=true",
        shared,
    )
    .await
}

/// Requests a snapshot from all tasks at once, and verifies the files.
async fn collide(
    world: &World,
    direct: &Direct,
    what: &str,
    path: &str,
    folder: &Path,
) -> Result<(), Failure> {
    let begun = Instant::now();
    let asked = world.ecs.running().into_iter().map(|task| async move {
        let host = task.address.to_string();
        direct.post(&host, path, &json!({})).await
    });
    let answers = join_all(asked.collect::<Vec<_>>()).await;
    let (mut good, mut whole) = (0, 0);
    for made in answers.iter().flatten() {
        let (name, sha256) = named(made)?;
        good += 1;
        whole += usize::from(verify_checksum(folder, &name, &sha256).is_ok());
    }
    let files = ending(folder, ".snapshot");
    let summary = format!(
        "{what} on all tasks at once took {:.1} s: {good} reported as created, {files} files, {whole} intact",
        begun.elapsed().as_secs_f64()
    );
    world.step(summary.clone());
    match good == 0 || whole < good {
        true => Err(Failure::new(
            "Qdrant reports only intact snapshots",
            summary,
        )),
        false => Ok(()),
    }
}

fn ending(folder: &Path, end: &str) -> usize {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.ends_with(end)).count()
}
