//! Renders the response of `/v1/plan` as sentences.

use planner::records::Admission;

use crate::api::overview::plan::{Divergence, OutsideTask, Plan};

/// `plan` is `None` until the task knows whether it is the controller.
pub(super) fn render(plan: Option<&Plan>) -> String {
    let Some(plan) = plan else {
        return "No leader has a repair plan yet. Try again in a few seconds.\n".to_owned();
    };
    let mut lines = match (&plan.why, plan.is_controller) {
        (Some(why), false) => vec![format!(
            "The node that answers has no plan: {why}. Try again in a few seconds."
        )],
        (Some(why), true) => vec![format!("The leader has no plan: {why}.")],
        (None, _) => [plan.cluster(), plan.next_steps()].concat(),
    };
    if let Some(Divergence { suspect, diverged }) = &plan.divergence {
        lines.extend(
            suspect
                .iter()
                .map(|shard| format!("Replicas may differ in {shard}.")),
        );
        lines.extend(
            diverged
                .iter()
                .map(|shard| format!("Replicas differ in {shard}.")),
        );
    }
    lines.join("\n") + "\n"
}

impl Plan {
    fn cluster(&self) -> Vec<String> {
        let (peers, shards) = (&self.peers, &self.shards);
        let mut lines = vec![
            format!(
                "Nodes: {} healthy{}.",
                peers.alive,
                nonzero(&[
                    (peers.hung, "hung"),
                    (peers.unsure, "unreachable"),
                    (peers.gone, "dead"),
                    (peers.learners, "not voting"),
                ])
            ),
            format!(
                "Shards: {} of {} fully replicated{}.",
                shards.whole,
                shards.all,
                nonzero(&[
                    (shards.with_one_living_replica, "with only one live replica"),
                    (shards.crowded_in_a_zone, "unevenly spread over zones"),
                ])
            ),
        ];
        for shard in &shards.without_a_living_replica {
            lines.push(match shards.lost.contains(shard) {
                true => format!("Shard {shard} has lost all its replicas."),
                false => format!("Shard {shard} has no live replica."),
            });
        }
        if let Some(revision) = &self.desired_revision {
            lines.push(format!("The desired task definition is {revision}."));
        }
        for OutsideTask { task, state } in &self.outside {
            lines.push(format!("Node {task} is not a member (state: {state})."));
        }
        if let Some(Admission { kind, task }) = &self.orders.grant {
            lines.push(format!("Node {task} has permission to {kind}."));
        }
        if let Some(order) = &self.orders.leaving {
            let progress = match order.is_drained {
                true => "is drained and waiting for ECS to stop it",
                false => "is being drained",
            };
            lines.push(format!("Node {} {progress}: {}.", order.task, order.why));
        }
        lines
    }

    fn next_steps(&self) -> Vec<String> {
        let mut lines = Vec::new();
        lines.extend(self.actions.iter().map(|action| format!("Next: {action}.")));
        lines.extend(
            self.withheld
                .iter()
                .map(|action| format!("Blocked: {action}.")),
        );
        lines.extend(self.waiting_on.iter().map(|why| format!("Waiting: {why}.")));
        if lines.is_empty() {
            lines.push("There is nothing to repair.".to_owned());
        }
        if self.dry_run {
            lines.push("ENTRYPOINT_REPAIR is dry-run, so no changes are made.".to_owned());
        }
        lines
    }
}

/// Formats each count that is not zero as `, COUNT LABEL`.
fn nonzero(counts: &[(usize, &str)]) -> String {
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    counts
        .map(|(count, label)| format!(", {count} {label}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn rendered(body: Value) -> String {
        let plan: Option<Plan> = serde_json::from_value(body).unwrap();
        render(plan.as_ref())
    }

    #[test]
    fn a_task_without_a_plan_explains_why() {
        assert_eq!(
            rendered(Value::Null),
            "No leader has a repair plan yet. Try again in a few seconds.\n"
        );
        let follower = rendered(json!({"steward": false, "why": "reason", "divergence": null}));
        assert!(
            follower.starts_with("The node that answers has no plan: reason."),
            "{follower}"
        );
        assert_eq!(
            rendered(json!({"steward": true, "why": "reason"})),
            "The leader has no plan: reason.\n"
        );
    }

    #[test]
    fn a_repair_is_described_in_sentences() {
        let text = rendered(json!({
            "steward": true, "dry_run": true, "actions": ["remove peer 3"], "withheld": null,
            "waiting_on": ["peer 4 is hung"],
            "peers": {"alive": 2, "hung": 1, "unsure": 0, "gone": 1, "learners": 0},
            "shards": {"all": 4, "whole": 1, "with_one_living_copy": 1, "crowded_in_a_zone": 0,
                       "without_a_living_copy": ["a/0", "a/1"], "lost": ["a/1"]},
            "orders": {"grant": {"kind": "join", "task": "new"}, "leaving": null},
            "outside": [{"task": "new", "state": "empty", "revision": null}],
            "wanted_revision": "qdrant:2",
            "divergence": {"suspect": [], "diverged": ["b/0: 3 points"]},
        }));
        assert_eq!(
            text.lines().collect::<Vec<_>>(),
            [
                "Nodes: 2 healthy, 1 hung, 1 dead.",
                "Shards: 1 of 4 fully replicated, 1 with only one live replica.",
                "Shard a/0 has no live replica.",
                "Shard a/1 has lost all its replicas.",
                "The desired task definition is qdrant:2.",
                "Node new is not a member (state: empty).",
                "Node new has permission to join.",
                "Next: remove peer 3.",
                "Waiting: peer 4 is hung.",
                "ENTRYPOINT_REPAIR is dry-run, so no changes are made.",
                "Replicas differ in b/0: 3 points.",
            ]
        );
    }
}
