//! Six tasks repeatedly take collection, full and shard snapshots in one directory at the same time, while tasks are
//! killed and replaced one by one. At the end, every reported snapshot must match its checksum and restore all of its
//! points.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, Result, bail, ensure};
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::super::prelude::*;
use super::{COLLECTION, addresses, named, verify_checksum};
use crate::direct::{Direct, Weight};

const RESTORED: &str = "restored";
const SHARDS: usize = 2;
const POINTS: u64 = 2_000;
const WEIGHT: Weight = Weight {
    dimensions: 4,
    payload: 2_000,
};
/// Number of tasks that are replaced.
const REPLACED: usize = 4;
/// How often a task takes each kind of snapshot during one replacement. Each snapshot is restored afterwards, so their
/// number must not grow with the time that a replacement takes.
const ROUNDS: usize = 2;
/// Delay between two snapshots of one task. Snapshots that one task takes in the same second get the same name, even
/// when patched, and a full snapshot creates and deletes a collection snapshot under such a name.
const BETWEEN: Duration = Duration::from_millis(1100);

/// A snapshot that Qdrant reported as created.
struct Announced {
    kind: Kind,
    host: String,
    /// The shards that were Active on the task both before and after the snapshot. Other shards in the snapshot may be
    /// incomplete.
    whole: BTreeSet<u64>,
    folder: PathBuf,
    name: String,
    sha256: String,
}

/// The point count of each shard.
type Expected = BTreeMap<u64, u64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Collection,
    Shard(u64),
    Full,
}

pub(super) async fn run(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let direct = Direct::new()?;
    let host = world.leader()?.address.to_string();
    let made = direct.create(&host, COLLECTION, WEIGHT, SHARDS, 3).await;
    made.context("create a collection")?;
    let hosts = addresses(&world.ecs.running());
    let filled = direct.fill(&hosts, COLLECTION, 0..POINTS, WEIGHT).await;
    filled.context("fill the collection")?;
    let shared = world.folder().join("shared-snapshots");
    let announced = Mutex::new(Vec::new());
    for _ in 0..REPLACED {
        let victim = ordinary(world)?;
        let mut busy = world.ecs.running();
        busy.retain(|task| task.number != victim.number);
        let replaced = CancellationToken::new();
        let makers = busy.iter().map(|task| {
            make(
                &direct,
                task.address.to_string(),
                &shared,
                &announced,
                &replaced,
            )
        });
        let replace = async {
            let done = async {
                world
                    .kill(&victim, "it is replaced while the others take snapshots")
                    .await?;
                world.rest(world.size()).await.map(drop)
            };
            let done = done.await;
            replaced.cancel();
            done
        };
        let (replaced, _) = tokio::join!(replace, join_all(makers));
        replaced?;
    }
    let announced = announced
        .into_inner()
        .unwrap_or_else(|poisoned| poisoned.into_inner());
    judge(world, &direct, &announced).await
}

/// Takes snapshots of each kind on one task, for [`ROUNDS`] rounds or until `end` is cancelled.
async fn make(
    direct: &Direct,
    host: String,
    shared: &Path,
    announced: &Mutex<Vec<Announced>>,
    end: &CancellationToken,
) {
    let mut tick = tokio::time::interval(BETWEEN);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for _ in (0..ROUNDS).take_while(|_| !end.is_cancelled()) {
        let mut kinds = vec![Kind::Collection, Kind::Full];
        // If listing the task's shards fails, skip shard snapshots in this iteration.
        let shards = direct.local_shards(&host, COLLECTION).await;
        kinds.extend(shards.unwrap_or_default().into_iter().map(Kind::Shard));
        for kind in kinds {
            tick.tick().await;
            // Refused requests are not recorded.
            if let Ok(made) = one(direct, &host, shared, kind).await
                && let Ok(mut all) = announced.lock()
            {
                all.push(made);
            }
        }
    }
}

async fn one(direct: &Direct, host: &str, shared: &Path, kind: Kind) -> Result<Announced> {
    let (path, folder) = match kind {
        Kind::Collection => (
            format!("/collections/{COLLECTION}"),
            shared.join(COLLECTION),
        ),
        Kind::Shard(shard) => (
            format!("/collections/{COLLECTION}/shards/{shard}"),
            shared
                .join(COLLECTION)
                .join("shards")
                .join(shard.to_string()),
        ),
        Kind::Full => (String::new(), shared.to_owned()),
    };
    let before = whole(direct, host).await?;
    let made = direct
        .post(host, &format!("{path}/snapshots?wait=true"), &json!({}))
        .await?;
    let (name, sha256) = named(&made)?;
    let after = whole(direct, host).await?;
    Ok(Announced {
        kind,
        host: host.to_owned(),
        whole: before.intersection(&after).copied().collect(),
        folder,
        name,
        sha256,
    })
}

/// Returns the shards that have an Active replica on this task.
async fn whole(direct: &Direct, host: &str) -> Result<BTreeSet<u64>> {
    let path = format!("/collections/{COLLECTION}/cluster");
    let answer = direct.get(host, &path).await?;
    let rows = answer.get("local_shards").and_then(Value::as_array);
    let active = |row: &&Value| row.get("state").and_then(Value::as_str) == Some("Active");
    let rows = rows.context("no local shards")?.iter().filter(active);
    Ok(rows
        .filter_map(|row| row.get("shard_id")?.as_u64())
        .collect())
}

/// Finds a task that holds this shard, because only such a task serves its snapshots.
async fn holder_of(world: &World, direct: &Direct, shard: u64) -> Result<String> {
    for host in addresses(&world.ecs.running()) {
        if whole(direct, &host).await?.contains(&shard) {
            return Ok(host);
        }
    }
    bail!("no task holds shard {shard}")
}

/// Verifies every reported snapshot and counts the results by kind. All must be intact.
async fn judge(world: &World, direct: &Direct, announced: &[Announced]) -> Result<(), Failure> {
    let host = world.leader()?.address.to_string();
    let mut expected = Expected::new();
    for node in world.ecs.running() {
        let at = node.address.to_string();
        for shard in direct.local_shards(&at, COLLECTION).await? {
            let count = direct.count_copy(&at, COLLECTION, shard).await?;
            expected.insert(shard, count);
        }
    }
    let mut counted: BTreeMap<&str, (usize, usize, Option<String>)> = BTreeMap::new();
    for one in announced {
        let kind = match one.kind {
            Kind::Collection => "collection",
            Kind::Shard(_) => "shard",
            Kind::Full => "full",
        };
        let (all, good, first) = counted.entry(kind).or_default();
        *all += 1;
        match verify_snapshot(world, direct, &host, one, &expected).await {
            Ok(()) => *good += 1,
            Err(why) => {
                first.get_or_insert(format!("{} of {}: {why:#}", one.name, one.host));
            }
        }
    }
    for (kind, (all, good, first)) in &counted {
        let first = first.as_deref().unwrap_or("-");
        world.step(format!(
            "{kind} snapshots: {all} reported, {good} intact and restorable; first failure: {first}"
        ));
    }
    if counted.len() < 3 {
        let detail = format!("{:?}, through {host}", counted.keys());
        return Err(Failure::new("snapshots of each kind are created", detail));
    }
    let wrong = counted.values().find_map(|(_, _, first)| first.clone());
    match wrong {
        Some(why) => Err(Failure::new("Qdrant reports only intact snapshots", why)),
        None => Ok(()),
    }
}

/// Checks that a snapshot matches its reported checksum and can be restored.
async fn verify_snapshot(
    world: &World,
    direct: &Direct,
    host: &str,
    one: &Announced,
    expected: &Expected,
) -> Result<()> {
    verify_checksum(&one.folder, &one.name, &one.sha256)?;
    let held = entries(&one.folder.join(&one.name))?;
    if one.kind == Kind::Full {
        // Qdrant restores a full snapshot only at startup on an empty disk, so only its entries are checked.
        let inner = |entry: &&String| entry.starts_with(COLLECTION) && entry.ends_with(".snapshot");
        ensure!(
            held.iter().filter(inner).count() == 1,
            "the archive holds {held:?}"
        );
        return Ok(());
    }
    // Put every shard on every task, so that any task can restore any file.
    direct.create(host, RESTORED, WEIGHT, SHARDS, 6).await?;
    let restored = restore(world, direct, host, one, expected).await;
    direct
        .delete(host, &format!("/collections/{RESTORED}?timeout=60"))
        .await?;
    restored
}

/// Reads a tar archive to the end and returns its entry names.
fn entries(file: &Path) -> Result<Vec<String>> {
    let mut archive = tar::Archive::new(std::fs::File::open(file).context("open the archive")?);
    let mut names = Vec::new();
    for entry in archive.entries().context("read the archive")? {
        let mut entry = entry.context("read an archive entry")?;
        let name = entry.path().context("read a name")?.display().to_string();
        std::io::copy(&mut entry, &mut std::io::sink()).context("read an archive entry")?;
        names.push(name.trim_start_matches("./").to_owned());
    }
    Ok(names)
}

async fn restore(
    world: &World,
    direct: &Direct,
    host: &str,
    one: &Announced,
    expected: &Expected,
) -> Result<()> {
    let name = &one.name;
    let mut held = one.whole.clone();
    match one.kind {
        Kind::Shard(shard) => {
            held.retain(|of| *of == shard);
            let holder = holder_of(world, direct, shard).await?;
            let at =
                format!("http://{holder}:6333/collections/{COLLECTION}/shards/{shard}/snapshots");
            let location = format!("{at}/{name}");
            let recovered = direct.recover(host, RESTORED, shard, &location, Some(&one.sha256));
            recovered.await?;
        }
        _ => {
            let location = format!("file://{}", one.folder.join(name).display());
            let body = json!({"location": location, "priority": "no_sync"});
            let path = format!("/collections/{RESTORED}/snapshots/recover?wait=true");
            direct.put(host, &path, &body).await?;
        }
    }
    for shard in held {
        let wanted = expected
            .get(&shard)
            .context("the shard has no expected point count")?;
        let count = direct.count_copy(host, RESTORED, shard).await?;
        ensure!(
            count == *wanted,
            "shard {shard} has {count} of {wanted} points"
        );
    }
    Ok(())
}
