//! Renews Qdrant's read lease from the store while Raft cannot, and reports when it has expired.
//!
//! This runs beside the reconcile loop, whose iterations are slowest just when peers are unreachable.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use planner::ids::PeerId;
use planner::membership::read_lease::{Position, check_no_node_has_gone_on};
use planner::observed::Observed;
use planner::records::NodeState;
use qdrant_api::{Client, Cluster};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use crate::runtime::status::SharedState;
use crate::store::records::{ReadScope, StoreRecords};
use crate::{clock, events};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A lease that Raft renews in time never has less than this left (`patches/0008-fresh-reads`).
const OVERDUE_BELOW_MS: u64 = 6_000;

/// A request waits for a renewal for about as many polls, so a Qdrant that has just started refuses none.
const EXPIRED_POLLS: u32 = 3;

pub(crate) struct ReadLeaseKeeper {
    pub qdrant: Client,
    pub store_records: StoreRecords,
    pub shared_state: watch::Receiver<SharedState>,
    /// How outdated the heartbeat records of other tasks can be.
    pub heartbeat_lag: Duration,
    /// Whether Qdrant refuses the reads of clients.
    pub refuses_reads: watch::Sender<bool>,
}

impl ReadLeaseKeeper {
    pub(crate) async fn run(mut self) {
        let mut polls = tokio::time::interval(POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut expired_polls = 0;
        loop {
            polls.tick().await;
            // The reconcile loop reports a Qdrant that does not respond.
            let Ok(lease) = self.qdrant.read_lease().await else {
                continue;
            };
            if lease.remaining_ms > 0 {
                expired_polls = 0;
                if self.refuses_reads.send_replace(false) {
                    tracing::info!(
                        event = events::READS_RESUMED,
                        "This node is up to date, and serves reads again"
                    );
                }
            } else {
                expired_polls += 1;
            }
            if lease.remaining_ms >= OVERDUE_BELOW_MS {
                continue;
            }
            let why = match self.renew(lease.applied).await {
                Ok(()) => "the heartbeats in the store are too old to renew its lease".to_owned(),
                Err(why) => format!("{why:#}"),
            };
            if expired_polls >= EXPIRED_POLLS && !self.refuses_reads.send_replace(true) {
                tracing::info!(
                    event = events::READS_REFUSED,
                    "This node refuses reads, because its data may be outdated: Raft does not confirm it, and {why}"
                );
            }
        }
    }

    async fn renew(&mut self, applied_index: u64) -> Result<()> {
        let generation = {
            let status = &self.shared_state.borrow().status;
            let generation = status.generation.clone();
            generation.filter(|_| status.state == NodeState::Member)
        };
        let generation = generation.context("this task is not a member")?;
        let Cluster::Enabled(cluster) = self.qdrant.cluster().await? else {
            bail!("Qdrant's cluster mode is disabled");
        };
        let other_peers = cluster.peers.keys().filter(|id| **id != cluster.peer_id);
        let own = Position {
            generation,
            applied_index,
            other_peers: other_peers.copied().map(PeerId).collect(),
        };
        let confirmed_at = clock::now().checked_sub(self.heartbeat_lag)?;
        // What a longer read shows would renew nothing, and it must not delay the report of an expired lease.
        let limit = Duration::from_millis(OVERDUE_BELOW_MS) / 2;
        let store = tokio::time::timeout(limit, self.store_records.observe(ReadScope::Full)).await;
        match store.context("the store does not respond")? {
            Observed::Known(store) => check_no_node_has_gone_on(&own, &store)?,
            Observed::Unknown(why) => bail!("the store cannot be read: {why}"),
        }
        let renewed = self.qdrant.renew_read_lease(confirmed_at.as_millisecond());
        Ok(renewed.await?)
    }
}

#[cfg(test)]
mod tests;
