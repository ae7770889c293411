//! Passes each iteration's observations to the background jobs: the controller, the backup worker and the verifier.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use planner::cluster::view::Peer;
use planner::decision::{Decision, Phase};
use planner::ids::{GenerationId, PeerId};
use planner::membership::memory::ElapsedTime;
use planner::observation::{Observation, QdrantProcess};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::{NodeReport, NodeState};
use qdrant_api::ClusterInfo;

use crate::backup::worker::BackupAssignment;
use crate::repair::{self, PeerObservations};
use crate::runtime::leader::LeaderContext;

use super::Task;

impl Task {
    /// Updates peer liveness on every member. On a healthy leader, also publishes the context for the leader jobs.
    pub(super) fn update_liveness_and_leadership(
        &mut self,
        observation: &Observation,
        decision: &Decision,
        passed: ElapsedTime,
        has_read_heartbeats: bool,
    ) {
        let (QdrantProcess::Running(Observed::Known(qdrant)), Some(cluster_info), Some(generation)) = (
            &observation.qdrant_process,
            self.qdrant.last_cluster_info(),
            &decision.generation,
        ) else {
            self.leadership.send_replace(None);
            self.peer_liveness.record_observation_gap();
            self.publish_peers(None);
            match observation.qdrant_process {
                // Qdrant is running but did not respond, which may be transient.
                QdrantProcess::Running(_) => {
                    self.current_backup.update(None);
                    self.current_verification.update(None);
                }
                _ => {
                    self.current_backup.cancel();
                    self.current_verification.cancel();
                }
            }
            return;
        };
        let other_peers = self.peer_liveness.observe(PeerObservations {
            since_last_iteration: (passed.total <= self.settings.max_iteration_gap)
                .then_some(passed.total),
            generation,
            cluster_info,
            observation,
            has_read_heartbeats,
        });
        self.publish_peers(Some(&other_peers));
        let healthy_leader = decision.phase == Phase::Member
            && decision.reported_state == NodeState::Member
            && self.membership.is_membership_verified
            && qdrant.is_leader
            && self.health.fault().is_none()
            && qdrant.can_commit != Some(false)
            && matches!(&qdrant.cluster_identity, Observed::Known(Some(identity)) if identity.generation == *generation);
        // The leader takes its assignments from its own node report, as the other tasks do.
        let own = self.shared_state.borrow().status.node_report();
        let own_order = own.details.verification.issued_assignment.clone();
        let local_peer = {
            let zone = self.identity.zone.as_deref();
            let mut details = own.details;
            // The report is that of the previous iteration, in which Qdrant may not have run yet.
            details.health.replicas_failed_to_load = self.unloaded_replicas();
            crate::runtime::cluster::local_peer(
                &self.settings.task,
                zone,
                self.qdrant.uri(),
                details,
            )
        };
        let service = &self.settings.service;
        let leads = healthy_leader.then_some(own.running_backup);
        let call = current_backup(leads, cluster_info, observation, service, generation);
        let ordered = match leads {
            Some(_) => own_order,
            None => leader(cluster_info, observation, service, generation)
                .and_then(|leader| leader.details.verification.issued_assignment.clone()),
        };
        let ordered = ordered.filter(|order| order.peer == PeerId(cluster_info.peer_id));
        let known =
            decision.reported_state == NodeState::Member && self.membership.is_membership_verified;
        let closed_to_clients = self
            .shared_state
            .borrow()
            .status
            .closed_to_clients_at
            .is_some();
        match known && (!self.is_stopping || closed_to_clients) {
            true => self.current_backup.update(call),
            false => self.current_backup.cancel(),
        }
        match known && !self.is_stopping {
            true => self.current_verification.update(ordered),
            false => self.current_verification.cancel(),
        }
        let began = observation
            .disk
            .label
            .as_ref()
            .is_some_and(|label| label.has_unfinished_restore);
        let may_be_restoring = began && qdrant.is_restore_finished != Observed::Known(true);
        if known && !may_be_restoring {
            self.shipper.ship(generation);
        }
        if closed_to_clients {
            // The leader jobs have no work once Qdrant is closed to clients for the final backup.
            return;
        }
        let ids = cluster_info.peers.keys().map(|id| PeerId(*id)).collect();
        let waiting_tasks = repair::service_view::waiting_tasks(observation, service, &ids);
        let others = repair::service_view::node_reports(observation, service);
        let desired =
            repair::service_view::desired_state(&self.settings.task, &local_peer.details, others);
        self.leadership.send_replace(
            healthy_leader.then_some(LeaderContext {
                local_peer,
                other_peers,
                silent_peers: self.silent_peers.latest.clone(),
                waiting_tasks,
                desired_revision: desired.revision,
                primary_deployment_id: desired.primary_deployment_id,
                is_desired_state_from_ecs: desired.is_from_ecs_api,
                is_at_ecs_task_limit: desired.is_at_ecs_task_limit,
                may_be_restoring,
                desired_tasks: usize::try_from(
                    desired.task_count.unwrap_or(self.config.cluster_size),
                )
                .unwrap_or(usize::MAX),
                observed_at: Instant::now(),
                fresh_for: self.settings.max_iteration_gap,
            }),
        );
    }

    /// Stores the peers for the metrics and the status page, without notifying the status watchers.
    fn publish_peers(&self, peers: Option<&BTreeMap<PeerId, Peer>>) {
        self.shared_state.send_if_modified(|shared_state| {
            shared_state.status.observations.peers = peers.cloned().map(Arc::new);
            false
        });
    }
}

/// Returns the backup in progress according to the leader. `leads` is `Some` with that backup if this task is the
/// leader; otherwise the backup is taken from the leader's node report.
fn current_backup(
    leads: Option<Option<BackupId>>,
    listed: &ClusterInfo,
    observation: &Observation,
    service: &str,
    generation: &GenerationId,
) -> Option<BackupAssignment> {
    let backup = leads
        .unwrap_or_else(|| leader(listed, observation, service, generation)?.running_backup)?;
    Some(BackupAssignment {
        backup,
        generation: generation.clone(),
        peer: PeerId(listed.peer_id),
    })
}

/// Returns the node report of the task whose peer the local Qdrant considers the Raft leader.
fn leader<'a>(
    listed: &ClusterInfo,
    observation: &'a Observation,
    service: &'a str,
    generation: &GenerationId,
) -> Option<&'a NodeReport> {
    let leader = listed.raft.leader.map(PeerId);
    repair::service_view::node_reports(observation, service).find(|report| {
        report.is_leader
            && report.peer_id == leader
            && report.generation.as_ref() == Some(generation)
    })
}
