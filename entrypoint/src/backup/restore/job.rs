//! Carries out a restore that a person asked for, beside the collections that are served.
//! `planner::backup::restore::job` decides each step.

use std::collections::BTreeMap;

use planner::backup::restore::job::{self, JobStep};
use planner::ids::Token;
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::records::{
    JobCollection, JobCollectionState, MARK, NameChange, RestoreJob, RestoreJobState,
};
use qdrant_api::{Alias, AliasChange, CollectionIdentity};

use super::APPLY_SECS;
use super::batch::{Outcome, Source};
use super::context::Counts;
use super::driver::{Restore, RestoreRecord};
use super::outcome::{Done, Failed, named, wait};
use crate::events;

impl RestoreRecord for RestoreJob {
    async fn next(restore: &Restore<'_, Self>) -> Done<()> {
        match job::next_job_step(&restore.record) {
            JobStep::Over => Ok(()),
            JobStep::Begin(names) => restore.claim(&names).await,
            JobStep::Make(names) => restore.make(&names).await,
            JobStep::Check => restore.check().await,
            JobStep::Name => restore.name().await,
            JobStep::Undo(names, why) => restore.undo(&names, &why).await,
        }
    }

    fn restored(&self) -> BTreeMap<&CollectionName, bool> {
        self.pieces
            .values()
            .map(|piece| {
                (
                    &piece.from,
                    matches!(piece.at, JobCollectionState::Done { .. }),
                )
            })
            .collect()
    }

    fn mark(&self) -> Option<&Token> {
        Some(&self.token)
    }

    fn after_restoring(&self, name: &CollectionName, uuid: String) -> Self {
        job::moved(self, name, JobCollectionState::Done { uuid })
    }

    fn after_bad_backup(&self, backup: BackupId, why: &str) -> (Self, bool) {
        let after = job::failed(self, &format!("backup {backup}{}: {why}", self.in_store()));
        let given_up = after.state != RestoreJobState::Running;
        (after, given_up)
    }

    fn explain(&self, why: String) -> String {
        format!("{}{} by {}: {why}", self.backup, self.in_store(), self.by)
    }
}

impl Restore<'_, RestoreJob> {
    async fn give_up(&self, why: String) -> Done<()> {
        let undoing = job::in_state(&self.record, RestoreJobState::Undoing(why));
        self.write(&undoing).await
    }

    /// Records that the job creates these collections, if their names are free.
    async fn claim(&self, names: &[CollectionName]) -> Done<()> {
        let client = &self.site.client;
        let aliases = client.aliases().await.map_err(|error| wait(&error))?;
        let collections = client.collections().await.map_err(|error| wait(&error))?;
        let mut after = self.record.clone();
        for name in names {
            if aliases.iter().any(|alias| alias.alias_name == name.0)
                || collections.contains(&name.0)
            {
                return self.give_up(format!("there is a {name} by now")).await;
            }
            after = job::moved(&after, name, JobCollectionState::Making);
        }
        self.write(&after).await
    }

    async fn make(&self, names: &[CollectionName]) -> Done<()> {
        let backup = self.record.backup;
        let manifest = match self.source_manifest().await? {
            Counts::Yes(manifest) => manifest,
            Counts::No(why) => return self.give_up(why).await,
        };
        let mut sources = Vec::new();
        for (name, piece) in self
            .record
            .pieces
            .iter()
            .filter(|(name, _)| names.contains(name))
        {
            let from = &piece.from;
            let mut entries = manifest.collections.iter();
            let Some(entry) = entries.find(|entry| entry.name == *from && entry.complete) else {
                return self
                    .give_up(format!("backup {backup} has no complete {from}"))
                    .await;
            };
            sources.push(Source {
                manifest: &manifest,
                entry,
                name,
            });
        }
        let existing = self.existing(&sources).await?;
        for name in &existing.leftovers {
            if let Deletion::Foreign(why) = self.delete_own(name).await? {
                return self.give_up(why).await;
            }
        }
        let Outcome { record, failures } = self.restore_batch(&sources, &existing).await;
        let mut first_failure = None;
        for (_, failed) in failures {
            if let Failed::Set(backup, why) = failed {
                let after = record
                    .as_ref()
                    .unwrap_or(&self.record)
                    .after_bad_backup(backup, &why);
                return self.count_failure(after, backup, why).await;
            }
            first_failure = first_failure.or(Some(failed));
        }
        if let Some(record) = &record {
            self.write_with_retries(record).await?;
        }
        first_failure.map_or(Ok(()), Err)
    }

    /// Deletes what there is of a collection that the job makes.
    async fn delete_own(&self, name: &CollectionName) -> Done<Deletion> {
        let Some(there) = self.identity(name).await? else {
            return Ok(Deletion::Yes);
        };
        if let Err(why) = job::may_delete(&self.record, name, mark(&there).as_ref()) {
            return Ok(Deletion::Foreign(format!("{name} is not deleted: {why}")));
        }
        self.drop_collection(name).await?;
        tracing::info!(event = events::RESTORE_CLEARED, "{name}");
        Ok(Deletion::Yes)
    }

    async fn identity(&self, name: &CollectionName) -> Done<Option<CollectionIdentity>> {
        Ok(self.site.identities().await?.remove(&name.0))
    }

    /// A last look before anybody is led to what was made.
    async fn check(&self) -> Done<()> {
        let there = self.site.identities().await?;
        let foreign = self.record.pieces.keys().find(|name| {
            let there = there.get(&name.0);
            there.is_some_and(|there| mark(there).as_ref() != Some(&self.record.token))
        });
        if let Some(name) = foreign {
            return self
                .give_up(format!("{name} is somebody else's by now"))
                .await;
        }
        let lost = self.lost().await?;
        let after = match lost.is_empty() {
            true => job::in_state(&self.record, RestoreJobState::Naming),
            // Who held it died meanwhile, or a controller that was late made it anew. The backup
            // has it still.
            false => lost.iter().fold(self.record.clone(), |job, name| {
                job::moved(&job, name, JobCollectionState::Making)
            }),
        };
        self.write(&after).await
    }

    async fn lost(&self) -> Done<Vec<CollectionName>> {
        let view = self.site.survey(&self.place).await?;
        let there = self.site.uuids().await?;
        Ok(job::lost(&view, &there, &self.record)?)
    }

    /// Takes the marks off and gives names. Each part may be done twice. The marks go first: from then on
    /// nobody can throw away what was made, whatever a late hand writes into the record.
    async fn name(&self) -> Done<()> {
        if let Some(name) = self.lost().await?.first() {
            let why = format!("{name} is not complete any more, so nobody is led to it");
            return Err(Failed::Wait(why));
        }
        for name in self.record.pieces.keys() {
            self.still().await?;
            let client = &self.site.client;
            let unmarked = client.unmark_collection(&name.0, MARK, APPLY_SECS).await;
            match unmarked {
                // Somebody has deleted it already.
                Err(error) if error.is_not_found() => {}
                other => other.map_err(|error| named(name, &error))?,
            }
        }
        for (name, piece) in &self.record.pieces {
            if let NameChange::Replace { .. } = piece.then {
                self.replace(name, piece.subject()).await?;
            }
            self.alias(name, piece).await?;
        }
        self.write(&job::in_state(&self.record, RestoreJobState::Finished))
            .await?;
        tracing::warn!(
            event = events::RESTORE_DONE,
            by = self.record.by,
            "{} collections of backup {}{} are restored",
            self.record.pieces.len(),
            self.record.backup,
            self.record.in_store()
        );
        Ok(())
    }

    /// Takes away the collection whose place this one takes. That it is gone is how it looks when
    /// another controller was here before.
    async fn replace(&self, name: &CollectionName, old: &CollectionName) -> Done<()> {
        if !self.may_replace(name, old).await? {
            return Ok(());
        }
        if self.lost().await?.contains(name) {
            let why = format!("{old} stays: {name} is not complete any more");
            return Err(Failed::Wait(why));
        }
        // Its other names go with it, and are what the restored one gets.
        self.hand_over(old, name).await?;
        // That took its time, and somebody may have made it anew.
        if self.may_replace(name, old).await? {
            self.drop_collection(old).await?;
            tracing::warn!(event = events::RESTORE_REPLACED, "{old} by {name}");
        }
        Ok(())
    }

    /// Whether the collection that is to be replaced is still there.
    async fn may_replace(&self, name: &CollectionName, old: &CollectionName) -> Done<bool> {
        let Some(there) = self.identity(old).await? else {
            return Ok(false);
        };
        let uuid = there.uuid.clone().unwrap_or_default();
        let may = job::may_replace(&self.record, name, old, &uuid, mark(&there).as_ref());
        may.map(|()| true).map_err(|why| {
            Failed::Wait(format!(
                "{old} is not replaced by {name}: {why}; delete it, or call the job off and give {name} its names by hand"
            ))
        })
    }

    /// The aliases of one collection lead to another one, at one moment.
    async fn hand_over(&self, from: &CollectionName, to: &CollectionName) -> Done<()> {
        let there = self.site.client.aliases().await;
        let there = there.map_err(|error| wait(&error))?;
        let moved = there.into_iter().filter(|a| a.collection_name == from.0);
        let moved: Vec<_> = moved.map(|alias| alias.alias_name).collect();
        self.give(&moved, to).await
    }

    /// What the collection is called beside its name.
    async fn alias(&self, name: &CollectionName, piece: &JobCollection) -> Done<()> {
        let wanted = match piece.then {
            NameChange::Nothing => return Ok(()),
            NameChange::Switch => return self.hand_over(piece.subject(), name).await,
            NameChange::Replace { .. } => vec![piece.subject().0.clone()],
            // Another cluster's aliases are not restored, so its backup may be pruned by now.
            NameChange::Name if self.record.source.is_some() => vec![piece.subject().0.clone()],
            NameChange::Name => {
                // First, so that who looks for it by its name finds it without the store.
                self.give(std::slice::from_ref(&piece.subject().0), name)
                    .await?;
                self.former_aliases(&piece.from).await?
            }
        };
        self.give(&wanted, name).await
    }

    /// The aliases that it had in the backup. One that leads elsewhere by now is somebody else's.
    async fn former_aliases(&self, from: &CollectionName) -> Done<Vec<String>> {
        let client = &self.site.client;
        let aliases = client.aliases().await.map_err(|error| wait(&error))?;
        let there = client.collections().await.map_err(|error| wait(&error))?;
        let free = |alias: &String| {
            !there.contains(alias) && !aliases.iter().any(|other| other.alias_name == *alias)
        };
        let manifest = self.site.manifest(self.record.backup).await?;
        let all = manifest.collections.iter();
        let entry = all.filter(|there| there.name == *from);
        let described = entry.filter_map(|there| there.description.as_ref());
        let had = described.flat_map(|what| what.aliases.iter().cloned());
        Ok(had.filter(free).collect())
    }

    async fn give(&self, aliases: &[String], to: &CollectionName) -> Done<()> {
        if aliases.is_empty() {
            return Ok(());
        }
        self.still().await?;
        let change = |alias: &String| {
            AliasChange::Create(Alias {
                alias_name: alias.clone(),
                collection_name: to.0.clone(),
            })
        };
        let changes: Vec<_> = aliases.iter().map(change).collect();
        let given = self.site.client.set_aliases(&changes, APPLY_SECS).await;
        given.map_err(|error| named(to, &error))
    }

    /// Deletes what was made, and says that nothing came of the job.
    async fn undo(&self, names: &[CollectionName], why: &str) -> Done<()> {
        for name in names {
            if let Deletion::Foreign(kept) = self.delete_own(name).await? {
                tracing::warn!(event = events::RESTORE_WAITS, "{kept}");
            }
        }
        let failed = job::in_state(&self.record, RestoreJobState::Failed(why.to_owned()));
        self.write(&failed).await?;
        tracing::warn!(event = events::RESTORE_UNDONE, by = self.record.by, "{why}");
        Ok(())
    }
}

/// Whether nothing of a collection is there any more.
enum Deletion {
    Yes,
    /// What is there is somebody else's; for people.
    Foreign(String),
}

fn mark(there: &CollectionIdentity) -> Option<Token> {
    let mark = there.metadata.get(MARK)?.as_str()?;
    Some(Token(mark.to_owned()))
}
