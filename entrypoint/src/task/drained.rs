//! Asks ECS to stop this task if it is drained and ECS has left it running. `planner::shutdown::drained_task` decides.

use std::time::Instant;

use anyhow::{Context, Result};
use planner::observation::Observation;
use planner::shutdown::drained_task::{may_stop_drained_task, wait_for_ecs};
use planner::shutdown::protection::is_drained;

use super::Task;
use crate::events;
use crate::log::{error_chain, unknown_on_error};
use crate::platform::aws::service_poller::ServicePoller;

const REASON: &str = "this node is drained, and ECS has not stopped it";

impl Task {
    pub(super) async fn stop_if_left_running(&mut self, observation: &Observation) {
        if self.is_stop_requested || !is_drained(&self.settings.task, observation) {
            self.stop_due = None;
            return;
        }
        let wait = wait_for_ecs(self.config.release_timeout);
        let now = Instant::now();
        let due = *self.stop_due.get_or_insert(now + wait);
        let Some(ecs) = self.ecs.as_ref().filter(|_| now >= due) else {
            return;
        };
        // The release timeout ends the drain, and with it these attempts.
        self.stop_due = Some(now + wait / 2);
        let service = self.service_poller.as_ref().and_then(ServicePoller::latest);
        let replicas = unknown_on_error(self.count_own_replicas(observation).await);
        if let Err(why) =
            may_stop_drained_task(&self.settings, observation, service.as_ref(), &replicas)
        {
            return tracing::info!(
                event = events::PEER_RELEASED,
                "This node is drained, but keeps running: {why}"
            );
        }
        match ecs.stop_task(&self.settings.task, REASON).await {
            Ok(()) => {
                self.is_stop_requested = true;
                tracing::info!(
                    event = events::PEER_RELEASED,
                    "Called StopTask, because {REASON}"
                );
            }
            Err(why) => tracing::warn!(
                event = events::WARNING,
                "Cannot stop this drained task, so it waits for ECS: {}",
                error_chain(&why)
            ),
        }
    }

    async fn count_own_replicas(&self, observation: &Observation) -> Result<usize> {
        let peer = observation.disk.peer_id.context("the peer id is unknown")?;
        let client = self.qdrant.client();
        let mut collections = client.inspect().await?.replicas;
        for canary in client.canaries().await? {
            collections.remove(&canary);
        }
        let shards = collections.values().flat_map(|shards| shards.values());
        Ok(shards.filter(|states| states.contains_key(&peer.0)).count())
    }
}
