//! A cluster of 1,000 nodes and 10,002 replicas, and faults to apply to it, for the timing test and the benchmark.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::cluster::liveness::{DeathEvidence, Liveness};
use planner::cluster::view::{ClusterView, Collection, Peer, Replica, ReplicaState, Shard};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::observed::Observed;
use planner::records::{NodeDetails, NodeResources};

/// The number of nodes in the cluster.
pub const NODES: u64 = 1000;
/// 2,000 collections of one shard and one of 1,334: 3,334 shards with three replicas each.
const SMALL: usize = 2000;
const LARGE: u32 = 1334;

/// Each shard is on three consecutive nodes in different zones. The last node is empty.
pub fn large() -> ClusterView {
    let zones = ["a", "b", "c"];
    let peers = (1..=NODES).map(|id| {
        let peer = Peer {
            liveness: Liveness::Alive,
            zone: Some(zones[(id % 3) as usize].into()),
            voter: true,
            uri: format!("http://10.0.0.{id}:6335/"),
            draining: false,
            task: None,
            details: NodeDetails {
                resources: NodeResources {
                    disk_size: Some(1 << 40),
                    disk_free: Some(1 << 40),
                    ..NodeResources::default()
                },
                ..NodeDetails::default()
            },
        };
        (PeerId(id), peer)
    });
    let mut next = 0;
    let mut shard = || {
        let holders = (0..3).map(|n| PeerId((next + n) % (NODES - 1) + 1));
        let copy = Replica {
            state: ReplicaState::Active,
            disk_bytes: Some(1 << 20),
            estimated_memory_bytes: None,
            inactive_for: Duration::ZERO,
            missing_data: None,
        };
        let copies = holders.map(|peer| (peer, copy.clone())).collect();
        next += 3;
        Shard {
            key: None,
            replicas: copies,
        }
    };
    let mut collection = |shards: u32| {
        Observed::Known(Collection {
            replication_factor: 3,
            running_operation: None,
            shards: (0..shards).map(|id| (ShardId(id), shard())).collect(),
            transfers: Vec::new(),
        })
    };
    let mut collections = BTreeMap::new();
    for number in 0..SMALL {
        let name = format!("small-{number:04}");
        collections.insert(name.as_str().into(), collection(1));
    }
    collections.insert("large".into(), collection(LARGE));
    ClusterView {
        local_peer: PeerId(1),
        can_commit: Observed::Known(true),
        paused: None,
        desired_tasks: Some(NODES as usize),
        peers: peers.collect(),
        collections: Observed::Known(collections),
        peer_status_age: Duration::ZERO,
        lost_shards: BTreeSet::new(),
        service: Default::default(),
    }
}

/// A balanced, fully replicated cluster that needs no action.
pub fn at_rest() -> ClusterView {
    let mut view = large();
    view.peers.remove(&PeerId(NODES));
    view
}

/// Marks `count` nodes as dead.
pub fn kill(view: &mut ClusterView, count: u64) {
    for id in 0..count {
        if let Some(peer) = view.peers.get_mut(&PeerId(id * 7 + 2)) {
            peer.liveness = Liveness::Dead {
                witnesses: [DeathEvidence::HeartbeatStopped].into(),
                lasted: Duration::ZERO,
            };
        }
    }
}

/// The worst case for placement: dead peers are removed, every shard is missing a replica, and all disks are full.
pub fn starve(view: &mut ClusterView) {
    for peer in view.peers.values_mut() {
        peer.details.resources.disk_free = Some(0);
    }
    view.peers
        .retain(|_, peer| peer.liveness == Liveness::Alive);
    let peers = &view.peers;
    for shard in shards(&mut view.collections) {
        shard.replicas.retain(|peer, _| peers.contains_key(peer));
        shard.replicas.pop_first();
    }
}

/// Puts all replicas on the first third of the nodes and in one zone, so that every shard needs a move.
pub fn unbalance(view: &mut ClusterView) {
    let crowded = NODES / 9;
    for shard in shards(&mut view.collections) {
        let moved = std::mem::take(&mut shard.replicas).into_iter();
        let moved = moved.map(|(peer, copy)| (PeerId(peer.0 % crowded * 3 + 3), copy));
        shard.replicas = moved.collect();
    }
}

fn shards(
    collections: &mut Observed<BTreeMap<CollectionName, Observed<Collection>>>,
) -> impl Iterator<Item = &mut Shard> {
    let Observed::Known(all) = collections else {
        panic!("the collections are known");
    };
    all.values_mut().flat_map(|entry| {
        let Observed::Known(entry) = entry else {
            panic!("each collection is known");
        };
        entry.shards.values_mut()
    })
}

/// Thirty nodes, of which the second half are empty, and this many collections of two shards.
pub fn scaled_out(collections: usize) -> ClusterView {
    let mut view = large();
    view.peers.retain(|id, _| id.0 <= 30);
    view.desired_tasks = Some(30);
    let template = shards(&mut view.collections).next().cloned();
    let replica = template.and_then(|mut shard| shard.replicas.pop_first());
    let Some((_, replica)) = replica else {
        panic!("the cluster has replicas");
    };
    let collection = |number: u64| {
        let shard = |id: u32| {
            let first = (number * 2 + u64::from(id)) * 3;
            let holders = (first..first + 3).map(|n| (PeerId(n % 15 + 1), replica.clone()));
            let (key, replicas) = (None, holders.collect());
            (ShardId(id), Shard { key, replicas })
        };
        let collection = Collection {
            replication_factor: 3,
            running_operation: None,
            shards: (0..2).map(shard).collect(),
            transfers: Vec::new(),
        };
        let name = format!("c{number:05}");
        (name.as_str().into(), Observed::Known(collection))
    };
    view.collections = Observed::Known((0..).map(collection).take(collections).collect());
    view
}
