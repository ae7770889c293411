//! Passes each iteration's observations to the background jobs: the controller, the backup worker and the verifier.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use planner::decision::{Decision, Phase};
use planner::ids::{GenerationId, PeerId};
use planner::membership::memory::ElapsedTime;
use planner::observation::{Child as ChildView, Observation};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::{NodeReport, NodeState};
use planner::repair::cluster_view::Peer;
use qdrant_api::ClusterInfo;

use crate::backup::worker::BackupCall;
use crate::repair::{self, PeerObservations};
use crate::runtime::leader::LeaderContext;

use super::Task;

impl Task {
    /// Updates peer liveness on every member. On a healthy leader, also publishes the context for the leader jobs.
    pub(super) fn dispatch(
        &mut self,
        seen: &Observation,
        decision: &Decision,
        passed: ElapsedTime,
        heartbeats: bool,
    ) {
        let (ChildView::Running(Observed::Known(qdrant)), Some(listed), Some(generation)) =
            (&seen.child, self.qdrant.last(), &decision.generation)
        else {
            self.leadership.send_replace(None);
            self.watch.blind();
            self.publish_peers(None);
            match seen.child {
                // Qdrant is running but did not respond, which may be transient.
                ChildView::Running(_) => {
                    self.calls.hear(None);
                    self.orders.hear(None);
                }
                _ => {
                    self.calls.end();
                    self.orders.end();
                }
            }
            return;
        };
        let peers = self.watch.observe(PeerObservations {
            step: (passed.time <= self.settings.gap).then_some(passed.time),
            generation,
            listed,
            seen,
            heartbeats,
        });
        self.publish_peers(Some(&peers));
        let healthy_leader = decision.phase == Phase::Member
            && decision.state == NodeState::Member
            && self.memory.verified
            && qdrant.leads
            && self.health.fault().is_none()
            && qdrant.commits != Some(false)
            && matches!(&qdrant.cluster_identity, Observed::Known(Some(identity)) if identity.generation == *generation);
        // The leader takes its assignments from its own node report, as the other tasks do.
        let own = self.shared_status.borrow().status.report();
        let own_order = own.details.verification.order.clone();
        let local_peer = {
            let zone = self.identity.zone.as_deref();
            let mut details = own.details;
            // The report is that of the previous iteration, in which Qdrant may not have run yet.
            details.health.unloaded = self.unloaded_replicas();
            crate::runtime::cluster::local_peer(
                &self.settings.task,
                zone,
                self.qdrant.uri(),
                details,
            )
        };
        let service = &self.settings.service;
        let leads = healthy_leader.then_some(own.backup);
        let call = current_backup(leads, listed, seen, service, generation);
        let ordered = match leads {
            Some(_) => own_order,
            None => leader(listed, seen, service, generation)
                .and_then(|leader| leader.details.verification.order.clone()),
        };
        let ordered = ordered.filter(|order| order.peer == PeerId(listed.peer_id));
        let known = decision.state == NodeState::Member && self.memory.verified;
        let closed_to_clients = self.shared_status.borrow().status.shut.is_some();
        match known && (!self.ending || closed_to_clients) {
            true => self.calls.hear(call),
            false => self.calls.end(),
        }
        match known && !self.ending {
            true => self.orders.hear(ordered),
            false => self.orders.end(),
        }
        if closed_to_clients {
            // The leader jobs have no work once Qdrant is closed to clients for the final backup.
            return;
        }
        let began = seen.disk.label.as_ref().is_some_and(|label| label.restore);
        let restoring = began && qdrant.restored != Observed::Known(true);
        let ids = listed.peers.keys().map(|id| PeerId(*id)).collect();
        let waiting_tasks = repair::service_view::waiting_tasks(seen, service, &ids);
        let others = repair::service_view::node_reports(seen, service);
        let wanted = repair::service_view::wanted(&self.settings.task, &local_peer.details, others);
        self.leadership.send_replace(
            healthy_leader.then_some(LeaderContext {
                local_peer,
                peers,
                waiting_tasks,
                wanted_revision: wanted.revision,
                deployment: wanted.deployment,
                from_ecs: wanted.from_ecs,
                at_capacity: wanted.at_capacity,
                restoring,
                wanted_tasks: usize::try_from(wanted.tasks.unwrap_or(self.config.cluster_size))
                    .unwrap_or(usize::MAX),
                at: Instant::now(),
                fresh_for: self.settings.gap,
            }),
        );
    }

    /// Stores the peers for the metrics and the status page, without notifying the status watchers.
    fn publish_peers(&self, peers: Option<&BTreeMap<PeerId, Peer>>) {
        self.shared_status.send_if_modified(|shared_status| {
            shared_status.status.seen.peers = peers.cloned().map(Arc::new);
            false
        });
    }
}

/// Returns the backup in progress according to the leader. `leads` is `Some` with that backup if this task is the
/// leader; otherwise the backup is taken from the leader's node report.
fn current_backup(
    leads: Option<Option<BackupId>>,
    listed: &ClusterInfo,
    seen: &Observation,
    service: &str,
    generation: &GenerationId,
) -> Option<BackupCall> {
    let backup = leads.unwrap_or_else(|| leader(listed, seen, service, generation)?.backup)?;
    Some(BackupCall {
        backup,
        generation: generation.clone(),
        peer: PeerId(listed.peer_id),
    })
}

/// Returns the node report of the task whose peer the local Qdrant considers the Raft leader.
fn leader<'a>(
    listed: &ClusterInfo,
    seen: &'a Observation,
    service: &'a str,
    generation: &GenerationId,
) -> Option<&'a NodeReport> {
    let leader = listed.raft.leader.map(PeerId);
    repair::service_view::node_reports(seen, service).find(|report| {
        report.leads && report.peer_id == leader && report.generation.as_ref() == Some(generation)
    })
}
