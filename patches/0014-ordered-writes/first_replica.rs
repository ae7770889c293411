//! The first replica of a shard orders the shard's writes: it locks the points of each write, and replicates the write
//! under its current term (a period in which one process orders the writes).

use std::cell::{Cell, RefCell};
use std::time::Duration;

use api::grpc::raft_position::{self, Order, Term};
use segment::types::PointIdType;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::ShardReplicaSet;
use super::answers::is_again;
use super::missing_points::MissingPoint;
use super::ordered_update::{RETRY_FOR, Write, backoff};
use crate::operations::CollectionUpdateOperations;
use crate::operations::types::{CollectionError, CollectionResult, UpdateResult};
use crate::shards::shard::PeerId;
use crate::write_order::{self, ShardOrder};
use crate::{holders, verdicts};

/// The period after the start of a term during which an interrupted write may still be missing from some replicas.
const DISPUTE_TIMEOUT: Duration = Duration::from_secs(5);

/// The state and outcome of one attempt to replicate a write.
#[derive(Clone, Default)]
struct Attempt {
    /// An earlier attempt has passed the rate limiter.
    is_retry: bool,
    /// Why an earlier attempt failed on the local replica. This attempt goes only to the other replicas.
    local_failure: Option<CollectionError>,
    /// The term is so old that an interrupted write can no longer explain why the replicas disagree about a point.
    dispute_is_final: bool,
    /// Replicas have failed repeatedly although they pass health checks, so the next failure deactivates them.
    failure_is_final: bool,
    /// A replica that did not confirm the write has since passed a health check.
    answered_late: Cell<bool>,
    /// The replicas disagree about a point, and the write has to wait.
    disputed: Cell<bool>,
    /// The write was sent to the replicas.
    sent: Cell<bool>,
    /// A replica did not respond, and may still apply the write.
    unanswered: Cell<bool>,
    /// The error, if every replica rejected the write, including the local one. A retry would not help.
    rejection: RefCell<Option<CollectionError>>,
}

tokio::task_local! {
    static ATTEMPT: Attempt;
}

/// Returns the local replica's error from an earlier attempt. This attempt reports that error instead of writing to the
/// local replica again. Like any replica, it is deactivated only if enough others accept the write.
pub(super) fn local_failure() -> Option<CollectionError> {
    ATTEMPT.try_with(|attempt| attempt.local_failure.clone()).ok()?
}

/// Records the replicas' responses to the current attempt.
pub(super) fn record(successes: &[(PeerId, UpdateResult)], failures: &[(PeerId, CollectionError)]) {
    // `ATTEMPT` is not set for an unordered write.
    let _unordered = ATTEMPT.try_with(|attempt| {
        let errors = || failures.iter().map(|(_, error)| error);
        attempt.sent.set(true);
        attempt.unanswered.set(attempt.unanswered.get() || errors().any(may_be_unanswered));
        let rejected = successes.is_empty() && !errors().any(is_superseded);
        let rejection = errors().min_by_key(|error| error.is_transient());
        attempt.rejection.replace(rejection.filter(|_| rejected).cloned());
    });
}

/// Whether the request may have failed in transit, so that the peer may or may not have applied it.
pub(super) fn may_be_unanswered(error: &CollectionError) -> bool {
    use CollectionError::{Cancelled, ServiceError, Timeout};
    matches!(error, ServiceError { .. } | Timeout { .. } | Cancelled { .. }) && !verdicts::is_incomplete(error)
}

fn is_superseded(error: &CollectionError) -> bool {
    is_again(error) || verdicts::refused_until(error).is_some()
}

/// Whether the write has already passed the first replica's rate limiter. Checking the limit again could reject the
/// write on only some of the replicas.
pub(super) fn is_admitted() -> bool {
    let by_sender = || write_order::term().is_some();
    ATTEMPT.try_with(|attempt| attempt.is_retry).unwrap_or_else(|_| by_sender())
}

/// The points that an operation reads or changes; `None` stands for every point.
fn touched(operation: &CollectionUpdateOperations) -> Option<Vec<PointIdType>> {
    match operation {
        // Index operations lock no points: Raft already orders them, and building an index must not block other writes.
        CollectionUpdateOperations::FieldIndexOperation(_) => Some(Vec::new()),
        _ => operation.point_ids(),
    }
}

/// Guard that counts a write as partially replicated until the guard is dropped.
struct Unsettled<'a>(&'a watch::Sender<usize>);

impl<'a> Unsettled<'a> {
    fn new(count: &'a watch::Sender<usize>) -> Self {
        count.send_modify(|count| *count += 1);
        Self(count)
    }
}

impl Drop for Unsettled<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl ShardReplicaSet {
    /// Fails the current attempt, so that replicas are not deactivated for reporting a missing point. They are
    /// deactivated only if they are not the majority and no interrupted write can explain the difference.
    ///
    /// # Errors
    /// Returns the missing-point error if the attempt must fail.
    pub(super) fn check_missing_points(
        &self,
        successes: &[(PeerId, UpdateResult)],
        failures: &[(PeerId, CollectionError)],
    ) -> CollectionResult<()> {
        let counts = |peer| self.peer_can_be_source_of_truth(peer);
        let Some(point) = MissingPoint::among(successes, failures, counts) else {
            return Ok(());
        };
        let ends = ATTEMPT.try_with(|attempt| {
            attempt.disputed.set(point.is_disputed() && !attempt.dispute_is_final);
            attempt.disputed.get() || point.is_majority()
        });
        // `ATTEMPT` is not set for an unordered write.
        if ends.unwrap_or(false) { Err(point.error) } else { Ok(()) }
    }

    /// Fails the current attempt if this node may be the one that is partitioned, so that unreachable replicas are not
    /// deactivated. Other replicas may have responded just before the partition began.
    ///
    /// # Errors
    /// Returns the unreachable replica's error, so that the write is retried.
    pub(super) async fn check_own_isolation(
        &self,
        successes: &[(PeerId, UpdateResult)],
        failures: &[(PeerId, CollectionError)],
    ) -> CollectionResult<()> {
        let unanswered: Vec<_> = failures.iter().filter(|(_, error)| may_be_unanswered(error)).collect();
        let is_final = ATTEMPT.try_with(|attempt| attempt.failure_is_final);
        let (false, Ok(is_final), Some((_, error))) = (successes.is_empty(), is_final, unanswered.first()) else {
            return Ok(());
        };
        if self.is_cut_off().await {
            return Err(error.clone());
        }
        if !is_final && self.one_is_back(unanswered.iter().map(|(peer, _)| *peer).collect()).await {
            ATTEMPT.with(|attempt| attempt.answered_late.set(true));
            return Err(error.clone());
        }
        Ok(())
    }

    /// Applies a write on all replicas, after the earlier writes to its points. `routed_at` is the last Raft index that
    /// the node that received the write had applied.
    ///
    /// # Errors
    /// A retryable error (see [`verdicts::refused_until`]) if this is no longer the shard's first replica. Any other
    /// error means that the write has failed.
    pub(super) async fn replicate_in_order(
        &self,
        order: &ShardOrder,
        write: &Write,
        routed_at: u64,
    ) -> CollectionResult<UpdateResult> {
        let result = self.lock_and_replicate(order, write, routed_at).await;
        result.map_err(|error| match may_be_unanswered(&error) {
            true => verdicts::incomplete(&self.collection_id, self.shard_id, &error),
            false => error,
        })
    }

    async fn lock_and_replicate(
        &self,
        order: &ShardOrder,
        write: &Write,
        routed_at: u64,
    ) -> CollectionResult<UpdateResult> {
        let (collection, shard) = (&self.collection_id, self.shard_id);
        let lock = || write.client.unless_ended(order.locks.lock(touched(&write.operation)));
        let mut locked = lock().await?;
        // While replicas are unreachable, new writes wait here, so that a write that times out has reached no replica.
        let mut settled = order.unsettled.subscribe();
        let settled = write.client.unless_ended(async { settled.wait_for(|count| *count == 0).await.is_ok() });
        if settled.await.is_err() {
            return Err(CollectionError::service_error("Earlier writes are still waiting for replicas"));
        }

        let give_up_at = Instant::now() + RETRY_FOR;
        let (mut unsettled, mut local_failure, mut retries) = (None, None, 0);
        let (mut was_sent, mut late_answers) = (false, 0);
        // Once a replica may have logged the write, it is completed even without a client. Its locks and the check of
        // `routed_at` keep it from overtaking later writes.
        let mut is_placed = false;
        loop {
            self.decided().await?;
            let term = self.own_term(order).await?;
            // If the first replica has changed since this write was routed, another node may already have completed the
            // write, or its retry by the client.
            let last_change = holders::complete_since(collection, shard).max(order.terms.foreign_entry());
            if routed_at < last_change {
                return Err(verdicts::refusal(last_change, collection, shard));
            }
            if !is_placed {
                write.client.check().await?;
            }
            let attempt = Attempt {
                is_retry: was_sent,
                local_failure: local_failure.clone(),
                dispute_is_final: order.terms.age() >= DISPUTE_TIMEOUT || Instant::now() >= give_up_at,
                failure_is_final: late_answers > 1,
                ..Attempt::default()
            };
            let update = raft_position::with_order(Order::Replicated(term), self.update_all(write));
            let (result, done) = ATTEMPT.scope(attempt, async { (update.await, ATTEMPT.with(Attempt::clone)) }).await;
            let (sent, unanswered, disputed) = (done.sent.get(), done.unanswered.get(), done.disputed.get());
            late_answers += usize::from(done.answered_late.get());
            let rejection = done.rejection.into_inner();
            let superseded = result.as_ref().is_err_and(is_superseded);
            if unanswered || superseded {
                order.terms.end(term);
            }
            let Err(error) = result else {
                return result;
            };
            was_sent |= sent;
            is_placed = (is_placed || sent) && !disputed;
            if disputed {
                // Release the point locks while waiting, because the interrupted write that made the replicas disagree
                // needs them for its retry.
                drop((locked, unsettled.take()));
                sleep(backoff(retries)).await;
                retries += 1;
                locked = lock().await?;
                continue;
            } else if let Some(rejection) = rejection {
                return Err(rejection);
            } else if !sent && !superseded {
                if local_failure.is_some() || !matches!(error, CollectionError::ServiceError { .. }) {
                    return Err(local_failure.unwrap_or(error));
                }
                local_failure = Some(error);
                continue;
            }
            if !(superseded || unanswered && error.is_transient()) {
                return Err(error);
            }
            if sent {
                unsettled.get_or_insert_with(|| Unsettled::new(&order.unsettled));
            }
            // Every attempt is logged again, under a new clock tick, by the replicas that it reaches. So wait until one
            // can succeed.
            loop {
                // Always allow two retries: the deadline may have passed while this process was frozen.
                if Instant::now() >= give_up_at && retries > 1 {
                    return Err(error);
                }
                sleep(backoff(retries)).await;
                retries += 1;
                if superseded || self.first_replica() != Some(self.this_peer_id()) || self.can_replicate().await {
                    break;
                }
            }
        }
    }

    /// Returns this process's term for ordering writes, starting one if necessary. Fails unless this node holds the
    /// first replica.
    async fn own_term(&self, order: &ShardOrder) -> CollectionResult<Term> {
        let (collection, shard) = (&self.collection_id, self.shard_id);
        let is_first = || self.first_replica() == Some(self.this_peer_id());
        if let Some(term) = order.terms.own() {
            if is_first() && holders::check(collection, shard, term.entry).is_ok() {
                return Ok(term);
            }
            order.terms.end(term);
        }
        // Only one peer may start terms at a given Raft index, so read the replica list while no Raft entry is being
        // applied.
        let give_up_at = Instant::now() + RETRY_FOR;
        loop {
            let entry = raft_position::applying();
            let left = give_up_at.saturating_duration_since(Instant::now());
            if !raft_position::reach(entry, left).await {
                let stuck = format!("Raft entry {entry} was not applied within {RETRY_FOR:?}");
                return Err(CollectionError::service_error(stuck));
            }
            let first = is_first();
            if raft_position::applying() != entry {
                continue;
            }
            if !first {
                return Err(verdicts::refusal(entry, collection, shard));
            }
            let begun = order.terms.begin(entry);
            return begun.map_err(|wanted| verdicts::refusal(wanted, collection, shard));
        }
    }

    async fn update_all(&self, write: &Write) -> CollectionResult<UpdateResult> {
        let (timeout, hardware) = (write.time_left(), write.hardware.clone());
        self.update_unordered(write.operation.clone(), write.wait, timeout, write.only_existing, hardware)
            .await
    }
}
