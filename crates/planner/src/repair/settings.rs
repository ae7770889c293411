//! The controller's timeouts and limits.

use core::time::Duration;

/// The controller's timeouts and limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerSettings {
    /// The maximum age of the peer status on which an irreversible action may be based: one heartbeat interval.
    pub max_peer_status_age: Duration,
    /// A peer that is unreachable for this long is dead, if a second signal confirms it.
    pub dead_timeout: Duration,
    /// How long a dead peer stays in Raft if it holds a shard's last replica.
    pub lost_replica_timeout: Duration,
    /// How long such a peer must be unreachable instead, if the write log has its writes.
    pub loss_timeout: Duration,
    /// The grace period for replicas on a peer that is not a Raft member. It is needed because the peer list and the
    /// replicas are read in separate requests.
    pub outside_raft_grace_period: Duration,
    /// How long replication waits for the replacement task after a peer is lost, unless a shard has only one replica.
    pub replacement_task_wait: Duration,
    /// The grace period for hung or unreachable peers. After it, their replicas no longer count for a shard that has
    /// only one healthy replica.
    pub unresponsive_grace_period: Duration,
    /// A transfer without progress for this long is aborted.
    pub transfer_stall_timeout: Duration,
    /// A replica on a live peer is resynchronized if it has not become Active within this time. Qdrant normally does
    /// that within seconds, so this only covers replicas that it has stopped trying to recover.
    pub resync_inactive_replica_after: Duration,
    /// A request to Qdrant that has no visible effect after this long counts as failed. Transfers get less time.
    pub action_visible_timeout: Duration,
    /// A permission is revoked if the task does not use it within this time.
    pub admission_timeout: Duration,
    /// A drained task becomes eligible for replicas again if ECS has not stopped it within this time.
    pub drained_task_stop_timeout: Duration,
    /// How long the service must have surplus tasks, or tasks that block a deployment, before one is drained. It
    /// exceeds the maximum age of the data from ECS.
    pub surplus_task_drain_delay: Duration,
    /// The permission or drain order for a task is cleared once the task has not been seen for this long.
    pub unseen_task_timeout: Duration,
    /// The backoff after the first failure of an action; it doubles with each further failure.
    pub initial_backoff: Duration,
    pub max_backoff: Duration,
    /// Qdrant's `incoming_shard_transfers_limit`, if the user set it: the most transfers of one collection to a peer.
    pub max_incoming_transfers: Option<usize>,
    /// Qdrant's `outgoing_shard_transfers_limit`, if the user set it: the most transfers of one collection from a peer.
    pub max_outgoing_transfers: Option<usize>,
    /// Collections with a lower replication factor are raised to this one; `None` leaves them unchanged.
    pub min_replication_factor: Option<u32>,
}

impl Default for ControllerSettings {
    fn default() -> Self {
        Self {
            max_peer_status_age: Duration::from_secs(2),
            dead_timeout: Duration::from_secs(20),
            lost_replica_timeout: Duration::from_secs(15 * 60),
            loss_timeout: Duration::from_secs(4 * 60),
            outside_raft_grace_period: Duration::from_secs(2),
            replacement_task_wait: Duration::from_secs(3 * 60),
            unresponsive_grace_period: Duration::from_secs(2 * 60),
            transfer_stall_timeout: Duration::from_secs(10 * 60),
            resync_inactive_replica_after: Duration::from_secs(5 * 60),
            action_visible_timeout: Duration::from_secs(60),
            admission_timeout: Duration::from_secs(60),
            drained_task_stop_timeout: Duration::from_secs(10 * 60),
            surplus_task_drain_delay: Duration::from_secs(45),
            unseen_task_timeout: Duration::from_secs(10),
            initial_backoff: Duration::from_secs(10),
            max_backoff: Duration::from_secs(10 * 60),
            max_incoming_transfers: None,
            max_outgoing_transfers: None,
            min_replication_factor: None,
        }
    }
}
