//! Converts the simulated cluster into the controller's observations.

use std::collections::BTreeMap;
use std::time::Duration;

use planner::cluster::liveness::Liveness;
use planner::cluster::view::CollectionOperation;
use planner::cluster::view::NonMemberTask;
use planner::cluster::view::{
    ClusterView, Collection, Peer, Replica, ReplicaState, ServiceView, Shard, SilentPeer, Transfer,
};
use planner::ids::PeerId;
use planner::names::{ShardId, Zone};
use planner::observed::Observed;
use planner::records::{NodeDetails, NodeResources, NodeState, RecoveryStatus, RunningUpload};
use planner::repair::liveness_tracker::{DnsListing, PeerObservation, ProbeResult};

use crate::repair::sim::{Sabotage, Sim, SimCollection, SimPeer, Task, task_of};

fn outsider(zone: Option<Zone>, revision: &str) -> NonMemberTask {
    NonMemberTask {
        state: NodeState::Empty,
        zone,
        peer_id: None,
        details: NodeDetails {
            revision: Some(revision.to_owned()),
            ..NodeDetails::default()
        },
    }
}

pub fn hide_replicas_outside_raft(view: &mut ClusterView) {
    let Observed::Known(collections) = &mut view.collections else {
        return;
    };
    for collection in collections.values_mut() {
        if let Observed::Known(collection) = collection {
            for shard in collection.shards.values_mut() {
                shard
                    .replicas
                    .retain(|peer, _| view.peers.contains_key(peer));
            }
        }
    }
}

impl Sim {
    pub fn observations(&self) -> BTreeMap<PeerId, PeerObservation> {
        let peers = self.peers.iter();
        peers
            .map(|(peer, entry)| (*peer, self.observation(*peer, entry)))
            .collect()
    }

    fn observation(&self, peer: PeerId, entry: &SimPeer) -> PeerObservation {
        let taken = self.peers.iter().any(|(other, task)| {
            *other != peer && task.address == entry.address && other.0 > peer.0
        });
        let answer = |answers: bool| match (&entry.unclear, answers && !taken) {
            (Some(why), _) => ProbeResult::FailedLocally(why.clone()),
            (None, true) => ProbeResult::Responds,
            (None, false) => ProbeResult::Unreachable,
        };
        let running = !matches!(entry.task, Task::Dead);
        let listed = |p: &SimPeer| p.task != Task::Dead || self.now < p.silent_since + self.dns_lag;
        let answers = self.peers.values().filter(|p| listed(p)).count();
        PeerObservation {
            qdrant_probe: answer(entry.task == Task::Up),
            entrypoint_probe: answer(matches!(entry.task, Task::Up | Task::Hung)),
            heartbeat_counter: match self.store {
                true => Observed::Known(Some(entry.heartbeat)),
                false => Observed::Unknown("the store does not answer".to_owned()),
            },
            dns: match self.dns {
                true if listed(entry) && (running || !taken) => Observed::Known(DnsListing::Listed),
                true => Observed::Known(DnsListing::Absent {
                    complete: answers < 8,
                }),
                false => Observed::Unknown("DNS does not answer".to_owned()),
            },
            address_taken: Observed::Known(taken),
            reachable_from: entry.heard_by,
        }
    }

    /// The cluster view of the controller that runs on this peer's task.
    pub fn view(&self, us: PeerId) -> ClusterView {
        let peers = self.peers.iter().map(|(peer, entry)| {
            let seen = Peer {
                liveness: self.observed_liveness(*peer),
                zone: entry.zone.clone(),
                voter: entry.voter,
                uri: format!("http://10.0.0.{}:6335/", entry.address),
                draining: entry.leaving,
                task: Some(task_of(*peer)),
                details: NodeDetails {
                    is_stopping: entry.ending,
                    is_serving_while_stopping: entry.ending.then_some(false),
                    is_admitted_to_serve: entry.ready,
                    recovery: RecoveryStatus {
                        qdrant_cannot_run_reason: entry.cannot_run.then(|| "exit 101".to_owned()),
                        ..RecoveryStatus::default()
                    },
                    revision: Some(entry.revision.clone()),
                    task_created_unix_ms: Some(peer.0),
                    resources: self.resources(*peer, entry),
                    scale_in_protection: self.protection(*peer),
                    running_upload: self.uploads.get(peer).map(|it| RunningUpload {
                        backup: "20260228T091500Z".parse().unwrap(),
                        shard: it.shard.clone(),
                    }),
                    ..NodeDetails::default()
                },
            };
            (*peer, seen)
        });
        let omitted = self.sabotage == Sabotage::UnreadOmitted;
        let collections = self.collections.iter();
        let collections = collections.filter(|(_, entry)| entry.readable || !omitted);
        let collections = collections.map(|(name, entry)| {
            let seen = match entry.readable {
                true => Observed::Known(self.seen(entry)),
                false => Observed::Unknown("timed out".to_owned()),
            };
            (name.clone(), seen)
        });
        ClusterView {
            local_peer: us,
            can_commit: Observed::Known(self.commits()),
            paused: self.paused.clone(),
            desired_tasks: self.wanted_tasks,
            peers: peers.collect(),
            collections: Observed::Known(collections.collect()),
            peer_status_age: Duration::ZERO,
            lost_shards: self.losses.clone(),
            service: ServiceView {
                reached_initial_size: self.complete,
                is_desired_count_from_ecs: true,
                desired_revision: self.wanted_revision.clone(),
                admission_and_drain: self.orders.clone(),
                non_member_tasks: self
                    .outside
                    .iter()
                    .map(|(id, zone)| (task_of(*id), outsider(zone.clone(), &self.revision)))
                    .collect(),
                quorum_recovery_survivors: self.survivors.clone(),
                extra_replicas: self.extra.clone(),
                replica_holders_outside_raft: self
                    .unlisted
                    .iter()
                    .map(|(peer, since)| (*peer, self.now.saturating_sub(*since)))
                    .collect(),
                silent_peers: self.stopped_peers(),
                backing_up: !self.uploads.is_empty(),
                backup_sources: self.backup_sources.clone().into(),
                ..ServiceView::default()
            },
        }
    }

    fn stopped_peers(&self) -> BTreeMap<PeerId, SilentPeer> {
        let stopped = || SilentPeer {
            cannot_return: true,
            log_due: None,
        };
        let all = self.peers.iter().filter(|_| self.reports_stops);
        let dead = all.filter(|(_, it)| it.task == Task::Dead);
        dead.map(|(peer, _)| (*peer, stopped())).collect()
    }

    fn resources(&self, peer: PeerId, entry: &SimPeer) -> NodeResources {
        let used = || match self.sabotage {
            Sabotage::DisksEmpty => 0,
            _ => self.collections.values().map(|it| it.stored(peer)).sum(),
        };
        NodeResources {
            disk_size: entry.disk,
            disk_free: entry.disk.map(|size| size.saturating_sub(used())),
            is_overloaded: entry.busy,
            ..NodeResources::default()
        }
    }

    fn measured(&self, collection: &SimCollection, shard: ShardId, peer: PeerId) -> Option<u64> {
        let mixed = (self.now.as_secs() / 7 + 1) * (peer.0 * 31 + u64::from(shard.0) * 17);
        let percent = 100 + (mixed + collection.bytes / 1000) % (self.noise + 1);
        (!collection.arrives(shard, peer)).then_some((collection.bytes * percent).div_ceil(100))
    }

    fn observed_liveness(&self, peer: PeerId) -> Liveness {
        match self.tracker.liveness(peer) {
            Liveness::Dead { witnesses, .. } if self.sabotage == Sabotage::DeadForADay => {
                Liveness::Dead {
                    witnesses,
                    lasted: Duration::from_secs(24 * 60 * 60),
                }
            }
            liveness => liveness,
        }
    }

    fn seen(&self, collection: &SimCollection) -> Collection {
        let shards = collection.shards.iter().map(|(id, copies)| {
            let copies = copies.iter().map(|(peer, copy)| {
                let seen = Replica {
                    state: match self.sabotage {
                        Sabotage::AllActive => ReplicaState::Active,
                        _ => ReplicaState::parse(copy.state),
                    },
                    disk_bytes: self.measured(collection, *id, *peer),
                    estimated_memory_bytes: None,
                    inactive_for: match copy.is_active() {
                        true => Duration::ZERO,
                        false => self.now.saturating_sub(copy.since),
                    },
                    missing_data: None,
                };
                (*peer, seen)
            });
            let shard = Shard {
                key: None,
                replicas: copies.collect(),
            };
            (ShardId(id.0), shard)
        });
        let hidden = self.sabotage == Sabotage::TransfersHidden;
        let transfers = collection.transfers.iter().filter(|_| !hidden);
        let transfers = transfers.map(|transfer| Transfer {
            shard: transfer.shard,
            from: transfer.from,
            to: transfer.to,
            keeps_source: transfer.sync,
            is_snapshot: false,
            stalled_for: self.now.saturating_sub(transfer.moved),
        });
        Collection {
            replication_factor: collection.factor,
            running_operation: collection
                .resharding
                .then_some(CollectionOperation::Resharding),
            shards: shards.collect(),
            transfers: transfers.collect(),
        }
    }
}
