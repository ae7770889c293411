//! The steps of a manual restore that give the restored collections their names: they delete the replaced collections,
//! and assign the aliases.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::names::CollectionName;
use planner::records::{
    JOB_TOKEN_FIELD, JobCollection, NameTakeover, RestoreJob, RestoreJobState, RestorePhase,
};
use planner::restore::wait_reason::WaitReason;
use planner::restore::{job, protection};
use qdrant_api::{Alias, AliasChange};

use super::APPLY_SECS;
use super::collection::has_job_token;
use super::context::RestoreContext;
use super::driver::Restore;
use super::job::{Deletion, mark};
use super::outcome::{StepError, StepResult, qdrant_error, transient};
use crate::events;

/// How long a restore that keeps names waits for a peer. One that has died is confirmed dead sooner.
const PEER_TIMEOUT: Duration = Duration::from_secs(60);

/// Why the aliases are not assigned.
enum NamingError {
    Step(StepError),
    /// A client has changed the collections, so that no retry can succeed.
    Permanent(String),
}

impl From<StepError> for NamingError {
    fn from(error: StepError) -> Self {
        Self::Step(error)
    }
}

impl RestoreContext {
    /// Each alias, with its collection.
    pub(super) async fn aliases(&self) -> StepResult<BTreeMap<CollectionName, CollectionName>> {
        let aliases = self.client.aliases().await;
        let aliases = aliases.map_err(|error| transient(&error))?.into_iter();
        let named = |it: Alias| {
            (
                CollectionName(it.alias_name),
                CollectionName(it.collection_name),
            )
        };
        Ok(aliases.map(named).collect())
    }

    /// The names of all collections and aliases.
    pub(super) async fn names_in_use(&self) -> StepResult<BTreeSet<CollectionName>> {
        let collections = self.client.collections().await;
        let collections = collections.map_err(|error| transient(&error))?;
        let collections = collections.into_iter().map(CollectionName);
        Ok(collections
            .chain(self.aliases().await?.into_keys())
            .collect())
    }
}

impl Restore<'_, RestoreJob> {
    /// Waits until every peer responds or is dead. Returns the reason once that has taken too long.
    pub(super) async fn unresponsive_peer(&self) -> StepResult<Option<String>> {
        let view = self
            .context
            .read_cluster(&self.store_and_generation)
            .await?;
        match protection::check_peers_respond(&view) {
            Ok(()) => Ok(None),
            Err(why) if self.stalled_for > PEER_TIMEOUT => Ok(Some(why.into())),
            Err(why) => Err(why.into()),
        }
    }

    /// Deletes the collection that gives up its name for `name`. A previous step may already have deleted it.
    pub(super) async fn delete_for_its_name(&self, name: &CollectionName) -> StepResult<Deletion> {
        let Some(old) = self.record.gives_up_its_name_for(name) else {
            return Ok(Deletion::Gone);
        };
        let identity = self.identity(old).await?;
        let Some(identity) = identity.filter(|it| !has_job_token(it, Some(&self.record.token)))
        else {
            return Ok(Deletion::Gone);
        };
        let uuid = identity.uuid.unwrap_or_default();
        if let Err(why) = protection::may_delete_for_its_name(&self.record, name, &uuid) {
            let why = format!("refusing to delete collection {old}: {why}");
            return Ok(Deletion::Foreign(why));
        }
        if let Some(why) = self.unresponsive_peer().await? {
            return Ok(Deletion::Foreign(why));
        }
        self.drop_collection(old).await?;
        tracing::warn!(
            event = events::RESTORE_REPLACED,
            "Deleted collection {old}, to restore it under its own name{}",
            self.way_back()
        );
        Ok(Deletion::Gone)
    }

    /// Assigns the aliases and ends the job.
    pub(super) async fn assign_aliases(&self) -> StepResult<()> {
        let state = match self.name_collections().await {
            Ok(()) => match self.record.phase() {
                RestorePhase::RestoringUndoBackup(why) => {
                    return self.end_undone(why.message()).await;
                }
                _ => RestoreJobState::Finished,
            },
            Err(NamingError::Step(error)) => return Err(error),
            Err(NamingError::Permanent(why)) => {
                RestoreJobState::Failed(format!("{why}; the restored collections are kept"))
            }
        };
        let ended = job::with_job_state(&self.record, state);
        if ended.state == RestoreJobState::Finished {
            self.context.upload_queue().store_end(&ended).await?;
        }
        self.write_record(&ended).await?;
        self.report_failure(&ended);
        match ended.state {
            RestoreJobState::Failed(why) => {
                tracing::warn!(
                    event = events::RESTORE_FAILED,
                    by = self.record.requested_by,
                    "The manual restore failed: {why}"
                );
            }
            _ => tracing::warn!(
                event = events::RESTORE_DONE,
                by = self.record.requested_by,
                "Restored {} collections from backup {}{}",
                self.record.collections.len(),
                self.record.backup,
                self.record.source_store_message_suffix()
            ),
        }
        Ok(())
    }

    /// Removes the job's token from the restored collections and assigns their aliases; both steps are idempotent. The
    /// token is removed first, so that no controller can delete the collections afterward, even if a stale controller
    /// overwrites the restore record.
    async fn name_collections(&self) -> Result<(), NamingError> {
        if let Some(name) = self.lost().await?.first() {
            let uuids = self.context.collection_uuids().await?;
            if let Some(name) = job::deleted_by_client(&self.record, &uuids) {
                let why = format!("a client has deleted the restored collection {name}");
                return Err(NamingError::Permanent(why));
            }
            let why = WaitReason::IncompleteBeforeSwitch(name.clone());
            return Err(StepError::Transient(why).into());
        }
        for name in self.record.collections.keys() {
            self.ensure_same_term_and_record().await?;
            let client = &self.context.client;
            let unmarked = client.unmark_collection(&name.0, JOB_TOKEN_FIELD, APPLY_SECS);
            unmarked.await.map_err(|error| qdrant_error(name, &error))?;
        }
        for (name, target) in &self.record.collections {
            self.alias(name, target).await?;
        }
        Ok(())
    }

    /// Creates the aliases of a restored collection.
    async fn alias(
        &self,
        name: &CollectionName,
        target: &JobCollection,
    ) -> Result<(), NamingError> {
        let old = target.existing_name();
        match target.name_takeover {
            NameTakeover::SwitchAlias => self.move_aliases(old, name).await?,
            NameTakeover::ReplaceExisting { .. } if !self.record.keeps_names => {
                self.replace(name, old).await?;
                self.take_name(old, name).await?;
            }
            NameTakeover::NoTakeover | NameTakeover::ReplaceExisting { .. } => {
                self.create_unused_aliases(target.aliases.clone(), name)
                    .await?;
            }
            NameTakeover::AliasUnusedOriginalName => {
                // Create this alias first, so that the original name works even if the store is unreachable.
                self.take_name(old, name).await?;
                // Another cluster's aliases are not restored, so do not read its backup, which may be gone by now.
                if self.record.source_store.is_none() {
                    let former = self.former_aliases(&target.name_in_backup).await?;
                    self.create_unused_aliases(former, name).await?;
                }
            }
        }
        Ok(())
    }

    /// Deletes `old`, which the restored collection replaces. A previous controller may already have deleted it.
    async fn replace(
        &self,
        name: &CollectionName,
        old: &CollectionName,
    ) -> Result<(), NamingError> {
        if !self.may_replace(name, old).await? {
            return Ok(());
        }
        if self.lost().await?.contains(name) {
            let why = WaitReason::IncompleteBeforeDeletion {
                old: old.clone(),
                new: name.clone(),
            };
            return Err(StepError::Transient(why).into());
        }
        // Move the aliases first, because Qdrant deletes them with the collection.
        self.move_aliases(old, name).await?;
        // Check again, because a client may have recreated the collection meanwhile.
        if self.may_replace(name, old).await? {
            self.drop_collection(old).await?;
            tracing::warn!(
                event = events::RESTORE_REPLACED,
                "Replaced collection {old} with {name}{}",
                self.way_back()
            );
        }
        Ok(())
    }

    /// Whether `old` still exists. Fails if it exists and must not be replaced.
    async fn may_replace(
        &self,
        name: &CollectionName,
        old: &CollectionName,
    ) -> Result<bool, NamingError> {
        let Some(identity) = self.identity(old).await? else {
            return Ok(false);
        };
        let uuid = identity.uuid.clone().unwrap_or_default();
        let may =
            job::may_replace_collection(&self.record, name, old, &uuid, mark(&identity).as_ref());
        may.map(|()| true).map_err(|why| {
            NamingError::Permanent(format!(
                "cannot replace collection {old} with {name}: {why}"
            ))
        })
    }

    /// Makes `alias`, which was the name of a collection, an alias of `to`.
    async fn take_name(
        &self,
        alias: &CollectionName,
        to: &CollectionName,
    ) -> Result<(), NamingError> {
        let created = self.create_aliases([alias.clone()].into(), to).await;
        if created.is_err() && self.identity(alias).await?.is_some() {
            return Err(NamingError::Permanent(format!(
                "a client has created the collection {alias}: delete it, and make that name an alias of {to}"
            )));
        }
        Ok(created?)
    }

    /// Atomically moves all aliases of one collection to another.
    async fn move_aliases(&self, from: &CollectionName, to: &CollectionName) -> StepResult<()> {
        let mut aliases = self.context.aliases().await?;
        aliases.retain(|_, target| *target == *from);
        self.create_aliases(aliases.into_keys().collect(), to).await
    }

    /// The collection's aliases in the backup.
    async fn former_aliases(&self, from: &CollectionName) -> StepResult<BTreeSet<CollectionName>> {
        let manifest = self.context.manifest(self.record.backup).await?;
        let all = manifest.collections.into_iter();
        let entry = all.filter(|entry| entry.name == *from);
        let described = entry.filter_map(|entry| entry.description);
        let aliases = described.flat_map(|description| description.aliases);
        Ok(aliases.map(CollectionName).collect())
    }

    async fn create_unused_aliases(
        &self,
        mut aliases: BTreeSet<CollectionName>,
        to: &CollectionName,
    ) -> StepResult<()> {
        if !aliases.is_empty() {
            let in_use = self.context.names_in_use().await?;
            aliases.retain(|alias| !in_use.contains(alias));
        }
        self.create_aliases(aliases, to).await
    }

    async fn create_aliases(
        &self,
        aliases: BTreeSet<CollectionName>,
        to: &CollectionName,
    ) -> StepResult<()> {
        if aliases.is_empty() {
            return Ok(());
        }
        self.ensure_same_term_and_record().await?;
        let change = |alias: CollectionName| {
            AliasChange::Create(Alias {
                alias_name: alias.0,
                collection_name: to.0.clone(),
            })
        };
        let changes: Vec<_> = aliases.into_iter().map(change).collect();
        let result = self.context.client.set_aliases(&changes, APPLY_SECS).await;
        result.map_err(|error| qdrant_error(to, &error))
    }
}
