//! The leader's job that reads the new objects of the write log back, and raises `verification_fails` for damage.

use std::time::{Duration, Instant};

use planner::backup::write_log::upkeep::{QUARTER, quarter};
use planner::time::Utc;
use tokio::sync::watch as channel;

use crate::backup::BackupStore;
use crate::backup::throttle::ReadThrottle;
use crate::backup::wait_log::WaitReasonLog;
use crate::backup::worker::BackupAssignment;
use crate::backup::write_log::check::check_log;
use crate::clock::now_utc;
use crate::events;
use crate::runtime::leader::{LeaderJob, NextStep};
use crate::runtime::status::SharedState;

/// A check follows this many pauses between verifications: by default, a quarter of an hour.
const PAUSES_BETWEEN_CHECKS: u32 = 15;

pub(super) struct LogObjectCheck {
    interval: Duration,
    store: BackupStore,
    shared_state: channel::Sender<SharedState>,
    running_backup: channel::Receiver<Option<BackupAssignment>>,
    /// The next check begins with the quarter of this time.
    unchecked_since: Option<Utc>,
    waits: WaitReasonLog,
}

impl LogObjectCheck {
    pub(super) fn new(
        pause: Duration,
        store: BackupStore,
        shared_state: channel::Sender<SharedState>,
        running_backup: channel::Receiver<Option<BackupAssignment>>,
    ) -> Self {
        let interval = pause.saturating_mul(PAUSES_BETWEEN_CHECKS);
        Self {
            interval,
            store,
            shared_state,
            running_backup,
            // The previous leader may not have got to these.
            unchecked_since: now_utc().map(|now| now.minus(interval.max(QUARTER))),
            waits: WaitReasonLog::default(),
        }
    }
}

impl LeaderJob for LogObjectCheck {
    const CANCELS: bool = true;

    /// A new leader's store is busy with a repair or a recovery.
    fn begin(&mut self) -> NextStep {
        NextStep::AfterDelay(self.interval)
    }

    async fn step(&mut self) -> NextStep {
        let began = now_utc();
        let mut throttle = ReadThrottle::rate_limited(self.running_backup.clone(), 0);
        let found = check_log(
            &self.store,
            self.unchecked_since.map(quarter),
            &mut throttle,
        )
        .await;
        if let Some(first) = found.corrupt.first() {
            let text = format!(
                "the write log is damaged: {first}; `entrypoint backup verify` lists all damaged objects"
            );
            self.shared_state.send_modify(|shared_state| {
                shared_state.status.write_log.damage = Some((Instant::now(), text));
            });
        }
        if let Some(why) = found.unreadable.first()
            && self.waits.should_log(why.clone())
        {
            tracing::info!(
                event = events::VERIFICATION_WAITS,
                "Cannot verify the write log: {why}"
            );
        }
        // After an outage the same quarters are read again, but one unreadable object must not make the range grow.
        if found.unreadable.is_empty() || found.intact_count > found.unreadable.len() {
            self.unchecked_since = began;
        }
        NextStep::AfterDelay(self.interval)
    }
}
