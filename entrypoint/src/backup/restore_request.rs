//! A person's request for a restore, one record in Qdrant's key map: a job beside what is served, or
//! a decision while a new cluster waits for its restore.
//!
//! What speaks against it is said to who asks, at once, and nothing is written. The key map has no
//! compare-and-set: who asks reads its own record back, and is told when another one stands there.

mod on_record;
mod other_store;

use std::collections::BTreeSet;

use axum::http::StatusCode;
use planner::backup::catalog::KnownBackup;
use planner::backup::folder::RecordRead;
use planner::backup::restore::choose::unexplained_losses;
use planner::backup::restore::decision::{self, DecidedRestore, RestoreDecision};
use planner::backup::restore::deleted_collections;
use planner::backup::restore::everything;
use planner::backup::restore::job;
pub use planner::backup::restore::request::RestoreRequest as Ask;
use planner::backup::restore::request::{
    ExistingCollections, Refusal, job_collections, meant, named_backup, newest_backup, opens,
};
use planner::ids::{StoreId, TaskId, Token};
use planner::names::CollectionName;
use planner::observed::Observed;
use planner::records::backup::BackupManifest;
use planner::records::backup::ids::BackupId;
use planner::records::{self, FORMAT, RestoreJob, RestoreJobState, RestoreProgress};
use planner::release::{UNKNOWN, is_older};
use planner::time::Utc;
use qdrant_api::Client;
use serde::{Deserialize, Serialize};

pub(super) use self::on_record::{accepted, is_running, reading, unfinished};
use super::catalog::BackupCatalog;
use super::{BackupStore, RestoreSources, now};
use crate::config::{Config, RepairMode};
use crate::log::chain;
use crate::qdrant::metadata::{self, MetadataError};
use crate::qdrant::probe_commit;
use crate::runtime::pause;

/// Whose backups are ours is not known yet.
const UNNAMED: &str = "the store has not said yet which cluster this is";

/// What is longer is no name.
const LONGEST_NAME: usize = 200;

/// The body of `DELETE /v1/restores`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CallOff {
    /// Who.
    pub owner: String,
}

/// What was asked for, as it is on record, or would be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Taken {
    /// A restore beside what is served.
    Job(RestoreJob),
    /// A decision about what is restored, and what is not.
    Wish(RestoreDecision),
}

/// Where restores are: `GET /v1/restores`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The restore with which this generation began.
    pub everything: Option<RestoreProgress>,
    /// The last one by hand.
    pub job: Option<RestoreJob>,
}

/// Why it was not taken.
#[derive(Debug, thiserror::Error)]
pub enum NotTaken {
    /// What is asked for makes no sense.
    #[error("{0}")]
    Bad(String),
    /// It is not there.
    #[error("{0}")]
    NotFound(String),
    /// Something that is there is in the way.
    #[error("{0}")]
    InTheWay(String),
    /// It cannot be said now.
    #[error("{0}")]
    Unread(String),
    /// Qdrant did not list its collections or aliases.
    #[error("ask Qdrant")]
    Qdrant(#[from] Box<qdrant_api::Error>),
    /// A record was not read or written.
    #[error("access the cluster metadata")]
    Metadata(#[from] MetadataError),
}

impl NotTaken {
    /// As the control port says it.
    pub(crate) fn code(&self) -> StatusCode {
        match self {
            Self::Bad(_) => StatusCode::BAD_REQUEST,
            Self::NotFound(_) => StatusCode::NOT_FOUND,
            Self::InTheWay(_) => StatusCode::CONFLICT,
            Self::Unread(_) | Self::Qdrant(_) | Self::Metadata(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        }
    }
}

fn bad<T>(why: impl Into<String>) -> Result<T, NotTaken> {
    Err(NotTaken::Bad(why.into()))
}

fn in_the_way<T>(why: impl Into<String>) -> Result<T, NotTaken> {
    Err(NotTaken::InTheWay(why.into()))
}

impl From<Refusal> for NotTaken {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Bad(why) => Self::Bad(why),
            Refusal::NotFound(why) => Self::NotFound(why),
            Refusal::InTheWay(why) => Self::InTheWay(why),
            Refusal::Unread(why) => Self::Unread(why),
        }
    }
}

impl From<qdrant_api::Error> for NotTaken {
    fn from(error: qdrant_api::Error) -> Self {
        Self::Qdrant(Box::new(error))
    }
}

/// The cluster, as our own task knows it.
#[derive(Clone, Debug)]
pub struct Here {
    /// The store's own name.
    pub store: Option<StoreId>,
    /// The oldest Qdrant among the members.
    pub oldest_qdrant: Observed<String>,
    /// A member that cannot restore from another cluster's store.
    pub outdated_member: Option<TaskId>,
}

/// Takes what people ask for, for the control port.
#[derive(Clone)]
pub struct Restoring {
    qdrant: Client,
    backup_store: BackupStore,
    sources: RestoreSources,
    dry_run: bool,
    url_recovery: bool,
}

impl Restoring {
    /// One that asks our own Qdrant, for backups in `sources`.
    pub fn new(config: &Config, qdrant: Client, sources: RestoreSources) -> Self {
        Self {
            qdrant,
            backup_store: sources.own().clone(),
            sources,
            dry_run: config.heal == RepairMode::DryRun,
            url_recovery: config.qdrant.url_recovery,
        }
    }

    /// Puts it on record, unless it only asks what would be.
    ///
    /// # Errors
    /// Nothing would come of it, or something is in the way, or it is not known whether it was written.
    pub async fn take(&self, ask: Ask, here: Here) -> Result<Taken, NotTaken> {
        let by = owner(&ask.owner)?;
        ask.makes_sense()?;
        if self.dry_run && !ask.dry_run {
            return in_the_way("nothing is changed with dry-run (ENTRYPOINT_REPAIR)");
        }
        if let Some(pause) = pause::read(&self.qdrant).await? {
            let (owner, reason) = (pause.owner, pause.reason);
            return in_the_way(format!(
                "paused by {owner}: {reason}; `entrypoint resume` ends it"
            ));
        }
        let at = now().ok_or_else(|| NotTaken::Unread("the wall clock says no time".to_owned()))?;
        let everything = metadata::RESTORE.read(&self.qdrant).await?;
        if let Some(record) = everything.filter(|record| !record.finished) {
            return self.decide(&ask, record, &here, by, at).await;
        }
        if ask.accept_loss {
            return self.give_up_earlier(&ask, &here, by, at).await;
        }
        if !self.url_recovery {
            return in_the_way(
                "Qdrant may not fetch snapshots (QDRANT__SERVICE__ENABLE_SNAPSHOT_URL_RECOVERY is false): remove that from the task definition for the time of the restore",
            );
        }
        if let Some(job) = self.job().await?.filter(|job| !job.is_over()) {
            return in_the_way(format!(
                "a restore from backup {}, asked for by {} at {}, is not over: `entrypoint restore --call-off` ends it",
                job.backup, job.by, job.at
            ));
        }
        let there = self.existing().await?;
        let (manifest, source) = match &ask.from {
            Some(url) => self.manifest_in_other_store(url, &ask, &here).await?,
            None => (self.manifest(&ask, &here, &there).await?, None),
        };
        let job = RestoreJob {
            format: FORMAT,
            token: Token(uuid::Uuid::new_v4().simple().to_string()),
            by,
            at,
            backup: manifest.backup,
            source,
            pieces: job_collections(&ask, &manifest, &there)?,
            tries: 0,
            state: RestoreJobState::Running,
        };
        if !ask.dry_run {
            // The look at the store took its time.
            self.applied().await?;
            if let Some(other) = self.job().await?.filter(|job| !job.is_over()) {
                return in_the_way(format!("{} was quicker, at {}", other.by, other.at));
            }
            metadata::RESTORE_JOB.write(&self.qdrant, &job).await?;
            let now = self.job().await?;
            if let Some(other) = now.filter(|now| now.token != job.token) {
                return in_the_way(format!("{} was quicker, at {}", other.by, other.at));
            }
        }
        Ok(Taken::Job(job))
    }

    async fn existing(&self) -> Result<ExistingCollections, NotTaken> {
        let identities = self.qdrant.collection_identities().await?.into_iter();
        let aliases = self.qdrant.aliases().await?.into_iter();
        Ok(ExistingCollections {
            uuids: identities
                .map(|(name, it)| (CollectionName(name), it.uuid))
                .collect(),
            aliases: aliases
                .map(|it| {
                    (
                        CollectionName(it.alias_name),
                        CollectionName(it.collection_name),
                    )
                })
                .collect(),
        })
    }

    /// A decision about the restore of everything.
    async fn decide(
        &self,
        ask: &Ask,
        record: RestoreProgress,
        here: &Here,
        by: String,
        at: Utc,
    ) -> Result<Taken, NotTaken> {
        let beside = ask.collection.is_some() || ask.switch || ask.replace;
        let what = match (ask.backup, ask.accept_loss) {
            (Some(backup), false) if !beside => DecidedRestore::Use(backup),
            (None, true) => DecidedRestore::AcceptLoss,
            _ => {
                return in_the_way(
                    "everything is being restored: until that is finished only --backup ID alone, which is taken instead, and --accept-loss can be asked for",
                );
            }
        };
        let mut wish = RestoreDecision {
            format: FORMAT,
            generation: record.generation.clone(),
            by,
            at,
            what,
            lost: BTreeSet::new(),
        };
        let done = record.collections.iter();
        let done = done.filter(|(_, at)| matches!(at, records::CollectionProgress::Done { .. }));
        let mut kept: BTreeSet<_> = done.map(|(name, _)| name.clone()).collect();
        let there = self.backups(here).await;
        if let DecidedRestore::Use(backup) = what {
            if !matches!(self.backup_store.deletion(backup).await, Ok(None)) {
                return in_the_way(format!(
                    "backup {backup} is being deleted, or that is not known"
                ));
            }
            let manifest = self.read(backup).await?;
            if here.store.as_ref() != Some(&manifest.source.cluster) {
                return in_the_way(format!("backup {backup} is of another cluster"));
            }
            let oldest = here.oldest_qdrant.known().map(String::as_str);
            let made_by = &manifest.source.qdrant;
            if !ask.newer_qdrant && is_older(oldest, Some(made_by)) != Some(false) {
                let seen = there.as_ref().map_or(&[][..], BackupCatalog::seen);
                match seen
                    .iter()
                    .find(|seen| seen.id == backup)
                    .and_then(KnownBackup::contents)
                {
                    Some(contents) => opens(backup, contents, ask)?,
                    None => {
                        return in_the_way(format!(
                            "Qdrant {made_by} made backup {backup}, and whether the one that is here can restore it is \
                             not known: --newer-qdrant takes it all the same"
                        ));
                    }
                }
            }
            let begun = everything::begun(&record, &manifest)
                .collections
                .into_iter();
            let pending = begun.filter(|(_, at)| *at == records::CollectionProgress::Pending);
            kept = pending.map(|(name, _)| name).collect();
        }
        wish.lost = match there {
            Ok(there) => deleted_collections::lost(there.seen(), &kept),
            // A cluster whose store is gone must not wait for it: then it costs what is known to be missing.
            Err(NotTaken::Unread(why)) => {
                tracing::warn!("what a decision costs is told by the restore alone: {why}");
                let wanted = record.collections.keys();
                wanted
                    .filter(|name| !kept.contains(name))
                    .cloned()
                    .collect()
            }
            Err(why) => return Err(why),
        };
        if let decision::DecisionEffect::Refused(why) = decision::effect_of(&record, &wish) {
            return in_the_way(why);
        }
        self.decided(ask, wish).await
    }

    /// Puts the decision on record, unless it was only asked what it would be.
    async fn decided(&self, ask: &Ask, wish: RestoreDecision) -> Result<Taken, NotTaken> {
        if !ask.dry_run {
            metadata::RESTORE_DECISION
                .write(&self.qdrant, &wish)
                .await?;
        }
        Ok(Taken::Wish(wish))
    }

    /// A decision about what earlier lives of the cluster had, and nobody saw end: it is on record
    /// as ended with the next backup, and no backup that lacks it is passed over for that any more.
    async fn give_up_earlier(
        &self,
        ask: &Ask,
        here: &Here,
        by: String,
        at: Utc,
    ) -> Result<Taken, NotTaken> {
        self.applied().await?;
        let formed = metadata::CLUSTER_IDENTITY.read(&self.qdrant).await?;
        let formed = formed.ok_or_else(|| NotTaken::Unread("it is not formed yet".to_owned()))?;
        let lost = unexplained_losses(self.backups(here).await?.seen());
        if lost.is_empty() {
            return in_the_way(
                "nothing is lost that could be accepted: no restore of everything waits, and the newest backup lacks nothing",
            );
        }
        let wish = RestoreDecision {
            format: FORMAT,
            generation: formed.generation,
            by,
            at,
            what: DecidedRestore::AcceptLoss,
            lost,
        };
        self.decided(ask, wish).await
    }

    /// Calls the job off that is not over.
    ///
    /// # Errors
    /// There is none, or it is not known whether it was written.
    pub async fn call_off(&self, by: &str) -> Result<RestoreJob, NotTaken> {
        let by = owner(by)?;
        let none = || NotTaken::NotFound("no restore by hand is under way".to_owned());
        self.applied().await?;
        let job = self.job().await?.ok_or_else(none)?;
        let after = job::called_off(&job, &by).map_err(|_| none())?;
        metadata::RESTORE_JOB.write(&self.qdrant, &after).await?;
        let now = self.job().await?.filter(|now| now.token == after.token);
        match now {
            // Worked off already, or as it was written.
            Some(now) if now.is_over() || now.state == after.state => Ok(now),
            _ => in_the_way("the restorer wrote its own record just then: ask again"),
        }
    }

    /// What was committed is here: a task may lag, and what it reads then is of before.
    async fn applied(&self) -> Result<(), NotTaken> {
        let probed = probe_commit(&self.qdrant).await;
        probed.map_err(|error| NotTaken::Unread(chain(&error)))
    }

    /// How far they are.
    ///
    /// # Errors
    /// It could not be read.
    pub async fn progress(&self) -> Result<Progress, NotTaken> {
        Ok(Progress {
            everything: metadata::RESTORE.read(&self.qdrant).await?,
            job: self.job().await?,
        })
    }

    async fn job(&self) -> Result<Option<RestoreJob>, NotTaken> {
        match metadata::RESTORE_JOB.read(&self.qdrant).await {
            Err(invalid @ MetadataError::Invalid { .. }) => in_the_way(invalid.to_string()),
            read => Ok(read?),
        }
    }

    /// The manifest of the backup that is asked for, or of the newest that has what is wanted.
    async fn manifest(
        &self,
        ask: &Ask,
        here: &Here,
        existing: &ExistingCollections,
    ) -> Result<BackupManifest, NotTaken> {
        let mut there = self.backups(here).await?;
        if ask.newer_qdrant {
            there.take_newer();
        }
        let ask = &Ask {
            collection: self.name_in_backups(ask, &there, existing).await?,
            ..ask.clone()
        };
        let backup = match ask.backup {
            Some(backup) => named_backup(there.seen(), backup, ask)?,
            None => newest_backup(there.seen(), ask)?,
        };
        self.read(backup).await
    }

    /// What the wanted collection is called in the backup that is named, or in the newest one that knows its name. The
    /// name of a restored collection is an alias, so later backups list it under another one.
    async fn name_in_backups(
        &self,
        ask: &Ask,
        backups: &BackupCatalog,
        existing: &ExistingCollections,
    ) -> Result<Option<CollectionName>, NotTaken> {
        let Some(name) = &ask.collection else {
            return Ok(None);
        };
        let made = backups
            .seen()
            .iter()
            .rev()
            .filter(|seen| seen.contents().is_some());
        let made: Vec<_> = made
            .map(|seen| seen.id)
            .filter(|id| ask.backup.is_none_or(|named| named == *id))
            .collect();
        for backup in made {
            if let Some(entry) = meant(name, &self.read(backup).await?, existing) {
                return Ok(Some(entry.name.clone()));
            }
        }
        Ok(Some(name.clone()))
    }

    /// All backups, as the store has them now.
    async fn backups(&self, here: &Here) -> Result<BackupCatalog, NotTaken> {
        let unnamed = || NotTaken::Unread(UNNAMED.to_owned());
        let ours = here.store.as_ref().ok_or_else(unnamed)?;
        let running = here.oldest_qdrant.known().map_or(UNKNOWN, String::as_str);
        let there = BackupCatalog::read(&self.backup_store, ours, running).await;
        there.map_err(|error| NotTaken::Unread(format!("{error:#}")))
    }

    async fn read(&self, backup: BackupId) -> Result<BackupManifest, NotTaken> {
        match self.backup_store.manifest(backup).await {
            RecordRead::Good(manifest) => Ok(manifest),
            RecordRead::Absent => Err(NotTaken::NotFound(format!(
                "there is no backup {backup}, or it has no manifest"
            ))),
            RecordRead::Refused(why) => in_the_way(why.to_string()),
            RecordRead::Unread(why) => Err(NotTaken::Unread(why)),
        }
    }
}

fn owner(name: &str) -> Result<String, NotTaken> {
    match name.trim() {
        "" => bad("a restore by hand needs an owner"),
        name if name.len() > LONGEST_NAME => bad("the owner of a restore has 200 letters at most"),
        name => Ok(name.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_needs_an_owner_with_a_name() {
        for name in [" ", &"x".repeat(201)] {
            assert_eq!(owner(name).unwrap_err().code(), StatusCode::BAD_REQUEST);
        }
    }

    #[test]
    fn each_refusal_keeps_its_status_code_and_its_reason() {
        let why = || "the reason".to_owned();
        for (refusal, code) in [
            (Refusal::Bad(why()), StatusCode::BAD_REQUEST),
            (Refusal::NotFound(why()), StatusCode::NOT_FOUND),
            (Refusal::InTheWay(why()), StatusCode::CONFLICT),
            (Refusal::Unread(why()), StatusCode::SERVICE_UNAVAILABLE),
        ] {
            let error = NotTaken::from(refusal.clone());
            assert_eq!(
                (error.code(), error.to_string()),
                (code, why()),
                "{refusal:?}"
            );
        }
    }
}
