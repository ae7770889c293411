//! Checks that at least one task's metrics reflect a fault within 30 seconds.

use std::time::Duration;

use futures::future::join_all;

use super::Failure;
use crate::observe::ask;
use crate::timeline::Kind;
use crate::world::World;

const WITHIN: f64 = 30.0;
const PAUSE: Duration = Duration::from_millis(200);

/// Metrics that are zero or absent on a healthy cluster. Each lists the scenarios or cases whose first fault must raise
/// it above zero.
const FAULT_METRICS: &[(&str, &[&str])] = &[
    (
        "entrypoint_nodes_silent",
        &[
            "address-reuse",
            "half-lost",
            "kill-any",
            "kill-first",
            "kill-leader",
            "majority-returns",
            "partition",
            "returns",
            "slow-peer",
            "two-zone-loss",
        ],
    ),
    (
        "entrypoint_shards_incomplete",
        &[
            "dead-during-transfer",
            "kill-two",
            "stop-one/follower",
            "zone-loss",
        ],
    ),
    (r#"entrypoint_nodes{state="hung"}"#, &["qdrant-hangs"]),
    (
        "entrypoint_qdrant_restarts_total",
        &[
            "busy-everywhere/killed",
            "crash-loop-everywhere",
            "crash-loop-one",
        ],
    ),
    (
        "entrypoint_shards_diverged",
        &[
            "diverged/",
            "diverged/rolled-back",
            "diverged/outvoted",
            "diverged/each-outvoted",
            "diverged/no-majority",
            "diverged/contended",
            "diverged/limits",
            "diverged/copied",
            "diverged/overwritten",
            "diverged/interrupted",
            "diverged/unacknowledged",
        ],
    ),
    ("entrypoint_sets_bad", &["corrupt-backup"]),
    (
        r#"entrypoint_events_total{event="generation.abandoned"}"#,
        &[
            "founder-dies/after-claim",
            "founder-dies/qdrant-up",
            "founder-sleeps",
        ],
    ),
    (
        r#"entrypoint_events_total{event="join.failed"}"#,
        &["rollout-bad-image/never-ready"],
    ),
    ("entrypoint_dns_fails", &["dns-empty/servfail"]),
    (
        "entrypoint_restoring",
        &["lose-everything/", "restore-interrupted", "restore-resize"],
    ),
    (
        r#"entrypoint_alarm{name="store_fails"}"#,
        &[
            "dns-and-store-out",
            "s3/unreachable",
            "backups-store/full",
            "store-hangs",
            "store-read-only",
        ],
    ),
    (
        r#"entrypoint_alarm{name="store_foreign"}"#,
        &["store-of-another-service"],
    ),
    (
        r#"entrypoint_alarm{name="node_unreadable"}"#,
        &["key-rotated"],
    ),
    (
        r#"entrypoint_events_total{event="generation.recreated"}"#,
        &["store-emptied"],
    ),
];

/// Returns the metric that must rise above zero after this case's fault, if there is one.
pub(crate) fn sign_of(scenario: &str, case: &str) -> Option<&'static str> {
    let both = format!("{scenario}/{case}");
    let found = FAULT_METRICS
        .iter()
        .find(|(_, of)| of.contains(&scenario) || of.contains(&both.as_str()));
    found.map(|(metric, _)| *metric)
}

/// Waits for the first fault, then scrapes the tasks until one reports `metric` above zero.
///
/// # Errors
/// Fails if no task reports the metric in time.
pub(crate) async fn shows(world: &World, metric: &str) -> Result<(), Failure> {
    let client = ask::client().map_err(anyhow::Error::from)?;
    let fault = loop {
        match world
            .timeline
            .events()
            .into_iter()
            .find(|event| event.kind == Kind::Fault)
        {
            Some(fault) => break fault,
            None => tokio::time::sleep(PAUSE).await,
        }
    };
    let since = || world.timeline.now() - fault.at;
    while since() < WITHIN {
        let tasks = world.ecs.running();
        let values = join_all(tasks.iter().map(|task| ask::figure(&client, task, metric))).await;
        if values.into_iter().flatten().any(|value| value > 0.0) {
            world.step(format!("{metric} shows the fault after {:.1} s", since()));
            return Ok(());
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(Failure::late(
        "the metrics show the fault",
        format!("{metric} did not rise after \"{}\"", fault.text),
    ))
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_name_is_that_of_a_scenario_or_a_case() {
        for name in super::FAULT_METRICS.iter().flat_map(|(_, names)| *names) {
            assert!(crate::cli::chosen(name).is_ok(), "{name}");
        }
    }
}
