//! When a write may be acknowledged: every holder whose copy counts now has confirmed it.
//!
//! The list that a write was sent by may have been old, and a holder that failed is skipped by the writes that follow,
//! whether or not Raft has decided that it is dead. So the list is read again once all have answered.

use std::time::Duration;

use api::grpc::raft_position;
use tokio::time::{Instant, sleep, timeout_at};

use super::ShardReplicaSet;
use super::replica_set_state::{ReplicaSetState, ReplicaState};
use crate::holders;
use crate::operations::types::{CollectionError, CollectionResult, UpdateResult};
use crate::shards::shard::PeerId;

/// How long a write is sent again while the holders change, or this node does not catch up.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long Raft may take to decide that a holder which failed is dead.
const DECISION: Duration = Duration::from_secs(30);

/// What whoever refused lacked itself is there after about so long.
const PAUSE: Duration = Duration::from_millis(50);

/// The error of a write that has to be sent again. Nobody has failed.
const AGAIN: &str = "The copies of this shard changed while it was written to";

/// The error of a write that waits for Raft in vain. Nobody else has failed.
const UNDECIDED: &str = "The cluster did not decide whether those are dead who do not answer";

/// Whether the write has to be sent again because the replicas have changed.
pub(super) fn is_again(error: &CollectionError) -> bool {
    error.to_string().contains(AGAIN)
}

/// The errors of replicas that answered and rejected a write, for example by a rate limit.
pub(super) type Rejections = Vec<(PeerId, CollectionError)>;

/// How often a write is sent.
pub(super) struct Rounds(Instant);

impl Rounds {
    pub(super) fn begin() -> Self {
        Self(Instant::now() + PATIENCE)
    }

    /// Whether `result` says that the write has to be sent again, and there is time for it. Not at once.
    pub(super) async fn again<T>(&self, result: &CollectionResult<T>) -> bool {
        // An ordered write is retried by its first replica, which has to renew its term first.
        let ordered = raft_position::order().is_some();
        let again = !ordered && result.as_ref().is_err_and(is_again) && Instant::now() < self.0;
        if again {
            sleep(PAUSE).await;
        }
        again
    }
}

impl ShardReplicaSet {
    pub(super) fn again(&self) -> CollectionError {
        CollectionError::service_error(format!(
            "{AGAIN} ({}:{}), or this node has not caught up with the cluster. The write is not acknowledged. Please retry",
            self.collection_id, self.shard_id,
        ))
    }

    fn undecided(&self, peers: &[PeerId]) -> CollectionError {
        CollectionError::service_error(format!(
            "{UNDECIDED}: peers {peers:?}, which hold shard {}:{}, within {DECISION:?}. Consistency of this update is not \
             guaranteed. Please retry",
            self.collection_id, self.shard_id,
        ))
    }

    /// Whose copies count, and who is skipped because it failed.
    fn skipped(&self) -> Vec<PeerId> {
        let mut peers = missing(&self.replica_state.read(), &[]);
        peers.retain(|peer| self.is_locally_disabled(*peer));
        peers
    }

    /// Waits until Raft has decided on every holder that failed, for until then no write can be acknowledged. Before a write
    /// takes a place in a queue: those that wait hold up nobody, and what fails here is on no copy.
    ///
    /// # Errors
    /// Raft does not decide.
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

    /// Whether this node, which has followed Raft so far, may write to the copies at all.
    ///
    /// # Errors
    /// The write has to be sent later. It is on no copy.
    pub(super) fn may_write(&self, applied: u64) -> CollectionResult<()> {
        holders::check(&self.collection_id, self.shard_id, applied).map_err(|_| self.again())
    }

    /// Waits, if a holder refused a write because this node is behind, until it has caught up.
    ///
    /// # Errors
    /// The write has to be sent again, to whoever is a holder then.
    pub(super) async fn catch_up(
        &self,
        failures: &[(PeerId, CollectionError)],
    ) -> CollectionResult<Rejections> {
        let refusals = failures.iter().map(|(_, error)| holders::refused_until(error));
        let Some(entry) = refusals.flatten().max() else {
            let rejections = failures.iter().filter(|(_, error)| !error.is_transient());
            return Ok(rejections.cloned().collect());
        };
        // Without it the write is refused again, and then there is no time left.
        raft_position::reach(entry, PATIENCE).await;
        Err(self.again())
    }

    /// Waits until everybody whose copy counts has a write: those who `confirmed` it, and those that failed once Raft has
    /// decided that they are dead. `applied` is how far this node was before it read the list of holders.
    ///
    /// # Errors
    /// A replica has joined, and the write has to be sent again; an Active one has rejected it; or Raft does not decide.
    pub(super) async fn all_have_it(
        &self,
        applied: u64,
        confirmed: &[(PeerId, UpdateResult)],
        rejections: &Rejections,
    ) -> CollectionResult<()> {
        if !self.shared_storage_config.is_distributed {
            return Ok(());
        }
        // The list changes with an applied entry only, and is watched from before it is read.
        let mut changes = raft_position::applied();
        let deadline = Instant::now() + DECISION;
        loop {
            let missing = missing(&self.replica_state.read(), confirmed);
            if missing.is_empty() {
                // A copy may have been filled anew since it confirmed, from one that had not got the write yet.
                return self.may_write(applied);
            }
            // Sending again would add load on every replica where a limit is meant to shed it.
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

/// Whose copies count and may lack the write.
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
        assert_eq!(lacking(&[(1, Active), (2, Active)]), []);
        // Who failed counts until Raft says that it is dead, and who joined meanwhile counts too.
        assert_eq!(lacking(&[(1, Active), (3, Active), (4, Initializing)]), [3, 4]);
        // Who is being filled gets the write from the source.
        assert_eq!(lacking(&[(1, Active), (3, Dead), (4, Partial)]), []);
    }
}
