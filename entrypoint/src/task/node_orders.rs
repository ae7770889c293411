//! Restarts Qdrant, or has this task replaced, on an operator's order. The leader has checked that the cluster allows it.

use std::time::Duration;

use anyhow::{Result, ensure};
use planner::observation::Observation;
use planner::shutdown::protection::is_drained;
use serde::{Deserialize, Serialize};

use super::Task;
use crate::events;
use crate::log::error_chain;

/// How long Qdrant may take to close its shards. The reconcile loop waits for it.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
pub(super) const REPLACED: &str =
    "this node is drained, and stops to be replaced on an operator's order";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NodeAction {
    Restart,
    Replace,
    /// Withdraws the order to replace the task.
    Keep,
}

impl Task {
    pub(super) async fn apply_node_action(&mut self, action: NodeAction) -> Result<&'static str> {
        if action == NodeAction::Restart {
            // Other tasks must know before the leader considers the next order.
            self.shared_state
                .send_modify(|shared_state| shared_state.status.is_voter = None);
            self.qdrant.stop_to_restart(STOP_TIMEOUT).await;
            return Ok("restarts Qdrant");
        }
        ensure!(!self.is_stop_requested, "ECS is already stopping it");
        let is_wanted = action == NodeAction::Replace;
        self.shared_state
            .send_modify(|shared_state| shared_state.status.details.wants_replacement = is_wanted);
        Ok(match is_wanted {
            true => "asks the leader to drain it, and then stops",
            false => "no longer asks to be replaced",
        })
    }

    /// Whether the task must exit now, to be replaced. If ECS stops it instead, the load balancer loses no request.
    pub(super) async fn must_exit_for_replacement(&mut self, observation: &Observation) -> bool {
        let is_wanted = self.shared_state.borrow().status.details.wants_replacement;
        if !is_wanted || self.is_stop_requested || !is_drained(&self.settings.task, observation) {
            return false;
        }
        let Some(ecs) = &self.ecs else {
            return true;
        };
        match ecs.stop_task(&self.settings.task, REPLACED).await {
            Ok(()) => self.is_stop_requested = true,
            Err(why) => tracing::warn!(
                event = events::WARNING,
                "ECS does not stop this task, so it exits by itself: {}",
                error_chain(&why)
            ),
        }
        !self.is_stop_requested
    }
}
