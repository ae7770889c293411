//! One backup from its plan to its manifest, whatever triggers it. The callers differ in how they wait between the
//! two: the scheduler in steps that another leader can resume, a shutdown until its time is up.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use planner::backup::create::manifest::{ClusterAtEnd, NoManifest, create_manifest};
use planner::backup::create::plan::{
    BackupOrder, CollectionDescriptions, NoPlan, PreviousSources, plan_backup, sources_of,
};
use planner::backup::folder::RecordRead;
use planner::backup::request::BackupRequest;
use planner::backup::restore::deleted_collections::deleted;
use planner::ids::{GenerationId, PeerId, StoreId, TaskId};
use planner::names::{CollectionName, ShardRef};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{
    BackupManifest, BackupOrigin, BackupPlan, BackupScope, BackupSource, CollectionEntry,
    PartOutcome, PartRecord, REPOSITORY_FORMAT,
};
use planner::repair::cluster_view::ClusterView;
use planner::shutdown::final_backup::may_be_had;
use planner::time::Utc;
use qdrant_api::Client;

use super::catalog::BackupCatalog;
use super::cluster_settings::ClusterSettings;
use super::describe_collection::api_key;
use super::{BackupStore, BackupStoreError, restore_request};
use crate::events;
use crate::log::chain;
use crate::runtime::cluster::incomplete_copies::Incomplete;
use crate::store::{Created, StoreError};

/// Replicas that could not be read; another one is chosen next time.
pub(crate) type FailedReplicas = BTreeSet<(ShardRef, PeerId)>;

/// Why a backup is made.
pub(super) enum Trigger {
    Schedule,
    Request(BackupRequest),
    /// For how long each node that takes part has been closed to clients.
    Shutdown(BTreeMap<PeerId, Duration>),
}

/// The cluster as it was just observed.
pub(super) struct Observation {
    pub(super) view: ClusterView,
    pub(super) described: CollectionDescriptions,
    pub(super) now: Utc,
}

/// Why a backup has no manifest.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotFinished {
    /// It never will.
    #[error("{0}")]
    Never(String),
    /// Another attempt may work.
    #[error("cannot be finished: {0}")]
    NotNow(String),
}

pub(super) struct BackupRun<'a> {
    /// Asks our own Qdrant.
    pub(super) client: &'a Client,
    pub(super) backup_store: &'a BackupStore,
    pub(super) source: BackupSource,
    /// Where Qdrant has its data.
    pub(super) storage: &'a Path,
    /// Shards go into the backup repository.
    pub(super) repository: bool,
    /// It fails rather than lack something that another attempt could have.
    pub(super) must_be_complete: bool,
}

pub(super) fn source(
    cluster: &StoreId,
    generation: &GenerationId,
    qdrant: &str,
    task: &TaskId,
) -> BackupSource {
    BackupSource {
        cluster: cluster.clone(),
        generation: generation.clone(),
        qdrant: qdrant.to_owned(),
        image: env!("CARGO_PKG_VERSION").to_owned(),
        controller: task.clone(),
    }
}

impl BackupRun<'_> {
    /// Chooses a source for each shard. The error is a [`NoPlan`] where the planner has found none.
    pub(super) async fn plan(
        &self,
        backup: BackupId,
        trigger: &Trigger,
        catalog: &BackupCatalog,
        failed: &FailedReplicas,
        mut seen: Observation,
    ) -> Result<BackupPlan> {
        let mut order = self.order(backup, catalog, &mut seen).await;
        order.failed_before.clone_from(failed);
        match trigger {
            Trigger::Schedule => {}
            Trigger::Request(request) => {
                order.origin = BackupOrigin::Hand;
                order.asked = Some(request.asked.clone());
                order.scope.clone_from(&request.scope);
            }
            Trigger::Shutdown(closed) => {
                order.origin = BackupOrigin::Stop;
                order.shut.clone_from(closed);
                // There is no time for a source that did not deliver last time.
                let cut_off = order.previous.iter().filter(|(_, (_, bytes))| *bytes == 0);
                order
                    .failed_before
                    .extend(cut_off.map(|(of, (peer, _))| (of.clone(), *peer)));
            }
        }
        let plan = plan_backup(&order, &seen.view, &seen.described)
            .map_err(|why: NoPlan| anyhow::Error::msg(why).context(format!("backup {backup}")))?;
        // Checked now, so that nothing is copied in vain.
        for there in plan.collections.iter().filter(|_| self.must_be_complete) {
            if let Some(missing) = there
                .missing
                .iter()
                .find(|missing| may_be_had(&seen.view, &there.name, missing))
            {
                bail!("{} cannot be complete: {missing}", there.name);
            }
        }
        Ok(plan)
    }

    /// Searches the repository for lost files, for so long at most, so that the backup relies on none. It fails only
    /// for a wrong password.
    pub(super) async fn prepare(
        &self,
        plan: &BackupPlan,
        longest: Duration,
    ) -> Result<(), StoreError> {
        match plan.format == REPOSITORY_FORMAT {
            true => self.backup_store.mend(longest).await,
            false => Ok(()),
        }
    }

    /// Stores the plan, by which the sources begin to write.
    pub(super) async fn begin(&self, plan: &BackupPlan) -> Result<Created, BackupStoreError> {
        let created = self.backup_store.create(plan).await?;
        if created == Created::Ours {
            let by = plan.asked.as_ref().map(|asked| asked.by.as_str());
            tracing::info!(event = events::BACKUP_BEGUN, by, "backup {}", plan.backup);
        }
        Ok(created)
    }

    /// Stores the manifest of the parts that have come. One that exists already is another controller's, from the
    /// same plan.
    pub(super) async fn finish(
        &self,
        plan: &BackupPlan,
        parts: &[PartRecord],
        seen: &Observation,
    ) -> Result<(BackupManifest, Created), NotFinished> {
        let view = &seen.view;
        let end = ClusterAtEnd {
            view,
            described: &seen.described,
            source: &self.source,
            now: seen.now,
        };
        let manifest = create_manifest(plan, parts, end).map_err(|why| match why {
            NoManifest::Unread(why) => NotFinished::NotNow(why),
            why => NotFinished::Never(why.to_string()),
        })?;
        for there in manifest
            .collections
            .iter()
            .filter(|_| self.must_be_complete)
        {
            if let Some(missing) = there
                .missing
                .iter()
                .find(|missing| may_be_had(view, &there.name, missing))
            {
                return Err(NotFinished::Never(format!(
                    "{} is not complete: {missing}",
                    there.name
                )));
            }
        }
        let settings = ClusterSettings::of(self.storage, view);
        let kept = self.backup_store.keep(&manifest, &settings).await;
        kept.map_err(|error| match error.is_damage() {
            // Something of it is gone since it was written. The next backup writes that again.
            true => NotFinished::Never(chain(&error)),
            false => NotFinished::NotNow(chain(&error)),
        })?;
        let created = self.backup_store.create(&manifest).await;
        let created = created.map_err(|error| NotFinished::NotNow(chain(&error)))?;
        if created == Created::Ours {
            tell(&manifest);
        }
        Ok((manifest, created))
    }

    /// The order for a scheduled backup of everything. What must not be copied is marked in `seen`.
    async fn order(
        &self,
        backup: BackupId,
        catalog: &BackupCatalog,
        seen: &mut Observation,
    ) -> BackupOrder {
        let (view, described, source) = (&mut seen.view, &mut seen.described, self.source.clone());
        match Incomplete::read(self.client).await {
            Ok(incomplete) => incomplete.mark(view),
            // A backup of any copy is better than none.
            Err(error) => tracing::info!(
                event = events::BACKUP_WAITS,
                "any copy may be taken: {}",
                chain(&error)
            ),
        }
        let unfinished = restore_request::unfinished(self.client, described).await;
        for (name, _) in view
            .known()
            .filter(|(_, there)| !there.transfers.is_empty())
        {
            let keyed = described
                .get(name)
                .and_then(Observed::known)
                .is_some_and(|there| !there.keys.is_empty());
            if keyed && let Err(why) = self.promoted_keys_are_new(name, catalog).await {
                described.insert(name.clone(), Observed::Unknown(format!("{why:#}")));
            }
        }
        // What is half there is not back yet: an end that is on record stays there.
        let all = view
            .collections
            .known()
            .into_iter()
            .flat_map(BTreeMap::keys);
        let present = all
            .filter(|name| !unfinished.contains(*name))
            .cloned()
            .collect();
        let accepted = restore_request::accepted(self.client, &source.generation).await;
        BackupOrder {
            backup,
            origin: BackupOrigin::Clock,
            asked: None,
            scope: BackupScope::All,
            deleted: deleted(
                catalog.seen(),
                backup,
                &source.generation,
                &present,
                &accepted,
            ),
            source,
            repository: self.repository,
            now: seen.now,
            unfinished,
            failed_before: BTreeSet::new(),
            shut: BTreeMap::new(),
            previous: self.previous_sources(catalog, &present).await,
        }
    }

    /// Where the shards of these collections were read from last time. What cannot be read costs time, and no more.
    async fn previous_sources(
        &self,
        catalog: &BackupCatalog,
        names: &BTreeSet<CollectionName>,
    ) -> PreviousSources {
        let mut wanted = names.clone();
        let mut sources = PreviousSources::new();
        for seen in catalog.seen().iter().rev() {
            // Peers of an earlier generation are gone.
            let ours = seen
                .contents()
                .filter(|it| it.generation == self.source.generation);
            if !ours.is_some_and(|it| it.collections.keys().any(|name| wanted.contains(name))) {
                continue;
            }
            let RecordRead::Good(manifest) = self.backup_store.manifest(seen.id).await else {
                tracing::debug!("The sources of backup {} are not known", seen.id);
                break;
            };
            for entry in &manifest.collections {
                if wanted.contains(&entry.name) {
                    // A newer backup has said more about the shards that it has.
                    for (shard, source) in sources_of(entry) {
                        sources.entry(shard).or_insert(source);
                    }
                }
                if entry.complete {
                    wanted.remove(&entry.name);
                }
            }
        }
        sources
    }

    /// A key that `replicate_points` fills is left out of a backup. One that an earlier backup has holds points of
    /// its own, and without them the collection is not complete.
    async fn promoted_keys_are_new(
        &self,
        name: &CollectionName,
        catalog: &BackupCatalog,
    ) -> Result<()> {
        let placed = self.client.collection_cluster(&name.0).await;
        let promoted = placed?.take_promoted();
        for key in &promoted {
            tracing::info!(
                event = events::BACKUP_WAITS,
                "the shard key {key} of {name} is left out until it is filled"
            );
        }
        let complete = catalog.seen().iter().filter_map(|backup| {
            backup
                .contents()?
                .collections
                .get(name)?
                .complete
                .then_some(backup.id)
        });
        let Some(newest) = complete.max().filter(|_| !promoted.is_empty()) else {
            return Ok(());
        };
        let manifest = self.backup_store.manifest(newest);
        let RecordRead::Good(manifest) = manifest.await else {
            bail!("a shard key is being filled, and backup {newest} is not read");
        };
        let before = manifest
            .collections
            .iter()
            .filter(|there| there.name == *name);
        let keys = before
            .flat_map(|there| &there.description)
            .flat_map(|there| there.keys.values());
        match keys.map(api_key).find(|key| promoted.contains(key)) {
            Some(key) => Err(anyhow!(
                "the shard key {key} is not Active while points are copied into it"
            )),
            None => Ok(()),
        }
    }
}

/// The copies that could not be taken.
pub(super) fn failed(plan: &BackupPlan, parts: &[PartRecord]) -> FailedReplicas {
    let failed = parts
        .iter()
        .filter(|part| matches!(part.outcome, PartOutcome::Failed(_)));
    let ours = failed.filter(|part| part.backup == plan.backup);
    ours.map(|part| {
        let shard = ShardRef {
            collection: part.collection.clone(),
            shard: part.shard,
        };
        (shard, part.holder.peer)
    })
    .collect()
}

/// Says that a backup is made, and what it lacks.
fn tell(manifest: &BackupManifest) {
    let backup = manifest.backup;
    let complete = manifest
        .collections
        .iter()
        .filter(|there| there.complete)
        .count();
    let all = manifest.collections.len();
    let files = manifest.collections.iter().flat_map(|there| &there.files);
    let bytes: u64 = files.map(|file| file.bytes).sum();
    let seconds = manifest.ended.since(manifest.started).as_secs();
    if complete == all {
        tracing::info!(
            event = events::BACKUP_MADE,
            bytes,
            seconds,
            "backup {backup}: {all} collections"
        );
        return;
    }
    tracing::warn!(
        event = events::BACKUP_INCOMPLETE,
        bytes,
        seconds,
        "backup {backup}: {complete} of {all} collections; {}",
        lacks(manifest).join("; ")
    );
}

/// The collections that are not complete in a backup, each with a reason.
pub(crate) fn lacks(manifest: &BackupManifest) -> Vec<String> {
    let lacking = manifest.collections.iter().filter(|there| !there.complete);
    lacking.map(lack).collect()
}

pub(super) fn lack(there: &CollectionEntry) -> String {
    match there.missing.first() {
        Some(missing) => format!("{}: {missing}", there.name),
        None => there.name.to_string(),
    }
}
