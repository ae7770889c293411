//! Orders verifications, in the task whose Qdrant leads: names the next one and its task in the node
//! report, and follows it.
//!
//! What is remembered is in the store. An examiner that is followed by another takes its order along: who was
//! at it hears no more of it and ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use planner::backup::verify::before_restore::test_due;
use planner::backup::verify::plan::{
    ReadFailures, VerifiableBackup, Verification, VerificationAges, VerificationOrder,
    VerificationPace, VerificationProgress, choose_verifier, due_verification, last_by,
    verification_ages,
};
use planner::backup::verify::suspects::Suspects;
use planner::backup::verify::test_restores::TestRestores;
use planner::records::NodeDetails;
use planner::repair::cluster_view::Peer;
use planner::time::Utc;
use qdrant_api::Client;
use tokio::sync::watch as channel;

use super::before_restore::{Awaited, awaited};
use crate::backup::announced_wait::AnnouncedWait;
use crate::backup::catalog::{BackupCatalog, Reader};
use crate::backup::{BackupStore, cluster_view, now, restore_request};
use crate::config::RepairMode;
use crate::events;
use crate::runtime::leader::{LeaderContext, LeaderJob, Leadership, Next};
use crate::runtime::pause;
use crate::runtime::status::{Board, VerificationStatus};

/// Between two looks at how far a verification is, at most.
const CALM: Duration = Duration::from_secs(2);
const QUICK: Duration = Duration::from_millis(200);
/// An order that its task does not take up within this, and some rounds, is for another.
const HEARD: Duration = Duration::from_secs(60);
/// What a restore waits for is tried again after this at the latest.
const AWAITED_AGAIN: Duration = Duration::from_secs(60);
/// A verification may take this, and a second more for so many bytes.
const LONGEST: Duration = Duration::from_secs(30 * 60);
const BYTES_PER_SECOND: u64 = 1 << 20;

/// Orders verifications while this task's Qdrant leads.
pub(crate) struct VerificationScheduler {
    pace: VerificationPace,
    mode: RepairMode,
    client: Client,
    backup_store: BackupStore,
    board: channel::Sender<Board>,
    leadership: Leadership,
    backups: BackupCatalog,
    /// What could not be looked at, since when.
    tried: BTreeMap<Verification, Instant>,
    out: Option<Out>,
    /// When the last verification ended, or none was due.
    rested: Instant,
    /// Suspects are left after the last verification, so the next one follows without a pause.
    skips_pause: bool,
    suspects: Suspects,
    test_restores: TestRestores,
    read_failures: ReadFailures,
    said: AnnouncedWait,
}

/// Whose backups these are, and the version of Qdrant.
struct Whose {
    store: planner::ids::StoreId,
    running: String,
}

impl Whose {
    fn reader<'a>(&'a self, backup_store: &'a BackupStore) -> Reader<'a> {
        Reader {
            backup_store,
            ours: &self.store,
            running: &self.running,
        }
    }
}

/// An order that is out.
struct Out {
    order: VerificationOrder,
    bytes: u64,
    since: Instant,
    heard: bool,
}

impl VerificationScheduler {
    /// One that has seen nothing yet. `client` asks our own Qdrant.
    pub(crate) fn new(
        pace: VerificationPace,
        mode: RepairMode,
        client: Client,
        backup_store: BackupStore,
        board: channel::Sender<Board>,
        leadership: Leadership,
    ) -> Self {
        Self {
            pace,
            mode,
            client,
            backup_store,
            board,
            leadership,
            backups: BackupCatalog::with_files(),
            tried: BTreeMap::new(),
            out: None,
            rested: Instant::now(),
            skips_pause: false,
            suspects: Suspects::default(),
            test_restores: TestRestores::default(),
            read_failures: ReadFailures::default(),
            said: AnnouncedWait::default(),
        }
    }

    fn next(&self) -> Next {
        Next::After((self.pace.between / 4).clamp(QUICK, CALM))
    }

    /// One look; `Err`: nothing could be ordered, for people.
    async fn turn(&mut self) -> Result<()> {
        let Some(post) = self.leadership.borrow().clone() else {
            return Ok(());
        };
        if self.mode == RepairMode::DryRun {
            bail!("nothing is verified with dry-run");
        }
        let awaited = match post.restoring {
            true => awaited(&self.client, &self.backup_store, &self.board).await?,
            false => None,
        };
        if post.restoring && awaited.is_none() {
            self.out = None;
            bail!("the cluster is being restored: nothing is verified");
        }
        if self.out.is_some() {
            return self.follow(&post).await;
        }
        let skips_pause = std::mem::take(&mut self.skips_pause) || awaited.is_some();
        if self.rested.elapsed() < self.pace.between && !skips_pause {
            return Ok(());
        }
        if self.board.borrow().status.backups.running.is_some() {
            bail!("a backup is being made");
        }
        if restore_request::is_running(&self.client).await? {
            // It needs the room, and the disk.
            bail!("a restore by hand is under way: nothing is verified");
        }
        let there = self.backup_store.backups().await?;
        if there.is_empty() {
            // An operator may have deleted the backups that an alarm is about.
            self.board.send_if_modified(|board| {
                !std::mem::take(&mut board.status.verification.attention).is_empty()
            });
            self.rested = Instant::now();
            return Ok(());
        }
        let whose = self.whose().await?;
        self.backups
            .read_new(whose.reader(&self.backup_store), there.clone())
            .await;
        let backups = self.backups.verifiable();
        let doubted = match backups.iter().any(|backup| backup.repository) {
            true => self.backup_store.doubted_packs().await?,
            false => BTreeSet::new(),
        };
        self.suspects.observe(doubted, &there, &backups);
        let room = largest_room(&post, &self.board.borrow().status.details);
        let now = wall_clock()?;
        self.show(&backups, &whose.running, room, now);
        let again = match awaited {
            None => self.pace.tried_again,
            Some(_) => self.pace.tried_again.min(AWAITED_AGAIN),
        };
        self.tried.retain(|_, at| at.elapsed() < again);
        let mut tried: BTreeSet<_> = self.tried.keys().cloned().collect();
        if awaited.is_none() {
            tried.extend(
                self.test_restores
                    .waiting(&self.pace, &backups, &whose.running, now),
            );
        }
        let next = |backups: &[VerifiableBackup]| match &awaited {
            None => {
                let suspects = self.suspects.unread(backups);
                due_verification(
                    &self.pace,
                    backups,
                    &suspects,
                    &whose.running,
                    now,
                    room,
                    &tried,
                )
            }
            Some(Awaited { backup, running }) => test_due(backups, *backup, running, room, &tried),
        };
        let Some(work) = next(&backups) else {
            if let Some(Awaited { backup, .. }) = awaited {
                bail!(
                    "a test of backup {backup}, for which the restore waits, was tried lately, or fits nowhere"
                );
            }
            self.rested = Instant::now();
            return Ok(());
        };
        pause::ensure_none(&self.client).await?;
        // It may have been deleted, or verified by the word of an earlier leader.
        self.backups
            .reload_one(whose.reader(&self.backup_store), work.backup())
            .await;
        let backups = self.backups.verifiable();
        if next(&backups).as_ref() != Some(&work) {
            return Ok(());
        }
        let (_, liveness) = cluster_view::place(&self.board)?;
        let view =
            cluster_view::survey(&self.client, &self.board, &self.leadership, &liveness).await?;
        let bytes = bytes(&backups, &work);
        let needs = matches!(work, Verification::Restore { .. }).then_some(bytes);
        let running = awaited.map_or(whose.running, |awaited| awaited.running);
        let last = last_by(&backups, &work);
        let peer = choose_verifier(&view, needs, &running, &last, self.read_failures.avoided());
        let peer = peer.map_err(|why| anyhow!("{work} waits: {why:#}"))?;
        let order = VerificationOrder {
            work,
            peer,
            at: now,
        };
        tracing::info!(
            event = events::VERIFICATION_BEGUN,
            peer = peer.0,
            bytes,
            "{}",
            order.work
        );
        self.out = Some(Out {
            order,
            bytes,
            since: Instant::now(),
            heard: false,
        });
        Ok(())
    }

    /// Looks how far the order is that is out.
    async fn follow(&mut self, post: &LeaderContext) -> Result<()> {
        let ours = self.board.borrow().status.details.clone();
        let us = self.board.borrow().status.peer_id;
        let Some(out) = &mut self.out else {
            return Ok(());
        };
        let peer = out.order.peer;
        // Of one that is not heard for a moment holds what it said last.
        let lost = |there: &&Peer| there.liveness.is_dead() || there.details.ending;
        let said = match post.peers.get(&peer) {
            _ if us == Some(peer) => Some(&ours),
            there => there
                .filter(|there| !lost(there))
                .map(|there| &there.details),
        };
        let Some(said) = said else {
            return self
                .abandon("its task ends or is dead".to_owned(), true)
                .await;
        };
        let answer = said.verification.answer.as_ref();
        let stands = answer.filter(|answer| answer.order == out.order);
        let stands = stands.map(|answer| answer.stands.clone());
        let longest = LONGEST + Duration::from_secs(out.bytes / BYTES_PER_SECOND);
        match stands {
            Some(VerificationProgress::Recorded) => {
                let backup = out.order.work.backup();
                if matches!(out.order.work, Verification::Read { .. }) {
                    self.read_failures = ReadFailures::default();
                }
                self.out = None;
                self.rested = Instant::now();
                let whose = self.whose().await?;
                self.backups
                    .reload_one(whose.reader(&self.backup_store), backup)
                    .await;
                let backups = self.backups.verifiable();
                self.skips_pause = !self.suspects.unread(&backups).is_empty();
                self.show(
                    &backups,
                    &whose.running,
                    largest_room(post, &ours),
                    wall_clock()?,
                );
                Ok(())
            }
            Some(VerificationProgress::Nothing(why)) => self.abandon(why, false).await,
            Some(VerificationProgress::Working) if out.since.elapsed() <= longest => {
                out.heard = true;
                Ok(())
            }
            Some(VerificationProgress::Working) => {
                self.abandon("it takes too long".to_owned(), false).await
            }
            None if out.heard => {
                self.abandon("its task has begun anew".to_owned(), false)
                    .await
            }
            None if out.since.elapsed() > HEARD => {
                self.abandon("its task does not take it up".to_owned(), true)
                    .await
            }
            None => Ok(()),
        }
    }

    /// The order came to nothing, or not to all: it is tried again after a while.
    async fn abandon(&mut self, why: String, unreachable: bool) -> Result<()> {
        let Some(out) = self.out.take() else {
            return Ok(());
        };
        let work = out.order.work;
        if matches!(work, Verification::Read { .. }) {
            self.read_failures.failed(out.order.peer, unreachable);
        }
        self.rested = Instant::now();
        self.tried.insert(work.clone(), Instant::now());
        self.test_restores
            .failed(&self.backups.verifiable(), &work, wall_clock()?);
        // Some of its files may have been looked at.
        let whose = self.whose().await?;
        self.backups
            .reload_one(whose.reader(&self.backup_store), work.backup())
            .await;
        Err(anyhow!("{work}: {why:#}"))
    }

    async fn whose(&self) -> Result<Whose> {
        let running = self.client.version().await?;
        let (store, _) = cluster_view::place(&self.board)?;
        Ok(Whose { store, running })
    }

    /// Said when it is new, and no more than once in a while.
    fn say(&mut self, what: String) {
        if self.said.is_news(what.clone()) {
            tracing::info!(event = events::VERIFICATION_WAITS, "{what}");
        }
    }

    /// Publishes how old the verifications are, and their alarms.
    fn show(&mut self, backups: &[VerifiableBackup], running: &str, room: u64, now: Utc) {
        let known = Some(verification_ages(backups, running));
        let wrong = alarm(backups, running);
        let corrupt = self.suspects.alarm(backups).map(str::to_owned);
        self.test_restores.observe(backups, running, room, now);
        let overdue = self.test_restores.alarm(&self.pace, backups, now);
        let attention: Vec<_> = corrupt.into_iter().chain(overdue).collect();
        let checked_packs = self.suspects.checked_packs(backups);
        self.board.send_if_modified(|board| {
            let status = &mut board.status;
            let changed = status.verification.ages != known
                || status.verification.alarm != wrong
                || status.verification.attention != attention;
            status.verification.attention = attention;
            status.verification.checked_packs = checked_packs;
            status.verification.ages = known;
            status.verification.alarm = wrong;
            changed
        });
        self.show_order();
    }

    fn show_order(&self) {
        let order = self.out.as_ref().map(|out| out.order.clone());
        let said = self.said.text().map(str::to_owned);
        let said = said.unwrap_or_default();
        self.board.send_if_modified(|board| {
            let status = &mut board.status;
            let changed =
                status.details.verification.order != order || status.verification.waits != said;
            status.details.verification.order = order;
            status.verification.waits = said;
            changed
        });
    }
}

impl LeaderJob for VerificationScheduler {
    const CANCELS: bool = true;

    fn begin(&mut self) -> Next {
        self.next()
    }

    async fn step(&mut self) -> Next {
        match self.turn().await {
            Ok(()) => self.said.clear(),
            Err(why) => self.say(format!("{why:#}")),
        }
        self.show_order();
        self.next()
    }

    fn end(&mut self) {
        self.board.send_modify(|board| {
            board.status.verification = VerificationStatus::default();
            board.status.details.verification.order = None;
        });
    }
}

fn wall_clock() -> Result<Utc> {
    now().context("System time is out of range")
}

/// The largest file that anybody of this cluster would restore.
fn largest_room(post: &LeaderContext, ours: &NodeDetails) -> u64 {
    let others = post
        .peers
        .values()
        .map(|peer| peer.details.verification.room);
    match post.peers.is_empty() {
        true => ours.verification.room,
        false => others.max().unwrap_or(0),
    }
}

/// How much is read for a verification.
fn bytes(backups: &[VerifiableBackup], work: &Verification) -> u64 {
    let backup = backups.iter().find(|backup| backup.backup == work.backup());
    let files = backup.into_iter().flat_map(|backup| &backup.files);
    let of = files.filter(|file| match work {
        Verification::Read { .. } => true,
        Verification::Restore { index, shard, .. } => (file.index, file.shard) == (*index, *shard),
    });
    of.map(|file| file.bytes).sum()
}

/// What a person must know: the newest backup that anybody has looked at is bad.
fn alarm(backups: &[VerifiableBackup], running: &str) -> Option<String> {
    let looked = backups
        .iter()
        .filter(|backup| !backup.verifications.is_empty());
    let newest = looked.max_by_key(|backup| backup.backup)?;
    newest.is_bad(running).then(|| {
        let VerificationAges { newest: good, .. } = verification_ages(backups, running);
        let good = good.values().max();
        let good = good.map_or("none is known to be good".to_owned(), |backup| {
            format!("the newest that is known to be good is {backup}")
        });
        format!(
            "backup {} is bad, as its verification found; {good}",
            newest.backup
        )
    })
}
