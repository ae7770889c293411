//! Lets a returning replica catch up while writes continue, so that they are blocked only for the last few updates.
//!
//! This module chooses what to send before writes are blocked. Upstream's code sends it and finishes the transfer.

use std::sync::atomic::Ordering;

use super::Inner;
use crate::operations::types::CollectionResult;

/// The number of updates that may be left to send while writes are blocked.
const FEW: u64 = 16;

impl Inner {
    /// Sends missed updates until few are left, or until the backlog stops shrinking because writes arrive too fast.
    ///
    /// # Cancel safety
    ///
    /// As safe as the upstream code that follows it: updates that were sent may be sent again.
    pub(super) async fn send_most(&self) -> CollectionResult<()> {
        let mut most = u64::MAX;
        loop {
            let from = self.transfer_from.load(Ordering::Relaxed);
            let mut updates = self.read_wal_batch(from).await?;
            let left = updates.total - (from - self.started_at);
            if left <= FEW || left > most {
                return Ok(());
            }
            most = may_be_left(left, updates.reached_end);

            // Only the last update has to be applied; the others only have to reach the target's write-ahead log.
            // Waiting for the last one drains the target's queue now, so that the next batch is not delayed.
            let last = updates.batch.pop();
            self.send_wal_batch(&updates, false).await?;
            updates.batch = last.into_iter().collect();
            self.send_wal_batch(&updates, true).await?;
        }
    }
}

/// The largest backlog that counts as progress in the next iteration. Once a batch reaches the end of the log, the
/// backlog must halve each time, or the loop would run for as long as writes continue.
fn may_be_left(left: u64, reached_end: bool) -> u64 {
    if reached_end { left / 2 } else { left - 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_race_with_writers_is_given_up() {
        assert_eq!(may_be_left(1_000_000, false), 999_999);
        assert_eq!(may_be_left(500, true), 250);
    }
}
