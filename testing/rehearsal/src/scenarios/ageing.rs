//! Drives a week of routine work as fast as it goes, over a constant amount of data, and checks that nothing grows.
//!
//! The repository, the write log and tombstones are deleted only after hours or days, so their size is not compared.
//! `backup::tests::ageing` in the entrypoint covers the repository and the tombstones, on a clock of its own.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::prelude::*;
use super::repairing::{COLLECTION, USUAL, follower, followers};
use crate::direct::{Direct, Weight};
use crate::ecs::process;
use crate::observe::ask;
use crate::world::backups;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "ageing",
    about: "a week of canaries, backups, verifications, comparisons, short-lived collections and replacements: nothing grows",
    cases: &[case!("", setup, run)],
};

/// `--times` gives another number.
const DAYS: usize = 7;
const BACKUPS_A_DAY: u64 = 96;
const POINTS: u64 = 960;
const WEIGHT: Weight = Weight {
    dimensions: 16,
    payload: 20,
};

/// A figure, and by how much it may vary besides a tenth of itself.
type Figures = BTreeMap<String, (u64, u64)>;

fn setup(setup: &mut Setup) {
    super::scheduled_backups::frequent_backups_with_faults(setup);
    (setup.size, setup.at_least, setup.real) = (4, 4, true);
    setup.patch = Some("deleted-metrics");
    setup.longest = Duration::from_secs(3 * 3600);
    setup.env.retain(|(name, _)| {
        !matches!(
            *name,
            "ENTRYPOINT_BACKUP_INTERVAL" | "ENTRYPOINT_BACKUP_KEEP_ALL"
        )
    });
    let settings = [
        ("ENTRYPOINT_BACKUP_INTERVAL", "2s"),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", "32s"),
        // That is the shortest. With the requested one, there are almost three runs for each backup.
        ("ENTRYPOINT_CANARY", "1s"),
        ("ENTRYPOINT_BACKUP_VERIFY", "1s"),
        ("ENTRYPOINT_DIVERGENCE_INTERVAL", "1s"),
        ("ENTRYPOINT_WRITE_LOG_KEEP", "60s"),
    ];
    setup
        .env
        .extend(settings.map(|(name, value)| (name, value.to_owned())));
    setup.usual_stop_timeout();
    // A backup can meet the creation or the deletion of a short-lived collection.
    setup.allowed.events.push("set.incomplete");
}

async fn run(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let since = world.timeline.now();
    let (direct, leader) = (Direct::new()?, world.leader()?);
    let host = leader.address.to_string();
    direct
        .create(&host, COLLECTION, WEIGHT, USUAL.shards, USUAL.copies)
        .await?;
    world.repairing.want(COLLECTION, USUAL);
    direct
        .upsert(&host, COLLECTION, 0..POINTS, WEIGHT, "wait=true")
        .await?;
    world
        .repaired("the collection was created", since, world.size())
        .await?;
    let (lasting, mut days) = ([leader, follower(world)?], Vec::new());
    for day in 0..world.times.unwrap_or(DAYS) {
        for quarter in 0..BACKUPS_A_DAY {
            let before = backups::all(world)?.pop().map(|it| it.id);
            quarter_of_an_hour(&direct, &lasting[0], (day, quarter)).await?;
            let timeout = super::scheduled_backups::BACKUP_TIMEOUT;
            backups::wait_for(world, "the next backup", timeout, |it| Some(it.id) > before).await?;
        }
        let victim = world.any(&followers(world, &lasting.each_ref())?)?;
        let since = world.timeline.now();
        world.kill(&victim, "its day is over").await?;
        world
            .repaired("a task was replaced", since, world.size())
            .await?;
        let figures = measure(world, &direct, &lasting).await?;
        let shown = figures
            .iter()
            .map(|(name, (value, _))| format!("{name} {value}"));
        world.step(format!(
            "day {}: {}",
            day + 1,
            Vec::from_iter(shown).join(", ")
        ));
        days.push(figures);
    }
    match grown(&days)[..] {
        [] => Ok(()),
        ref grown => Err(Failure::new("nothing grows with time", grown.join("; "))),
    }
}

async fn quarter_of_an_hour(
    direct: &Direct,
    task: &Task,
    (day, quarter): (usize, u64),
) -> Result<()> {
    let (host, each) = (task.address.to_string(), POINTS / BACKUPS_A_DAY);
    let ids = quarter * each..(quarter + 1) * each;
    direct
        .upsert(&host, COLLECTION, ids.clone(), WEIGHT, "wait=true")
        .await?;
    let answer = ask::canary(task).await?;
    let outcome: ask::Canary = serde_json::from_str(&answer).context(answer)?;
    ensure!(outcome.succeeded(), "a canary has failed: {outcome:?}");
    let name = format!("of-day-{day}-hour-{}", quarter / 4);
    match quarter % 4 {
        0 => {
            direct.create(&host, &name, WEIGHT, 1, USUAL.copies).await?;
            direct.upsert(&host, &name, ids, WEIGHT, "wait=true").await
        }
        2 => direct
            .delete(&host, &format!("/collections/{name}"))
            .await
            .map(drop),
        _ => Ok(()),
    }
}

async fn measure(world: &World, direct: &Direct, tasks: &[Arc<Task>]) -> Result<Figures> {
    let mut figures = Figures::new();
    let mut add = |name: &str, value: u64, slack| {
        figures.entry(name.to_owned()).or_insert((0, slack)).0 += value
    };
    for task in tasks {
        let entrypoint = task.process().context("the task has ended")?.pid;
        // A test restore's Qdrant is younger.
        let qdrant = process::descendants(entrypoint).into_iter().next();
        for (name, pid) in [
            ("entrypoint", entrypoint),
            ("Qdrant", qdrant.context("no Qdrant runs")?),
        ] {
            let memory = process::anonymous_kib(pid).context("the process has ended")?;
            add(&format!("{name}'s KiB"), memory, 8 << 10);
            add(
                &format!("{name}'s open files"),
                fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64,
                40,
            );
            let mappings = fs::read_to_string(format!("/proc/{pid}/maps"))?
                .lines()
                .count();
            add(&format!("{name}'s mappings"), mappings as u64, 200);
        }
        let storage = task.disk.join("storage");
        add(
            "files on disk",
            crate::efs::files_below(&storage).len() as u64,
            150,
        );
        add(
            "bytes of Raft's state",
            bytes_of(&storage.join("raft_state.json"))?,
            4 << 10,
        );
        let log = storage.join("collections_meta_wal");
        add(
            "files of Raft's log",
            crate::efs::files_below(&log).len() as u64,
            2,
        );
        let host = task.address.to_string();
        let metrics = String::from_utf8(direct.download(&host, "/metrics").await?)?;
        // Each route and status adds series on its first use.
        let series = metrics.lines().filter(|it| !it.contains("_responses_"));
        add("Qdrant's series", series.count() as u64, 20);
        add(
            "the entrypoint's series",
            ask::metrics(&ask::client()?, task)
                .await
                .context("no metrics")?
                .lines()
                .count() as u64,
            20,
        );
    }
    let is_record = |file: &&PathBuf| {
        !["sets", "restic", "log"]
            .iter()
            .any(|it| file.starts_with(it))
    };
    add(
        "records in the store",
        world.efs.files().iter().filter(is_record).count() as u64,
        20,
    );
    // Retention keeps the last backup of each deleted collection.
    let manifests = backups::all(world)?
        .into_iter()
        .filter_map(|it| it.manifest);
    add(
        "backups of the lasting collection alone",
        manifests.filter(|it| it.collections.len() == 1).count() as u64,
        10,
    );
    Ok(figures)
}

fn bytes_of(file: &Path) -> Result<u64> {
    Ok(fs::metadata(file)
        .with_context(|| file.display().to_string())?
        .len())
}

/// The figures that stay above those of the first half on both of the last two days.
fn grown(days: &[Figures]) -> Vec<String> {
    let (early, late) = (days.iter().take(days.len() / 2), days.iter().rev().take(2));
    let check = |(name, (_, slack)): (&String, &(u64, u64))| {
        let value = |day: &Figures| day.get(name).map_or(0, |it| it.0);
        let (before, after) = (
            early.clone().map(value).max()?,
            late.clone().map(value).min()?,
        );
        let all = Vec::from_iter(days.iter().map(value));
        (after > before + before / 10 + slack).then(|| format!("{name}: {all:?}"))
    };
    days.last()
        .into_iter()
        .flatten()
        .filter_map(check)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_growth_is_found_and_a_peak_is_not() {
        let week =
            |values: [u64; 7]| grown(&values.map(|it| Figures::from([("x".into(), (it, 2))])));
        assert_eq!(week([10, 12, 14, 16, 18, 20, 22]).len(), 1);
        assert_eq!(week([5, 10, 12, 12, 11, 12, 90]), [""; 0]);
    }
}
