//! The one table of times: production defaults are minutes, a rehearsal should take seconds.
//! Owns: every duration a rehearsal gives to others or waits itself.

use std::time::Duration;

/// What every entrypoint of a rehearsal is told. The relations
/// between them are those of the defaults: a claim outlives
/// several heartbeats and store time-outs, a loss outlives several claims' worth of silence
/// and an election.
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
    // Tasks are launched at once here, so what ECS wants must be known at once too.
    ("ENTRYPOINT_ECS_POLL", "250ms"),
    ("ENTRYPOINT_PROTECTION_MINUTES", "1"),
    // A slot would begin in the middle of whatever is rehearsed, or not, by the time of the day.
    ("ENTRYPOINT_BACKUP_INTERVAL", "off"),
    ("ENTRYPOINT_CANARY", "off"),
];

/// What the entrypoints of repair scenarios are told besides. As with the defaults, a peer is gone
/// after many heartbeats, a last copy is waited for much longer, and a replacement task has time to
/// start and to join.
pub(crate) const REPAIR: &[(&str, &str)] = &[
    ("ENTRYPOINT_DEAD_TIMEOUT", "3s"),
    ("ENTRYPOINT_LOST_COPY_TIMEOUT", "30s"),
    ("ENTRYPOINT_REPLACEMENT_WAIT", "10s"),
];

/// The defaults of `docs/configuration.md` for those that decide what a task costs at rest.
pub(crate) const PRODUCTION: &[(&str, &str)] = &[
    ("ENTRYPOINT_ROUND", "100ms"),
    ("ENTRYPOINT_HEARTBEAT", "2s"),
    ("ENTRYPOINT_CLAIM_TIMEOUT", "60s"),
    ("ENTRYPOINT_LOSS_TIMEOUT", "240s"),
    ("ENTRYPOINT_PROBE_TIMEOUT", "1s"),
];

/// `ENTRYPOINT_CLAIM_TIMEOUT` above.
pub(crate) const CLAIM: Duration = Duration::from_secs(2);
/// `ENTRYPOINT_LOSS_TIMEOUT` above.
pub(crate) const LOSS: Duration = Duration::from_secs(6);
/// `ENTRYPOINT_STOP_TIMEOUT` above: from SIGTERM to the scheduler's SIGKILL.
pub(crate) const STOP: Duration = Duration::from_secs(10);
/// From the end of a task to the start of its replacement (ECS: some tens of seconds).
pub(crate) const REPLACE: Duration = Duration::from_millis(300);
/// From a task's removal from the load balancer to its SIGTERM (deregistration delay: 15 to 30 s).
pub(crate) const DRAIN: Duration = Duration::from_millis(300);
/// Between two checks of a load balancer's target and of a container (5 s at the least).
pub(crate) const CHECK: Duration = Duration::from_millis(250);
/// How long such a check may take (2 s at the least).
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_millis(1500);
/// `healthCheckGracePeriodSeconds` unless a scenario says otherwise: an hour, as is recommended.
pub(crate) const GRACE: Duration = Duration::from_secs(3600);
/// Between two rounds of the scheduler when nothing wakes it.
pub(crate) const SCHEDULE: Duration = Duration::from_millis(100);
/// What task scale-in protection calls a minute: a true one, for tasks count their own protection by
/// their own clocks. Scenarios ask for one minute at a time.
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
/// Between two looks of the observers.
pub(crate) const LOOK: Duration = Duration::from_millis(50);
/// Between two looks where a scenario must hit a moment.
pub(crate) const AIM: Duration = Duration::from_millis(2);
/// How long one question of the observers may take.
pub(crate) const ASK: Duration = Duration::from_millis(500);
/// How long a cluster may take to come to rest after the last fault.
pub(crate) const REST: Duration = Duration::from_secs(45);
/// How long rest must be seen without a change before it counts.
pub(crate) const STILL: Duration = Duration::from_millis(500);
/// How long a scenario watches that something does *not* happen.
pub(crate) const WATCH: Duration = Duration::from_secs(6);
/// After a process died: how long its own child may still be seen.
pub(crate) const ORPHAN: Duration = Duration::from_secs(2);
/// How long a task that stood still must answer before it gets traffic again.
pub(crate) const PROVEN: Duration = Duration::from_secs(3);
/// `ENTRYPOINT_DEAD_TIMEOUT` above.
pub(crate) const DEAD: Duration = Duration::from_secs(3);
/// How long a cluster may take to be repaired after the last fault: proof of death, the replacement,
/// an election, and a transfer that waits ten seconds for a dead address (docs/qdrant.md). Shorter
/// than the minute for which the controller waits for what it has asked and does not see.
pub(crate) const REPAIRED: Duration = Duration::from_secs(45);
/// How long one replacement of a rollout may take: a join, the evacuation of an old task, its end.
pub(crate) const ROLL: Duration = Duration::from_secs(40);
/// Between two looks at the copies of all shards.
pub(crate) const LOOK_AT_COPIES: Duration = Duration::from_millis(100);
