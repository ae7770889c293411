//! Checks a manual restore under another name while clients keep writing.

use std::collections::BTreeMap;

use anyhow::Context;
use planner::records::{JOB_TOKEN_FIELD, RestoreJob, RestoreJobState};
use planner::restore::request::RestoreRequest;

use super::prelude::*;
use super::repairing::{COLLECTION, Points, begin, follower, setup_of_several};
use crate::observe::ask;
use crate::world::backups::{self, Backup};
use crate::world::restores;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "restore-beside",
    about: "a collection is restored next to the live one while clients write",
    cases: &[Case {
        name: "",
        tier: Tier::Gate,
        setup,
        run: |world| Box::pin(beside(world)),
    }],
};

/// The name of the restored collection.
const BESIDE: &str = "points-again";
/// The backup interval.
const EVERY: Duration = Duration::from_secs(6);
/// How long to wait for a backup. A scheduled one may be missed right after the controller changes.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for a restore. It includes placing the replicas, which the controller does one at a time.
const RESTORED: Duration = Duration::from_secs(90);

/// The warnings of a manual restore that succeeds. A client may delete a point while its shard is backed up, so that the
/// restored count differs from the recorded ones.
pub(super) const EVENTS: [&str; 3] = ["restore.done", "restore.waits", "restore.counts"];

fn setup(setup: &mut Setup) {
    setup_of_several(setup);
    setup.env = vec![
        (
            "ENTRYPOINT_BACKUP_INTERVAL",
            format!("{}s", EVERY.as_secs()),
        ),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", "120s".to_owned()),
    ];
    let events = [
        // On a busy machine, scheduled backups start late.
        "set.missed",
        // Syncing a large file can delay a small record write past the store timeout.
        "store.lost",
        "set.given_up",
        "set.part_failed",
        "set.not_taken",
        "set.not_lent",
    ];
    setup.allowed.events.extend(events);
    setup.allowed.events.extend(EVENTS);
}

/// A cluster under write load, one of its backups, and the writes acknowledged before that backup.
struct Begun {
    points: Points,
    then: BTreeMap<u64, u64>,
    backup: Backup,
}

async fn with_a_backup(world: &World) -> Result<Begun, Failure> {
    let points = begin(world).await?;
    let then = points.acknowledged();
    let backup = super::scheduled_backups::next(world).await?;
    points.more(world, 10).await?;
    Ok(Begun {
        points,
        then,
        backup,
    })
}

/// Requests a restore of the collection from this backup, through a follower.
pub(super) async fn asked(
    world: &World,
    backup: &Backup,
    more: RestoreRequest,
) -> Result<RestoreJob, Failure> {
    let through = follower(world)?;
    let name = more.new_name.clone().map(|name| name.0);
    let name = name.unwrap_or_else(|| format!("{COLLECTION}-{}", backup.id));
    world.watcher()?.unpromised(&name);
    let job = restores::ask(&through, &of(backup, more)).await?;
    world.step(format!(
        "backup {} is restored by {}",
        backup.id,
        through.name()
    ));
    Ok(job)
}

fn of(backup: &Backup, more: RestoreRequest) -> RestoreRequest {
    RestoreRequest {
        requested_by: "rehearsal".to_owned(),
        backup: Some(backup.id),
        collection: Some(COLLECTION.into()),
        ..more
    }
}

pub(super) fn under(name: &str) -> RestoreRequest {
    RestoreRequest {
        new_name: Some(name.into()),
        ..RestoreRequest::default()
    }
}

/// Reads the current state of the restore job from the leader's Qdrant.
async fn now(world: &World, job: &RestoreJob) -> Option<RestoreJob> {
    let leader = world.leader().ok()?;
    let there = restores::job(&leader).await.ok()??;
    (there.token == job.token).then_some(there)
}

/// Waits until the job has ended.
pub(super) async fn ended(world: &World, job: &RestoreJob) -> Result<RestoreJob, Failure> {
    let limit = std::time::Instant::now() + RESTORED;
    loop {
        let there = now(world, job).await;
        if let Some(over) = there.as_ref().filter(|there| there.has_ended()) {
            return Ok(over.clone());
        }
        if std::time::Instant::now() > limit {
            let detail = format!("{there:?}");
            return Err(Failure::late("a manual restore ends", detail));
        }
        world.check()?;
        tokio::time::sleep(timing::LOOK).await;
    }
}

pub(super) async fn finished(world: &World, job: &RestoreJob) -> Result<(), Failure> {
    let since = world.timeline.now();
    let over = ended(world, job).await?;
    match over.state {
        RestoreJobState::Finished => {
            let took = world.timeline.now() - since;
            world.step(format!("restored {took:.1} s after the request"));
            Ok(())
        }
        other => Err(Failure::new(
            "a manual restore succeeds",
            format!("{other:?}"),
        )),
    }
}

async fn beside(world: &World) -> Result<(), Failure> {
    let Begun {
        points,
        then,
        backup,
    } = with_a_backup(world).await?;
    refused(world, &backup).await?;
    let job = asked(world, &backup, under(BESIDE)).await?;
    points.more(world, 10).await?;
    finished(world, &job).await?;
    restored(world, &points, BESIDE, then).await?;
    // Backups continue and include both collections.
    let later = newer(world, &backup).await?;
    let names = later.manifest.iter().flat_map(|there| &there.collections);
    let names: Vec<_> = names.map(|there| there.name.0.as_str()).collect();
    if names != [COLLECTION, BESIDE] {
        return Err(Failure::new(
            "a later backup holds both",
            format!("{names:?}"),
        ));
    }
    untouched(world, points).await
}

/// A conflicting request is rejected and writes nothing.
async fn refused(world: &World, backup: &Backup) -> Result<(), Failure> {
    for (more, says) in [
        (RestoreRequest::default(), "already"),
        (
            RestoreRequest {
                switch_alias: true,
                ..RestoreRequest::default()
            },
            "--as",
        ),
        (under(COLLECTION), "already"),
    ] {
        let through = follower(world)?;
        let done = restores::ask(&through, &of(backup, more)).await;
        let words = match done {
            Ok(job) => {
                return Err(Failure::new(
                    "a conflicting request is rejected",
                    format!("{job:?}"),
                ));
            }
            Err(why) => format!("{why:#}"),
        };
        if !words.contains(says) {
            return Err(Failure::new("a rejection names the conflict", words));
        }
    }
    let leader = world.leader()?;
    match restores::job(&leader).await? {
        None => Ok(()),
        Some(job) => Err(Failure::new(
            "a rejected request records no job",
            format!("{job:?}"),
        )),
    }
}

/// Waits until a controller reports one of these restore steps, and returns the controller's task.
pub(super) async fn at_work(world: &World, steps: &[&str]) -> Result<Arc<Task>, Failure> {
    let at_work = || {
        let sample = world.observer.latest();
        let mut views = sample.running();
        let view = views.find(|view| {
            let status = view.status.as_ref();
            status.is_some_and(|status| steps.iter().any(|at| status.restore.contains(at)))
        })?;
        world.ecs.task(&view.id)
    };
    world.aim("a running restore", RESTORED, at_work).await
}

/// Checks that every replica of the restored collection has the writes acknowledged before the backup was planned, and
/// that the collection's metadata no longer marks it as being restored.
pub(super) async fn restored(
    world: &World,
    points: &Points,
    name: &str,
    then: BTreeMap<u64, u64>,
) -> Result<(), Failure> {
    let copied = points.copied(world, name, then)?;
    copied.audit(world).await?;
    let there = get(world, &format!("/collections/{name}")).await?;
    match there.to_string().contains(JOB_TOKEN_FIELD) {
        true => Err(Failure::new(
            "the restore mark is removed",
            there.to_string(),
        )),
        false => Ok(()),
    }
}

/// Checks that the live collection lost nothing and that no request to it was rejected.
async fn untouched(world: &World, points: Points) -> Result<(), Failure> {
    super::repairing::end_unnoticed(world, points).await
}

async fn newer(world: &World, backup: &Backup) -> Result<Backup, Failure> {
    let done = world.timeline.now();
    let begun = backups::all(world)?
        .last()
        .map_or(backup.id, |last| last.id);
    let newer = || {
        let all = backups::all(world).ok()?;
        let mut all = all.into_iter();
        all.rfind(|other| other.manifest.is_some() && !other.tombstone && other.id > begun)
    };
    let later = world.aim("a later backup", BACKUP_TIMEOUT, newer).await?;
    later
        .verify()
        .with_context(|| format!("backup {}", later.id))?;
    world.step(format!("backup {} after {done:.1} s", later.id));
    Ok(later)
}

pub(super) async fn get(world: &World, path: &str) -> Result<serde_json::Value, Failure> {
    let (client, leader) = (ask::client().context("build a client")?, world.leader()?);
    let host = leader.address.to_string();
    let there = ask::qdrant(&client, &host, path, &leader.api_key).await;
    there.ok_or_else(|| Failure::new("Qdrant answers", format!("not {path}")))
}
