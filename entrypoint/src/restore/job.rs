//! Runs a manual restore while the cluster serves its other collections.
//! `planner::backup::restore::job` decides each step.

use std::collections::BTreeMap;

use planner::backup::restore::job::{self, JobStep};
use planner::ids::Token;
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::records::{
    JOB_TOKEN_FIELD, JobCollection, JobCollectionState, NameTakeover, RestoreJob, RestoreJobState,
};
use qdrant_api::{Alias, AliasChange, CollectionIdentity};

use super::APPLY_SECS;
use super::batch::CollectionToRestore;
use super::context::BackupLookup;
use super::driver::{Restore, RestoreRecord};
use super::outcome::{StepError, StepResult, qdrant_error, transient};
use crate::events;

impl RestoreRecord for RestoreJob {
    async fn next(restore: &Restore<'_, Self>) -> StepResult<()> {
        match job::next_job_step(&restore.record) {
            JobStep::Ended => Ok(()),
            JobStep::MarkCollectionsRestoring(names) => restore.claim(&names).await,
            JobStep::RestoreCollections(names) => restore.restore_collections(&names).await,
            JobStep::RecheckRestoredCollections => restore.check().await,
            JobStep::AssignAliases => restore.assign_aliases().await,
            JobStep::RollBack(names, why) => restore.undo(&names, &why).await,
        }
    }

    fn restored(&self) -> BTreeMap<&CollectionName, bool> {
        self.collections
            .values()
            .map(|piece| {
                (
                    &piece.name_in_backup,
                    matches!(piece.state, JobCollectionState::Done { .. }),
                )
            })
            .collect()
    }

    fn mark(&self) -> Option<&Token> {
        Some(&self.token)
    }

    fn after_restoring(&self, name: &CollectionName, uuid: String) -> Self {
        job::with_collection_state(self, name, JobCollectionState::Done { uuid })
    }

    fn after_bad_backup(&self, backup: BackupId, why: &str) -> (Self, bool) {
        let after = job::with_backup_corrupt(
            self,
            &format!(
                "backup {backup}{}: {why}",
                self.source_store_message_suffix()
            ),
        );
        let given_up = after.state != RestoreJobState::Running;
        (after, given_up)
    }

    fn explain(&self, why: String) -> String {
        format!(
            "{}{} by {}: {why}",
            self.backup,
            self.source_store_message_suffix(),
            self.requested_by
        )
    }
}

impl Restore<'_, RestoreJob> {
    async fn abort(&self, why: String) -> StepResult<()> {
        let undoing = job::with_job_state(&self.record, RestoreJobState::RollingBack(why));
        self.write_record(&undoing).await
    }

    /// Records that this job is about to create these collections. Aborts the job if a name is already in use.
    async fn claim(&self, names: &[CollectionName]) -> StepResult<()> {
        let client = &self.context.client;
        let aliases = client.aliases().await.map_err(|error| transient(&error))?;
        let collections = client
            .collections()
            .await
            .map_err(|error| transient(&error))?;
        let mut after = self.record.clone();
        for name in names {
            if aliases.iter().any(|alias| alias.alias_name == name.0)
                || collections.contains(&name.0)
            {
                return self
                    .abort(format!("a collection or alias named {name} now exists"))
                    .await;
            }
            after = job::with_collection_state(&after, name, JobCollectionState::Restoring);
        }
        self.write_record(&after).await
    }

    async fn restore_collections(&self, names: &[CollectionName]) -> StepResult<()> {
        let backup = self.record.backup;
        let manifest = match self.source_manifest().await? {
            BackupLookup::Usable(manifest) => manifest,
            BackupLookup::Unusable(why) => return self.abort(why).await,
        };
        let mut sources = Vec::new();
        for (target_name, piece) in self
            .record
            .collections
            .iter()
            .filter(|(target_name, _)| names.contains(target_name))
        {
            let from = &piece.name_in_backup;
            let mut entries = manifest.collections.iter();
            let Some(manifest_entry) = entries.find(|manifest_entry| {
                manifest_entry.name == *from && manifest_entry.has_all_shards
            }) else {
                return self
                    .abort(format!(
                        "collection {from} is missing or incomplete in backup {backup}"
                    ))
                    .await;
            };
            sources.push(CollectionToRestore {
                manifest: &manifest,
                manifest_entry,
                target_name,
            });
        }
        let existing = self.find_existing_collections(&sources).await?;
        for target_name in &existing.not_resumable {
            if let Deletion::Foreign(why) = self.delete_own(target_name).await? {
                return self.abort(why).await;
            }
        }
        let outcome = self.restore_batch(&sources, &existing).await;
        let recorded = self.record_outcome(outcome, |job, backup, _, why| {
            job.after_bad_backup(backup, why)
        });
        match recorded.await {
            // Another attempt would take the room that the other collections need for their writes.
            Err(StepError::NoCapacity(why)) => self.abort(why).await,
            other => other,
        }
    }

    /// Deletes the collection if it exists and this job created it.
    async fn delete_own(&self, name: &CollectionName) -> StepResult<Deletion> {
        self.ensure_not_loading(name).await?;
        let Some(identity) = self.identity(name).await? else {
            return Ok(Deletion::Gone);
        };
        if let Err(why) =
            job::may_delete_own_collection(&self.record, name, mark(&identity).as_ref())
        {
            return Ok(Deletion::Foreign(format!(
                "refusing to delete collection {name}: {why}"
            )));
        }
        self.drop_collection(name).await?;
        tracing::info!(
            event = events::RESTORE_CLEARED,
            "Deleted partially restored collection {name}"
        );
        Ok(Deletion::Gone)
    }

    async fn identity(&self, name: &CollectionName) -> StepResult<Option<CollectionIdentity>> {
        Ok(self.context.collection_identities().await?.remove(&name.0))
    }

    /// Checks the restored collections once more before aliases point clients to them.
    async fn check(&self) -> StepResult<()> {
        let identities = self.context.collection_identities().await?;
        let foreign = self.record.collections.keys().find(|name| {
            let identity = identities.get(&name.0);
            identity.is_some_and(|identity| mark(identity).as_ref() != Some(&self.record.token))
        });
        if let Some(name) = foreign {
            return self
                .abort(format!("a client has replaced collection {name}"))
                .await;
        }
        let lost = self.lost().await?;
        let after = match lost.is_empty() {
            true => job::with_job_state(&self.record, RestoreJobState::AssigningAliases),
            // These collections lost their replicas or were recreated by a stale controller. Restore them again.
            false => lost.iter().fold(self.record.clone(), |job, name| {
                job::with_collection_state(&job, name, JobCollectionState::Restoring)
            }),
        };
        self.write_record(&after).await
    }

    async fn lost(&self) -> StepResult<Vec<CollectionName>> {
        let view = self
            .context
            .read_cluster(&self.store_and_generation)
            .await?;
        let uuids = self.context.collection_uuids().await?;
        Ok(job::collections_to_restore_again(
            &view,
            &uuids,
            &self.record,
        )?)
    }

    /// Removes the job's token from the restored collections and assigns their aliases; both steps are idempotent. The
    /// token is removed first, so that no controller can delete the collections afterward, even if a stale controller
    /// overwrites the restore record.
    async fn assign_aliases(&self) -> StepResult<()> {
        if let Some(name) = self.lost().await?.first() {
            let why = format!(
                "restored collection {name} is no longer complete, so no alias was switched to it"
            );
            return Err(StepError::Transient(why));
        }
        for name in self.record.collections.keys() {
            self.ensure_same_term_and_record().await?;
            let client = &self.context.client;
            let unmarked = client
                .unmark_collection(&name.0, JOB_TOKEN_FIELD, APPLY_SECS)
                .await;
            match unmarked {
                // A client has already deleted the collection.
                Err(error) if error.is_not_found() => {}
                other => other.map_err(|error| qdrant_error(name, &error))?,
            }
        }
        for (name, piece) in &self.record.collections {
            if let NameTakeover::ReplaceExisting { .. } = piece.name_takeover {
                self.replace(name, piece.existing_name()).await?;
            }
            self.alias(name, piece).await?;
        }
        self.write_record(&job::with_job_state(
            &self.record,
            RestoreJobState::Finished,
        ))
        .await?;
        tracing::warn!(
            event = events::RESTORE_DONE,
            by = self.record.requested_by,
            "Restored {} collections from backup {}{}",
            self.record.collections.len(),
            self.record.backup,
            self.record.source_store_message_suffix()
        );
        Ok(())
    }

    /// Deletes `old`, which the restored collection replaces. A previous controller may already have deleted it.
    async fn replace(&self, name: &CollectionName, old: &CollectionName) -> StepResult<()> {
        if !self.may_replace(name, old).await? {
            return Ok(());
        }
        if self.lost().await?.contains(name) {
            let why =
                format!("keeping collection {old}: its replacement {name} is no longer complete");
            return Err(StepError::Transient(why));
        }
        // Move the aliases first, because Qdrant deletes them with the collection.
        self.move_aliases(old, name).await?;
        // Check again, because a client may have recreated the collection meanwhile.
        if self.may_replace(name, old).await? {
            self.drop_collection(old).await?;
            tracing::warn!(
                event = events::RESTORE_REPLACED,
                "Replaced collection {old} with {name}"
            );
        }
        Ok(())
    }

    /// Whether `old` still exists. Fails if it exists and must not be replaced.
    async fn may_replace(&self, name: &CollectionName, old: &CollectionName) -> StepResult<bool> {
        let Some(identity) = self.identity(old).await? else {
            return Ok(false);
        };
        let uuid = identity.uuid.clone().unwrap_or_default();
        let may =
            job::may_replace_collection(&self.record, name, old, &uuid, mark(&identity).as_ref());
        may.map(|()| true).map_err(|why| {
            StepError::Transient(format!(
                "cannot replace collection {old} with {name}: {why}; delete {old}, or cancel the restore and create the aliases of {name} manually"
            ))
        })
    }

    /// Atomically moves all aliases of one collection to another.
    async fn move_aliases(&self, from: &CollectionName, to: &CollectionName) -> StepResult<()> {
        let aliases = self.context.client.aliases().await;
        let aliases = aliases.map_err(|error| transient(&error))?;
        let moved = aliases.into_iter().filter(|a| a.collection_name == from.0);
        let moved: Vec<_> = moved.map(|alias| alias.alias_name).collect();
        self.create_aliases(&moved, to).await
    }

    /// Creates the aliases of a restored collection.
    async fn alias(&self, name: &CollectionName, piece: &JobCollection) -> StepResult<()> {
        let desired = match piece.name_takeover {
            NameTakeover::NoTakeover => return Ok(()),
            NameTakeover::SwitchAlias => {
                return self.move_aliases(piece.existing_name(), name).await;
            }
            NameTakeover::ReplaceExisting { .. } => vec![piece.existing_name().0.clone()],
            // Another cluster's aliases are not restored, so do not read its backup, which may be gone by now.
            NameTakeover::AliasUnusedOriginalName if self.record.source_store.is_some() => {
                vec![piece.existing_name().0.clone()]
            }
            NameTakeover::AliasUnusedOriginalName => {
                // Create this alias first, so that the original name works even if the store is unreachable.
                self.create_aliases(std::slice::from_ref(&piece.existing_name().0), name)
                    .await?;
                self.former_aliases(&piece.name_in_backup).await?
            }
        };
        self.create_aliases(&desired, name).await
    }

    /// The collection's aliases in the backup, except for names that are now in use.
    async fn former_aliases(&self, from: &CollectionName) -> StepResult<Vec<String>> {
        let client = &self.context.client;
        let aliases = client.aliases().await.map_err(|error| transient(&error))?;
        let collections = client
            .collections()
            .await
            .map_err(|error| transient(&error))?;
        let free = |alias: &String| {
            !collections.contains(alias) && !aliases.iter().any(|other| other.alias_name == *alias)
        };
        let manifest = self.context.manifest(self.record.backup).await?;
        let all = manifest.collections.iter();
        let entry = all.filter(|entry| entry.name == *from);
        let described = entry.filter_map(|entry| entry.description.as_ref());
        let had = described.flat_map(|description| description.aliases.iter().cloned());
        Ok(had.filter(free).collect())
    }

    async fn create_aliases(&self, aliases: &[String], to: &CollectionName) -> StepResult<()> {
        if aliases.is_empty() {
            return Ok(());
        }
        self.ensure_same_term_and_record().await?;
        let change = |alias: &String| {
            AliasChange::Create(Alias {
                alias_name: alias.clone(),
                collection_name: to.0.clone(),
            })
        };
        let changes: Vec<_> = aliases.iter().map(change).collect();
        let result = self.context.client.set_aliases(&changes, APPLY_SECS).await;
        result.map_err(|error| qdrant_error(to, &error))
    }

    /// Deletes the job's collections and marks the job as failed.
    async fn undo(&self, names: &[CollectionName], why: &str) -> StepResult<()> {
        for name in names {
            if let Deletion::Foreign(kept) = self.delete_own(name).await? {
                tracing::warn!(event = events::RESTORE_WAITS, "{kept}");
            }
        }
        let failed = job::with_job_state(&self.record, RestoreJobState::Failed(why.to_owned()));
        self.write_record(&failed).await?;
        tracing::warn!(
            event = events::RESTORE_UNDONE,
            by = self.record.requested_by,
            "Rolled back the manual restore: {why}"
        );
        Ok(())
    }
}

enum Deletion {
    /// The collection was deleted or did not exist.
    Gone,
    /// The collection was kept, because the job does not own it. Holds the reason.
    Foreign(String),
}

fn mark(collection: &CollectionIdentity) -> Option<Token> {
    let mark = collection.metadata.get(JOB_TOKEN_FIELD)?.as_str()?;
    Some(Token(mark.to_owned()))
}
