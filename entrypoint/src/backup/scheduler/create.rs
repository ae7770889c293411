//! Takes a scheduled or requested backup through its run, one step at a time, or gives it up with a tombstone.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use planner::backup::create::manifest::awaited;
use planner::backup::create::plan::{CollectionDescriptions, NoPlan};
use planner::backup::create::resume::{
    FINISH_WITHIN, ResumeDecision, UnfinishedBackup, finish_or_give_up,
};
use planner::backup::folder::RecordRead;
use planner::backup::request::BackupRequest;
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupPlan, BackupScope, PartRecord};
use planner::repair::cluster_view::ClusterView;
use planner::shutdown::final_backup;
use planner::time::Utc;

use super::{BackupScheduler, Place};
use crate::backup::catalog::BackupCatalog;
use crate::backup::describe_collection::describe;
use crate::backup::run::{self, BackupRun, NotFinished, Observation, Trigger};
use crate::backup::{cluster_view, tombstone};
use crate::events;
use crate::log::chain;
use crate::store::Created;

/// How long a backup waits for the search for lost files: its plan grows old meanwhile.
const MEND: Duration = Duration::from_secs(30);

/// The backup that is being made.
pub(super) struct RunningBackup {
    pub(super) plan: BackupPlan,
    /// Since when we know it.
    pub(super) since: Instant,
    /// The newest plan in the store that is not of a requested backup.
    pub(super) newest: BackupId,
    /// What has come of it so far.
    pub(super) parts: Vec<PartRecord>,
}

/// The backup that is to be planned.
pub(super) struct Wanted {
    pub(super) backup: BackupId,
    /// Somebody asked for it; otherwise it is the clock's.
    pub(super) request: Option<BackupRequest>,
}

impl BackupScheduler {
    fn run(&self, place: &Place) -> BackupRun<'_> {
        BackupRun {
            client: &self.client,
            backup_store: &self.backup_store,
            source: run::source(
                &place.store,
                &place.generation,
                &place.qdrant,
                &self.settings.task,
            ),
            storage: &self.settings.storage,
            repository: self.settings.repository,
            must_be_complete: false,
        }
    }

    /// Plans a backup; says whether the store may hold another plan now.
    pub(super) async fn begin_backup(
        &mut self,
        wanted: Wanted,
        now: Utc,
        place: &Place,
        there: &BackupCatalog,
    ) -> Result<bool> {
        let Wanted { backup, request } = wanted;
        let view = self.survey(place).await?;
        let described = describe(&self.client, &view).await;
        let trigger = request.clone().map_or(Trigger::Schedule, Trigger::Request);
        let seen = Observation {
            view,
            described,
            now,
        };
        let record = match self
            .run(place)
            .plan(backup, &trigger, there, &self.failed, seen)
            .await
        {
            Ok(record) => record,
            Err(error) => match (error.downcast_ref(), &request) {
                // What was asked for has been deleted since.
                (Some(why @ (NoPlan::Empty | NoPlan::NoSuchCollection(_))), Some(request)) => {
                    self.drop_request(request, &why.to_string()).await?;
                    return Ok(false);
                }
                _ => return Err(error),
            },
        };
        if let Err(error) = self.run(place).prepare(&record, MEND).await {
            self.failures.refused(&chain(&error));
        }
        match self.run(place).begin(&record).await {
            Ok(Created::Ours) => {
                self.making = Some(RunningBackup {
                    plan: record,
                    since: Instant::now(),
                    newest: backup,
                    parts: Vec::new(),
                });
                if let Some(request) = &request {
                    // When it fails the next turn does it, or the next controller.
                    let _ = self.settle(request).await;
                }
            }
            // Another controller was quicker: it is found with the next look.
            Ok(Created::Exists(_)) => {}
            // So is ours, if it came to be nevertheless.
            Err(error) if error.is_unclear() => {}
            Err(error) => bail!("backup {backup}: {}", chain(&error)),
        }
        Ok(true)
    }

    /// Looks how far a backup is; says whether it is over.
    pub(super) async fn progress(
        &mut self,
        place: &Place,
        mut making: RunningBackup,
        now: Utc,
    ) -> (RunningBackup, Result<bool>) {
        let backup = making.plan.backup;
        let over = self.advance(place, &mut making, now).await;
        (
            making,
            over.map_err(|why| anyhow!("backup {backup} {why:#}")),
        )
    }

    async fn advance(
        &mut self,
        place: &Place,
        making: &mut RunningBackup,
        now: Utc,
    ) -> Result<bool> {
        // It may have its end already: ours, whose answer was lost, or another controller's.
        match self.backup_store.manifest(making.plan.backup).await {
            RecordRead::Good(_) => return Ok(true),
            RecordRead::Absent => {}
            RecordRead::Refused(why) => bail!("{why:#}"),
            RecordRead::Unread(why) => bail!("cannot be looked at: {why:#}"),
        }
        let unread = self
            .backup_store
            .parts(&making.plan, &mut making.parts)
            .await;
        let plan = &making.plan;
        let age = now.since(plan.planned).max(making.since.elapsed());
        let late = age > FINISH_WITHIN;
        if let Some(why) = unread.first().filter(|_| !late) {
            bail!("cannot be looked at: {why:#}");
        }
        let view = self.survey(place).await?;
        let verdict = finish_or_give_up(UnfinishedBackup {
            plan,
            parts: &making.parts,
            age,
            newest: making.newest,
            generation: &place.generation,
            view: &view,
            limit: FINISH_WITHIN,
        });
        if let ResumeDecision::GiveUp(why) = verdict {
            return self.give_up(plan, now, &why.to_string()).await;
        }
        let waits = awaited(plan, &making.parts, &view);
        // Half of the time is the sources'. Then what has come is a backup, rather than nothing.
        if let Some((index, shard, holder)) = waits.first()
            && age < FINISH_WITHIN / 2
        {
            let (left, peer) = (waits.len(), holder.peer);
            bail!("waits for {left} files, the first of shard {shard} of {index} from peer {peer}");
        }
        let described = describe(&self.client, &view).await;
        // What cannot be described now may be in a moment, while somebody dead is being taken out.
        if let Some(what) = undescribed(plan, &described)
            && age < FINISH_WITHIN / 2
        {
            bail!("waits for what {what}");
        }
        // In a cluster one backup is slow whenever a source is replaced, or reads a shard whole.
        let in_a_row = if view.peers.len() == 1 { 1 } else { 3 };
        let seen = Observation {
            view,
            described,
            now,
        };
        let manifest = match self.run(place).finish(plan, &making.parts, &seen).await {
            Ok((manifest, _)) => manifest,
            Err(NotFinished::Never(why)) => return self.give_up(plan, now, &why).await,
            Err(why) => return Err(why.into()),
        };
        self.failed = run::failed(plan, &making.parts);
        self.failures.made(&manifest);
        let took = manifest.ended.since(manifest.started);
        if plan.scope == BackupScope::All {
            let slow = final_backup::is_tight(took, self.settings.stop_leaves);
            self.slow = if slow { self.slow.saturating_add(1) } else { 0 };
            self.tight = self.slow >= in_a_row;
        }
        Ok(true)
    }

    /// Marks a backup that will never be complete, so that nobody takes it up again.
    async fn give_up(&self, plan: &BackupPlan, now: Utc, why: &str) -> Result<bool> {
        let backup = plan.backup;
        let cluster = &plan.source.cluster;
        let tombstone = tombstone(backup, cluster, &self.settings.task, now, why);
        let created = self.backup_store.create(&tombstone).await;
        // One that is there already says the same.
        let _ = created?;
        tracing::warn!(event = events::BACKUP_GIVEN_UP, "backup {backup}: {why}");
        Ok(true)
    }

    /// What the cluster is now, in the generation that `place` names.
    async fn survey(&self, place: &Place) -> Result<ClusterView> {
        cluster_view::survey(
            &self.client,
            &self.board,
            &self.leadership,
            &place.generation,
        )
        .await
    }
}

/// The first collection that could be complete and cannot be described now.
fn undescribed(plan: &BackupPlan, described: &CollectionDescriptions) -> Option<String> {
    let planned = plan.collections.iter();
    let mut planned = planned.filter(|planned| planned.missing.is_empty());
    planned.find_map(|planned| match described.get(&planned.name)? {
        Observed::Unknown(why) => Some(format!("{} is: {why}", planned.name)),
        Observed::Known(_) => None,
    })
}
