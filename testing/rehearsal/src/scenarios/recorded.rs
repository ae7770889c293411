//! Recovers from a total loss on a store that a release has left, without building that release.
//!
//! `stores/COMMIT/` has the store without its change log, and the points that must come back. Tasks call every address
//! that their store names, so each case has a range of loopback addresses to itself, and starts only on a store that
//! names no other.
//!
//! To record one, add its case with the next lower range, and run these. The seed gives the recorded tasks other ids
//! than those of later runs.
//!
//! ```sh
//! ci/released.sh COMMIT target/released
//! RECORD=1 ENTRYPOINT_BIN_OLD=target/released/COMMIT cargo rehearse recorded/COMMIT --qdrant standin --seed 1000000
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context, ensure};
use planner::alarms::AlarmName;
use serde_json::Value;
use store::testing::files;

use super::prelude::*;
use super::released::deploy_release;
use super::write_log::{self, NAME, WINDOW, dump, expect, expect_same, pass};
use crate::ecs::network::Network;
use crate::older;
use crate::world::backups::{self, made};

const STORES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/stores");
const POINTS: &str = "points.json";
const STORE: &str = "store";

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "recorded",
    about: "the store that each release has left is recovered whole",
    cases: &[
        case!("452adb7", |it| setup(it, 63), run, "452adb7").in_the_gate(),
        case!("ba80017", |it| setup(it, 62), run, "ba80017").in_the_gate(),
        case!("30ada13c", |it| setup(it, 61), run, "30ada13c").in_the_gate(),
        case!("3b1e0b45", |it| setup(it, 60), run, "3b1e0b45").in_the_gate(),
        case!("9fa22a44", |it| setup(it, 59), run, "9fa22a44").in_the_gate(),
    ],
};

fn is_recording() -> bool {
    std::env::var_os("RECORD").is_some()
}

fn setup(setup: &mut Setup, network: u8) {
    write_log::setup(setup);
    (setup.network, setup.generations) = (Some(network), 2);
    // The snapshots in the store are the stand-in's.
    setup.standin = true;
    // The recorded backup only gets older.
    setup.allowed.alarms.push(AlarmName::BackupOverdue);
    if is_recording() {
        setup.released = Some(older::NEWEST_RELEASE);
        setup.allowed.events.extend(super::two_versions::EVENTS);
    }
}

async fn run(world: &World, release: &str) -> Result<(), Failure> {
    let recording = Path::new(STORES).join(release);
    match is_recording() {
        true => record(world, &recording).await,
        false => recover(world, &recording).await,
    }
}

async fn recover(world: &World, recording: &Path) -> Result<(), Failure> {
    let points = fs::read(recording.join(POINTS)).context("read the recorded points")?;
    let points: BTreeMap<u64, Value> = serde_json::from_slice(&points).context(POINTS)?;
    expect("the recording has points", !points.is_empty(), recording)?;
    copy_store(&recording.join(STORE), &world.efs.records(), &world.network)?;
    for backup in backups::all(world)? {
        backup.verify().context("the recorded backup")?;
    }
    // Leave the lost tasks' addresses unused, as a VPC mostly does.
    for zone in 0..world.size() {
        world.network.fresh(zone).context("skip an address")?;
    }
    world.ecs.scale(world.size());
    write_log::recover_after(world, None).await?;
    expect_same(
        "every recorded point is back",
        &points,
        &dump(world, NAME).await?,
    )?;
    made(world).await?.verify().context("the next backup")?;
    Ok(())
}

/// Lets the release write a backup, and a log of later writes if it has one, and kills its tasks.
async fn record(world: &World, recording: &Path) -> Result<(), Failure> {
    deploy_release(world)?;
    let ledger = write_log::begin(world, 3).await?;
    made(world).await?;
    if world.efs.records().join("log").exists() {
        ledger.during(world, pass(Duration::from_secs(2))).await;
        pass(WINDOW).await;
    }
    let points = dump(world, NAME).await?;
    world.ecs.shut_all_zones();
    world.kill_all(&world.ecs.running(), "total loss").await?;
    expect(
        "a recording is never overwritten",
        !recording.exists(),
        recording,
    )?;
    // The change log names its callers, and the harness calls from outside the case's network.
    let changes = world.efs.records().join("changes");
    if changes.exists() {
        fs::remove_dir_all(changes).context("remove the change log")?;
    }
    copy_store(&world.efs.records(), &recording.join(STORE), &world.network)?;
    let points = serde_json::to_vec(&points).context(POINTS)?;
    fs::write(recording.join(POINTS), points).context(POINTS)?;
    Ok(())
}

/// Copies every file but the hidden ones, which are unfinished or only hold space.
fn copy_store(from: &Path, to: &Path, network: &Network) -> anyhow::Result<()> {
    for file in files(from) {
        let name = file.file_name().unwrap_or_default();
        if name.as_encoded_bytes().starts_with(b".") {
            continue;
        }
        let bytes = fs::read(&file)?;
        let foreign = addresses(&bytes).find(|address| !network.contains(*address));
        ensure!(foreign.is_none(), "{} names {foreign:?}", file.display());
        let copy = to.join(file.strip_prefix(from)?);
        fs::create_dir_all(copy.parent().context("a file has a directory")?)?;
        fs::write(copy, bytes)?;
    }
    Ok(())
}

fn addresses(bytes: &[u8]) -> impl Iterator<Item = Ipv4Addr> {
    let words = bytes.split(|byte| !byte.is_ascii_digit() && *byte != b'.');
    words.filter_map(|word| str::from_utf8(word).ok()?.trim_matches('.').parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_names_an_address_of_another_network_is_refused() {
        let network = Network::claim(None).unwrap();
        let own = network.stranger();
        for (address, is_copied) in [(own, true), (Ipv4Addr::new(127, 1, 0, 7), false)] {
            let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            let record = format!(r#"{{"uri":"http://{address}:6335","qdrant":"1.19.0"}}"#);
            fs::write(from.path().join("member.json"), record).unwrap();
            let copied = copy_store(from.path(), to.path(), &network);
            assert_eq!(copied.is_ok(), is_copied, "{copied:?}");
            assert_eq!(to.path().join("member.json").exists(), is_copied);
        }
    }
}
