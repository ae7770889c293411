//! Acknowledges a write only when every replica that Raft currently requires has confirmed it.
//!
//! A write may have been sent using a stale replica list, and later writes skip a failed replica even before Raft has
//! marked it Dead. So the list is read again after all replicas have responded.

use std::time::Duration;

use api::grpc::raft_position;
use tokio::time::{Instant, sleep, timeout_at};

use super::ShardReplicaSet;
use super::replica_set_state::{ReplicaSetState, ReplicaState};
use crate::operations::types::{CollectionError, CollectionResult, UpdateResult};
use crate::shards::shard::PeerId;
use crate::{holders, verdicts};

/// How long a write is retried while the replicas change or this node is behind.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for Raft to mark a failed replica Dead.
const DECISION: Duration = Duration::from_secs(30);

/// The delay before a retry. A replica that rejected the write because it was behind catches up in about this time.
const PAUSE: Duration = Duration::from_millis(50);

/// The error for a write that must be retried although no replica has failed. [`is_again`] matches this text, also in
/// an error from another node, so all nodes of a rolling update must agree on it.
const AGAIN: &str = "The copies of this shard changed while it was written to";

/// Whether the write has to be sent again because the replicas have changed.
pub(super) fn is_again(error: &CollectionError) -> bool {
    matches!(error, CollectionError::ServiceError { error, .. } if error.contains(AGAIN))
}

/// The errors of replicas that responded but rejected a write, for example because of a rate limit.
pub(super) type Rejections = Vec<(PeerId, CollectionError)>;

/// The retry deadline of a write.
pub(super) struct Rounds(Instant);

impl Rounds {
    pub(super) fn begin() -> Self {
        Self(Instant::now() + RETRY_TIMEOUT)
    }

    /// Whether `result` calls for a retry and the deadline allows one. Sleeps briefly before it returns `true`.
    pub(super) async fn again<T>(&self, result: &CollectionResult<T>) -> bool {
        // Ordered writes are not retried here: the replica that orders them has to start a new term before it retries.
        let ordered = raft_position::order().is_some();
        let again = !ordered && result.as_ref().is_err_and(is_again) && Instant::now() < self.0;
        if again {
            sleep(PAUSE).await;
        }
        again
    }
}

impl ShardReplicaSet {
    /// Runs a write, and cancels it when the collection is deleted (see [`holders::until_deleted`]).
    pub(crate) async fn until_deleted<T>(&self, write: impl Future<Output = CollectionResult<T>>) -> CollectionResult<T> {
        holders::until_deleted(&self.collection_id, write).await
    }

    pub(super) fn again(&self) -> CollectionError {
        CollectionError::service_error(format!(
            "{AGAIN} ({}:{}), or this node has not caught up with the cluster. The write is not acknowledged. Please retry",
            self.collection_id, self.shard_id,
        ))
    }

    fn undecided(&self, peers: &[PeerId]) -> CollectionError {
        CollectionError::service_error(format!(
            "Timed out waiting for consensus to deactivate failed replicas on peers {peers:?} (shard {}:{}, timeout \
             {DECISION:?}). Consistency of this update is not guaranteed. Please retry",
            self.collection_id, self.shard_id,
        ))
    }

    /// The peers that must have every write, but are locally disabled after a failure.
    fn skipped(&self) -> Vec<PeerId> {
        let mut peers = missing(&self.replica_state.read(), &[]);
        peers.retain(|peer| self.is_locally_disabled(*peer));
        peers
    }

    /// Waits until Raft has resolved every replica failure, because no write can be acknowledged before that. Call it
    /// before the write is queued: it then blocks no other write, and has reached no replica if it fails here.
    ///
    /// # Errors
    /// Raft does not resolve the failures in time.
    pub(super) async fn decided(&self) -> CollectionResult<()> {
        if !self.shared_storage_config.is_distributed {
            return Ok(());
        }
        let mut changes = raft_position::applied();
        let deadline = Instant::now() + DECISION;
        loop {
            let skipped = self.skipped();
            if skipped.is_empty() {
                return Ok(());
            }
            if timeout_at(deadline, changes.changed()).await.is_err() {
                return Err(self.undecided(&skipped));
            }
        }
    }

    /// Checks that this node, at Raft index `applied`, may write to the replicas.
    ///
    /// # Errors
    /// The write must be retried later.
    pub(super) fn may_write(&self, applied: u64) -> CollectionResult<()> {
        holders::check(&self.collection_id, self.shard_id, applied).map_err(|_| self.again())
    }

    /// If a replica rejected the write because this node is behind, waits until this node has caught up.
    ///
    /// # Errors
    /// The write must be retried with the updated replica list.
    pub(super) async fn catch_up(
        &self,
        failures: &[(PeerId, CollectionError)],
    ) -> CollectionResult<Rejections> {
        let refusals = failures.iter().map(|(_, error)| verdicts::refused_until(error));
        let Some(entry) = refusals.flatten().max() else {
            let rejections = failures.iter().filter(|(_, error)| !error.is_transient());
            return Ok(rejections.cloned().collect());
        };
        // If this times out, the retry deadline has passed too, so the result can be ignored.
        raft_position::reach(entry, RETRY_TIMEOUT).await;
        Err(self.again())
    }

    /// Waits until every required replica has `confirmed` the write or has been marked Dead by Raft. `applied` is this
    /// node's Raft index from before it read the replica list.
    ///
    /// # Errors
    /// A replica was added and the write must be retried, an Active replica rejected it, or Raft timed out.
    pub(super) async fn all_have_it(
        &self,
        applied: u64,
        confirmed: &[(PeerId, UpdateResult)],
        rejections: &Rejections,
    ) -> CollectionResult<()> {
        if !self.shared_storage_config.is_distributed {
            return Ok(());
        }
        // The replica list changes only when a Raft entry is applied. Subscribe first, so that no change is missed.
        let mut changes = raft_position::applied();
        let deadline = Instant::now() + DECISION;
        loop {
            let missing = missing(&self.replica_state.read(), confirmed);
            if missing.is_empty() {
                // A replica that confirmed the write may since have been rebuilt from a source that did not have the
                // write yet.
                return self.may_write(applied);
            }
            // Do not retry a write that an Active replica rejected: retries would add load when a rate limit is trying
            // to reduce it.
            let is_final = |(peer, _): &&(PeerId, _)| self.peer_can_be_source_of_truth(*peer);
            if let Some((_, rejection)) = rejections.iter().find(is_final) {
                return Err(rejection.clone());
            }
            if missing.iter().any(|peer| !self.is_locally_disabled(*peer)) {
                return Err(self.again());
            }
            if timeout_at(deadline, changes.changed()).await.is_err() {
                return Err(self.undecided(&missing));
            }
        }
    }
}

/// The peers that must have the write but have not confirmed it.
fn missing(holders: &ReplicaSetState, confirmed: &[(PeerId, UpdateResult)]) -> Vec<PeerId> {
    let counted = holders.peers().iter().filter(|(_, state)| {
        state.can_be_source_of_truth() || **state == ReplicaState::Initializing
    });
    counted
        .map(|(peer, _)| *peer)
        .filter(|peer| confirmed.iter().all(|(other, _)| other != peer))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::types::UpdateStatus;

    #[test]
    fn everybody_whose_copy_counts_now_has_to_confirm() {
        use ReplicaState::{Active, Dead, Initializing, Partial};
        let done = UpdateResult {
            operation_id: None,
            status: UpdateStatus::Completed,
            clock_tag: None,
        };
        let confirmed = [(1, done), (2, done)];
        let lacking = |holders: &[(PeerId, ReplicaState)]| {
            let mut state = ReplicaSetState::default();
            state.set_peers(holders.iter().copied().collect());
            let mut missing = missing(&state, &confirmed);
            missing.sort_unstable();
            missing
        };
        assert!(lacking(&[(1, Active), (2, Active)]).is_empty());
        // A failed replica is required until Raft marks it Dead, and so is one that was added in the meantime.
        assert_eq!(lacking(&[(1, Active), (3, Active), (4, Initializing)]), [3, 4]);
        // The target of a transfer gets the write from the source.
        assert!(lacking(&[(1, Active), (3, Dead), (4, Partial)]).is_empty());
    }

    #[test]
    fn the_retry_error_keeps_the_text_that_other_nodes_match() {
        assert_eq!(AGAIN, "The copies of this shard changed while it was written to");
    }
}
