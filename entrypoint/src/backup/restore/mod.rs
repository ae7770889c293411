//! Restores collections, in the task whose Qdrant leads: all of them into a new cluster
//! ([`everything`]), or those that a person asked for ([`job`]).
//!
//! | module | owns |
//! |---|---|
//! | [`driver`] | one step of either, and what they share |
//! | [`everything`] | the steps of the restore of everything |
//! | [`job`] | the steps of one by hand |
//! | [`batch`], [`coalesce`] | several collections at a time, new or resumed |
//! | [`collection`], [`fill`], [`compare`] | one collection: create it, load its replicas, compare them |
//! | [`loader`] | on every task: loads its own replicas and remembers the results |
//! | [`aliases_and_quotas`] | what comes back beside the collections |
//! | [`missing_data`] | what is not in the store, and what could not be brought back |
//! | [`other_store`] | a manual restore from another cluster's store |
//! | [`context`] | the cluster, the backups, and the record that a step goes by |
//! | [`progress`] | bytes, rate and time left |
//! | [`lapse`] | how long a lead may be unseen before what is half made is given up |
//! | [`outcome`] | how a step came to nothing |

mod aliases_and_quotas;
mod batch;
mod coalesce;
mod collection;
mod compare;
mod context;
mod driver;
mod everything;
mod fill;
mod job;
mod lapse;
pub(crate) mod loader;
mod missing_data;
mod other_store;
mod outcome;
mod progress;

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use planner::records::JOB_KEY;
use qdrant_api::Client;
use tokio::sync::watch as channel;

use self::context::{Basis, RestoreContext};
use self::driver::Restore;
use self::lapse::LAPSE;
use super::RestoreSources;
use super::announced_wait::AnnouncedWait;
use super::idle::Idle;
use crate::config::{Config, RepairMode};
use crate::events;
use crate::platform::discovery::Prober;
use crate::qdrant::metadata;
use crate::runtime::leader::{LeaderJob, Leadership, Next};
use crate::runtime::pause;
use crate::runtime::status::Board;

/// Between two looks, and while there is nothing to do.
const PAUSE: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_secs(2);
/// How long Qdrant waits until a change is applied here.
const APPLY_SECS: u64 = 30;
/// When nothing has come on for so long, a person must know.
const STALLED: Duration = Duration::from_secs(120);

/// The restorer of one term.
pub(crate) struct Restorer {
    site: RestoreContext,
    mode: RepairMode,
    said: AnnouncedWait,
    /// Since when nothing has come on.
    stalled: Instant,
    /// A restore by hand was under way when its record was last read.
    at_hand: bool,
    idle: Idle,
}

/// How one step ended.
enum Step {
    /// The next one can be taken at once.
    On,
    /// There is nothing to restore.
    Over,
}

impl Restorer {
    /// `client` calls this task's Qdrant, and `prober` the control ports of all tasks.
    pub(crate) fn new(
        config: &Config,
        client: Client,
        prober: Prober,
        sources: RestoreSources,
        board: channel::Sender<Board>,
        posts: Leadership,
    ) -> Self {
        Self {
            site: RestoreContext {
                client,
                backup_store: sources.own().clone(),
                sources,
                other_store_job: None,
                board,
                posts,
                port: config.control_port,
                key: config.qdrant.api_key.clone(),
                prober,
                unusable: Default::default(),
            },
            mode: config.heal,
            said: AnnouncedWait::default(),
            stalled: Instant::now(),
            at_hand: false,
            idle: Idle::default(),
        }
    }

    /// One step by the record; `Err`: nothing could be done, for people.
    async fn advance(&mut self) -> Result<Step> {
        let restoring = self.site.posts.borrow().as_ref().map(|post| post.restoring);
        let job = match restoring {
            None => return Ok(Step::Over),
            Some(true) => None,
            Some(false) if self.idle.lasts(&self.site.board) => return Ok(Step::Over),
            Some(false) => {
                let finished = everything::keep_finished(&self.site).await;
                let basis = match finished.and(Basis::read(&self.site.client, JOB_KEY).await) {
                    Ok(basis) => basis,
                    // Nobody is known to wait for anything.
                    Err(why) if !self.at_hand => {
                        tracing::debug!("whether a restore is asked for is not known: {why:#}");
                        return Ok(Step::Over);
                    }
                    Err(why) => return Err(why),
                };
                let job = metadata::RESTORE_JOB.parse(basis.value.clone())?;
                let job = job.filter(|job| !job.is_over()).map(|job| (basis, job));
                self.at_hand = job.is_some();
                if job.is_none() {
                    self.idle.found_nothing();
                    return Ok(Step::Over);
                }
                job
            }
        };
        if self.mode == RepairMode::DryRun {
            bail!("nothing is changed with dry-run: the restore waits");
        }
        pause::ensure_none(&self.site.client).await?;
        let (site, place, stalled) = (&self.site, self.site.place()?, self.stalled.elapsed());
        match job {
            Some((basis, record)) => {
                Restore::step(&site.for_job(&record)?, place, basis, record, stalled).await?
            }
            None => match everything::on_record(site, &place).await? {
                Some((_, record)) if record.finished => return Ok(Step::Over),
                Some((basis, record)) => Restore::step(site, place, basis, record, stalled).await?,
                None => {}
            },
        }
        Ok(Step::On)
    }

    /// Nothing is restored now.
    fn calm(&mut self) {
        self.said.clear();
        self.site.show("");
        self.alarm(None);
    }

    /// Said when it is new, and no more than once in a while; after a longer while a person must know.
    fn say(&mut self, what: String) {
        self.site.show(&what);
        let stalled = self.stalled.elapsed();
        self.alarm((stalled > STALLED).then(|| format!("the restore is stuck: {what}")));
        if self.said.is_news(what.clone()) {
            tracing::warn!(event = events::RESTORE_WAITS, "{what}");
        }
    }

    fn alarm(&self, wrong: Option<String>) {
        self.site.board.send_if_modified(|board| {
            let changed = board.status.restore.alarm != wrong;
            board.status.restore.alarm = wrong;
            changed
        });
    }
}

impl LeaderJob for Restorer {
    const GRACE: Duration = LAPSE;
    /// The record says what is half done, and the next leader repeats it.
    const CANCELS: bool = true;

    async fn step(&mut self) -> Next {
        match self.advance().await {
            Ok(Step::On) => {
                self.said.clear();
                self.stalled = Instant::now();
                self.alarm(None);
                Next::Now
            }
            Ok(Step::Over) => {
                self.stalled = Instant::now();
                self.calm();
                Next::After(IDLE)
            }
            Err(why) => {
                self.say(format!("{why:#}"));
                Next::After(PAUSE)
            }
        }
    }

    fn end(&mut self) {
        self.calm();
    }
}
