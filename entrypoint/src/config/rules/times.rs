//! Validation of timeouts and intervals against each other.

use std::time::Duration;

use super::{Rule, vars};

/// The maximum stop timeout on Fargate: `stopTimeout` in the ECS API's ContainerDefinition.
const FARGATE_STOP: Duration = Duration::from_secs(120);

/// How long EFS can stall: three times the NFS retransmission timeout of 60 seconds.
const EFS_STALL: Duration = Duration::from_secs(180);

/// The maximum duration of ECS task protection in minutes (`UpdateTaskProtection`).
const LONGEST_PROTECTION: u32 = 2_880;

pub(super) static RULES: &[Rule] = &[
    // These durations must be positive. `ENTRYPOINT_STOP_MARGIN`, `ENTRYPOINT_STOP_LINGER` and `ENTRYPOINT_DNS_SETTLE`
    // may be zero.
    Rule {
        uses: &[],
        check: |config, findings| {
            for (var, duration) in [
                (&vars::DNS_TIMEOUT, config.dns_timeout),
                (&vars::STORE_TIMEOUT, config.store_timeout),
                (&vars::ROUND, config.reconcile_interval),
                (&vars::HEARTBEAT, config.heartbeat),
                (&vars::CLAIM_TIMEOUT, config.claim_timeout),
                (&vars::LOSS_TIMEOUT, config.loss_timeout),
                (&vars::PROBE_TIMEOUT, config.probe_timeout),
                (&vars::DEAD_TIMEOUT, config.dead_timeout),
                (&vars::LOST_COPY_TIMEOUT, config.lost_copy_timeout),
                (&vars::RELEASE_TIMEOUT, config.release_timeout),
                (&vars::DIVERGENCE_INTERVAL, config.divergence_interval),
                (&vars::STOP_TIMEOUT, config.stop_timeout),
                (&vars::ECS_POLL, config.ecs_poll),
                (&vars::RESTART_MIN, config.restart_min),
                (&vars::RESTART_MAX, config.restart_max),
            ] {
                if duration.is_zero() {
                    findings.reject(var, config, "must be above zero", "increase it");
                }
            }
        },
    },
    // `ENTRYPOINT_ROUND` must not exceed `ENTRYPOINT_HEARTBEAT`.
    Rule {
        uses: &[vars::ROUND.name, vars::HEARTBEAT.name],
        check: |config, findings| {
            if config.reconcile_interval > config.heartbeat {
                findings.reject(
                    &vars::ROUND,
                    config,
                    format!(
                        "longer than {} ({})",
                        vars::HEARTBEAT.name,
                        show(config.heartbeat)
                    ),
                    "decrease it, or increase the heartbeat interval",
                );
            }
        },
    },
    // `ENTRYPOINT_CLAIM_TIMEOUT` and `ENTRYPOINT_LOSS_TIMEOUT` must exceed three heartbeat intervals.
    Rule {
        uses: &[
            vars::HEARTBEAT.name,
            vars::CLAIM_TIMEOUT.name,
            vars::LOSS_TIMEOUT.name,
        ],
        check: |config, findings| {
            let three = config.heartbeat.saturating_mul(3);
            for (var, timeout) in [
                (&vars::CLAIM_TIMEOUT, config.claim_timeout),
                (&vars::LOSS_TIMEOUT, config.loss_timeout),
            ] {
                if timeout <= three {
                    findings.reject(
                        var,
                        config,
                        format!("not longer than three heartbeats ({})", show(three)),
                        format!("increase it, or decrease {}", vars::HEARTBEAT.name),
                    );
                }
            }
        },
    },
    // `ENTRYPOINT_DEAD_TIMEOUT` must exceed three heartbeat intervals, and `ENTRYPOINT_LOST_COPY_TIMEOUT` must be at
    // least as long as the dead timeout.
    Rule {
        uses: &[
            vars::HEARTBEAT.name,
            vars::DEAD_TIMEOUT.name,
            vars::LOST_COPY_TIMEOUT.name,
        ],
        check: |config, findings| {
            let three = config.heartbeat.saturating_mul(3);
            if config.dead_timeout <= three {
                findings.reject(
                    &vars::DEAD_TIMEOUT,
                    config,
                    format!("not longer than three heartbeats ({})", show(three)),
                    format!("increase it, or decrease {}", vars::HEARTBEAT.name),
                );
            }
            if config.lost_copy_timeout < config.dead_timeout {
                findings.reject(
                    &vars::LOST_COPY_TIMEOUT,
                    config,
                    format!("shorter than {}", vars::DEAD_TIMEOUT.name),
                    "increase it: when it expires, the last replica of a shard is dropped permanently",
                );
            }
        },
    },
    // `ENTRYPOINT_RELEASE_TIMEOUT` must exceed `ENTRYPOINT_STOP_TIMEOUT`.
    Rule {
        uses: &[vars::STOP_TIMEOUT.name, vars::RELEASE_TIMEOUT.name],
        check: |config, findings| {
            if config.release_timeout <= config.stop_timeout {
                findings.reject(
                    &vars::RELEASE_TIMEOUT,
                    config,
                    format!(
                        "not longer than {} ({})",
                        vars::STOP_TIMEOUT.name,
                        show(config.stop_timeout)
                    ),
                    "increase it, or a task that ECS is stopping could receive replicas again",
                );
            }
        },
    },
    // `ENTRYPOINT_LOSS_TIMEOUT` must exceed `ENTRYPOINT_CLAIM_TIMEOUT`.
    Rule {
        uses: &[vars::CLAIM_TIMEOUT.name, vars::LOSS_TIMEOUT.name],
        check: |config, findings| {
            if config.loss_timeout <= config.claim_timeout {
                findings.reject(
                    &vars::LOSS_TIMEOUT,
                    config,
                    format!(
                        "not longer than {} ({})",
                        vars::CLAIM_TIMEOUT.name,
                        show(config.claim_timeout)
                    ),
                    "increase it, or decrease the claim timeout",
                );
            }
        },
    },
    // Warn if `ENTRYPOINT_LOSS_TIMEOUT` is short enough for an EFS stall to look like a total loss.
    Rule {
        uses: &[vars::LOSS_TIMEOUT.name],
        check: |config, findings| {
            if config.loss_timeout <= EFS_STALL {
                findings.warnings.push(format!(
                    "{}={}: a store on EFS can stall for 3m (three NFS timeouts of 60s), so \
                     healthy members could be considered lost; use more than 3m unless the store is \
                     a local directory",
                    vars::LOSS_TIMEOUT.name,
                    show(config.loss_timeout)
                ));
            }
        },
    },
    // `ENTRYPOINT_STOP_LINGER` plus `ENTRYPOINT_STOP_MARGIN` must be less than `ENTRYPOINT_STOP_TIMEOUT`.
    Rule {
        uses: &[
            vars::CLUSTER_SIZE.name,
            vars::STOP_TIMEOUT.name,
            vars::STOP_MARGIN.name,
            vars::STOP_LINGER.name,
        ],
        check: |config, findings| {
            let taken = config.stop_margin.saturating_add(config.stop_linger);
            if taken >= config.stop_timeout {
                findings.reject(
                    &vars::STOP_TIMEOUT,
                    config,
                    format!(
                        "{} ({}) and {} ({}) leave Qdrant no time to stop",
                        vars::STOP_LINGER.name,
                        show(config.stop_linger),
                        vars::STOP_MARGIN.name,
                        show(config.stop_margin)
                    ),
                    "increase it (and stopTimeout in the task definition), or decrease those two",
                );
            }
        },
    },
    // Warn if `ENTRYPOINT_STOP_TIMEOUT` exceeds Fargate's limit.
    Rule {
        uses: &[vars::STOP_TIMEOUT.name],
        check: |config, findings| {
            if config.stop_timeout > FARGATE_STOP {
                findings.warnings.push(format!(
                    "{}={}: Fargate kills a task at most 2m after SIGTERM; use 2m or less on Fargate",
                    vars::STOP_TIMEOUT.name,
                    show(config.stop_timeout)
                ));
            }
        },
    },
    // `ENTRYPOINT_PROTECTION_MINUTES` must not exceed the ECS limit.
    Rule {
        uses: &[vars::PROTECTION_MINUTES.name],
        check: |config, findings| {
            if config.protection_minutes > LONGEST_PROTECTION {
                findings.reject(
                    &vars::PROTECTION_MINUTES,
                    config,
                    "exceeds the maximum duration of ECS task protection",
                    format!("use a value from 1 to {LONGEST_PROTECTION}"),
                );
            }
        },
    },
    // `ENTRYPOINT_RESTART_MIN` must not exceed `ENTRYPOINT_RESTART_MAX`.
    Rule {
        uses: &[vars::RESTART_MIN.name, vars::RESTART_MAX.name],
        check: |config, findings| {
            if config.restart_min > config.restart_max {
                findings.reject(
                    &vars::RESTART_MIN,
                    config,
                    format!(
                        "longer than {} ({})",
                        vars::RESTART_MAX.name,
                        show(config.restart_max)
                    ),
                    "decrease it, or increase the maximum",
                );
            }
        },
    },
];

fn show(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}
