//! Routes a client's write to the first replica of its shard, and fails over to the next one.

use std::time::Duration;

use api::grpc::raft_position::{self, Dispatch, Order, Ticket};
use common::counter::hardware_accumulator::HwMeasurementAcc;
use tokio::time::{Instant, sleep};

use super::ShardReplicaSet;
use super::first_replica::may_be_unanswered;
use super::replica_set_state::ReplicaState;
use crate::operations::point_ops::WriteOrdering;
use crate::operations::types::{CollectionError, CollectionResult, UpdateResult, UpdateStatus};
use crate::operations::{CollectionUpdateOperations, OperationWithClockTag};
use crate::shards::remote_shard::RemoteShard;
use crate::shards::shard::PeerId;
use crate::shards::shard_trait::WaitUntil;
use crate::silent_holders::unless_silent;
use crate::write_order::client::{self, Client};
use crate::write_order::{self, ShardOrder, spread};
use crate::{holders, verdicts};

/// How long a write is retried. The first replica does this even without a client once a replica may have the write.
pub(super) const RETRY_FOR: Duration = Duration::from_secs(30);

/// How long a node waits to apply a Raft entry that another node has already applied.
const CATCH_UP: Duration = Duration::from_secs(10);

/// How long a forwarded write may take to arrive, in milliseconds. The kernel delivers a request after a partition even
/// if its sender has canceled it, so the first replica refuses an older one. A sender that still waits sends it again.
const MAX_TRANSIT: u64 = 2000;

/// The Raft entry in that refusal. No other refusal names it.
const TOO_OLD: u64 = 0;

pub(super) fn backoff(retries: u32) -> Duration {
    Duration::from_millis(5 << retries.min(6))
}

/// A client's write to one shard.
pub(super) struct Write {
    pub operation: CollectionUpdateOperations,
    pub wait: WaitUntil,
    pub timeout: Option<Duration>,
    pub only_existing: bool,
    pub hardware: HwMeasurementAcc,
    pub client: Client,
}

impl Write {
    /// The timeout for a request that is sent now. Timeouts are sent as whole seconds, so it is rounded up.
    pub fn time_left(&self) -> Option<Duration> {
        let left = self.client.deadline().saturating_duration_since(Instant::now());
        self.timeout.map(|_| Duration::from_secs_f64(left.as_secs_f64().ceil().max(1.0)))
    }
}

impl ShardReplicaSet {
    pub(super) fn active_replicas(&self) -> Vec<PeerId> {
        let replicas = self.replica_state.read();
        let active = replicas.peers().iter().filter(|(_, state)| state.can_be_source_of_truth());
        active.map(|(peer, _)| *peer).collect()
    }

    /// The replica that orders the shard's writes. Only Raft changes it.
    pub(super) fn first_replica(&self) -> Option<PeerId> {
        spread::first_replica(&self.collection_id, self.shard_id, self.active_replicas(), &self.channel_service)
    }

    /// Applies a write in the same order on all replicas.
    ///
    /// # Cancel safety
    ///
    /// Not cancel safe.
    pub(super) async fn update_in_order(&self, mut write: Write) -> CollectionResult<UpdateResult> {
        let order = write_order::of(&self.collection_id, self.shard_id);
        let waits_for_optimizer = write.wait == WaitUntil::Visible && self.defers_points().await;
        if waits_for_optimizer {
            write.wait = WaitUntil::Segment;
        }
        let sender = raft_position::sender();
        let mut result = match (sender.order, sender.applied) {
            (Some(Order::Forwarded(ticket)), Some(applied)) => {
                let accepted = self.accept_forwarded(&order, &write, applied, sender.dispatch.unwrap_or_default());
                order.forwarded.once(ticket, Box::pin(accepted)).await?
            }
            _ => Box::pin(self.route_in_order(&order, &write)).await?,
        };
        if waits_for_optimizer && result.status == UpdateStatus::Completed {
            write.client.set_applied();
            if write.client.unless_ended(Box::pin(self.until_visible(&order))).await.is_err() {
                result.status = UpdateStatus::WaitTimeout;
            }
        }
        Ok(result)
    }

    /// Orders a write from a node that had applied Raft entry `applied`.
    async fn accept_forwarded(
        &self,
        order: &ShardOrder,
        write: &Write,
        applied: u64,
        dispatch: Dispatch,
    ) -> CollectionResult<UpdateResult> {
        order.terms.take_over(dispatch.rerouted_at);
        let is_first = self.first_replica() == Some(self.this_peer_id());
        // If this node does not catch up, `replicate_in_order` rejects the write.
        raft_position::reach(if is_first { dispatch.rerouted_at } else { applied }, CATCH_UP).await;
        if dispatch.sent_at != 0 && write_order::unix_millis().saturating_sub(dispatch.sent_at) > MAX_TRANSIT {
            return Err(verdicts::refusal(TOO_OLD, &self.collection_id, self.shard_id));
        }
        self.replicate_in_order(order, write, applied).await
    }

    /// Sends a write to the first replica until it is complete, for as long as its client waits.
    async fn route_in_order(&self, order: &ShardOrder, write: &Write) -> CollectionResult<UpdateResult> {
        let give_up_at = Instant::now() + RETRY_FOR;
        let mut open = (self.first_replica(), order.open.open());
        let since = holders::since(&self.collection_id, self.shard_id);
        let (mut retries, mut rerouted_at, mut was_too_old) = (0, 0, false);
        loop {
            write.client.unless_ended(self.decided()).await??;
            // An attempt that was too old is repeated without a time, so that writes succeed even if clocks differ.
            let sent_at = if was_too_old { 0 } else { write_order::unix_millis() };
            write.client.check().await?;
            let applied = *raft_position::applied().borrow();
            let first = self.first_replica();
            if open.0 != first {
                // The first replica has changed, so use a new ticket: a result cached under the old one is now
                // outdated.
                open = (first, order.open.open());
                rerouted_at = raft_position::applying();
            }
            let remote = first.filter(|first| *first != self.this_peer_id());
            let result = match (first, remote) {
                (_, Some(remote)) => {
                    let dispatch = Dispatch { sent_at, rerouted_at };
                    self.forward_in_order(remote, open.1.ticket(), dispatch, write).await
                }
                (Some(_), None) => {
                    order.terms.take_over(rerouted_at);
                    self.replicate_in_order(order, write, applied).await
                }
                (None, None) if self.peers().values().any(|state| *state == ReplicaState::Initializing) => {
                    Err(verdicts::refusal(applied + 1, &self.collection_id, self.shard_id))
                }
                (None, None) => Err(CollectionError::service_error(format!(
                    "Shard {}:{} has no active replica",
                    self.collection_id, self.shard_id,
                ))),
            };
            let Err(error) = result else {
                return result;
            };
            let refused_until = verdicts::refused_until(&error);
            was_too_old = refused_until == Some(TOO_OLD);
            if let Some(entry) = refused_until {
                raft_position::reach(entry, CATCH_UP).await;
            } else if let Some(remote) = remote.filter(|_| may_be_unanswered(&error)) {
                self.fail_over(remote, applied, &error).await;
            } else {
                return Err(error);
            }
            // Always allow two retries: the deadline may have passed while this process was frozen.
            let timed_out = Instant::now() >= give_up_at && retries > 1;
            if timed_out || since != holders::since(&self.collection_id, self.shard_id) {
                return Err(CollectionError::service_error(format!(
                    "The first replica of shard {}:{} did not complete the write. Please retry. Cause: {error}",
                    self.collection_id, self.shard_id,
                )));
            }
            sleep(backoff(retries)).await;
            retries += 1;
        }
    }

    /// Returns a clone of the peer's remote shard, because holding the lock on `remotes` would block Raft from changing
    /// the replica set.
    async fn remote(&self, peer: PeerId) -> Option<RemoteShard> {
        self.remotes.read().await.iter().find(|remote| remote.peer_id == peer).cloned()
    }

    async fn forward_in_order(
        &self,
        first: PeerId,
        ticket: Ticket,
        dispatch: Dispatch,
        write: &Write,
    ) -> CollectionResult<UpdateResult> {
        let Some(remote) = self.remote(first).await else {
            return Err(verdicts::refusal(raft_position::applying(), &self.collection_id, self.shard_id));
        };
        let operation = OperationWithClockTag::from(write.operation.clone());
        let (timeout, hardware) = (write.time_left(), write.hardware.clone());
        let forward = Box::pin(remote.forward_update(operation, write.wait, timeout, WriteOrdering::Medium, hardware));
        let forward = raft_position::with_order(Order::Forwarded(ticket), forward);
        let forward = raft_position::with_dispatch(dispatch, forward);
        let for_client = async {
            if let Some(result) = write.client.unless_gone(forward).await {
                return result;
            }
            // The request is canceled. Still find out whether the replica has failed, or clients with short timeouts
            // would never cause a failover.
            remote.health_check().await?;
            Err(verdicts::incomplete(&self.collection_id, self.shard_id, &client::ended()))
        };
        unless_silent(&remote, for_client).await
    }

    /// Proposes marking an unreachable first replica as Dead. As for an unordered write, enough other replicas must be
    /// reachable to satisfy the write consistency factor. A node that is itself partitioned proposes nothing.
    async fn fail_over(&self, first: PeerId, applied: u64, error: &CollectionError) {
        let replicas = self.peers();
        let factor = self.collection_config.read().await.params.write_consistency_factor;
        let needed = (factor.get() as usize).min(replicas.len());
        let others = replicas.keys().filter(|peer| **peer != first && self.peer_can_be_source_of_truth(**peer));
        let (successors, cut_off) = tokio::join!(self.reaches(others.copied().collect(), needed), self.is_cut_off());
        if !successors || cut_off || self.one_is_back(vec![first]).await {
            return;
        }
        // Check again, because the replica may have been rebuilt since it failed.
        if self.first_replica() == Some(first) && self.may_write(applied).is_ok() {
            log::warn!(
                "Failed to update shard {}:{} through its first replica on peer {first}, error: {error}",
                self.collection_id,
                self.shard_id,
            );
            self.add_locally_disabled(None, first, replicas.get(&first).copied());
        }
    }
}
