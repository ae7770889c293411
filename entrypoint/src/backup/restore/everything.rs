//! Restores all collections into a new cluster, before it serves anybody.
//!
//! What comes next, and what may be thrown away, is `planner::backup::restore::everything`'s to say; all that is
//! remembered is one record in Qdrant's key map, so the restorer of the next leader goes on where this
//! one ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Result;
use planner::backup::restore::choose::{ChosenBackup, SkipReason, choose_after_total_loss};
use planner::backup::restore::decision::{self, DecisionEffect, RestoreDecision};
use planner::backup::restore::everything::{self, RestoreStep};
use planner::backup::restore::replicas::BATCH;
use planner::ids::Token;
use planner::names::CollectionName;
use planner::observed::Observed;
use planner::records::backup::BackupManifest;
use planner::records::backup::ids::BackupId;
use planner::records::{
    CLUSTER_IDENTITY_KEY, ClusterIdentity, CollectionProgress, RESTORE_KEY, RestoreProgress,
};
use planner::repair::cluster_view::ClusterView;

use super::super::catalog::BackupCatalog;
use super::PAUSE;
use super::aliases_and_quotas::{restore_aliases, restore_quotas};
use super::batch::{Outcome, Source};
use super::context::{Basis, Counts, Place, RestoreContext};
use super::driver::{Restore, RestoreRecord};
use super::outcome::{Done, Failed, wait};
use crate::events;
use crate::qdrant::metadata;
use crate::qdrant::probe_commit;

/// How long all wanted tasks are waited for before anything is created.
const GATHER: Duration = Duration::from_secs(60);
/// So long Qdrant must refuse a collection at every try before the others are served without it.
const INSIST: Duration = Duration::from_secs(30);

/// The record of this generation's restore. `None`: it has just been written for the first time.
pub(super) async fn on_record(
    site: &RestoreContext,
    place: &Place,
) -> Result<Option<(Basis, RestoreProgress)>> {
    let basis = Basis::read(&site.client, RESTORE_KEY).await?;
    let there = metadata::RESTORE.parse(basis.value.clone())?;
    let record = everything::ours(there.clone(), &place.generation)?;
    if there.as_ref() != Some(&record) {
        site.write(&basis, &record).await?;
        return Ok(None);
    }
    Ok(Some((basis, record)))
}

/// In a cluster that serves the restore is finished. A controller that slept through its end can still write an older
/// record, by which our Qdrant refuses all writes (`patches/0012-closed-for-restore`).
pub(super) async fn keep_finished(site: &RestoreContext) -> Result<()> {
    let basis = Basis::read(&site.client, RESTORE_KEY).await?;
    match metadata::RESTORE.parse(basis.value.clone()) {
        Ok(Some(late)) if !late.finished => {
            Ok(site.write(&basis, &everything::finished(&late)).await?)
        }
        // What cannot be read is not ours to change.
        _ => Ok(()),
    }
}

impl RestoreRecord for RestoreProgress {
    async fn next(restore: &Restore<'_, Self>) -> Done<()> {
        if restore.wished().await? {
            return Ok(());
        }
        match everything::next_restore_step(&restore.record) {
            RestoreStep::Finished => Ok(()),
            RestoreStep::Choose => restore.choose().await,
            RestoreStep::Clear(names) => restore.clear(&names).await,
            RestoreStep::Collection(..) => restore.next_batch().await,
            RestoreStep::Finish(backup) => restore.finish(backup).await,
        }
    }

    fn restored(&self) -> BTreeMap<&CollectionName, bool> {
        self.collections
            .iter()
            .map(|(name, at)| (name, matches!(at, CollectionProgress::Done { .. })))
            .collect()
    }

    /// No client is served meanwhile.
    fn mark(&self) -> Option<&Token> {
        None
    }

    fn after_restoring(&self, name: &CollectionName, uuid: String) -> Self {
        everything::done(self, name, &uuid)
    }

    fn after_bad_backup(&self, backup: BackupId, _: &str) -> (Self, bool) {
        everything::failed(self, backup)
    }

    fn explain(&self, why: String) -> String {
        why
    }
}

impl Restore<'_, RestoreProgress> {
    /// Does what a person has decided meanwhile, once; says whether there was anything to do.
    async fn wished(&self) -> Done<bool> {
        let wish = metadata::RESTORE_DECISION.read(&self.site.client).await;
        let Some(wish) = wish.map_err(|error| wait(&error))? else {
            return Ok(false);
        };
        match decision::effect_of(&self.record, &wish) {
            DecisionEffect::Nothing => Ok(false),
            DecisionEffect::Refused(why) => {
                let by = &wish.by;
                Err(Failed::Wait(format!("what {by} asked for: {why}")))
            }
            DecisionEffect::Accept => {
                let accepted = decision::accept(&self.record, &wish.by);
                self.write(&accepted).await?;
                tracing::warn!(event = events::RESTORE_ACCEPTED, "by {}", wish.by);
                Ok(true)
            }
            DecisionEffect::Use(backup) => self.use_backup(&wish, backup).await.map(|()| true),
        }
    }

    /// A person wants this backup, whatever speaks for another one.
    async fn use_backup(&self, wish: &RestoreDecision, backup: BackupId) -> Done<()> {
        let manifest = match self.site.counts(backup, &self.place.store).await? {
            Counts::Yes(manifest) => manifest,
            Counts::No(why) => return Err(Failed::Wait(why)),
        };
        self.nothing_of_others().await?;
        let begun = everything::begun(&decision::instead(&self.record), &manifest);
        self.begin(&begun, &manifest, Some(&wish.by)).await
    }

    /// Chooses a backup, and has on record what will be made of it before anything is.
    async fn choose(&self) -> Done<()> {
        let (site, record) = (self.site, &self.record);
        let view = site.survey(&self.place).await?;
        self.complete(&view).await?;
        // Whoever comes later gets its copies by transfers, which is slower.
        everything::enough_peers_are_here(&view, self.stalled > GATHER)?;
        let oldest = site.board.borrow().status.oldest_qdrant.clone();
        let there =
            BackupCatalog::read(&site.backup_store, &self.place.store, &site.oldest_qdrant())
                .await?;
        let (chosen, older) = choose_after_total_loss(there.seen(), record);
        let ChosenBackup {
            backup,
            verify_first,
            skipped,
        } = chosen;
        // One that cannot be read may be the newest of all, or say what the others lack.
        if let Some(why) = there.unread() {
            return Err(Failed::Wait(why));
        }
        if let Some((backup, why)) = skipped.iter().find(|(_, why)| !why.is_settled()) {
            let mut what = format!("backup {backup} is newer than what could be restored: {why}");
            if let (SkipReason::Newer(..), Observed::Unknown(why)) = (why, &oldest) {
                what = format!("{what} ({why})");
            }
            return Err(Failed::Wait(what));
        }
        let Some(backup) = backup else {
            let why = match skipped.first() {
                Some((backup, why)) => format!("the newest is {backup}: {why}"),
                None => "there is none".to_owned(),
            };
            return Err(Failed::Wait(format!("no backup can be restored: {why}")));
        };
        let manifest = site.manifest(backup).await?;
        self.nothing_of_others().await?;
        for (backup, why) in &skipped {
            tracing::warn!(event = events::RESTORE_SKIPPED, "backup {backup}: {why}");
        }
        if verify_first {
            site.verify(&manifest).await?;
        }
        for (name, from) in &older {
            tracing::warn!(
                event = events::RESTORE_SKIPPED,
                "backup {backup}: {name} is incomplete or bad in it, and comes from {from}"
            );
        }
        let mut record = record.clone();
        let chosen = there
            .seen()
            .iter()
            .find(|seen| seen.id == backup)
            .and_then(|seen| seen.contents());
        let bad = chosen
            .iter()
            .flat_map(|it| &it.collections)
            .filter(|(_, there)| there.failed);
        record
            .bad
            .extend(bad.map(|(name, _)| (backup, name.clone())));
        let begun = everything::chosen(&record, &manifest, older);
        self.ensure_data_is_there(&begun).await?;
        self.begin(&begun, &manifest, None).await
    }

    /// Restores the first batch of which Qdrant accepts a collection. Refused collections do not block the others.
    async fn next_batch(&self) -> Done<()> {
        let mut first_refusals = None;
        loop {
            let mut refused: BTreeMap<BackupId, (Vec<String>, String)> = BTreeMap::new();
            for pending in everything::pending(&self.record).chunks(BATCH) {
                let Outcome { record, failures } = self.restore_pending(pending).await?;
                let mut first_failure = None;
                for (name, failed) in failures {
                    match (failed, everything::source(&self.record, &name)) {
                        (Failed::Refused(why), Some(backup)) => {
                            let (names, _) = refused.entry(backup).or_insert((Vec::new(), why));
                            names.push(name.0);
                        }
                        (Failed::Set(backup, why), _) => {
                            let before = record.as_ref().unwrap_or(&self.record);
                            let after = everything::collection_failed(before, backup, &name);
                            return self.count_failure(after, backup, why).await;
                        }
                        (failed, _) => first_failure = first_failure.or(Some(failed)),
                    }
                }
                if let Some(record) = &record {
                    self.write_with_retries(record).await?;
                }
                if record.is_some() || first_failure.is_some() {
                    return first_failure.map_or(Ok(()), Err);
                }
            }
            let whys: Vec<_> = refused.values().map(|(_, why)| why.as_str()).collect();
            let why = whys.join("; ");
            let Some(without) = everything::without_refused(&self.record) else {
                return Err(Failed::Refused(why));
            };
            if first_refusals.get_or_insert_with(Instant::now).elapsed() >= INSIST {
                for (backup, (names, why)) in refused {
                    tracing::error!(
                        event = events::RESTORE_SKIPPED,
                        "backup {backup}: Qdrant refuses {} ({why}): the others are served without it",
                        names.join(", ")
                    );
                }
                return self.write(&without).await;
            }
            self.site.show(&why);
            tokio::time::sleep(PAUSE).await;
            self.still().await?;
        }
    }

    /// Calls the formation complete when ECS wants no more tasks than are here: a service that was made
    /// smaller before it was lost would wait for the others for ever.
    async fn complete(&self, view: &ClusterView) -> Done<()> {
        if !everything::is_all_there_will_be(view) {
            return Ok(());
        }
        let client = &self.site.client;
        let basis = Basis::read(client, CLUSTER_IDENTITY_KEY).await?;
        let formed = metadata::CLUSTER_IDENTITY
            .read(client)
            .await
            .map_err(|error| wait(&error))?;
        // The round publishes it in a moment, as the first record of this generation.
        let ours = formed.filter(|formed| formed.generation == self.place.generation);
        let formed = ours.ok_or_else(|| Failed::Wait("it is not formed yet".to_owned()))?;
        let complete = ClusterIdentity {
            complete: true,
            ..formed
        };
        self.site.write(&basis, &complete).await?;
        tracing::info!(
            event = events::PUBLISHED,
            generation = complete.generation.number,
            complete = true
        );
        // Not a step on: the next one would come before the round has read this, and write it again.
        Err(Failed::Wait("the formation was called complete".to_owned()))
    }

    /// Before anything was restored there is no collection: points that are here are nobody's that we know. An
    /// empty one is what an application makes when it finds none.
    async fn nothing_of_others(&self) -> Done<()> {
        if !self.record.collections.is_empty() || !self.record.given_up.is_empty() {
            return Ok(());
        }
        let names = self.site.client.collections().await;
        for name in names.map_err(|error| wait(&error))? {
            let points = self.site.client.count(&name, true, None).await;
            if !matches!(points, Ok(0)) {
                return Err(Failed::Wait(format!(
                    "the collection {name} is here and the restore did not make it: delete it, or accept what is here"
                )));
            }
        }
        Ok(())
    }

    async fn begin(
        &self,
        begun: &RestoreProgress,
        manifest: &BackupManifest,
        by: Option<&str>,
    ) -> Done<()> {
        self.write(begun).await?;
        let collections = begun.collections.len();
        tracing::info!(
            event = events::RESTORE_BEGUN,
            by,
            "backup {} of {}: {collections} collections",
            manifest.backup,
            manifest.started
        );
        Ok(())
    }

    /// Deletes what an earlier backup had and this one lacks, and what a person has given up.
    async fn clear(&self, names: &[CollectionName]) -> Done<()> {
        for name in names {
            self.delete(name).await?;
        }
        self.write(&everything::cleared(&self.record, names)).await
    }

    /// Deletes what there is of a collection that the restore made, after a look at the record as it is
    /// now.
    async fn delete(&self, name: &CollectionName) -> Done<()> {
        let client = &self.site.client;
        let there = client.collections().await;
        if !there.map_err(|error| wait(&error))?.contains(&name.0) {
            return Ok(());
        }
        everything::may_delete(&self.record, &self.place.generation, name)
            .map_err(|why| Failed::Wait(format!("{name} is not deleted: {why}")))?;
        probe_commit(client).await.map_err(|error| wait(&error))?;
        if self.drop_collection(name).await? {
            tracing::info!(event = events::RESTORE_CLEARED, "{name}");
        }
        Ok(())
    }

    async fn restore_pending(
        &self,
        pending: &[(BackupId, CollectionName)],
    ) -> Done<Outcome<RestoreProgress>> {
        let mut manifests = BTreeMap::new();
        for backup in pending
            .iter()
            .map(|(backup, _)| *backup)
            .collect::<BTreeSet<_>>()
        {
            manifests.insert(backup, self.site.manifest(backup).await?);
        }
        let mut sources = Vec::new();
        for (backup, name) in pending {
            let found = manifests.get(backup).and_then(|manifest| {
                let entry = manifest
                    .collections
                    .iter()
                    .find(|entry| entry.name == *name);
                Some((manifest, entry?))
            });
            let (manifest, entry) = found
                .ok_or_else(|| Failed::Wait(format!("backup {backup} does not contain {name}")))?;
            if !entry.complete {
                // A controller of the first release wrote the record and dropped the collection's older source.
                let record = Some(decision::instead(&self.record));
                return Ok(Outcome {
                    record,
                    failures: Vec::new(),
                });
            }
            sources.push(Source {
                manifest,
                entry,
                name,
            });
        }
        let existing = self.existing(&sources).await?;
        for name in &existing.leftovers {
            self.delete(name).await?;
        }
        Ok(self.restore_batch(&sources, &existing).await)
    }

    /// A last look, the aliases, and with them the end.
    async fn finish(&self, backup: Option<BackupId>) -> Done<()> {
        let (site, record) = (self.site, &self.record);
        let view = site.survey(&self.place).await?;
        // Nobody serves before it is, and nobody else would call it so afterwards.
        self.complete(&view).await?;
        if !view.service.complete {
            return Err(Failed::Wait(
                "the first formation is not complete".to_owned(),
            ));
        }
        let there = site.uuids().await?;
        let lost = everything::lost(&view, &there, record)?;
        if !lost.is_empty() {
            // Who held it died meanwhile, or a controller that was late made it anew. The backup
            // has it still, and nobody was served.
            return self.write(&everything::undone(record, &lost)).await;
        }
        let sources: BTreeSet<_> = record.older.values().copied().chain(backup).collect();
        let mut manifests = Vec::new();
        for source in sources {
            match site.manifest(source).await {
                Ok(manifest) => manifests.push(manifest),
                Err(why) if record.accepted.is_none() => return Err(why),
                // The store may be what was lost; who accepts that wants to be served.
                Err(why) => {
                    let why = why.words();
                    tracing::warn!(event = events::RESTORE_WAITS, "aliases are lost: {why}");
                }
            }
        }
        restore_aliases(site, record, &manifests).await?;
        let chosen = manifests
            .iter()
            .find(|manifest| Some(manifest.backup) == backup);
        if let Some(manifest) = chosen.filter(|_| record.accepted.is_none()) {
            restore_quotas(site, manifest).await?;
        }
        self.report_shortfalls().await?;
        // That took its time, and what a late controller deletes is not made again once it is
        // finished.
        let there = site.uuids().await?;
        if !everything::lost(&view, &there, record)?.is_empty() {
            return Err(Failed::Overtaken(
                "what was restored has changed".to_owned(),
            ));
        }
        self.write(&everything::finished(record)).await?;
        let from = backup.map_or_else(|| "nothing".to_owned(), |backup| format!("backup {backup}"));
        tracing::warn!(
            event = events::RESTORE_FINISHED,
            accepted = record.accepted.as_deref(),
            "{from}: {} collections; what was written after it is lost",
            record.collections.len()
        );
        Ok(())
    }
}
