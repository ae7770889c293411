//! The canary: a small collection that the controller's task creates, writes, reads, searches and deletes, every
//! few minutes and when somebody asks. It finds out whether clients are served, on every node.
//!
//! When it may begin and what it may delete is `planner::canary`'s; `qdrant_api` keeps the collections that are on
//! record as canaries out of every other list, so that none is backed up, repaired or balanced.

mod leftovers;
mod outcome;
mod run;

use std::time::Duration;

use planner::canary::{CanaryInput, CanaryPause, may_begin};
use planner::repair::liveness::Liveness;
use qdrant_api::Client;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

pub use self::outcome::{Outcome, Step, StepName};
use crate::config::Period as Pause;
use crate::http::status::Board;
use crate::qdrant::probe_commit;
use crate::repair::{ControllerPlace, pause};
use crate::{events, log};

/// What a canary that died has left is tried again so soon.
const CLEAN_AGAIN: Duration = Duration::from_secs(10);
/// Without a schedule it is still looked for canaries that others have left.
const LOOK: Duration = Duration::from_secs(300);

/// How the last one went, or why there is none.
type Answer = oneshot::Sender<Result<Outcome, String>>;

/// Asks the canary of this task to run now.
#[derive(Clone, Debug)]
pub struct Asking(mpsc::Sender<Answer>);

impl Asking {
    /// Runs one and gives how it went.
    ///
    /// # Errors
    /// Why none was run; for people.
    pub async fn now(&self) -> Result<Outcome, String> {
        let ended = |_| "this task is ending".to_owned();
        let (answer, outcome) = oneshot::channel();
        self.0.send(answer).await.map_err(|_| ended(()))?;
        outcome.await.map_err(|_| ended(()))?
    }
}

#[cfg(test)]
impl Asking {
    /// There is no canary.
    pub fn nobody() -> Self {
        Self(mpsc::channel(1).0)
    }
}

/// The canary of one task; at rest while another task's Qdrant leads.
pub struct Canary {
    client: Client,
    pause: Pause,
    board: watch::Sender<Board>,
    posts: watch::Receiver<Option<ControllerPlace>>,
    asked: mpsc::Receiver<Answer>,
}

impl Canary {
    /// One that has not run yet, and how it is asked. `client` asks our own Qdrant.
    pub fn new(
        client: Client,
        pause: Pause,
        board: watch::Sender<Board>,
        posts: watch::Receiver<Option<ControllerPlace>>,
    ) -> (Self, Asking) {
        let (asking, asked) = mpsc::channel(1);
        let canary = Self {
            client,
            pause,
            board,
            posts,
            asked,
        };
        (canary, Asking(asking))
    }

    /// Runs by schedule and when asked, until the rounds end.
    pub async fn run(mut self) {
        let mut led = false;
        let mut due = None;
        loop {
            let leads = self.posts.borrow_and_update().is_some();
            if leads && !led {
                // What it found when it led before is no news of today.
                self.change(|last| *last = None);
                due = Some(self.next(self.clean().await));
            }
            led = leads;
            let wait = async move {
                match due {
                    Some(at) if leads => sleep_until(at).await,
                    _ => std::future::pending().await,
                }
            };
            tokio::select! {
                () = wait => {
                    let clean = self.clean().await;
                    if clean && self.pause != Pause::Off {
                        self.by_schedule().await;
                    }
                    // What it leaves would keep a dead peer in Raft: the controller does not see its copies.
                    due = Some(self.next(clean && self.clean().await));
                }
                Some(answer) = self.asked.recv() => {
                    // Whoever asked may have gone.
                    let _ = answer.send(self.by_hand().await);
                    if leads && !self.clean().await {
                        due = Some(self.next(false));
                    }
                }
                changed = changed(&mut self.posts, leads) => {
                    if !changed {
                        return;
                    }
                }
            }
        }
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
        if self.paused().await {
            return false;
        }
        let Err(why) = leftovers::clean(&self.client).await else {
            self.change(|last| drop(last.take_if(|last| last.is_leftover())));
            return true;
        };
        self.rests(format!("an earlier canary is not cleaned up: {why}"));
        // No other runs meanwhile. Where nothing else explains it, it has to count towards the alarm.
        if self.may().await.is_ok() {
            self.change(|last| *last = Some(Outcome::leftover(why, last.as_ref())));
        }
        false
    }

    fn change(&self, last: impl FnOnce(&mut Option<Outcome>)) {
        self.board.send_if_modified(|board| {
            last(&mut board.status.canary);
            false
        });
    }

    async fn by_schedule(&self) {
        match self.may().await {
            Ok(()) => drop(self.fly().await),
            Err(why) => self.rests(why.to_string()),
        }
    }

    async fn by_hand(&self) -> Result<Outcome, String> {
        self.may()
            .await
            .map_err(|why| format!("no canary now: {why}"))?;
        leftovers::clean(&self.client).await?;
        Ok(self.fly().await)
    }

    async fn fly(&self) -> Outcome {
        let before = self.board.borrow().status.canary.clone();
        let failed = before.map_or(0, |outcome| outcome.failed_in_a_row);
        let outcome = run::run(&self.client, failed).await;
        if !outcome.is_well() {
            let problems = outcome.problems().collect::<Vec<_>>().join("; ");
            tracing::info!(event = events::CANARY_FAILED, "{problems}");
        } else if failed > 0 {
            tracing::info!(event = events::CANARY_WELL, "every node serves again");
        }
        self.board.send_if_modified(|board| {
            board.status.canary = Some(outcome.clone());
            board.status.seen.canary_rests = None;
            false
        });
        outcome
    }

    fn rests(&self, why: String) {
        self.board.send_if_modified(|board| {
            board.status.seen.canary_rests = Some(why);
            false
        });
    }

    /// Whether somebody wants no changes. A pause that cannot be read holds.
    async fn paused(&self) -> bool {
        !matches!(pause::read(&self.client).await, Ok(None))
    }

    /// Looks at everything that speaks against a canary now.
    async fn may(&self) -> Result<(), CanaryPause> {
        let (ending, filling) = {
            let status = &self.board.borrow().status;
            let ending = status.details.ending || status.shut.is_some();
            (ending, status.filling.is_some())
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
        sight.paused = self.paused().await;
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
fn silent(post: &ControllerPlace) -> usize {
    let peers = post.peers.values();
    peers
        .filter(|peer| peer.liveness != Liveness::Alive || peer.details.ending)
        .count()
}

/// Waits until this task begins or ceases to lead; `false` when the rounds have ended.
async fn changed(posts: &mut watch::Receiver<Option<ControllerPlace>>, leads: bool) -> bool {
    posts.wait_for(|post| post.is_some() != leads).await.is_ok()
}

/// What an operation on Qdrant came to, in one line.
fn said<T>(result: Result<T, qdrant_api::Error>) -> Result<T, String> {
    result.map_err(|error| log::chain(&error))
}
