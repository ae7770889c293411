//! The operator who restores a collection during a fault, under an application that writes to it through every task and
//! creates it after a 404. Each restore must end, and leave what its outcome says.

use std::collections::BTreeSet;
use std::ops::Range;

use futures::future::join_all;
use planner::records::backup::Requester;
use planner::records::backup::ids::BackupId;
use planner::records::{RestoreJob, RestoreJobState};
use planner::restore::request::RestoreRequest;
use tokio_util::sync::CancellationToken;

use super::clients::{Clients, pace};
use crate::direct::Direct;
use crate::histories::check::read_settled;
use crate::histories::wire::client::nodes;
use crate::scenarios::prelude::*;
use crate::scenarios::restore_beside::{ended, finished};
use crate::scenarios::restore_in_use::WEIGHT;
use crate::world::backups::made;
use crate::world::points::application::Application;
use crate::world::{backups, restores};

/// It has the prefix of restored collections, which the other checks skip.
const NAME: &str = "restored_in_use";
const IN_BACKUP: Range<u64> = 0..100;
const OUTCOME: &str = "a restore leaves what its outcome says";
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Deleted,
    KeepName,
    /// Like `KeepName`, and cancelled at a random moment.
    Cancelled,
}

pub(super) struct InUse<'c> {
    clients: &'c Clients<'c>,
    direct: Direct,
    backup: BackupId,
}

/// A restore that has been requested.
pub(super) struct Begun {
    kind: Kind,
    job: RestoreJob,
    application: Application,
}

impl<'c> InUse<'c> {
    /// Creates the collection, and the manual backup that every restore uses.
    pub(super) async fn new(clients: &'c Clients<'c>) -> Result<Self, Failure> {
        let (world, direct) = (clients.world, Direct::new()?);
        let host = world.leader()?.address.to_string();
        world.repairing.unpromised(NAME);
        direct.create(&host, NAME, WEIGHT, 1, 3).await?;
        direct
            .upsert(&host, NAME, IN_BACKUP, WEIGHT, "wait=true")
            .await?;
        let backup = made(world).await?.id;
        Ok(Self {
            clients,
            direct,
            backup,
        })
    }

    async fn ask(&self, replace: bool) -> Result<RestoreJob, Failure> {
        let request = RestoreRequest {
            requested_by: "rehearsal".into(),
            backup: Some(self.backup),
            collection: Some(NAME.into()),
            replace_existing: replace,
            keep_name: replace.then_some(true),
            ..RestoreRequest::default()
        };
        Ok(restores::ask(&*self.clients.world.leader()?, &request).await?)
    }

    /// Requests a restore just before every other fault, and waits until every task knows it.
    pub(super) async fn begin(&self) -> Result<Option<Begun>, Failure> {
        let world = self.clients.world;
        let kinds = [Kind::Deleted, Kind::KeepName, Kind::Cancelled];
        let Some(&kind) = kinds.get(world.draw(2 * kinds.len())) else {
            return Ok(None);
        };
        world.step(format!("Restoring {NAME}: {kind:?}"));
        if kind == Kind::Deleted {
            self.delete().await?;
        }
        let job = self.ask(kind != Kind::Deleted).await?;
        restores::until_known_everywhere(world, &job).await?;
        let application = Application::new(NAME)?;
        Ok(Some(Begun {
            kind,
            job,
            application,
        }))
    }

    /// Runs the application, and the operator who cancels, until `pause`.
    pub(super) async fn run(&self, begun: Option<&Begun>, pause: &CancellationToken) {
        let (world, Some(begun)) = (self.clients.world, begun) else {
            return;
        };
        let write = async {
            while pace(pause, timing::STILL / 2).await {
                let tasks = nodes(world);
                let writes = join_all(tasks.iter().map(|task| begun.application.write(task)));
                let _a_task_is_frozen = tokio::time::timeout(WRITE_TIMEOUT, writes).await;
            }
        };
        let cancel = async {
            let delay = Duration::from_millis(rand::random_range(0..4000));
            if begun.kind == Kind::Cancelled
                && pace(pause, delay).await
                && let Some(task) = nodes(world).pop()
                && let Some(Err(why)) = pause
                    .run_until_cancelled(restores::call_off(&task, "rehearsal"))
                    .await
            {
                world.step(format!("Not cancelled: {why:#}"));
            }
        };
        tokio::join!(write, cancel);
    }

    /// Checks the outcome, and leaves the collection in place for the next restore.
    pub(super) async fn check(&self, begun: Begun) -> Result<(), Failure> {
        let (
            world,
            Begun {
                kind,
                job,
                application,
            },
        ) = (self.clients.world, begun);
        let job = ended(world, &job).await?;
        world.step(format!("The restore of {NAME} has ended: {:?}", job.state));
        let wrong =
            |what: String| Failure::new(OUTCOME, format!("{kind:?}, {:?}: {what}", job.state));
        match &job.state {
            RestoreJobState::Finished => {}
            RestoreJobState::Failed(_) if kind == Kind::Cancelled => {}
            RestoreJobState::Failed(why)
                if why.contains("cannot back up") || why.contains("needs every node") => {}
            _ => return Err(wrong("it has failed".to_owned())),
        }
        let ids = self.ids().await?;
        let missing = &*application.acknowledged.borrow() - &ids;
        // An undo backup has the writes that the restore takes back.
        let undone = self.undo_points(&job)?;
        let allowed = match job.state == RestoreJobState::Finished {
            true => undone.unwrap_or(0).saturating_sub(IN_BACKUP.end),
            false => 0,
        };
        if missing.len() as u64 > allowed {
            return Err(wrong(format!(
                "writes are lost: {missing:?}; the undo backup has {undone:?} points"
            )));
        }
        let misses = application.misses.get();
        if misses > 0 || !ids.range(IN_BACKUP).copied().eq(IN_BACKUP) {
            return Err(wrong(format!("{misses} × 404, and the ids are {ids:?}")));
        }
        self.delete().await?;
        finished(world, &self.ask(false).await?).await
    }

    /// The ids of the collection, which is empty if it does not exist.
    async fn ids(&self) -> Result<BTreeSet<u64>, Failure> {
        let (world, client) = (self.clients.world, &self.clients.shared.client);
        let state = read_settled(world, client, &|name| name == NAME).await?;
        if state.replicas.is_empty() {
            return Ok(BTreeSet::new());
        }
        // An acknowledged write is on every replica.
        let replicas = state
            .replicas
            .iter()
            .map(|it| it.points.keys().copied().collect::<BTreeSet<_>>());
        Ok(replicas
            .reduce(|all, next| &all & &next)
            .unwrap_or_default())
    }

    fn undo_points(&self, job: &RestoreJob) -> Result<Option<u64>, Failure> {
        let is_undo =
            |by: &Requester| by.request_token.0.ends_with(&job.token.0) && by.is_restore();
        let all = backups::all(self.clients.world)?.into_iter();
        let manifests = all.filter_map(|it| it.manifest);
        Ok(manifests
            .filter(|it| it.requester.as_ref().is_some_and(is_undo))
            .filter_map(|it| it.collection_by_name_or_alias(NAME)?.points())
            .max())
    }

    async fn delete(&self) -> Result<(), Failure> {
        let host = self.clients.world.leader()?.address.to_string();
        self.direct
            .delete(&host, &format!("/collections/{NAME}"))
            .await?;
        Ok(())
    }
}
