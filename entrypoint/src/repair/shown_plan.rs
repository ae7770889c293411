//! Renders the repair plan for `/v1/plan`, `entrypoint plan` and the log.

use std::time::Duration;

use planner::cluster::view::ServiceView;
use planner::repair::RepairPlan;
use planner::repair::refusal::Refusal;
use planner::repair::wait_reason::WaitReason;
use serde_json::{Value, json};

use crate::config::RepairMode;
use crate::log::node_names::with_node_names;
use crate::runtime::cluster::count_replicas::ReplicaCounts;
use crate::runtime::status::Status;

/// The plan output after this task's term as leader. Clients of `/v1/status` expect this object, not `null`.
pub(crate) fn after_leadership_lost() -> Value {
    json!({ "steward": false, "why": "this node is no longer the Raft leader" })
}

/// The plan output of a follower, which names the leader. `None` unless another peer is known to be the leader.
pub(crate) fn when_not_leader(status: &Status) -> Option<Value> {
    let leader = status.observations.raft.as_ref()?.leader?;
    if status.peer_id == Some(leader) {
        return None;
    }
    let peer = status.peers.iter().find(|peer| peer.id == leader);
    let at = peer.map_or_else(String::new, |peer| format!(" at {}", peer.uri));
    let why = format!("only the Raft leader plans repairs, and the leader is peer {leader}{at}");
    Some(json!({ "steward": false, "why": with_node_names(why) }))
}

/// The plan output of a controller that cannot observe the cluster.
pub(crate) fn when_cluster_unreadable(why: &str) -> Value {
    json!({ "steward": true, "why": why })
}

fn reasons_to_wait(plan: &RepairPlan) -> impl Iterator<Item = &WaitReason> {
    // The test write to Raft is made only when there is work to do. An idle controller therefore does not list "commit
    // status unknown" as a reason to wait.
    plan.wait_reasons.iter().filter(|why| {
        plan.blocked_action.is_some()
            || !matches!(
                why,
                WaitReason::AllChangesBlocked(Refusal::RaftCommitStatusUnknown(_))
            )
    })
}

/// Whether the controller has no reason to wait, in which case the one-line summary is all that an operator needs.
pub(crate) fn has_no_wait_reasons(plan: &RepairPlan) -> bool {
    reasons_to_wait(plan).next().is_none()
}

/// How long the dead holders of the last replicas of shards are still waited for.
pub(crate) fn shards_count_as_lost_in(plan: &RepairPlan) -> Option<Duration> {
    let left = plan.wait_reasons.iter().filter_map(|why| match why {
        WaitReason::DeadPeerHoldsLastReplicas { left, .. } => Some(*left),
        _ => None,
    });
    left.max()
}

/// Returns the planned and the withheld actions, the reasons for waiting, and peer and shard counts.
pub(crate) fn render(
    plan: &RepairPlan,
    service: &ServiceView,
    counts: ReplicaCounts,
    mode: RepairMode,
) -> Value {
    let report = &plan.report;
    json!({
        "steward": true,
        "dry_run": mode == RepairMode::DryRun,
        "actions": plan.actions.iter().map(with_node_names).collect::<Vec<_>>(),
        "withheld": plan.blocked_action.as_ref().map(|(planned, why)| with_node_names(format!("{planned}: {why}"))),
        "waiting_on": reasons_to_wait(plan).map(with_node_names).collect::<Vec<_>>(),
        "peers": {
            "alive": report.alive_peers,
            "hung": report.hung_peers,
            "unsure": report.suspected_dead_peers,
            "gone": report.dead_peers,
            "learners": report.learners,
        },
        "orders": {
            "grant": service.admission_and_drain.admission,
            "leaving": service.admission_and_drain.drain,
        },
        "outside": service.non_member_tasks.iter().map(|(task, waiting)| {
            json!({ "task": task, "state": waiting.state, "revision": waiting.details.revision })
        }).collect::<Vec<_>>(),
        "wanted_revision": service.desired_revision,
        "shards": {
            "all": report.shards,
            "whole": report.shards.saturating_sub(counts.under_replicated),
            "with_one_living_copy": report.single_replica_shards,
            "crowded_in_a_zone": report.zone_imbalanced_shards,
            "without_a_living_copy": report.unavailable_shards.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "lost": report.lost_shards.iter().map(ToString::to_string).collect::<Vec<_>>(),
        },
    })
}

/// Returns a one-line summary that is logged when it changes, and therefore contains no durations.
pub(crate) fn log_summary(plan: &RepairPlan) -> String {
    let report = &plan.report;
    let next = match (plan.actions.first(), &plan.blocked_action) {
        (Some(planned), _) => planned.to_string(),
        (None, Some((planned, why))) => format!("{planned} is withheld: {why}"),
        (None, None) => "nothing to do".to_owned(),
    };
    format!(
        "Repair plan: {next}; {} nodes alive, {} dead; {} of {} shards complete",
        report.alive_peers, report.dead_peers, report.shards_with_desired_replicas, report.shards
    )
}

#[cfg(test)]
mod tests {
    use planner::repair::settings::ControllerSettings;
    use tokio::sync::watch;

    use super::*;
    use crate::api::control_port::tests::shared_status;
    use crate::qdrant::standins::Standins;
    use crate::repair::Controller;
    use crate::runtime::leader::LeaderJob;

    #[tokio::test]
    async fn the_status_of_a_former_leader_says_why_it_has_no_plan() {
        let (sender, shared) = watch::channel(shared_status());
        let plan = || serde_json::to_value(&shared.borrow().status).unwrap()["plan"].clone();
        assert_eq!(plan(), Value::Null);
        let (client, settings) = (
            Standins::start(1).await.client,
            ControllerSettings::default(),
        );
        let leadership = watch::channel(None).1;
        let prober = crate::repair::shard_sizes::tests::prober(1);
        Controller::new(
            client,
            prober,
            settings,
            RepairMode::Execute,
            crate::repair::ComparisonFindings::new(sender),
            leadership,
        )
        .end();
        assert_eq!(plan()["steward"], json!(false));
        assert!(plan()["why"].is_string());
    }
}
