//! Builds one task's observation of the model world.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use planner::ids::TaskId;
use planner::observation::{
    Disk, Dns, Generation, LogPosition, Observation, ObservedCleanShutdown, Probe, Qdrant,
    QdrantProcess, Store,
};
use planner::observed::Observed;
use planner::records::{
    Admission, AdmissionAndDrain, AdmissionKind, ClaimOutcome, DataLabel, FORMAT, NodeDetails,
    NodeReport, NodeState,
};

use crate::model::world::{
    DnsMode, Group, Restore, SERVICE, Sabotage, Shared, Task, World, host, ip,
};

impl Shared {
    /// The clean-shutdown record of the highest formed generation, as the entrypoint would read it.
    pub fn ended(&self) -> Option<ObservedCleanShutdown> {
        let mut claims = self.claims.iter().rev();
        let number = claims.find_map(|(number, claim)| match self.outcomes.get(number) {
            Some(ClaimOutcome::GenerationFormed(formed))
                if formed.generation.claim_token == claim.token =>
            {
                Some(number)
            }
            _ => None,
        })?;
        Some(ObservedCleanShutdown {
            record: self.ends.get(number)?.clone(),
            is_final_backup_newest: self.backups,
        })
    }
}

impl World {
    pub fn observe(&self, i: usize) -> Observation {
        let task = &self.tasks[i];
        let dns = self.dns(task);
        let store = self.store_view(task);
        let mut addresses: BTreeSet<u8> = BTreeSet::new();
        if let Dns::Resolved(listed) = &dns {
            addresses.extend(listed.iter().map(|address| host(*address)));
        }
        if let Observed::Known(store) = &store {
            addresses.extend(store.heartbeat_records.values().map(|m| host(m.address)));
            addresses.extend(
                self.store
                    .claims
                    .values()
                    .map(|claim| uri_host(&claim.claimant_peer_uri)),
            );
        }
        if let (true, Some(group)) = (task.up, task.group) {
            addresses.extend(self.groups[group].voters.values());
        }
        addresses.remove(&task.address);
        let probes: BTreeMap<IpAddr, Probe> = addresses
            .into_iter()
            .map(|address| (ip(address), self.probe(task, address)))
            .collect();
        let voters = task.group.map(|group| &self.groups[group].voters);
        Observation {
            disk: Disk {
                voters: voters.into_iter().flat_map(|v| v.keys().copied()).collect(),
                commit_index: task.group.map(|_| task.commit),
                ..task.disk.clone()
            },
            store,
            dns,
            probes,
            qdrant_process: self.child(i),
            stopped_tasks: self.stopped_tasks(task),
            crash_loop_last_exit: None,
        }
    }

    fn stopped_tasks(&self, asker: &Task) -> BTreeSet<TaskId> {
        let runs = |task: &&Task| task.awake() || self.sabotage != Sabotage::WrongWitness;
        let is_gone = |id: &&TaskId| self.tasks.iter().filter(runs).all(|task| task.id() != **id);
        let recorded = self
            .store
            .members
            .keys()
            .filter(|_| asker.hears_ecs == Some(true));
        recorded.filter(is_gone).cloned().collect()
    }

    fn dns(&self, task: &Task) -> Dns {
        let listed = match &task.dns {
            DnsMode::Fresh => self.registry(),
            DnsMode::Frozen(listed) => listed.clone(),
            DnsMode::Fails => return Dns::Failed("SERVFAIL".to_owned()),
        };
        Dns::Resolved(listed.into_iter().map(ip).collect())
    }

    /// The store as this task reads it.
    pub fn store_view(&self, task: &Task) -> Observed<Store> {
        if !task.store {
            return Observed::Unknown("it hangs".to_owned());
        }
        let files = &self.store;
        let generations = files
            .claims
            .iter()
            .map(|(number, claim)| {
                let generation = Generation {
                    claim: claim.clone(),
                    lease_heartbeat: files.leases.get(number).copied(),
                    outcome: files.outcomes.get(number).cloned(),
                };
                (*number, generation)
            })
            .collect();
        let mut heartbeat_records = files.members.clone();
        let own = heartbeat_records.remove(&task.id());
        if self.sabotage == Sabotage::NoBeats {
            heartbeat_records
                .values_mut()
                .for_each(|member| member.counter = 0);
        }
        Observed::Known(Store {
            identity: files.identity.clone(),
            generations,
            heartbeat_records,
            own_heartbeat_seen: own.is_some_and(|own| own.counter == task.heartbeat),
            has_backups: Some(files.backups && self.sabotage != Sabotage::Blind),
            clean_shutdown: files.ended(),
            has_restore_choice: false,
            has_only_write_log: !files.backups && !files.log.is_empty(),
            log_end: self.log_end(task).map(Observed::Known),
            has_bare_repository: false,
        })
    }

    fn log_end(&self, task: &Task) -> Option<LogPosition> {
        if !self.has_log {
            let mut formed = self
                .store
                .outcomes
                .values()
                .filter_map(|outcome| match outcome {
                    ClaimOutcome::GenerationFormed(formed) => Some(formed.generation.clone()),
                    ClaimOutcome::Abandoned { .. } => None,
                });
            return formed.next_back().map(|generation| LogPosition {
                generation,
                index: 0,
            });
        }
        let own = task.read_log_after.clone()?;
        let logged = self
            .store
            .log
            .get(&own.generation)
            .filter(|_| self.sabotage != Sabotage::LogUnread);
        let index = logged.map_or(own.index, |it| own.index.max(*it));
        Some(LogPosition { index, ..own })
    }

    fn probe(&self, from: &Task, address: u8) -> Probe {
        let Some(i) = self.tasks.iter().position(|t| t.address == address) else {
            return Probe::Unreachable;
        };
        let task = &self.tasks[i];
        if !task.awake() || task.cut || from.cut {
            return Probe::Unreachable;
        }
        let group = task.group.filter(|_| task.up);
        let is_member = task.state == NodeState::Member;
        let report = NodeReport {
            format: FORMAT,
            service: SERVICE.to_owned(),
            store_id: None,
            task: task.id(),
            state: task.state,
            generation: task.generation.clone(),
            has_quarantined_data: task.disk.has_quarantined_data && !task.hides_quarantine,
            peer_uri: task.uri(),
            is_leader: task.leads,
            is_membership_verified: task.memory.is_membership_verified,
            raft_peers: match group {
                Some(group) if is_member => (task.outdated_voters.clone().filter(|_| !task.leads))
                    .unwrap_or_else(|| self.peers(group)),
                _ => BTreeSet::new(),
            },
            peer_id: task.disk.peer_id,
            is_serving: task.up && !task.is_learner(),
            zone: None,
            reachable_peers: BTreeSet::new(),
            is_fully_replicated: task.leads && self.commits(i),
            running_backup: None,
            details: NodeDetails {
                commit_index: match self.sabotage {
                    Sabotage::NoRank => Some(0),
                    _ => task.reported_commit,
                },
                quorum_lost: task.quorum_lost,
                recovery: task.recovery.clone(),
                ..NodeDetails::default()
            },
        };
        Probe::Reported {
            report: Box::new(report),
            cluster_identity: group
                .filter(|_| is_member)
                .and_then(|group| self.groups[group].cluster_identity.clone()),
            // The modeled controller admits every task.
            orders: group.map(|_| allowed(from, AdmissionKind::Join)),
        }
    }

    fn child(&self, i: usize) -> QdrantProcess {
        let task = &self.tasks[i];
        let (true, Some(group), Some(peer_id)) = (task.up, task.group, task.disk.peer_id) else {
            return QdrantProcess::Stopped;
        };
        if task.is_learner() {
            return QdrantProcess::Running(Observed::Unknown("it awaits a leader".to_owned()));
        }
        let (peers, group) = (self.peers(group), &self.groups[group]);
        let commits = self.commits(i);
        let is_voter = group.voters.contains_key(&peer_id);
        let label = task
            .disk
            .label
            .as_ref()
            .filter(|label| label.has_unfinished_restore);
        let is_restore_finished = match label {
            Some(label) => Observed::Known(self.restored(group, label)),
            None => Observed::Unknown("not asked for".to_owned()),
        };
        QdrantProcess::Running(Observed::Known(Qdrant {
            peer_id,
            is_leader: task.leads && is_voter,
            has_leader: task.leads || commits,
            is_voter,
            peers,
            consensus_stopped: !is_voter,
            ready: true,
            cluster_identity: Observed::Known(group.cluster_identity.clone()),
            can_commit: task.probe_commit.then_some(commits),
            commit_index: task.commit,
            admission_and_drain: Observed::Known(allowed(task, AdmissionKind::Serve)),
            is_restore_finished,
        }))
    }
}

impl World {
    fn restored(&self, group: &Group, label: &DataLabel) -> bool {
        let (generation, finished) = match &group.restore {
            Restore::Nothing | Restore::Due(_) => return false,
            Restore::Begun(id) => (id, self.sabotage == Sabotage::Hasty),
            Restore::Finished(id) => (id, true),
        };
        let record = planner::records::RestoreProgress {
            format: FORMAT,
            generation: generation.clone(),
            backup: None,
            collections: BTreeMap::new(),
            fallback_backups: Default::default(),
            corrupt_collections: Default::default(),
            times_found_corrupt: 0,
            abandoned_backups: BTreeSet::new(),
            deleted_collections: BTreeSet::new(),
            closed: BTreeSet::new(),
            finished,
            loss_accepted_by: None,
        };
        record.is_finished_for(label)
    }
}

fn allowed(task: &Task, kind: AdmissionKind) -> AdmissionAndDrain {
    AdmissionAndDrain {
        format: FORMAT,
        admission: Some(Admission {
            kind,
            task: task.id(),
        }),
        drain: None,
    }
}

pub fn uri_host(uri: &str) -> u8 {
    let address = uri.trim_start_matches("http://").trim_end_matches(":6335");
    host(address.parse().expect("the model wrote it"))
}
