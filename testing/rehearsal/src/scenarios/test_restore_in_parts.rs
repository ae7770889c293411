//! Checks that the real Qdrant loads some of a shard's segments at a time, on a disk that could not hold them all.

use anyhow::{Context, Result};
use planner::records::backup::VerificationLevel;
use serde_json::json;

use super::prelude::*;
use crate::direct::{Direct, Weight};
use crate::ecs::disks;
use crate::observe::ask;
use crate::world::backups::{all, made};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "test-restore-in-parts",
    about: "a shard that is larger than the free disk passes its test restore",
    cases: &[case!("", setup, run)],
};

const NOTES: &str = "notes";
/// A little more than any test restore needs.
const DISK: u64 = 520 << 20;
const WEIGHT: Weight = Weight {
    dimensions: 4096,
    payload: 50,
};
const POINTS: u64 = 36_000;

fn setup(setup: &mut Setup) {
    (setup.size, setup.real) = (1, true);
    setup.env = vec![
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
        ("ENTRYPOINT_BACKUP_VERIFY", "1s".to_owned()),
        ("ENTRYPOINT_WRITE_LOG_KEEP", "off".to_owned()),
        (disks::SCRATCH_SIZE, DISK.to_string()),
    ];
    setup.usual_stop_timeout();
    setup.allowed.events = vec!["set.missed", "store.lost", "steward.paused"];
}

async fn run(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let leader = world.leader()?;
    let (direct, host) = (Direct::new()?, leader.address.to_string());
    // No backup may store a part of the points, because its test restore would put off the next one.
    ask::pause(&leader, true).await?;
    direct.create(&host, NOTES, WEIGHT, 1, 1).await?;
    let small_segments = json!({"optimizers_config": {"max_segment_size": 50_000}});
    direct.change(&host, NOTES, &small_segments).await?;
    let hosts = std::slice::from_ref(&host);
    direct.fill(hosts, NOTES, 0..POINTS, WEIGHT).await?;
    // Their old versions stay behind in other segments, and so in other parts.
    direct.fill(hosts, NOTES, 0..POINTS / 20, WEIGHT).await?;
    direct.until_status(&host, NOTES, "green").await?;
    ask::pause(&leader, false).await?;

    let manifest = made(world).await?.manifest;
    let collections = manifest.context("the backup has no manifest")?.collections;
    let files = collections.iter().flat_map(|it| &it.files);
    let bytes: u64 = files.map(|file| file.bytes).sum();
    if bytes <= DISK {
        let why = format!("it has {bytes} bytes");
        return Err(Failure::new("the shard is larger than the disk", why));
    }
    let tested = || {
        let backups = all(world).ok()?;
        let records = backups.iter().filter_map(|it| it.verifications().ok());
        records
            .flatten()
            .find(|record| record.level == VerificationLevel::L2)
    };
    let record = world.aim("a test restore", timing::REST * 4, tested);
    let files = record.await?.checked_files;
    match files.into_iter().find_map(|file| file.corruption) {
        None => Ok(()),
        Some(why) => Err(Failure::new("a good backup passes", why)),
    }
}
