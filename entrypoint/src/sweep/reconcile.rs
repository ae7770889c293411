//! Tells each task's jobs what its reconcile loop would. Of the controller's work, it only removes a dead peer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use planner::cluster::liveness::{DeathEvidence, Liveness};
use planner::cluster::view::Peer;
use planner::ids::PeerId;
use planner::records::NodeDetails;
use planner::records::verification::VerificationReport;

use super::cluster::{Cluster, STORE_ID};
use super::task::{Task, task_id};
use crate::backup::worker::BackupAssignment;
use crate::qdrant::standins::peer_uri;
use crate::runtime::cluster::local_peer;
use crate::runtime::leader::LeaderContext;
use crate::runtime::status::{self, Raft};

pub(super) const INTERVAL: Duration = Duration::from_secs(2);
const DEAD_TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster {
    pub(super) fn reconcile(&self) {
        self.remove_dead_peer();
        if let Some(job) = self.leader().and_then(Self::job) {
            self.network.note_if_unacknowledged(job);
        }
        for task in self.living() {
            self.publish_status(task);
            self.assign_work(task);
            task.leadership.send_replace(self.leader_context(task));
        }
    }

    /// As the controller does, it waits for the loads to make way.
    fn remove_dead_peer(&self) {
        let Some(leader) = self.leader() else { return };
        let is_due =
            |it: &&Task| self.network.dead_for(it.number) > Some(DEAD_TIMEOUT + 2 * INTERVAL);
        let is_loading = !leader
            .state
            .borrow()
            .signals
            .restore
            .loading_collections
            .is_empty();
        if let Some(dead) = self.members(leader).find(is_due).filter(|_| !is_loading) {
            let (client, peer) = (leader.client.clone(), dead.number.into());
            let script = Arc::clone(&self.network.script);
            tokio::spawn(async move {
                let removed = client.remove_peer(peer, true, 1).await;
                script.note(format!("the removal of peer {peer}: {removed:?}"));
            });
        }
    }

    /// The tasks that `task` has in Raft.
    fn members(&self, task: &Task) -> impl Iterator<Item = &Task> {
        let has_all = task.qdrant.consensus().voters == self.tasks.len();
        (self.tasks.iter()).filter(move |it| has_all || self.network.dead_for(it.number).is_none())
    }

    fn peer(&self, number: u8) -> Peer {
        let (mut verification, mut running_upload) = (VerificationReport::default(), None);
        if let Some(task) = self.tasks.iter().find(|it| it.number == number) {
            running_upload = task.store.running_upload();
            let own = &task.state.borrow().status.details.verification;
            // No task reports room for a test restore.
            verification
                .own_assignment_progress
                .clone_from(&own.own_assignment_progress);
        }
        let details = NodeDetails {
            verification,
            running_upload,
            ..NodeDetails::default()
        };
        let mut peer = local_peer(&task_id(number), None, &peer_uri(number), details);
        let dead_for = self.network.dead_for(number);
        if let Some(lasted) = dead_for.and_then(|it| it.checked_sub(DEAD_TIMEOUT)) {
            let witnesses = [DeathEvidence::NotInDns].into();
            peer.liveness = Liveness::Dead { witnesses, lasted };
        } else if !self.network.runs(number) {
            peer.liveness = Liveness::Hung { lasted: INTERVAL };
        }
        peer
    }

    fn other_peers(&self, task: &Task) -> BTreeMap<PeerId, Peer> {
        let others = self.members(task).filter(|it| it.number != task.number);
        others
            .map(|it| (PeerId(it.number.into()), self.peer(it.number)))
            .collect()
    }

    fn publish_status(&self, task: &Task) {
        let consensus = (!self.network.is_hung(task.number)).then(|| task.qdrant.consensus());
        let listed = |it: &Task| status::Peer {
            id: PeerId(it.number.into()),
            uri: peer_uri(it.number),
        };
        task.state.send_modify(|state| {
            let status = &mut state.status;
            status.store_id = Some(STORE_ID.into());
            status.generation = Some(self.generation.clone());
            status.peers = self.members(task).map(listed).collect();
            status.raft_role = consensus.map(|it| {
                if it.is_leader {
                    qdrant_api::Role::Leader
                } else {
                    qdrant_api::Role::Follower
                }
            });
            status.observations.peers = consensus.map(|_| Arc::new(self.other_peers(task)));
            let before = status.observations.raft.take();
            status.observations.raft = consensus.map(|now| Raft {
                term: now.term,
                commit_index: now.applied,
                // This is real time, so it is moved back by the simulated interval.
                commit_index_changed_at: before
                    .filter(|it| it.commit_index == now.applied)
                    .and_then(|it| it.commit_index_changed_at.checked_sub(INTERVAL))
                    .unwrap_or_else(std::time::Instant::now),
                unapplied_entries: 0,
                leader: now.leader.map(PeerId),
                peers_with_send_failures: 0,
            });
            state.signals.controller.is_idle = true;
            state.signals.controller.planned_at = Some(tokio::time::Instant::now());
        });
    }

    fn assign_work(&self, task: &Task) {
        let leader = task
            .qdrant
            .consensus()
            .leader
            .filter(|_| !self.network.is_hung(task.number));
        let leader = self.living().find(|it| Some(it.number.into()) == leader);
        let backup = leader.and_then(|it| it.state.borrow().status.backups.running);
        let assignment = backup.map(|backup| BackupAssignment {
            backup,
            generation: self.generation.clone(),
            peer: PeerId(task.number.into()),
        });
        task.assignment.lock().unwrap().update(assignment);
        let order = leader.and_then(|it| {
            it.state
                .borrow()
                .status
                .details
                .verification
                .issued_assignment
                .clone()
        });
        let order = order.filter(|it| it.peer == PeerId(task.number.into()));
        task.verification
            .send_if_modified(|now| std::mem::replace(now, order.clone()) != order);
    }

    fn leader_context(&self, task: &Task) -> Option<LeaderContext> {
        self.leads(task).then(|| LeaderContext {
            local_peer: self.peer(task.number),
            other_peers: self.other_peers(task),
            silent_peers: Default::default(),
            waiting_tasks: BTreeMap::new(),
            desired_revision: None,
            primary_deployment_id: None,
            desired_tasks: self.tasks.len(),
            is_desired_state_from_ecs: false,
            is_at_ecs_task_limit: false,
            may_be_restoring: self.is_recovering(task),
            observed_at: std::time::Instant::now(),
            fresh_for: Duration::MAX,
        })
    }
}
