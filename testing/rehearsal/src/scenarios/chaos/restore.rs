//! Restores a collection from the newest backup under another name, and compares it with the writes
//! that were acknowledged before that backup began.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context;
use planner::records::backup::ids::BackupId;
use planner::restore::request::RestoreRequest;
use reqwest::Method;

use super::clients::{Clients, collection, permanent};
use crate::histories::check::content::BadPoint;
use crate::histories::check::{bad_points, read_settled};
use crate::histories::wire::client;
use crate::scenarios::restore_beside::finished;
use crate::verdict::Failure;
use crate::world::points::rest::Target;
use crate::world::{World, backups, restores};
use crate::{lock, timing};

pub(super) const RESTORES: &str = "the newest backup restores";
const CONTINUE: &str = "backups continue";
pub(super) const PREFIX: &str = "restored_";
/// The backup interval, passed to the tasks as `ENTRYPOINT_BACKUP_INTERVAL`.
pub(super) const INTERVAL: Duration = Duration::from_secs(30);
/// A fault may cause some backups to be missed. If the newest is older than this, the check waits for the next one.
const MAX_AGE: Duration = Duration::from_secs(90);

/// The backups that were already restored. A restore takes longer than most faults, so each backup is restored only
/// once, alternating between the two permanent collections.
#[derive(Default)]
pub(super) struct Restores {
    restored: Mutex<Vec<BackupId>>,
}

impl Restores {
    /// Restores a collection from the newest backup, and returns the violations found in it.
    pub(super) async fn check(&self, clients: &Clients<'_>) -> Vec<Failure> {
        let [points, tenant] = permanent();
        let target = match lock(&self.restored).len().is_multiple_of(2) {
            true => points,
            false => tenant,
        };
        match newest(clients.world, &target.collection).await {
            Ok(backup) if lock(&self.restored).contains(&backup) => Vec::new(),
            Ok(backup) => {
                lock(&self.restored).push(backup);
                check(clients, &target, backup).await
            }
            Err(failure) => vec![failure],
        }
    }
}

async fn check(clients: &Clients<'_>, target: &Target, backup: BackupId) -> Vec<Failure> {
    let world = clients.world;
    let name = clients.new_name(PREFIX);
    world.repairing.unpromised(&name);
    let compared = restore_and_compare(clients, target, backup, &name).await;
    let mut failures = compared.unwrap_or_else(|failure| vec![failure]);
    failures.extend(delete(clients, &name).await.err());
    let explained =
        |failure| Failure::new(RESTORES, format!("backup {backup} as {name}: {failure}"));
    failures.into_iter().map(explained).collect()
}

/// The newest backup in which the collection is complete.
async fn newest(world: &World, collection: &str) -> Result<BackupId, Failure> {
    let deadline = Instant::now() + world.patience(timing::REPAIRED);
    loop {
        let all = backups::all(world)?;
        let complete = all.iter().rfind(|backup| {
            let mut collections = backup
                .manifest
                .iter()
                .flat_map(|manifest| &manifest.collections);
            !backup.tombstone
                && collections.any(|entry| entry.name.0 == collection && entry.has_all_shards)
        });
        match complete.map(|backup| backup.id) {
            Some(id) if age(id) <= MAX_AGE => return Ok(id),
            id if Instant::now() > deadline => {
                let id = id.map_or("none".into(), |id| format!("{id}, {:.0?} old", age(id)));
                let detail = format!("the newest complete backup of {collection} is {id}");
                return Err(Failure::new(CONTINUE, detail));
            }
            _ => tokio::time::sleep(timing::STILL).await,
        }
    }
}

/// The time since the backup was scheduled to start, according to its id. It cannot have started earlier.
fn age(backup: BackupId) -> Duration {
    let scheduled = SystemTime::UNIX_EPOCH + Duration::from_secs(backup.time().unix_seconds());
    scheduled.elapsed().unwrap_or_default()
}

async fn restore_and_compare(
    clients: &Clients<'_>,
    target: &Target,
    backup: BackupId,
    name: &str,
) -> Result<Vec<Failure>, Failure> {
    let world = clients.world;
    let began = world.timeline.now() - age(backup).as_secs_f64();
    let ask = RestoreRequest {
        requested_by: "rehearsal".into(),
        backup: Some(backup),
        collection: Some(target.collection.as_str().into()),
        new_name: Some(name.into()),
        ..RestoreRequest::default()
    };
    let job = restores::ask(&*world.leader()?, &ask).await?;
    if let Err(mut failure) = finished(world, &job).await {
        // Cancel the job: a stuck restore would block the restores that follow later faults.
        if let Err(error) = restores::call_off(&*world.leader()?, &ask.requested_by).await {
            failure.detail += &format!("; not cancelled: {error:#}");
        }
        return Err(failure);
    }
    let state = read_settled(world, &clients.shared.client, &|other| other == name).await?;
    let restored = Target {
        collection: name.into(),
        key: target.key.clone(),
    };
    let replicas = state.replicas_of(&restored);
    if replicas.is_empty() {
        return Err(Failure::new("it has no replica", restored.to_string()));
    }
    let history = Arc::new(lock(&clients.shared.history).clone());
    let vectors = collection(1).vectors;
    let bad = bad_points(&replicas, (&history, Some(began)), target, &vectors).await;
    let failure = |point: &BadPoint| {
        let mut failure = point.failure();
        failure.detail += &format!("\n  the backup was scheduled at {began:.3}");
        failure
    };
    Ok(bad.iter().map(failure).collect())
}

async fn delete(clients: &Clients<'_>, name: &str) -> Result<(), Failure> {
    let leader = clients.world.leader()?;
    let request =
        clients
            .shared
            .client
            .request(&leader, Method::DELETE, &format!("/collections/{name}"));
    client::result(request)
        .await
        .context("delete the restored collection")?;
    Ok(())
}
