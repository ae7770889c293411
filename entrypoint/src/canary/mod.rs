//! The canary: a small collection that the controller's task creates, writes, reads, searches and deletes, every
//! few minutes and when somebody asks. It finds out whether clients are served, on every node.
//!
//! When it may begin and what it may delete is `planner::canary`'s; `qdrant_api` keeps the collections that are on
//! record as canaries out of every other list, so that none is backed up, repaired or balanced.

mod leftovers;
mod run;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use planner::canary::{CanaryInput, CanaryPause, may_begin};
use planner::repair::liveness::Liveness;
use qdrant_api::Client;
use tokio::sync::{Mutex, oneshot, watch};
use tokio::time::Instant;

use crate::config::Period as Pause;
use crate::qdrant::probe_commit;
use crate::runtime::leader::{LeaderContext, LeaderJob, Leadership, Next};
use crate::runtime::pause;
use crate::runtime::status::Board;
use crate::runtime::status::{Outcome, Step, StepName};
use crate::{events, log};

/// What a canary that died has left is tried again so soon.
const CLEAN_AGAIN: Duration = Duration::from_secs(10);
/// Without a schedule it is still looked for canaries that others have left.
const LOOK: Duration = Duration::from_secs(300);

/// The canary of one task. Clones share their schedule.
#[derive(Clone)]
pub(crate) struct Canary {
    client: Client,
    pause: Pause,
    board: watch::Sender<Board>,
    posts: Leadership,
    /// When the next one is due. Locked while a canary runs or is cleaned up.
    due: Arc<Mutex<Instant>>,
    /// This clone has taken a step in its term.
    started: bool,
}

impl LeaderJob for Canary {
    async fn step(&mut self) -> Next {
        let mut due = self.due.lock().await;
        if !std::mem::replace(&mut self.started, true) {
            // The outcome of an earlier term is outdated.
            self.change(|last| *last = None);
            *due = self.next(self.clean().await);
        } else if *due <= Instant::now() {
            let clean = self.clean().await;
            if clean && self.pause != Pause::Off {
                self.by_schedule().await;
            }
            // What it leaves would keep a dead peer in Raft: the controller does not see its copies.
            *due = self.next(clean && self.clean().await);
        }
        // A manual canary that leaves something brings the time forward.
        Next::After(
            due.saturating_duration_since(Instant::now())
                .min(CLEAN_AGAIN),
        )
    }
}

impl Canary {
    /// `client` asks our own Qdrant.
    pub(crate) fn new(
        client: Client,
        pause: Pause,
        board: watch::Sender<Board>,
        posts: Leadership,
    ) -> Self {
        Self {
            client,
            pause,
            board,
            posts,
            due: Arc::new(Mutex::new(Instant::now())),
            started: false,
        }
    }

    /// Runs a canary now. Once begun, it is finished and cleaned up even if the caller stops waiting.
    pub(crate) async fn now(&self) -> Result<Outcome> {
        let (answer, outcome) = oneshot::channel();
        let canary = self.clone();
        let mut due = Arc::clone(&self.due).lock_owned().await;
        tokio::spawn(async move {
            // The caller may have gone.
            let _ = answer.send(canary.by_hand().await);
            let leads = canary.posts.borrow().is_some();
            if leads && !canary.clean().await {
                *due = canary.next(false);
            }
        });
        outcome.await.ok().context("this task is ending")?
    }

    /// When something is to be done next; `clean` says that no canary is left.
    fn next(&self, clean: bool) -> Instant {
        let pause = match (clean, self.pause) {
            (false, _) => CLEAN_AGAIN,
            (true, Pause::Every(pause)) => pause,
            (true, Pause::Off) => LOOK,
        };
        Instant::now() + pause
    }

    /// Deletes what is left of canaries that died; whether none is left.
    async fn clean(&self) -> bool {
        if pause::may_hold(&self.client).await {
            return false;
        }
        let Err(why) = leftovers::clean(&self.client).await else {
            self.change(|last| drop(last.take_if(|last| last.is_leftover())));
            return true;
        };
        self.rests(format!("an earlier canary is not cleaned up: {why:#}"));
        // No other runs meanwhile. Where nothing else explains it, it has to count towards the alarm.
        if self.may().await.is_ok() {
            self.change(|last| *last = Some(Outcome::leftover(format!("{why:#}"), last.as_ref())));
        }
        false
    }

    fn change(&self, last: impl FnOnce(&mut Option<Outcome>)) {
        self.board.send_if_modified(|board| {
            last(&mut board.status.canary.last);
            false
        });
    }

    async fn by_schedule(&self) {
        match self.may().await {
            Ok(()) => drop(self.fly().await),
            Err(why) => self.rests(why.to_string()),
        }
    }

    async fn by_hand(&self) -> Result<Outcome> {
        self.may()
            .await
            .map_err(|why| anyhow!("no canary now: {why:#}"))?;
        leftovers::clean(&self.client).await?;
        Ok(self.fly().await)
    }

    async fn fly(&self) -> Outcome {
        let before = self.board.borrow().status.canary.last.clone();
        let failed = before.map_or(0, |outcome| outcome.failed_in_a_row);
        let outcome = run::run(&self.client, failed).await;
        if !outcome.is_well() {
            let problems = outcome.problems().collect::<Vec<_>>().join("; ");
            tracing::info!(event = events::CANARY_FAILED, "{problems}");
        } else if failed > 0 {
            tracing::info!(event = events::CANARY_WELL, "every node serves again");
        }
        self.board.send_if_modified(|board| {
            board.status.canary.last = Some(outcome.clone());
            board.status.canary.rests = None;
            false
        });
        outcome
    }

    fn rests(&self, why: String) {
        self.board.send_if_modified(|board| {
            board.status.canary.rests = Some(why);
            false
        });
    }

    /// Looks at everything that speaks against a canary now.
    async fn may(&self) -> Result<(), CanaryPause> {
        let (ending, filling) = {
            let status = &self.board.borrow().status;
            let ending = status.details.ending || status.shut.is_some();
            (ending, !status.restore.filling.is_empty())
        };
        let mut sight = match &*self.posts.borrow() {
            None => CanaryInput::default(),
            Some(post) => CanaryInput {
                leads: true,
                restoring: post.restoring || filling,
                ending,
                silent: Some(silent(post)),
                // Asked below, and only when nothing else speaks against it.
                commits: Some(true),
                paused: false,
                free_collections: None,
            },
        };
        may_begin(&sight)?;
        sight.paused = pause::may_hold(&self.client).await;
        // If the limit cannot be read, the canary runs and reports what fails.
        match self.client.free_collections().await {
            Ok(free) => sight.free_collections = free,
            Err(error) => tracing::debug!("Collection limit unavailable: {}", log::chain(&error)),
        }
        may_begin(&sight)?;
        sight.commits = probe_commit(&self.client).await.ok().map(|()| true);
        may_begin(&sight)
    }
}

/// Nodes that do not answer, or are about to end.
fn silent(post: &LeaderContext) -> usize {
    let peers = post.peers.values();
    peers
        .filter(|peer| peer.liveness != Liveness::Alive || peer.details.ending)
        .count()
}
