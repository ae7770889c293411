//! Publishes each iteration's result: the status, the node report and the alarms.

use std::time::Instant;

use jiff::Timestamp;
use planner::alarms::{ActiveAlarm, AlarmName, keep_messages_stable};
use planner::decision::Decision;
use planner::ids::PeerId;
use planner::membership::outage;
use planner::observation::{Dns, Observation, QdrantProcess, Store};
use planner::observed::Observed;
use planner::records::{NodeHealth, NodeResources, NodeState};
use planner::release::oldest_qdrant_version;
use planner::shutdown::protection::{DesiredProtection, NoProtectionReason, desired_protection};

use qdrant_api::ClusterInfo;

use super::Task;
use crate::log::node_names::{self, with_node_names};
use crate::platform::aws::keep_protected::ProtectionKeeper;
use crate::platform::aws::service_poller::ServicePoller;
use crate::platform::vitals::DirectoryRole;
use crate::repair::service_view::node_reports;
use crate::runtime::status::{Peer, Raft, Status};

impl Task {
    /// Collects all active alarms. Also passes the desired task protection to the protection job.
    pub(crate) fn alarms(
        &self,
        observation: &Observation,
        decision: &Decision,
    ) -> Vec<ActiveAlarm> {
        let decided = decision.alarms.iter();
        let mut alarms: Vec<_> = decided
            .map(|alarm| ActiveAlarm::new(alarm.name(), alarm))
            .collect();
        let settings = &self.settings;
        let desired = self.service_poller.as_ref().and_then(ServicePoller::latest);
        let desired_state = desired_protection(
            &settings.task,
            &settings.service,
            observation,
            desired.as_ref(),
        );
        if desired_state == DesiredProtection::Unprotect(NoProtectionReason::DesiredCountIsZero) {
            alarms.push(ActiveAlarm::new(
                AlarmName::NoTaskWanted,
                "the ECS service's desired count is 0: task protection is released, and each task's local data is deleted when it stops",
            ));
        }
        if let Some(keeper) = &self.protection {
            keeper.set_desired(desired_state);
            let alarm = keeper.alarm();
            alarms.extend(alarm.map(|text| ActiveAlarm::new(AlarmName::NotProtected, text)));
        }
        let alarm = self.qdrant.tls_or_api_key_alarm();
        alarms.extend(alarm.map(|text| ActiveAlarm::new(AlarmName::KeyRefused, text)));
        let failed_upload = self.shared_state.borrow().signals.uploads.alarm();
        let status = &self.shared_state.borrow().status;
        alarms.extend(status.controller.alarms.iter().cloned());
        for (name, alarm) in [
            (
                AlarmName::RestoreFails,
                &status.restore.alarm.clone().or(failed_upload),
            ),
            (AlarmName::VerificationFails, &status.verification.alarm),
        ] {
            alarms.extend(alarm.iter().map(|text| ActiveAlarm::new(name, text)));
        }
        let attention =
            (status.backups.alarms.iter()).chain(&status.verification.backup_alarm_messages);
        alarms
            .extend(attention.map(|text| ActiveAlarm::new(AlarmName::BackupsNeedAttention, text)));
        if let Some(exit) = self.qdrant.last_exit_if_crash_looping() {
            let text = match self.rescue.as_ref().and_then(|it| it.crash_cause.as_ref()) {
                Some(cause) => format!("Qdrant is in a crash loop while {cause}: {exit}"),
                None => format!("Qdrant is in a crash loop: {exit}"),
            };
            alarms.push(ActiveAlarm::new(AlarmName::QdrantRestarts, text));
        }
        let has_write_log = self.config.write_log_keep().is_some();
        let interval = self.config.backup_interval();
        alarms.extend(crate::task::alarms::non_resource_alarms(
            status,
            interval.map(|it| (it.length(), has_write_log)),
            Timestamp::now(),
        ));
        alarms.extend(
            self.leader_job_driver
                .stalled_job_alarm(crate::task::alarms::jobs_have_reason_to_wait(status)),
        );
        let replicas = self.qdrant.local_replica_count();
        alarms.extend(crate::task::alarms::resource_alarms(status, replicas));
        for alarm in &mut alarms {
            alarm.message = with_node_names(&alarm.message);
        }
        keep_messages_stable(&status.active_alarms, alarms)
    }

    pub(crate) fn publish_status(
        &mut self,
        observation: &Observation,
        decision: &Decision,
        record: &serde_json::Value,
        alarms: Vec<ActiveAlarm>,
    ) {
        self.remember_node_names(observation);
        let protection = self.protection.as_ref().map(ProtectionKeeper::protection);
        if let Some(desired) = &self.service_poller {
            let leads = matches!(&observation.qdrant_process, QdrantProcess::Running(Observed::Known(qdrant)) if qdrant.is_leader);
            desired.set_leader(leads);
        }
        let desired = self.service_poller.as_ref().and_then(ServicePoller::latest);
        let undecided = self
            .service_poller
            .as_ref()
            .and_then(ServicePoller::count_if_revision_unknown);
        // During shutdown, keep the phase, reason and readiness that the shutdown code has set.
        let stopping = self.is_stopping;
        let info = self.qdrant.last_cluster_info();
        let suspended = self.qdrant.suspension().is_suspended();
        let child = self.qdrant.process_status_json();
        let restarts = self.qdrant.restarts();
        let hears = self.peer_liveness.reachable_peers();
        let store_failures: Vec<_> = self.decision_log.store_failure_alarms().collect();
        let oldest_qdrant = self.oldest_qdrant(observation, decision);
        let health = NodeHealth {
            not_serving_reason: self.health.fault().map(|fault| fault.to_string()),
            layout: self.qdrant.latest_health_inspection().layout,
            replicas_failed_to_load: self.unloaded_replicas(),
        };
        let on_ecs = self.identity.task_arn.is_some();
        let refuses_traffic = decision.ready.is_ok()
            && self
                .health
                .fails_readiness_check(observation, on_ecs, desired.as_ref());
        let tasks = self
            .observer
            .reports_at_confirmed_addresses(observation, &self.settings.service);
        let formed = observation
            .store
            .known()
            .and_then(Store::current_cluster_identity);
        let store_write = self.store_records.last_heartbeat_latency();
        self.shared_state.send_modify(|shared_state| {
            shared_state.last_loop_progress_at = Instant::now();
            let status = &mut shared_state.status;
            let phase = decision.phase.to_string();
            if !stopping && status.phase != phase {
                status.phase_since = Timestamp::now();
            }
            if !stopping {
                status.phase = phase;
                status.phase_reason = decision.reason.to_string();
            }
            status.generation.clone_from(&decision.generation);
            status.state = decision.reported_state;
            status.has_quarantined_data = observation.disk.has_quarantined_data;
            status.hides_quarantine = decision.hides_quarantine;
            status.store_id = match (&observation.disk.label, &observation.store) {
                (Some(label), _) => Some(label.store_id.clone()),
                (None, Observed::Known(store)) => store
                    .identity
                    .as_ref()
                    .map(|identity| identity.store_id.clone()),
                (None, Observed::Unknown(_)) => None,
            };
            status.peer_id = observation.disk.peer_id;
            status.raft_role = None;
            status.is_voter = None;
            status.peers.clear();
            let answers = matches!(
                &observation.qdrant_process,
                QdrantProcess::Running(Observed::Known(_))
            );
            let before = status.observations.raft.take();
            status.observations.raft = info.filter(|_| answers).map(|info| raft(info, before));
            status.details.health = health;
            status.details.rescue = self.rescue.clone().unwrap_or_default();
            status.observations.other_node_reports = tasks.into();
            status.observations.highest_formed_generation =
                formed.map(|formed| formed.generation.clone());
            status.details.qdrant_restarts = restarts;
            status.details.commit_index = decision.commit_index;
            status.details.quorum_lost = decision.quorum_lost;
            let (stage, outage) =
                outage::describe(&self.settings, &self.membership, decision).unzip();
            (status.details.recovery_stage, status.details.outage) = (stage, outage);
            status.record_restoring(outage::is_restoring(observation, decision));
            status.details.log_due = self.shipper.due();
            if let Observed::Known(store) = &observation.store {
                status.observations.past_recovery = outage::past_quorum_recovery(store);
            }
            status
                .details
                .recovery
                .clone_from(&decision.recovery_status);
            if let (QdrantProcess::Running(Observed::Known(_)), Some(info)) =
                (&observation.qdrant_process, info)
            {
                status.raft_role.clone_from(&info.raft.role);
                status.is_voter = Some(info.raft.is_voter);
            }
            // Keep reporting the last known peers while Qdrant is suspended. Other tasks that were frozen at the same
            // time need this peer list to resume their own Qdrant.
            let known = matches!(
                &observation.qdrant_process,
                QdrantProcess::Running(Observed::Known(_))
            );
            if let (true, Some(info)) = (known || suspended, info) {
                status.peer_id = Some(PeerId(info.peer_id));
                status.peers = info
                    .peers
                    .iter()
                    .filter_map(|(id, uri)| {
                        Some(Peer {
                            id: PeerId(*id),
                            uri: uri.address()?.to_owned(),
                        })
                    })
                    .collect();
            }
            status.is_membership_verified = self.membership.is_membership_verified;
            if !stopping {
                status.observations.is_admitted_but_cannot_serve = refuses_traffic;
                status.ready = decision.ready.is_ok() && !refuses_traffic;
                status.ready_reason = match &decision.ready {
                    Ok(()) if refuses_traffic => "Qdrant on this node cannot serve".to_owned(),
                    Ok(()) => "ready".to_owned(),
                    Err(why) => why.to_string(),
                };
            }
            status.active_alarms = alarms;
            status.details.scale_in_protection = protection;
            status.details.desired_service = desired;
            status.details.desired_count_without_revision = undecided;
            status.details.backup_bytes_served =
                Some(self.backup_store.bytes_served()).filter(|bytes| *bytes > 0);
            status.details.running_upload = self.backup_store.running_upload();
            status.reachable_peers = hears;
            status.oldest_qdrant_version = oldest_qdrant;
            let store_failures = store_failures.iter();
            let store_failures =
                store_failures.map(|text| ActiveAlarm::new(AlarmName::StoreFails, text));
            status.active_alarms.extend(store_failures);
            let differ = |shard: &String| {
                let text = format!("replicas have diverged: {shard}");
                ActiveAlarm::new(AlarmName::CopiesDiverged, text)
            };
            status.active_alarms.extend(
                status
                    .comparison
                    .confirmed_diverged_shards
                    .iter()
                    .map(differ),
            );
            status.alarm_texts = status
                .active_alarms
                .iter()
                .map(|alarm| alarm.message.clone())
                .collect();
            status.details.resources = resources(status);
            status.observations.heartbeat_write_latency = store_write;
            status.observations.backup_bytes = Some(self.backup_store.upload_byte_counts());
            status.observations.dns_address_count = match &observation.dns {
                Dns::NotConfigured => None,
                Dns::Resolved(addresses) => Some(Observed::Known(addresses.len())),
                Dns::Failed(why) => Some(Observed::Unknown(why.clone())),
            };
            status.lost_log_lines = crate::log::dropped_line_count();
            status.qdrant_process = child;
            status.decision.clone_from(record);
        });
    }

    fn remember_node_names(&self, observation: &Observation) {
        let records = observation.store.known().into_iter();
        let records = records.flat_map(|store| &store.heartbeat_records);
        let recorded = records.map(|(task, record)| (record.peer_id, task));
        let reports = node_reports(observation, &self.settings.service);
        let reported = reports.map(|report| (report.peer_id, &report.task));
        let own = (observation.disk.peer_id, &self.settings.task);
        for (peer, task) in recorded.chain(reported).chain([own]) {
            if let Some(peer) = peer {
                node_names::remember(peer, task);
            }
        }
    }

    /// Returns the oldest Qdrant version among the reachable members, including this task.
    fn oldest_qdrant(&self, observation: &Observation, decision: &Decision) -> Observed<String> {
        let members = node_reports(observation, &self.settings.service).filter(|report| {
            report.state == NodeState::Member && report.generation == decision.generation
        });
        let others = members.map(|report| (&report.task, report.details.qdrant_version.as_deref()));
        let ourselves = (&self.settings.task, self.qdrant.version());
        match oldest_qdrant_version(others.chain([ourselves])) {
            Ok(release) => Observed::Known(release),
            Err(why) => Observed::Unknown(why.into()),
        }
    }
}

/// Summarizes the local Qdrant's Raft status. `before` is the previous summary.
fn raft(info: &ClusterInfo, before: Option<Raft>) -> Raft {
    let unchanged = before.filter(|before| before.commit_index == info.raft.commit);
    // Qdrant never clears the send failures of a removed peer.
    let listed = |uri: &String| info.peers.values().any(|peer| peer.is(uri));
    let failures = info.message_send_failures.iter();
    let failing = failures.filter(|(uri, failures)| failures.count > 0 && listed(uri));
    Raft {
        term: info.raft.term,
        commit_index: info.raft.commit,
        commit_index_changed_at: unchanged
            .map_or_else(Instant::now, |before| before.commit_index_changed_at),
        unapplied_entries: info.raft.pending_operations,
        leader: info.raft.leader.map(PeerId),
        peers_with_send_failures: failing.count(),
    }
}

/// Returns the disk and memory usage and the alarm names that the node report carries for the status page.
fn resources(status: &Status) -> NodeResources {
    let vitals = &status.vitals;
    let disk = vitals.disks.get(&DirectoryRole::Storage);
    let mut alarms: Vec<_> = status
        .active_alarms
        .iter()
        .map(|alarm| alarm.name)
        .collect();
    alarms.sort_unstable();
    alarms.dedup();
    NodeResources {
        disk_size: disk.map(|disk| disk.size),
        disk_free: disk.map(|disk| disk.free),
        memory_limit: vitals.memory.and_then(|memory| memory.limit),
        memory_used: vitals.memory.and_then(|memory| memory.anonymous),
        is_overloaded: status.observations.is_busy_with_clients,
        alarms: alarms.iter().map(ToString::to_string).collect(),
    }
}
