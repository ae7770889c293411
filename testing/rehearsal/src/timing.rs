//! All timeouts and intervals of the harness. Production defaults are minutes; a rehearsal should take seconds.

use std::time::Duration;

/// Settings for every entrypoint in a rehearsal. They keep the defaults' proportions: the claim timeout spans several
/// heartbeats and store timeouts, and the loss timeout spans several claim timeouts plus an election.
pub const ENTRYPOINT: &[(&str, &str)] = &[
    ("ENTRYPOINT_ROUND", "50ms"),
    ("ENTRYPOINT_HEARTBEAT", "250ms"),
    ("ENTRYPOINT_CLAIM_TIMEOUT", "2s"),
    ("ENTRYPOINT_LOSS_TIMEOUT", "6s"),
    ("ENTRYPOINT_PROBE_TIMEOUT", "400ms"),
    ("ENTRYPOINT_STORE_TIMEOUT", "2s"),
    ("ENTRYPOINT_DNS_TIMEOUT", "300ms"),
    ("ENTRYPOINT_DNS_SETTLE", "1s"),
    ("ENTRYPOINT_STOP_TIMEOUT", "10s"),
    ("ENTRYPOINT_STOP_MARGIN", "1s"),
    ("ENTRYPOINT_STOP_LINGER", "200ms"),
    ("ENTRYPOINT_RESTART_MIN", "100ms"),
    ("ENTRYPOINT_RESTART_MAX", "1s"),
    // Tasks launch instantly here, so changes to the ECS service must be noticed quickly too.
    ("ENTRYPOINT_ECS_POLL", "250ms"),
    ("ENTRYPOINT_PROTECTION_MINUTES", "1"),
    // A scheduled backup would make scenarios depend on the time of day.
    ("ENTRYPOINT_BACKUP_INTERVAL", "off"),
    ("ENTRYPOINT_CANARY", "off"),
];

/// Additional settings for repair scenarios. As with the defaults, a peer is declared dead after many missed
/// heartbeats, the wait for a shard's last replica is much longer, and a replacement task has time to start and join.
pub(crate) const REPAIR: &[(&str, &str)] = &[
    ("ENTRYPOINT_DEAD_TIMEOUT", "3s"),
    ("ENTRYPOINT_LOST_COPY_TIMEOUT", "30s"),
    ("ENTRYPOINT_REPLACEMENT_WAIT", "10s"),
];

/// The production defaults (`docs/configuration.md`) of the settings that determine an idle task's resource use.
pub(crate) const PRODUCTION: &[(&str, &str)] = &[
    ("ENTRYPOINT_ROUND", "100ms"),
    ("ENTRYPOINT_HEARTBEAT", "2s"),
    ("ENTRYPOINT_CLAIM_TIMEOUT", "60s"),
    ("ENTRYPOINT_LOSS_TIMEOUT", "240s"),
    ("ENTRYPOINT_PROBE_TIMEOUT", "1s"),
];

/// The value of `ENTRYPOINT_CLAIM_TIMEOUT` in [`ENTRYPOINT`].
pub(crate) const CLAIM: Duration = Duration::from_secs(2);
/// The value of `ENTRYPOINT_LOSS_TIMEOUT` in [`ENTRYPOINT`].
pub(crate) const LOSS: Duration = Duration::from_secs(6);
/// The time from SIGTERM to the scheduler's SIGKILL; equals `ENTRYPOINT_STOP_TIMEOUT` in [`ENTRYPOINT`].
pub(crate) const STOP: Duration = Duration::from_secs(10);
/// The delay from a task's exit to the launch of its replacement (tens of seconds on real ECS).
pub(crate) const REPLACE: Duration = Duration::from_millis(300);
/// The delay from a task's exit to its status STOPPED, while its network interface is deleted.
pub(crate) const DEPROVISION: Duration = Duration::from_secs(1);
/// The delay from a task's removal from the load balancer to its SIGTERM (15 to 30 s in production).
pub(crate) const DRAIN: Duration = Duration::from_millis(300);
/// Interval of load balancer and container health checks (AWS minimum: 5 s).
pub(crate) const CHECK: Duration = Duration::from_millis(250);
/// Timeout of a health check (AWS minimum: 2 s).
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_millis(1500);
/// Default `healthCheckGracePeriodSeconds`: the recommended one hour.
pub(crate) const GRACE: Duration = Duration::from_secs(3600);
/// The scheduler's polling interval when nothing wakes it earlier.
pub(crate) const SCHEDULE: Duration = Duration::from_millis(100);
/// One minute, the unit of task scale-in protection. It is not shortened, because tasks track the expiry on their own
/// clocks. Scenarios request one minute at a time.
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
/// The observer's sampling interval.
pub(crate) const LOOK: Duration = Duration::from_millis(50);
/// Polling interval for faults that must hit a narrow timing window.
pub(crate) const AIM: Duration = Duration::from_millis(2);
/// Timeout of one observer request.
pub(crate) const ASK: Duration = Duration::from_millis(500);
/// How long a cluster may take to stabilize after the last fault.
pub(crate) const REST: Duration = Duration::from_secs(45);
/// How long the cluster must stay unchanged to count as stable.
pub(crate) const STILL: Duration = Duration::from_millis(500);
/// How long a scenario waits to confirm that something does *not* happen.
pub(crate) const WATCH: Duration = Duration::from_secs(6);
/// How long a child process may outlive its parent.
pub(crate) const ORPHAN: Duration = Duration::from_secs(2);
/// How long the kernel may take to release a killed process that has mapped gigabytes on a busy disk.
pub(crate) const EXITING: Duration = Duration::from_secs(60);
/// How long a task must run after being resumed before it receives traffic.
pub(crate) const PROVEN: Duration = Duration::from_secs(3);
/// The value of `ENTRYPOINT_DEAD_TIMEOUT` in [`REPAIR`].
pub(crate) const DEAD: Duration = Duration::from_secs(3);
/// How long repair may take after the last fault: failure detection, the replacement task, an election, and a transfer
/// that waits ten seconds for a dead address (conformance.rs). Shorter than the controller's one-minute timeout for a
/// requested change that never takes effect.
pub(crate) const REPAIRED: Duration = Duration::from_secs(45);
/// How long a rolling update may take per task: the new task joins, the old one is drained and exits.
pub(crate) const ROLL: Duration = Duration::from_secs(40);
/// Sampling interval for replica placement.
pub(crate) const LOOK_AT_COPIES: Duration = Duration::from_millis(100);
