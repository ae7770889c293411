//! The controller's timeouts and limits.

use core::time::Duration;

/// The controller's timeouts and limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerSettings {
    /// The maximum age of the peer status on which an irreversible action may be based: one heartbeat interval.
    pub max_view_age: Duration,
    /// A peer that is unreachable for this long is dead, if a second signal confirms it.
    pub dead_timeout: Duration,
    /// How long a dead peer stays in Raft if it holds a shard's last replica.
    pub lost_replica_timeout: Duration,
    /// The grace period for replicas on a peer that is not a Raft member. It is needed because the peer list and the
    /// replicas are read in separate requests.
    pub unlisted_timeout: Duration,
    /// How long replication waits for the replacement task after a peer is lost, unless a shard has only one replica.
    pub replacement_wait: Duration,
    /// The grace period for hung or unreachable peers. After it, their replicas no longer count for a shard that has
    /// only one healthy replica.
    pub grace_period: Duration,
    /// A transfer without progress for this long is aborted.
    pub stall_timeout: Duration,
    /// A replica on a live peer is resynchronized if it has not become Active within this time. Qdrant normally does
    /// that within seconds, so this only covers replicas that it has stopped trying to recover.
    pub resync_timeout: Duration,
    /// A request to Qdrant that has no visible effect after this long counts as failed. Transfers get less time.
    pub appear_timeout: Duration,
    /// A permission is revoked if the task does not use it within this time.
    pub admission_timeout: Duration,
    /// A drained task becomes eligible for replicas again if ECS has not stopped it within this time.
    pub release_timeout: Duration,
    /// How long the service must have surplus tasks, or tasks that block a deployment, before one is drained. It
    /// exceeds the maximum age of the data from ECS.
    pub surplus_delay: Duration,
    /// The permission or drain order for a task is cleared once the task has not been seen for this long.
    pub unseen_task_timeout: Duration,
    /// The backoff after the first failure of an action; it doubles with each further failure.
    pub backoff_first: Duration,
    /// The maximum backoff.
    pub backoff_longest: Duration,
    /// Qdrant's `incoming_shard_transfers_limit`, if the user set it: the most transfers of one collection to a peer.
    pub incoming_transfers: Option<usize>,
    /// Qdrant's `outgoing_shard_transfers_limit`, if the user set it: the most transfers of one collection from a peer.
    pub outgoing_transfers: Option<usize>,
    /// Collections with a lower replication factor are raised to this one; `None` leaves them unchanged.
    pub desired_factor: Option<u32>,
}

impl Default for ControllerSettings {
    fn default() -> Self {
        Self {
            max_view_age: Duration::from_secs(2),
            dead_timeout: Duration::from_secs(20),
            lost_replica_timeout: Duration::from_secs(15 * 60),
            unlisted_timeout: Duration::from_secs(2),
            replacement_wait: Duration::from_secs(3 * 60),
            grace_period: Duration::from_secs(2 * 60),
            stall_timeout: Duration::from_secs(10 * 60),
            resync_timeout: Duration::from_secs(5 * 60),
            appear_timeout: Duration::from_secs(60),
            admission_timeout: Duration::from_secs(60),
            release_timeout: Duration::from_secs(10 * 60),
            surplus_delay: Duration::from_secs(45),
            unseen_task_timeout: Duration::from_secs(10),
            backoff_first: Duration::from_secs(10),
            backoff_longest: Duration::from_secs(10 * 60),
            incoming_transfers: None,
            outgoing_transfers: None,
            desired_factor: None,
        }
    }
}
