//! Makes the final backup: all collections, while no client reaches Qdrant.
//!
//! Plan, parts and manifest are those of any other backup. There is no controller any more: who
//! asks and finishes is one; whom the plan names takes what is its own, as of any other backup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use planner::backup::create::manifest::outstanding;
use planner::backup::create::plan::CollectionDescriptions;
use planner::backup::folder::RecordRead;
use planner::backup::request;
use planner::backup::schedule::Interval;
use planner::ids::{PeerId, TaskId};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, BackupPlan};
use planner::records::{DataLabel, NodeDetails};
use planner::repair::cluster_view::{ClusterView, ServiceView};
use planner::shutdown::final_backup::of_several::{ClosedNode, closed_for};
use planner::shutdown::final_backup::{self, FinalBackupWay, NoFinalBackup};
use planner::shutdown::hand_over::is_only_on;
use qdrant_api::Client;
use tokio::sync::watch as channel;

use super::catalog::BackupCatalog;
use super::describe_collection::describe;
use super::run::{self, BackupRun, FailedReplicas, Observation, Trigger};
use super::worker::{BackupCall, BackupWorker};
use super::{BackupStore, now};
use crate::events;
use crate::runtime::cluster::observe_cluster;
use crate::runtime::status::Board;
use crate::store::Created;

/// Between two questions that were not answered.
const AGAIN: Duration = Duration::from_millis(50);
/// Between two looks at what others have taken.
const LOOK: Duration = Duration::from_millis(200);

/// Those who take what they hold, ourselves among them.
pub(crate) type Party = BTreeMap<PeerId, ClosedNode>;

/// What a final backup is made of.
pub(crate) struct FinalBackup {
    /// Asks our own Qdrant.
    pub client: Client,
    /// Where the backups are.
    pub backup_store: BackupStore,
    /// Our task.
    pub task: TaskId,
    /// Its peer, by its own word.
    pub peer: PeerId,
    /// Who takes part.
    pub party: Party,
    /// Where the others hear which backup it is.
    pub board: channel::Sender<Board>,
    /// Unless it is made together, nobody reaches our Qdrant, and we take our replicas here and now.
    pub way: FinalBackupWay,
    /// What our disk says.
    pub label: DataLabel,
    /// Its shards go into the backup repository.
    pub repository: bool,
    /// Where Qdrant has its data.
    pub storage: std::path::PathBuf,
    /// From one scheduled time to the next.
    pub interval: Interval,
    /// So much time is left for all of this.
    pub left: Duration,
}

impl FinalBackup {
    /// Makes it. Whoever drops this gives it up: it has no manifest then, and is no backup. Copies
    /// that could not be taken are left in `failed`, where another one is taken the next time.
    ///
    /// # Errors
    /// What is in the way, for people.
    pub(crate) async fn make(&self, failed: &mut FailedReplicas) -> Result<BackupManifest> {
        let (label, version) = (&self.label, self.client.version().await?);
        let run = BackupRun {
            client: &self.client,
            backup_store: &self.backup_store,
            source: run::source(&label.store_id, &label.generation, &version, &self.task),
            storage: &self.storage,
            repository: self.repository,
            // There are other replicas to try, and older backups that have everything.
            must_be_complete: self.way == FinalBackupWay::Together,
        };
        let there = BackupCatalog::read(&self.backup_store, &label.store_id, &version).await?;
        self.tell_tight(&there).await;
        let started =
            now().context("the wall clock says no time that a backup could be named after")?;
        let latest = there.seen().iter().map(|seen| seen.id).max();
        let backup = request::requested_backup_id(started, latest, self.interval);
        let seen = Observation {
            now: started,
            ..self.observe().await?
        };
        let trigger = Trigger::Shutdown(closed_for(&self.party));
        let plan = run.plan(backup, &trigger, &there, failed, seen).await?;
        run.prepare(&plan, self.left / 4).await?;
        let begun = run
            .begin(&plan)
            .await
            .with_context(|| format!("backup {backup}"))?;
        ensure!(begun == Created::Ours, "backup {backup} is another task's");
        self.board
            .send_modify(|board| board.status.backups.running = Some(backup));
        let made = self.finish(&run, &plan, failed).await;
        made.with_context(|| format!("backup {backup}"))
    }

    async fn finish(
        &self,
        run: &BackupRun<'_>,
        plan: &BackupPlan,
        failed: &mut FailedReplicas,
    ) -> Result<BackupManifest> {
        let worker = BackupWorker::new(
            self.backup_store.clone(),
            self.client.clone(),
            self.task.clone(),
            self.storage.clone(),
        );
        let call = BackupCall {
            backup: plan.backup,
            generation: self.label.generation.clone(),
            peer: self.peer,
        };
        if self.way != FinalBackupWay::Together {
            worker.take_all(&call).await;
        }
        let mut parts = Vec::new();
        loop {
            let unread = self.backup_store.parts(plan, &mut parts).await;
            if let Some(why) = unread.into_iter().next() {
                bail!(why);
            }
            // Whoever waits for this ends it when the time is over, or when one of them is no more.
            match outstanding(plan, &parts).is_empty() {
                true => break,
                false => tokio::time::sleep(LOOK).await,
            }
        }
        failed.extend(run::failed(plan, &parts));
        let (manifest, created) = run.finish(plan, &parts, &self.observe().await?).await?;
        ensure!(created == Created::Ours, "it has another manifest");
        Ok(manifest)
    }

    async fn observe(&self) -> Result<Observation> {
        let view = self.view().await?;
        let described = self.described(&view).await;
        let now = now().context("the wall clock says nothing that can be written down")?;
        Ok(Observation {
            view,
            described,
            now,
        })
    }

    /// What our Qdrant sees of those who take part, and every copy that there is.
    async fn view(&self) -> Result<ClusterView> {
        let collections = loop {
            let collections = observe_cluster::copies(&self.client).await;
            let all = match self.way {
                FinalBackupWay::Alone => final_backup::all_here(&collections, self.peer),
                FinalBackupWay::Together | FinalBackupWay::Unmoved => {
                    final_backup::all_known(&collections).map(drop)
                }
            };
            match all {
                Ok(()) => break collections,
                // Whoever waits for this ends it when the time is over.
                Err(NoFinalBackup::Unread(why)) => tracing::debug!("not yet: {why}"),
                // A peer that was reachable before may have taken a copy.
                Err(why) => bail!("{why:#}"),
            }
            tokio::time::sleep(AGAIN).await;
        };
        // That they end is why they are asked.
        let there = |shut: &ClosedNode| {
            let said = NodeDetails {
                repository: shut.repository,
                ..NodeDetails::default()
            };
            crate::runtime::cluster::ourselves(&shut.task, None, &shut.uri, said)
        };
        let peers = self.party.iter();
        let peers = peers.map(|(peer, shut)| (*peer, there(shut)));
        Ok(ClusterView {
            us: self.peer,
            commits: Observed::Unknown("not asked".to_owned()),
            paused: None,
            wanted_tasks: None,
            peers: peers.collect(),
            age: Duration::ZERO,
            collections,
            losses: BTreeSet::new(),
            service: ServiceView::default(),
        })
    }

    /// What every collection is; one that does not say it in time would be missing from the backup.
    async fn described(&self, view: &ClusterView) -> CollectionDescriptions {
        loop {
            let described = describe(&self.client, view).await;
            let needed = |name| {
                let ours = view
                    .collection(name)
                    .is_some_and(|there| is_only_on(there, self.peer));
                ours || self.way != FinalBackupWay::Unmoved
            };
            let mut all = described.iter();
            if !all.any(|(name, there)| matches!(there, Observed::Unknown(_)) && needed(name)) {
                return described;
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// Says so when the time will hardly do, by how long the newest backup took.
    async fn tell_tight(&self, there: &BackupCatalog) {
        let Some(took) = self.newest_took(there.newest()).await else {
            return;
        };
        if final_backup::is_tight(took, self.left) {
            let (took, left) = (took.as_secs(), self.left.as_secs());
            tracing::warn!(
                event = events::FINAL_BACKUP_TIGHT,
                "the newest backup took {took} s, and {left} s are left"
            );
        }
    }

    async fn newest_took(&self, newest: Option<BackupId>) -> Option<Duration> {
        match self.backup_store.manifest(newest?).await {
            RecordRead::Good(manifest) => Some(manifest.ended.since(manifest.started)),
            RecordRead::Absent | RecordRead::Refused(_) | RecordRead::Unread(_) => None,
        }
    }
}
