//! Rules between durations.

use std::time::Duration;

use super::{Rule, vars};

/// Longest stop time-out on Fargate: `stopTimeout` in the ECS API's ContainerDefinition.
const FARGATE_STOP: Duration = Duration::from_secs(120);

/// Three times the 60 seconds after which an NFS request to EFS is sent again.
const EFS_SILENCE: Duration = Duration::from_secs(180);

/// Longest protection that ECS gives: `UpdateTaskProtection` in its API.
const LONGEST_PROTECTION: u32 = 2_880;

pub(super) static RULES: &[Rule] = &[
    // Every duration is above zero, except `ENTRYPOINT_STOP_MARGIN`, `ENTRYPOINT_STOP_LINGER` and
    // `ENTRYPOINT_DNS_SETTLE`.
    Rule {
        uses: &[],
        check: |config, findings| {
            for (var, duration) in [
                (&vars::DNS_TIMEOUT, config.dns_timeout),
                (&vars::STORE_TIMEOUT, config.store_timeout),
                (&vars::ROUND, config.round),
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
                    findings.reject(var, config, "must be above zero", "give a longer duration");
                }
            }
        },
    },
    // `ENTRYPOINT_ROUND` is at most `ENTRYPOINT_HEARTBEAT`.
    Rule {
        uses: &[vars::ROUND.name, vars::HEARTBEAT.name],
        check: |config, findings| {
            if config.round > config.heartbeat {
                findings.reject(
                    &vars::ROUND,
                    config,
                    format!(
                        "longer than {} ({})",
                        vars::HEARTBEAT.name,
                        show(config.heartbeat)
                    ),
                    "shorten it, or lengthen the heartbeat",
                );
            }
        },
    },
    // `ENTRYPOINT_CLAIM_TIMEOUT` and `ENTRYPOINT_LOSS_TIMEOUT` are longer than three times `ENTRYPOINT_HEARTBEAT`.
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
                        format!("lengthen it, or shorten {}", vars::HEARTBEAT.name),
                    );
                }
            }
        },
    },
    // `ENTRYPOINT_DEAD_TIMEOUT` is longer than three times `ENTRYPOINT_HEARTBEAT`, and `ENTRYPOINT_LOST_COPY_TIMEOUT`
    // at least as long.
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
                    format!("lengthen it, or shorten {}", vars::HEARTBEAT.name),
                );
            }
            if config.lost_copy_timeout < config.dead_timeout {
                findings.reject(
                    &vars::LOST_COPY_TIMEOUT,
                    config,
                    format!("shorter than {}", vars::DEAD_TIMEOUT.name),
                    "lengthen it: what it ends cannot be undone",
                );
            }
        },
    },
    // `ENTRYPOINT_RELEASE_TIMEOUT` is longer than `ENTRYPOINT_STOP_TIMEOUT`.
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
                    "lengthen it: a task that ECS is ending would be given copies again",
                );
            }
        },
    },
    // `ENTRYPOINT_LOSS_TIMEOUT` is longer than `ENTRYPOINT_CLAIM_TIMEOUT`.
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
                    "lengthen it, or shorten the claim time-out",
                );
            }
        },
    },
    // `ENTRYPOINT_LOSS_TIMEOUT` of 3m or less is a warning: a store on EFS can be silent for three time-outs of 60
    // seconds.
    Rule {
        uses: &[vars::LOSS_TIMEOUT.name],
        check: |config, findings| {
            if config.loss_timeout <= EFS_SILENCE {
                findings.warnings.push(format!(
                    "{}={}: a store on EFS can be silent for 3m (three time-outs of 60s), and \
                     members that live would count as lost; give more than 3m unless the store is \
                     a local directory",
                    vars::LOSS_TIMEOUT.name,
                    show(config.loss_timeout)
                ));
            }
        },
    },
    // `ENTRYPOINT_STOP_LINGER` and `ENTRYPOINT_STOP_MARGIN` together are shorter than `ENTRYPOINT_STOP_TIMEOUT`.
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
                    "lengthen it (and stopTimeout in the task definition), or shorten these",
                );
            }
        },
    },
    // `ENTRYPOINT_STOP_TIMEOUT` above 2m is a warning: Fargate allows no more.
    Rule {
        uses: &[vars::STOP_TIMEOUT.name],
        check: |config, findings| {
            if config.stop_timeout > FARGATE_STOP {
                findings.warnings.push(format!(
                    "{}={}: Fargate kills a task 2m after SIGTERM at the latest; give at most 2m \
                     there",
                    vars::STOP_TIMEOUT.name,
                    show(config.stop_timeout)
                ));
            }
        },
    },
    // `ENTRYPOINT_PROTECTION_MINUTES` is at most 2880, the most that ECS gives.
    Rule {
        uses: &[vars::PROTECTION_MINUTES.name],
        check: |config, findings| {
            if config.protection_minutes > LONGEST_PROTECTION {
                findings.reject(
                    &vars::PROTECTION_MINUTES,
                    config,
                    "longer than ECS protects a task",
                    format!("give 1 to {LONGEST_PROTECTION}"),
                );
            }
        },
    },
    // `ENTRYPOINT_RESTART_MIN` is at most `ENTRYPOINT_RESTART_MAX`.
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
                    "shorten it, or lengthen the other",
                );
            }
        },
    },
];

fn show(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}
