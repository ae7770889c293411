//! Generated histories of requests on a real Qdrant, compared with a model. `--seed` determines the steps, but not how
//! they meet optimizations and faults.

mod disturbances;
mod endings;
mod held;
mod older_file;
mod partition;
mod player;
mod put_back;
mod reader;
mod recoveries;

use std::path::{Path, PathBuf};

use anyhow::Context;
use planner::alarms::AlarmName;

use self::player::{Player, Stop};
use super::prelude::*;
use crate::histories::generate::{Generator, Scope};
use crate::histories::routes;
use crate::histories::shrink::shrink;
use crate::histories::step::{self, Step};

/// The number of requests in one history.
const REQUESTS: usize = 1000;
/// How long a failing history is shrunk, unless `--for` is given.
const SHRINKING: Duration = Duration::from_secs(120);
const BACKUP_INTERVAL: &str = "ENTRYPOINT_BACKUP_INTERVAL";
/// The shrunk histories that have found a fault.
const REGRESSIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/histories");

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "histories",
    about: "generated requests of every kind during optimizations, backups, transfers and crashes; every replica compared with a model",
    cases: &[
        case!("one", |one| setup(one, 1), generated, Scope::Everything),
        case!(
            "three",
            |three| setup(three, 3),
            generated,
            Scope::Everything
        ),
        // A node lacks some shards, and a dropped replica may come back on another.
        case!("four", |four| setup(four, 4), generated, Scope::Everything),
        case!(
            "recoveries-one",
            |one| with_recoveries(one, 1),
            generated,
            Scope::Recoveries
        ),
        case!(
            "recoveries-three",
            |three| with_recoveries(three, 3),
            generated,
            Scope::Recoveries
        ),
        case!(
            "recoveries-four",
            |four| with_recoveries(four, 4),
            generated,
            Scope::Recoveries
        ),
        case!(
            "recoveries-backups-off",
            with_backups_off,
            generated,
            Scope::Recoveries
        ),
        case!("rolling-update", rolling_six, reads_during_an_update),
        case!("regressions-one", |one| setup(one, 1), regressions),
        case!("regressions-three", |three| setup(three, 3), regressions),
    ],
};

fn setup(setup: &mut Setup, size: usize) {
    setup.size = size;
    setup.real = true;
    // A crash of Qdrant is shrunk like any other failure.
    setup.collects_violations = true;
    // Every step has its own deadline.
    setup.longest = Duration::from_secs(24 * 3600);
    setup.env = vec![
        // The steps request the backups.
        (BACKUP_INTERVAL, "24h".into()),
        ("ENTRYPOINT_BACKUP_VERIFY", "off".into()),
        // The comparison would repair differences before a check finds them.
        ("ENTRYPOINT_DIVERGENCE_INTERVAL", "24h".into()),
    ];
    // A backup waits for stalled streams.
    setup.usual_stop_timeout();
    setup.without_write_log();
    setup.allowed.events = vec![
        // The steps kill Qdrant.
        "qdrant.exited",
        // Crashes, transfers and changes to the schema interrupt backups.
        "set.given_up",
        "set.incomplete",
        "set.part_failed",
        "set.not_taken",
        "set.not_lent",
        // A collection can be deleted while the controller adds a replica.
        "heal.failed",
    ];
    setup.allowed.events.extend(super::uploads::EVENTS);
    setup.allowed.alarms = vec![AlarmName::QdrantRestarts];
    // The steps can interrupt two backups in a row, and kill Qdrant five times in quick succession.
    setup.allowed.alarm_causes = vec![
        "incomplete in two consecutive backups",
        "crash loop: terminated by SIGKILL",
    ];
}

fn with_recoveries(recovering: &mut Setup, size: usize) {
    setup(recovering, size);
    recovering.env.retain(|(name, _)| {
        !["ENTRYPOINT_WRITE_LOG_KEEP", "ENTRYPOINT_STOP_TIMEOUT"].contains(name)
    });
    recovering.env.push(("ENTRYPOINT_RESTORE", "auto".into()));
    recovering.env.extend(
        timing::REPAIR
            .iter()
            .map(|(name, value)| (*name, (*value).into())),
    );
    recovering.breakable_store = true;
    super::losses::allow_any_loss(recovering);
    if size > 1 {
        super::quorum_loss::allow_return(recovering);
    }
    recovering.allowed.alarms.push(AlarmName::NoTaskWanted);
    recovering.allowed.events.extend([
        // The tasks stop during transfers and snapshot streams, and the log covers what the final backup lacks.
        "set.last_failed",
        "set.last_absent",
        "set.last_tight",
        "handover.short",
        // ECS refuses the protection of a task that it is stopping.
        "protection.refused",
        "protection.lost",
        // A single task that starts again with its disk begins a new generation.
        "requorum.claimed",
        "requorum.formed",
        "requorum.resumed",
        // It is stopped again before that generation is formed.
        "generation.ended_unsaid",
        // The tasks end during backups, and the checks compare what is reported as lost.
        "restore.skipped",
        // Retention can delete a base between a request and its fold. Any other failed restore fails its step.
        "restore.undone",
        // Clients delete points during backups.
        "restore.counts",
        // The store hangs, fills up and lacks objects.
        "store.lost",
        "store.unchecked",
        "log.waits",
        "set.kept",
    ]);
    // One task lacks the store for longer.
    recovering.allowed.alarms.push(AlarmName::StoreFails);
}

/// The store holds only the backups and uploads that the steps request.
fn with_backups_off(off: &mut Setup) {
    with_recoveries(off, 1);
    off.env.retain(|(name, _)| *name != BACKUP_INTERVAL);
    off.env.push((BACKUP_INTERVAL, "off".into()));
}

fn rolling_six(six: &mut Setup) {
    super::rolling::setup(six, 100, 117);
    (six.size, six.real, six.patch) = (6, true, Some("whole-reads"));
}

/// Every read that the cluster has answered before is answered the same while all its tasks are replaced.
async fn reads_during_an_update(world: &World) -> Result<(), Failure> {
    let mut player = begin(world).await?;
    let mut generator = Generator::new(world.seed, "", Scope::Requests);
    let requests = Vec::from_iter(generator.by_ref().take(REQUESTS / 3));
    if let Some(stop) = player.play(&requests).await? {
        return Err(stop.failure);
    }
    let begun = world.rolls("a new revision")?;
    world.ecs.deploy(Default::default());
    let reads = async {
        loop {
            match generator.read() {
                Some(read) => player.step(&read).await?,
                None => tokio::task::yield_now().await,
            }
        }
    };
    tokio::select! {
        rolled = world.rolled(begun, world.size()) => rolled?,
        failed = reads => return failed,
    }
    world.step(player.tally.to_string());
    match player.tally.reads {
        0 => Err(Failure::missed("a read during the update")),
        _ => player.step(&Step::Check).await,
    }
}

async fn make_first_backup(player: &mut Player<'_>) -> Result<(), Failure> {
    let world = player.application.world;
    let creation = Vec::from_iter(Generator::new(0, "", Scope::Requests).take(1));
    match player.play(&creation).await? {
        Some(stop) => Err(stop.failure),
        None => crate::world::backups::made(world).await.map(drop),
    }
}

async fn begin(world: &World) -> Result<Player<'_>, Failure> {
    form(world).await?;
    world.observer.sample_every(timing::STILL / 2);
    Ok(Player::new(world)?)
}

/// Plays `--times` histories.
async fn generated(world: &World, scope: Scope) -> Result<(), Failure> {
    let mut player = begin(world).await?;
    let leader = world.leader()?;
    routes::check_grpc(player.application.client.grpc_types(&leader).await?)?;
    // With an even seed, the first recoveries may have only the write log.
    if scope == Scope::Recoveries && held::has_write_log(world) && !world.seed.is_multiple_of(2) {
        make_first_backup(&mut player).await?;
    }
    for number in 0..world.times.unwrap_or(1) as u64 {
        let mut requests = 0;
        let steps = Generator::new(world.seed << 16 | number, "", scope);
        let steps = steps.take_while(|step| {
            requests += usize::from(matches!(step, Step::Send(..)));
            requests <= REQUESTS
        });
        let mut steps: Vec<_> = steps.collect();
        let stop = player.play(&steps).await?;
        world.step(player.tally.to_string());
        if let Some(Stop {
            played,
            mut failure,
        }) = stop
        {
            world.step(format!(
                "Step {played} of history {number} failed: {failure}"
            ));
            failure.detail += &format!("\n  after {} requests", player.tally.requests);
            steps.truncate(played);
            let file = save_shrunk(&mut player, steps, &failure).await?;
            failure.detail += &format!("; the steps are in {}", file.display());
            return Err(failure);
        }
    }
    Ok(())
}

async fn save_shrunk(
    player: &mut Player<'_>,
    steps: Vec<Step>,
    failure: &Failure,
) -> Result<PathBuf, Failure> {
    let world = player.application.world;
    // A cluster that no longer works ends the shrinking, but must not hide the failure.
    let fails = async |steps: &[Step]| {
        let stop = player.play(steps).await?;
        let same = stop.filter(|stop| stop.failure.invariant == failure.invariant);
        // One invariant can break for two reasons, so a reader must be able to compare.
        if let Some(Stop { played, failure }) = &same {
            world.step(format!("{played} steps fail too: {failure}"));
        }
        Ok::<_, Failure>(same.map(|stop| stop.played))
    };
    let shrunk = shrink(steps.clone(), world.lasting.unwrap_or(SHRINKING), fails).await;
    let steps = shrunk.unwrap_or_else(|failure| {
        world.step(format!("The history cannot be shrunk: {failure}"));
        steps
    });
    world.step(format!("Shrunk to {} steps", steps.len()));
    let name = format!("history-{}-on-{}.jsonl", world.seed, world.size());
    let file = std::env::temp_dir().join(name);
    let text = format!("# {}\n{}", failure.invariant, step::format(&steps)?);
    std::fs::write(&file, text).context("save the history")?;
    Ok(file)
}

/// Plays each saved history, or those whose name contains `--fault`, `--times` times.
async fn regressions(world: &World) -> Result<(), Failure> {
    let mut player = begin(world).await?;
    let filter = world.fault_filter.as_deref().unwrap_or_default();
    let (mut saved, mut failures) = (saved()?, Vec::new());
    saved.retain(|(name, _)| name.contains(filter));
    if saved.is_empty() {
        return Err(anyhow::anyhow!("no saved history has `{filter}` in its name").into());
    }
    for (name, steps) in saved {
        for _ in 0..world.times.unwrap_or(1) {
            if let Some(Stop { played, failure }) = player.play(&steps).await? {
                failures.push(format!("\n{name}, step {played}: {failure}"));
                break;
            }
        }
    }
    world.step(player.tally.to_string());
    match failures.is_empty() {
        true => Ok(()),
        false => Err(Failure::new("no fault comes back", failures.concat())),
    }
}

fn saved() -> anyhow::Result<Vec<(String, Vec<Step>)>> {
    let read = |file: &Path| step::parse(&std::fs::read_to_string(file)?);
    let mut saved = Vec::new();
    for entry in std::fs::read_dir(REGRESSIONS).context("list the saved histories")? {
        let entry = entry.context("list the saved histories")?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let steps = read(&entry.path()).with_context(|| format!("read {name}"))?;
        saved.push((name, steps));
    }
    saved.sort_by(|left, right| left.0.cmp(&right.0));
    Ok(saved)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_saved_histories_are_readable() {
        assert_ne!(super::saved().unwrap(), []);
    }
}
