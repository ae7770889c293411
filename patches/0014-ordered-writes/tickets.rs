//! Deduplicates forwarded writes: each is applied once, even if its request reaches the first replica late or
//! repeatedly.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api::grpc::raft_position::{self, Ticket};
use parking_lot::Mutex;

use crate::operations::types::{CollectionError, CollectionResult, UpdateResult};

/// The next serial number for a write. All shards share the counter, so that it is not reset when a collection is
/// recreated.
static SERIAL: AtomicU64 = AtomicU64::new(0);

/// The writes to one shard that this process has received from clients and not answered yet.
#[derive(Default)]
pub struct OpenWrites(Mutex<BTreeSet<u64>>);

/// Guard that keeps one write in [`OpenWrites`].
pub struct OpenWrite<'a> {
    all: &'a OpenWrites,
    serial: u64,
}

impl OpenWrites {
    pub fn open(&self) -> OpenWrite<'_> {
        let mut open = self.0.lock();
        let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
        open.insert(serial);
        OpenWrite { all: self, serial }
    }
}

impl OpenWrite<'_> {
    pub fn ticket(&self) -> Ticket {
        Ticket {
            process: raft_position::process(),
            serial: self.serial,
            oldest_open: self.all.0.lock().first().copied().unwrap_or(self.serial),
        }
    }
}

impl Drop for OpenWrite<'_> {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.serial);
    }
}

/// The result of a write that succeeded. Locked while an attempt runs.
type Outcome = Arc<tokio::sync::Mutex<Option<UpdateResult>>>;

#[derive(Default)]
struct FromProcess {
    oldest_open: u64,
    outcomes: BTreeMap<u64, Outcome>,
}

/// The writes to one shard that other processes have forwarded and may still send again.
#[derive(Default)]
pub struct ForwardedWrites(Mutex<HashMap<u64, FromProcess>>);

impl ForwardedWrites {
    /// Runs `write`, unless an earlier request with this ticket has succeeded.
    ///
    /// # Errors
    /// Fails if `write` fails, or if its sender is no longer waiting for it.
    pub async fn once(
        &self,
        ticket: Ticket,
        write: impl Future<Output = CollectionResult<UpdateResult>>,
    ) -> CollectionResult<UpdateResult> {
        let outcome = {
            let mut all = self.0.lock();
            let from = all.entry(ticket.process).or_default();
            if ticket.oldest_open > from.oldest_open {
                from.oldest_open = ticket.oldest_open;
                from.outcomes = from.outcomes.split_off(&ticket.oldest_open);
            }
            if ticket.serial < from.oldest_open {
                return Err(CollectionError::cancelled("The forwarding peer is no longer waiting for this write"));
            }
            Arc::clone(from.outcomes.entry(ticket.serial).or_default())
        };
        let mut outcome = outcome.lock().await;
        if let Some(result) = *outcome {
            return Ok(result);
        }
        Ok(*outcome.insert(write.await?))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::operations::types::UpdateStatus;

    #[tokio::test]
    async fn a_repeated_request_is_not_applied_again() {
        let (open, forwarded, applied) = (OpenWrites::default(), ForwardedWrites::default(), Cell::new(0));
        let write = || async {
            applied.set(applied.get() + 1);
            Ok(UpdateResult {
                operation_id: None,
                status: UpdateStatus::Completed,
                clock_tag: None,
            })
        };
        let (first, second) = (open.open(), open.open());
        let late = first.ticket();
        let failure = async { Err(CollectionError::service_error("no replica")) };
        assert!(forwarded.once(late, failure).await.is_err());
        for ticket in [second.ticket(), late, late, second.ticket()] {
            assert!(forwarded.once(ticket, write()).await.is_ok());
        }
        assert_eq!(applied.get(), 2);

        drop((first, second));
        assert!(forwarded.once(open.open().ticket(), write()).await.is_ok());
        assert!(forwarded.once(late, write()).await.is_err());
        assert_eq!(applied.get(), 3);
        assert_eq!(forwarded.0.lock()[&late.process].outcomes.len(), 1);
    }
}
