//! Converts the simulated cluster into the controller's observations.

use std::collections::BTreeMap;
use std::time::Duration;

use planner::ids::PeerId;
use planner::names::{ShardId, Zone};
use planner::observed::Observed;
use planner::records::{NodeDetails, NodeState, RecoveryStatus};
use planner::repair::cluster_view::WaitingTask;
use planner::repair::cluster_view::{
    ClusterView, Collection, Copy, CopyState, Peer, ServiceView, Shard, Transfer,
};
use planner::repair::liveness::Liveness;
use planner::repair::liveness_tracker::{DnsListing, PeerAnswer, PeerObservation};

use crate::sim::{Sabotage, Sim, SimCollection, SimPeer, Task, task_of};

fn outsider(zone: Option<Zone>, revision: &str) -> WaitingTask {
    WaitingTask {
        state: NodeState::Empty,
        zone,
        peer_id: None,
        details: NodeDetails {
            revision: Some(revision.to_owned()),
            ..NodeDetails::default()
        },
    }
}

impl Sim {
    pub fn sightings(&self) -> BTreeMap<PeerId, PeerObservation> {
        let peers = self.peers.iter();
        peers
            .map(|(peer, there)| (*peer, self.sighting(*peer, there)))
            .collect()
    }

    fn sighting(&self, peer: PeerId, there: &SimPeer) -> PeerObservation {
        let taken = self.peers.iter().any(|(other, task)| {
            *other != peer && task.address == there.address && other.0 > peer.0
        });
        let answer = |answers: bool| match (&there.unclear, answers && !taken) {
            (Some(why), _) => PeerAnswer::Unclear(why.clone()),
            (None, true) => PeerAnswer::Answers,
            (None, false) => PeerAnswer::Silent,
        };
        let running = !matches!(there.task, Task::Dead);
        let listed = |p: &SimPeer| p.task != Task::Dead || self.now < p.silent_since + self.dns_lag;
        let answers = self.peers.values().filter(|p| listed(p)).count();
        PeerObservation {
            qdrant: answer(there.task == Task::Up),
            pid1: answer(matches!(there.task, Task::Up | Task::Hung)),
            heartbeat: match self.store {
                true => Observed::Known(Some(there.heartbeat)),
                false => Observed::Unknown("the store does not answer".to_owned()),
            },
            dns: match self.dns {
                true if listed(there) && (running || !taken) => Observed::Known(DnsListing::Listed),
                true => Observed::Known(DnsListing::Absent {
                    complete: answers < 8,
                }),
                false => Observed::Unknown("DNS does not answer".to_owned()),
            },
            address_taken: Observed::Known(taken),
            heard_by: there.heard_by,
        }
    }

    /// The cluster view of the controller that runs on this peer's task.
    pub fn view(&self, us: PeerId) -> ClusterView {
        let peers = self.peers.iter().map(|(peer, there)| {
            let seen = Peer {
                liveness: self.seen_life(*peer),
                zone: there.zone.clone(),
                voter: there.voter,
                uri: format!("http://10.0.0.{}:6335/", there.address),
                leaving: there.leaving,
                disk: there.disk,
                task: Some(task_of(*peer)),
                details: NodeDetails {
                    ending: there.ending,
                    lingers: there.ending.then_some(false),
                    ready: there.ready,
                    recovery: RecoveryStatus {
                        cannot_run: there.cannot_run.then(|| "exit 101".to_owned()),
                        ..RecoveryStatus::default()
                    },
                    revision: Some(there.revision.clone()),
                    created: Some(peer.0),
                    protection: self.protection(*peer),
                    ..NodeDetails::default()
                },
            };
            (*peer, seen)
        });
        let omitted = self.sabotage == Sabotage::UnreadOmitted;
        let collections = self.collections.iter();
        let collections = collections.filter(|(_, there)| there.readable || !omitted);
        let collections = collections.map(|(name, there)| {
            let seen = match there.readable {
                true => Observed::Known(self.seen(there)),
                false => Observed::Unknown("timed out".to_owned()),
            };
            (name.clone(), seen)
        });
        ClusterView {
            us,
            commits: Observed::Known(self.commits()),
            paused: self.paused.clone(),
            wanted_tasks: self.wanted_tasks,
            peers: peers.collect(),
            collections: Observed::Known(collections.collect()),
            age: Duration::ZERO,
            losses: self.losses.clone(),
            service: ServiceView {
                complete: self.complete,
                told: true,
                wanted_revision: self.wanted_revision.clone(),
                orders: self.orders.clone(),
                outside: self
                    .outside
                    .iter()
                    .map(|(id, zone)| (task_of(*id), outsider(zone.clone(), &self.revision)))
                    .collect(),
                survivors: self.survivors.clone(),
                extra: self.extra.clone(),
                small: (self.collections.iter().filter(|(_, there)| there.small))
                    .map(|(name, there)| (name.clone(), there.shards.keys().copied().collect()))
                    .collect(),
                unlisted: self
                    .unlisted
                    .iter()
                    .map(|(peer, since)| (*peer, self.now.saturating_sub(*since)))
                    .collect(),
                ..ServiceView::default()
            },
        }
    }

    fn seen_life(&self, peer: PeerId) -> Liveness {
        match self.sight.liveness(peer) {
            Liveness::Dead { witnesses, .. } if self.sabotage == Sabotage::Impatient => {
                Liveness::Dead {
                    witnesses,
                    lasted: Duration::from_secs(24 * 60 * 60),
                }
            }
            liveness => liveness,
        }
    }

    fn seen(&self, there: &SimCollection) -> Collection {
        let shards = there.shards.iter().map(|(id, copies)| {
            let copies = copies.iter().map(|(peer, copy)| {
                let seen = Copy {
                    state: match self.sabotage {
                        Sabotage::Rosy => CopyState::Active,
                        _ => CopyState::parse(copy.state),
                    },
                    bytes: there.bytes,
                    unwell: match copy.is_active() {
                        true => Duration::ZERO,
                        false => self.now.saturating_sub(copy.since),
                    },
                    lacks: None,
                };
                (*peer, seen)
            });
            let shard = Shard {
                key: None,
                copies: copies.collect(),
            };
            (ShardId(id.0), shard)
        });
        let hidden = self.sabotage == Sabotage::TransfersHidden;
        let transfers = there.transfers.iter().filter(|_| !hidden);
        let transfers = transfers.map(|transfer| Transfer {
            shard: transfer.shard,
            from: transfer.from,
            to: transfer.to,
            sync: transfer.sync,
            files: false,
            stalled: self.now.saturating_sub(transfer.moved),
        });
        Collection {
            factor: there.factor,
            resharding: there.resharding,
            shards: shards.collect(),
            transfers: transfers.collect(),
        }
    }
}
