//! The backup scheduler, in the task whose Qdrant leads: begins a backup when one is due and follows
//! it to its end.
//!
//! Every decision is `planner::backup`'s, and all that is remembered is in the store: the backup
//! scheduler of the next leader goes on where this one ends. Two that both believe to be the one
//! find each other's files.

mod create;
mod failures;

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use planner::backup::catalog::KnownBackup;
use planner::backup::prune::repository::is_backup_near;
use planner::backup::prune::retention;
use planner::backup::request::{BackupRequest, RequestDecision, RequestInput, decide_request};
use planner::backup::restore::choose::unexplained_losses;
use planner::backup::schedule::{
    BackupSchedule, DueBackup, HoldReason, ScheduleInput, Synchronised,
};
use planner::ids::{GenerationId, StoreId, TaskId, Token};
use planner::observed::Observed;
use planner::time::Utc;
use qdrant_api::Client;
use tokio::sync::watch as channel;

use self::create::{RunningBackup, Wanted};
use self::failures::Failures;
use super::announced_wait::AnnouncedWait;
use super::catalog::{BackupCatalog, Reader};
use super::idle::Idle;
use super::left_out;
use super::prune::Pruner;
use super::prune_repository::RepositoryPruning;
use super::request::{self, OnRecord};
use super::run::FailedReplicas;
use super::{BackupStore, cluster_view, now, restore_request};
use crate::config::RepairMode;
use crate::events;
use crate::log::chain;
use crate::runtime::leader::{LeaderJob, Leadership, Next};
use crate::runtime::pause;
use crate::runtime::status::{self, BackupStatus, BackupSummary, Board};

/// The shortest and the longest pause between two looks at the clock, or at a backup that is being
/// made.
const QUICK: Duration = Duration::from_millis(100);
const CALM: Duration = Duration::from_secs(2);
/// A requested backup that could not be planned is tried again after this: no scheduled time ends
/// its waiting.
const AGAIN: Duration = Duration::from_secs(15);
/// The pause between attempts to write the key file of a new password.
const PASSWORD_RETRY: Duration = Duration::from_secs(60);

/// In words that do not change while it lasts.
const TIGHT: &str = "the final backup will probably not fit into the stop timeout, judging by how long the newest backup \
                     took: if all tasks are stopped, what was written since is lost. Raise stopTimeout and \
                     ENTRYPOINT_STOP_TIMEOUT, or back up more often";

/// What a backup scheduler is told once.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// When backups are made, and for how long they are kept.
    pub kept: retention::RetentionSettings,
    /// Whether anything may be changed.
    pub mode: RepairMode,
    /// Our task.
    pub task: TaskId,
    /// Shards go into the backup repository.
    pub repository: bool,
    /// Where Qdrant has its data.
    pub storage: std::path::PathBuf,
    /// So much time a stop leaves for the final backup.
    pub stop_leaves: Duration,
}

/// The backup scheduler of one term. The next one finds in the store what this one knew.
pub(crate) struct BackupScheduler {
    settings: Settings,
    client: Client,
    backup_store: BackupStore,
    board: channel::Sender<Board>,
    leadership: Leadership,
    /// `None` until the wall clock can be used.
    watch: Option<Watch>,
    pruner: Pruner,
    repository_pruning: RepositoryPruning,
    making: Option<RunningBackup>,
    /// Copies that could not be taken for the last backup.
    failed: FailedReplicas,
    /// What was last said, and when.
    said: AnnouncedWait,
    /// How the backups stood when the store was last looked at; `None`: it was not yet, in this
    /// lead.
    stood: Option<BackupSummary>,
    /// The scheduled times that passed without a backup since this task started.
    missed: u64,
    failures: Failures,
    /// What a person must know of the clock.
    wrong: Option<String>,
    /// The final backup would not fit into a stop.
    tight: bool,
    /// So many backups in a row took too long for that.
    slow: u32,
    password_tried: Option<Instant>,
}

/// Where the backups of this turn are from: the cluster as our own round knows it.
struct Place {
    store: StoreId,
    generation: GenerationId,
    qdrant: String,
}

/// What one turn as the leader's backup scheduler goes by.
struct Watch {
    left_out: Option<String>,
    clock: BackupSchedule,
    idle: Idle,
    /// What the store holds; looked at anew after every change of ours.
    catalog: BackupCatalog,
    /// Asked once: a Qdrant of another version is another task's.
    qdrant: Option<String>,
    /// The request for which the store was looked at anew.
    looked_for: Option<Token>,
    /// When it could not be planned, and why.
    tried: Option<(Instant, String)>,
}

impl BackupScheduler {
    /// One that has seen nothing yet. `client` asks our own Qdrant.
    pub(crate) fn new(
        settings: Settings,
        client: Client,
        backup_store: BackupStore,
        board: channel::Sender<Board>,
        leadership: Leadership,
    ) -> Self {
        let missed = board.borrow().status.backups.missed;
        let pruner = Pruner::new(
            backup_store.clone(),
            settings.task.clone(),
            settings.kept.clone(),
        );
        Self {
            settings,
            client,
            repository_pruning: RepositoryPruning::new(backup_store.clone()),
            backup_store,
            board,
            leadership,
            watch: None,
            pruner,
            making: None,
            failed: FailedReplicas::new(),
            said: AnnouncedWait::default(),
            stood: None,
            missed,
            failures: Failures::default(),
            wrong: None,
            tight: false,
            slow: 0,
            password_tried: None,
        }
    }

    /// Often enough to see a scheduled time begin while it may be taken.
    fn next(&self) -> Next {
        Next::After((self.settings.kept.interval.tolerance() / 8).clamp(QUICK, CALM))
    }

    /// One look; `Err`: nothing could be done, for people.
    async fn turn(&mut self, now: Utc, watch: &mut Watch) -> Result<()> {
        if self.settings.mode == RepairMode::DryRun {
            bail!("nothing is changed with dry-run: no backups are made");
        }
        if self
            .leadership
            .borrow()
            .as_ref()
            .is_some_and(|post| post.restoring)
        {
            // What is half restored is no backup, and what it is restored from is not deleted.
            bail!("the cluster is being restored: no backups are made or deleted");
        }
        self.add_password();
        // Before anything is deleted a pause is always asked for.
        let prunes = self.pruner.is_behind() || !watch.catalog.is_fresh(Instant::now());
        let (mut paused, mut on_record) = (None, OnRecord::Nothing);
        if !watch.idle.lasts(&self.board) || prunes {
            paused = pause::read(&self.client).await?;
            on_record = request::read(&self.client).await?;
            if paused.is_none() && matches!(on_record, OnRecord::Nothing) {
                watch.idle.found_nothing();
            }
        }
        let place = self.place(&mut watch.qdrant).await?;
        if let Some(RunningBackup { plan, .. }) = &self.making {
            let token = plan.asked.as_ref().map(|asked| asked.token.clone());
            let sight = RequestInput {
                now,
                interval: self.settings.kept.interval,
                backups: Observed::Unknown("a backup is being made".to_owned()),
                under_way: Some((plan.backup, token)),
                clock: None,
                hold: None,
            };
            // That it waits is no news beside what the backup waits for.
            let _ = self.answer(on_record.clone(), &sight).await;
        }
        if let Some(making) = self.making.take() {
            let (making, over) = self.progress(&place, making, now).await;
            match over {
                Ok(true) => watch.catalog.invalidate(),
                Ok(false) => self.making = Some(making),
                Err(why) => {
                    self.making = Some(making);
                    return Err(why);
                }
            }
            return Ok(());
        }
        if prunes {
            let requested = !matches!(on_record, OnRecord::Nothing);
            self.reload_and_prune(watch, &place, now, paused.is_some(), requested)
                .await?;
        }
        let there = &watch.catalog;
        // What a former controller began, the oldest first.
        if let Some(plan) = there.unfinished() {
            self.making = Some(RunningBackup {
                plan: plan.clone(),
                since: Instant::now(),
                newest: there.newest().unwrap_or(plan.backup),
                parts: Vec::new(),
            });
            return Ok(());
        }
        let off = paused.map(|_| HoldReason::Off);
        let complete =
            |seen: &&KnownBackup| seen.contents().is_some_and(|there| there.is_complete());
        let newest = there
            .seen()
            .iter()
            .filter(complete)
            .map(|seen| seen.id)
            .max();
        let hold = match off {
            Some(_) => off,
            None => self.is_empty(now).await?.then_some(HoldReason::Empty),
        };
        let tick = watch.clock.tick(&ScheduleInput {
            now,
            // Task metadata says so on few platforms, and is not asked yet.
            synchronised: Synchronised::Unknown,
            taken: there.taken(),
            under_way: None,
            hold,
        });
        self.missed = self.missed.saturating_add(tick.missed);
        self.stood = Some(BackupSummary {
            newest,
            missed: self.missed,
            all: status::summary(there.seen()),
        });
        if tick.missed > 0 {
            let missed = tick.missed;
            tracing::warn!(
                event = events::BACKUP_MISSED,
                missed,
                "scheduled times passed without a backup"
            );
        }
        let every = self.settings.kept.interval.length();
        let unread = there.unread();
        let unread_since = watch.catalog.unread_since();
        let long_unread = unread_since.is_some_and(|since| since.elapsed() > every);
        let long_unread = unread.as_ref().filter(|_| long_unread);
        self.wrong = tick
            .alarm
            .map(|wrong| wrong.to_string())
            .or_else(|| long_unread.map(|why| format!("no backups are made meanwhile: {why}")))
            .or_else(|| watch.left_out.clone())
            .or_else(|| unaccounted(there.seen()))
            .or_else(|| self.repository_pruning.stuck());
        let wanted = match tick.verdict {
            DueBackup::Due(backup) => Wanted {
                backup,
                request: None,
            },
            not_yet @ DueBackup::NotYet { .. } => {
                let sight = RequestInput {
                    now,
                    interval: self.settings.kept.interval,
                    backups: there.asked(),
                    under_way: None,
                    clock: Some(not_yet),
                    hold: off,
                };
                match self.answer(on_record, &sight).await? {
                    Some(wanted) => wanted,
                    // While it lasts no scheduled time is taken.
                    None => return unread.map_or(Ok(()), |why| bail!(why)),
                }
            }
        };
        let Some(token) = wanted.request.as_ref().map(|r| r.asked.token.clone()) else {
            if self.begin_backup(wanted, now, &place, there).await? {
                watch.catalog.invalidate();
            }
            return Ok(());
        };
        // Its name follows from what is there, and so must be seen just before: no scheduled time
        // does that for it.
        if watch.looked_for.as_ref() != Some(&token) {
            watch.looked_for = Some(token);
            watch.catalog.invalidate();
            return Ok(());
        }
        if let Some((at, why)) = &watch.tried
            && at.elapsed() < AGAIN
        {
            bail!("{why}");
        }
        let begun = self.begin_backup(wanted, now, &place, there).await;
        (watch.looked_for, watch.tried) = (None, None);
        match begun {
            Ok(true) => watch.catalog.invalidate(),
            Ok(false) => {}
            Err(why) => {
                watch.tried = Some((Instant::now(), format!("{why:#}")));
                return Err(why);
            }
        }
        Ok(())
    }

    /// Writes the key file of a new password, whatever the format and interval. In the background: it delays no schedule.
    fn add_password(&mut self) {
        if self
            .password_tried
            .is_some_and(|at| at.elapsed() < PASSWORD_RETRY)
        {
            return;
        }
        self.password_tried = Some(Instant::now());
        let backup_store = self.backup_store.clone();
        tokio::spawn(async move {
            if let Err(error) = backup_store.add_password().await {
                tracing::warn!(
                    event = events::BACKUP_WAITS,
                    "Cannot add the new backup password; keep ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS set. Retrying: {}",
                    chain(&error)
                );
            }
        });
    }

    /// Reads the store again and, unless automation is `paused`, deletes what retention gives up.
    async fn reload_and_prune(
        &mut self,
        watch: &mut Watch,
        place: &Place,
        now: Utc,
        paused: bool,
        requested: bool,
    ) -> Result<()> {
        let (ours, running, there) = (&place.store, place.qdrant.as_str(), &mut watch.catalog);
        // Before the reload, so that the catalog has the records that these packs were checked by.
        let checked = self
            .board
            .borrow()
            .status
            .verification
            .checked_packs
            .clone();
        there
            .reload(Reader {
                backup_store: &self.backup_store,
                ours,
                running,
            })
            .await?;
        let reading = restore_request::reading(&self.client).await;
        if let Ok(Some(backup)) = reading {
            there.lend(backup);
        }
        // Which backup a restore reads that is of a newer version is not known.
        if !paused && reading.is_ok() {
            // What cannot be deleted now holds up no backup.
            let mut troubles = self.pruner.prune(there, ours, running, &checked, now).await;
            let every = self.settings.kept.interval;
            let near = |waited| is_backup_near(every, now, requested, waited);
            let pruned = self.repository_pruning.look(there.seen(), near).await;
            troubles.extend(pruned.err().map(|error| format!("{error:#}")));
            for why in troubles {
                tracing::warn!(event = events::BACKUP_KEPT, "{why}");
            }
        }
        watch.left_out =
            left_out::alarm(&self.backup_store, there.seen(), watch.left_out.take()).await;
        there.mark_fresh();
        Ok(())
    }

    /// What becomes of a request; gives the backup that is to be planned for it. `Err`: it waits,
    /// for people.
    async fn answer(&self, on_record: OnRecord, sight: &RequestInput) -> Result<Option<Wanted>> {
        let request = match on_record {
            OnRecord::Nothing => return Ok(None),
            OnRecord::Refused(why) => bail!(why),
            OnRecord::Request(request) => request,
        };
        match decide_request(&request, sight) {
            RequestDecision::Due(backup) => Ok(Some(Wanted {
                backup,
                request: Some(request),
            })),
            RequestDecision::Waits(why) => {
                let by = &request.asked.by;
                Err(anyhow!("the backup that {by} asked for waits: {why:#}"))
            }
            RequestDecision::Taken(_) => self.settle(&request).await.map(|()| None),
            RequestDecision::Dropped(why) => {
                self.drop_request(&request, &why.to_string()).await?;
                Ok(None)
            }
        }
    }

    /// A request that has its backup goes out of the key map. While that fails its token tells.
    async fn settle(&self, request: &BackupRequest) -> Result<()> {
        Ok(request::end(&self.client, &request.asked.token).await?)
    }

    async fn drop_request(&self, request: &BackupRequest, why: &str) -> Result<()> {
        self.settle(request).await?;
        let (by, what) = (&request.asked.by, request::what(&request.scope));
        tracing::warn!(
            event = events::BACKUP_REQUEST_DROPPED,
            "{what}, by {by}: {why}"
        );
        Ok(())
    }

    /// Whether there is no collection; asked while a scheduled time can be taken.
    async fn is_empty(&self, now: Utc) -> Result<bool> {
        let every = self.settings.kept.interval;
        if now.since(every.scheduled_time(now)) > every.tolerance() {
            return Ok(false);
        }
        let names = self.client.collections().await;
        Ok(names?.is_empty())
    }

    /// The cluster that we are in, and its Qdrant.
    async fn place(&self, qdrant: &mut Option<String>) -> Result<Place> {
        if qdrant.is_none() {
            let version = self.client.version().await?;
            *qdrant = Some(version);
        }
        let (store, generation) = cluster_view::place(&self.board)?;
        Ok(Place {
            store,
            generation,
            qdrant: qdrant.clone().unwrap_or_default(),
        })
    }

    /// Said when it is new, and no more than once in a while: a reason may hold a time that moves on.
    fn say(&mut self, what: String) {
        if self.said.is_news(what.clone()) {
            tracing::info!(event = events::BACKUP_WAITS, "{what}");
        }
    }

    fn show(&self) {
        let tight = self.tight.then(|| TIGHT.to_owned());
        let wrong = [self.failures.alarm(), self.wrong.clone(), tight];
        let wrong = wrong.into_iter().flatten();
        let wrong = wrong.reduce(|one, other| format!("{one}; and {other}"));
        let current = BackupStatus {
            running: self.making.as_ref().map(|making| making.plan.backup),
            waits: self.said.text().unwrap_or_default().to_owned(),
            kept: self.stood.clone(),
            alarm: wrong,
            missed: self.missed,
        };
        self.board.send_if_modified(|board| {
            let changed = board.status.backups != current;
            board.status.backups = current;
            changed
        });
    }
}

impl LeaderJob for BackupScheduler {
    /// The next leader repeats or finishes whatever is half done.
    const CANCELS: bool = true;

    fn begin(&mut self) -> Next {
        self.next()
    }

    async fn step(&mut self) -> Next {
        let done = match now() {
            None => Err(anyhow!(
                "the wall clock says no time that a backup could be named after"
            )),
            Some(now) => {
                let mut watch = self.watch.take().unwrap_or_else(|| Watch {
                    clock: BackupSchedule::new(self.settings.kept.interval, now),
                    catalog: BackupCatalog::default(),
                    idle: Idle::default(),
                    qdrant: None,
                    looked_for: None,
                    tried: None,
                    left_out: None,
                });
                let done = self.turn(now, &mut watch).await;
                self.watch = Some(watch);
                done
            }
        };
        match done {
            Ok(()) => self.said.clear(),
            Err(why) => self.say(format!("{why:#}")),
        }
        self.show();
        self.next()
    }

    fn end(&mut self) {
        let status = BackupStatus {
            missed: self.missed,
            ..BackupStatus::default()
        };
        self.board
            .send_modify(|board| board.status.backups = status);
    }
}

/// What a person must know of collections that only old backups have.
fn unaccounted(backups: &[KnownBackup]) -> Option<String> {
    let names = unexplained_losses(backups);
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    (!names.is_empty()).then(|| {
        format!(
            "earlier backups have {}, the newest does not, and nobody saw it end: no newer backup is restored by itself until \
             `entrypoint restore --collection NAME --as NAME` brings it back, or `entrypoint restore --accept-loss` gives it up",
            names.join(", ")
        )
    })
}
