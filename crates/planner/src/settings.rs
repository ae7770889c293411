//! The identity, timeouts and options on which a task's decisions depend.

use core::net::IpAddr;
use core::time::Duration;

use crate::ids::TaskId;

/// The number of consecutive DNS responses required before bootstrapping.
pub(crate) const DNS_RESPONSES_TO_BOOTSTRAP: usize = 3;

/// Cloud Map returns at most this many addresses, so a shorter response is complete.
/// <https://docs.aws.amazon.com/cloud-map/latest/api/API_DnsConfig.html>
pub const MAX_ADDRESSES_PER_DNS_RESPONSE: usize = 8;

/// How long a joining task waits for a leader before it tries any member. Elections take 2 to 4 s (conformance.rs).
pub const LEADER_WAIT_BEFORE_JOIN: Duration = Duration::from_secs(6);

/// A task's identity, timeouts and options.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Settings {
    /// This task's id.
    pub task: TaskId,
    /// This task's address.
    pub address: IpAddr,
    /// The service name (`ENTRYPOINT_SERVICE`).
    pub service: String,
    /// The deployment stack (`ENTRYPOINT_STACK`), if set.
    pub stack: Option<String>,
    /// Take over a store created by another stack and abandon its cluster (`ENTRYPOINT_ADOPT_STORE=fresh`).
    pub take_over_foreign_store: bool,
    /// The number of members required before any task of a new cluster becomes ready.
    pub initial_cluster_size: usize,
    /// The interval between a member's heartbeats.
    pub heartbeat_interval: Duration,
    /// The longest normal interval between iterations: two heartbeats plus the deadlines of a slow iteration. A longer
    /// one means that this task was paused, and resets all timers.
    pub max_iteration_gap: Duration,
    /// A task that was paused for this long may have been removed from the cluster in the meantime. The value is half
    /// the timeout after which an unreachable peer is removed.
    pub suspect_removal_after_freeze: Duration,
    /// A claim whose lease has not been renewed for this long may be abandoned.
    pub claim_timeout: Duration,
    /// A generation whose members have all been unreachable for this long is lost.
    pub generation_loss_timeout: Duration,
    /// After this long, a lack of members is an outage, and those that ECS reports as stopped are lost.
    pub dead_timeout: Duration,
    /// How long DNS responses that do not list this task must be stable before they are trusted. Must exceed the time
    /// that members need to recreate their records in a wiped store.
    pub dns_settle_time: Duration,
    /// Recover from a quorum loss automatically (rule R8). If false, raise an alarm and wait for an operator.
    pub auto_quorum_recovery: bool,
    /// Restore a lost cluster from its backups automatically (rule R7). If false, raise an alarm and wait for an
    /// operator.
    pub auto_restore: bool,
}
