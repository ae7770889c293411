//! Properties of the planner on arbitrary clusters: it is deterministic and terminates, each action reduces the
//! remaining work (`measure`), and replicas end up spread across zones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::cluster::liveness::{DeathEvidence, DeathUnconfirmedReason, Liveness};
use planner::cluster::missing_writes::MissingData;
use planner::cluster::view::CollectionOperation;
use planner::cluster::view::NonMemberTask;
use planner::cluster::view::{
    ClusterView, Collection, Peer, Replica, ReplicaState, ServiceView, Shard, Transfer,
};
use planner::ids::{PeerId, TaskId};
use planner::names::{CollectionName, ShardId, ShardRef};
use planner::observed::Observed;
use planner::records::{AdmissionKind, NodeDetails, NodeResources, NodeState};
use planner::repair::action::RepairAction;
use planner::repair::extra_replicas::{self, ExtraReplicaCount, ExtraReplicas};
use planner::repair::guard;
use planner::repair::memory::ControllerMemory;
use planner::repair::plan_repairs;
use planner::repair::remaining_work::remaining_work;
use planner::repair::settings::ControllerSettings;
use proptest::prelude::*;

const LONG: Duration = Duration::from_secs(24 * 60 * 60);
/// The unit of sizes. Up to 16 of them make a small shard.
const UNIT: u64 = 4 << 20;

fn settings() -> ControllerSettings {
    ControllerSettings {
        min_replication_factor: Some(2),
        surplus_task_drain_delay: Duration::ZERO,
        ..ControllerSettings::default()
    }
}

/// Updates the view as if this action had succeeded and nothing else had happened.
pub fn complete(view: &mut ClusterView, action: &RepairAction) {
    let mut copies = std::mem::take(&mut view.service.extra_replicas);
    extra_replicas::record_action(&mut copies, view, action);
    carry_out(view, action);
    compare(&mut copies, view);
    view.service.extra_replicas = copies;
}

/// Records enough matching comparisons for the replicas to count as identical.
fn compare(extra: &mut ExtraReplicas, view: &ClusterView) {
    let same = |shard: &ShardRef| {
        let holders = view.shard(shard)?.replicas.keys();
        Some((shard.clone(), holders.map(|peer| (*peer, None)).collect()))
    };
    let found = extra.keys().filter_map(same).collect();
    (0..2).for_each(|_| extra_replicas::observe(extra, &found, view));
}

fn carry_out(view: &mut ClusterView, action: &RepairAction) {
    match action {
        RepairAction::AbortTransfer { shard, from, to } => {
            let entry = collection(view, &shard.collection);
            let mut transfers = entry.transfers.iter();
            let is = |t: &Transfer| t.shard == shard.shard && t.from == *from && t.to == *to;
            let index = transfers.position(is).unwrap();
            let transfer = entry.transfers.remove(index);
            let copies = &mut entry.shards.get_mut(&shard.shard).unwrap().replicas;
            match transfer.keeps_source {
                true => drop(copies.insert(*to, copy(false, Some(1), Duration::ZERO))),
                false => drop(copies.remove(to)),
            }
        }
        RepairAction::RestartTransferAsStream { shard, from, to } => {
            let mut transfers = collection(view, &shard.collection).transfers.iter_mut();
            let is = |t: &&mut Transfer| t.shard == shard.shard && t.from == *from && t.to == *to;
            transfers.find(is).unwrap().is_snapshot = false;
        }
        RepairAction::DropReplica { shard, peer } => {
            let entry = collection(view, &shard.collection);
            let shard = entry.shards.get_mut(&shard.shard).unwrap();
            shard.replicas.remove(peer).expect("a replica to drop");
        }
        RepairAction::Admit(grant) => {
            // The task acts on the controller's permission immediately.
            view.service.admission_and_drain.admission = Some(grant.clone());
            match grant.kind {
                AdmissionKind::Join => {
                    let task = view.service.non_member_tasks.remove(&grant.task).unwrap();
                    let id = view.peers.keys().map(|id| id.0).max().unwrap().max(20);
                    let newcomer = Peer {
                        liveness: Liveness::Alive,
                        zone: task.zone,
                        voter: true,
                        uri: String::new(),
                        draining: false,
                        task: Some(grant.task.clone()),
                        details: NodeDetails::default(),
                    };
                    view.peers.insert(PeerId(id + 1), newcomer);
                }
                AdmissionKind::Serve => {
                    let mut peers = view.peers.values_mut();
                    let peer = peers.find(|peer| peer.task.as_ref() == Some(&grant.task));
                    peer.unwrap().details.is_admitted_to_serve = true;
                }
                AdmissionKind::Quarantine => {}
            }
        }
        RepairAction::Drain(leaving) => {
            view.service.admission_and_drain.drain = Some(leaving.clone());
            view.peers.get_mut(&leaving.peer).unwrap().draining = true;
        }
        RepairAction::LetEcsStop(leaving) | RepairAction::ReprotectDrainedTask(leaving) => {
            view.service.admission_and_drain.drain = Some(leaving.clone())
        }
        RepairAction::EndDrain(_) => view.service.admission_and_drain.drain = None,
        RepairAction::WithdrawAdmission(grant) => {
            assert_eq!(
                view.service.admission_and_drain.admission.take().as_ref(),
                Some(grant)
            );
        }
        RepairAction::RecordLostShards { shards, .. } => {
            view.lost_shards.extend(shards.iter().cloned())
        }
        RepairAction::RemoveDeadPeer { peer }
        | RepairAction::RemoveDeadLearner { peer }
        | RepairAction::RemoveStoppingPeer { peer }
        | RepairAction::RemovePeerWithLostShards { peer } => {
            view.peers.remove(peer).expect("a peer to remove");
            let Observed::Known(all) = &mut view.collections else {
                panic!("known");
            };
            for entry in all.values_mut() {
                let Observed::Known(entry) = entry else {
                    panic!("known");
                };
                for shard in entry.shards.values_mut() {
                    let held = shard.replicas.remove(peer);
                    let force = matches!(action, RepairAction::RemovePeerWithLostShards { .. });
                    assert!(held.is_none() || force, "Qdrant would refuse");
                }
            }
        }
        RepairAction::RemoveReplicasOutsideRaft { peer } => {
            assert!(!view.peers.contains_key(peer));
            let Observed::Known(all) = &mut view.collections else {
                panic!("known");
            };
            for entry in all.values_mut() {
                let Observed::Known(entry) = entry else {
                    panic!("known");
                };
                for shard in entry.shards.values_mut() {
                    shard.replicas.remove(peer);
                }
            }
        }
        RepairAction::Replicate { shard, from, to }
        | RepairAction::MoveReplica { shard, from, to } => {
            let entry = collection(view, &shard.collection);
            let shard = entry.shards.get_mut(&shard.shard).unwrap();
            // A new replica has the size of its source, and is missing the same data.
            let made = shard.replicas[from].clone();
            let bytes = made.disk_bytes.unwrap_or(0);
            let overwritten = shard.replicas.insert(*to, made);
            let overwritten = overwritten.and_then(|it| it.disk_bytes).unwrap_or(0);
            let moved = matches!(action, RepairAction::MoveReplica { .. });
            if moved {
                shard.replicas.remove(from);
            }
            let mut resize = |peer, freed, taken| {
                let resources = &mut view.peers.get_mut(peer).unwrap().details.resources;
                if let Some(free) = &mut resources.disk_free {
                    *free = u64::checked_sub(*free + freed, taken).expect("room on the disk");
                }
            };
            resize(to, overwritten, bytes);
            resize(from, if moved { bytes } else { 0 }, 0);
        }
        RepairAction::RaiseReplicationFactor {
            collection: name,
            factor,
        } => {
            collection(view, name).replication_factor = *factor;
        }
    }
}

fn collection<'a>(view: &'a mut ClusterView, name: &CollectionName) -> &'a mut Collection {
    let Observed::Known(all) = &mut view.collections else {
        panic!("known");
    };
    let Some(Observed::Known(entry)) = all.get_mut(name) else {
        panic!("known");
    };
    entry
}

fn copy(active: bool, disk_bytes: Option<u64>, inactive_for: Duration) -> Replica {
    Replica {
        state: ReplicaState::parse(if active { "Active" } else { "Partial" }),
        disk_bytes,
        estimated_memory_bytes: None,
        inactive_for: if active { Duration::ZERO } else { inactive_for },
        missing_data: None,
    }
}

/// Plans and applies actions until none is left, and returns their number.
fn run_to_rest(view: &mut ClusterView) -> usize {
    let (settings, memory) = (settings(), ControllerMemory::default());
    let mut done = 0;
    while done < 2000 {
        let mut actions = plan_repairs(&settings, &memory, view).actions;
        if actions.is_empty() {
            return done;
        }
        done += actions.len();
        let mut started = view.clone();
        for planned in &actions {
            assert_eq!(guard::may_act(&settings, &started, &planned.action), Ok(()));
            started.apply_planned(&planned.action);
        }
        // Apply the actions in reverse, because concurrent actions may finish in any order. A move counts from its
        // start, so for moves the order of the plan is the one that matters.
        if !matches!(actions[0].action, RepairAction::MoveReplica { .. }) {
            actions.reverse();
        }
        for planned in &actions {
            let before = remaining_work(&settings, view);
            complete(view, &planned.action);
            let after = remaining_work(&settings, view);
            assert!(after < before, "{planned}\n{before:?}\n{after:?}");
        }
    }
    panic!("the planner did not converge");
}

fn liveness() -> impl Strategy<Value = Liveness> {
    let dead = |lasted| Liveness::Dead {
        witnesses: [DeathEvidence::NotInDns].into(),
        lasted,
    };
    let (why, lasted) = (DeathUnconfirmedReason::NoConfirmingSignal, LONG);
    prop_oneof![
        6 => Just(Liveness::Alive),
        1 => Just(Liveness::Hung { lasted }),
        1 => Just(Liveness::SuspectedDead { why, lasted }),
        1 => Just(dead(Duration::ZERO)),
        2 => Just(dead(LONG)),
    ]
}

fn peer(liveness: impl Strategy<Value = Liveness>) -> impl Strategy<Value = Peer> {
    let zone = prop_oneof![
        1 => Just(None),
        9 => prop::sample::select(vec!["a", "b", "c", "d"]).prop_map(|z| Some(z.into())),
    ];
    let voter = prop::bool::weighted(0.9);
    let draining = prop::bool::weighted(0.1);
    let is_stopping = prop::bool::weighted(0.1);
    let level = || prop::option::weighted(0.4, (0..200_u64).prop_map(|units| units * UNIT));
    let resources = (level(), level(), prop::bool::weighted(0.1));
    let resources = resources.prop_map(|(disk_free, memory_used, is_overloaded)| NodeResources {
        disk_size: disk_free.map(|_| 200 * UNIT),
        disk_free,
        memory_limit: memory_used.map(|_| 200 * UNIT),
        memory_used,
        is_overloaded,
        ..NodeResources::default()
    });
    let runs = prop::sample::select(vec![None, Some("1.18.3"), Some("1.19.0"), Some("1.19.0")]);
    (
        liveness,
        zone,
        voter,
        draining,
        (is_stopping, runs),
        resources,
    )
        .prop_map(
            |(liveness, zone, voter, draining, (is_stopping, runs), resources)| Peer {
                liveness,
                zone,
                voter,
                uri: String::new(),
                draining,
                task: None,
                details: NodeDetails {
                    is_stopping,
                    resources,
                    qdrant_version: runs.map(str::to_owned),
                    ..NodeDetails::default()
                },
            },
        )
}

fn shard() -> impl Strategy<Value = Shard> {
    let inactive_for = prop::sample::select(vec![Duration::ZERO, LONG]);
    let bytes = prop::option::weighted(0.9, (1..50_u64).prop_map(|units| units * UNIT));
    let lacks = prop::sample::select(vec![
        MissingData::MissedWrites,
        MissingData::OutvotedOnManyPoints,
        MissingData::OutvotedOnSomePoints,
    ]);
    let lacks = prop::option::weighted(0.1, lacks);
    let any = (prop::bool::weighted(0.8), bytes, inactive_for, lacks);
    let copy = any.prop_map(|(active, bytes, inactive_for, lacks)| Replica {
        missing_data: lacks,
        estimated_memory_bytes: bytes.map(|bytes| bytes * 7 % (50 * UNIT)),
        ..copy(active, bytes, inactive_for)
    });
    // Peers 1 to 8 may exist; 9 never does.
    let copies = prop::collection::btree_map((1..=9_u64).prop_map(PeerId), copy, 0..5);
    copies.prop_map(|copies| Shard {
        key: None,
        replicas: copies,
    })
}

fn some_collection() -> impl Strategy<Value = Observed<Collection>> {
    let shards = prop::collection::vec(shard(), 1..5);
    let kind = (any::<bool>(), any::<bool>());
    let ends = (0..4_u32, 1..=8_u64, 1..=8_u64, kind);
    let stalled_for = prop::sample::select(vec![Duration::ZERO, LONG]);
    let transfer = prop::option::weighted(0.2, (ends, stalled_for));
    let odd = (prop::bool::weighted(0.05), prop::bool::weighted(0.05));
    (1..=4_u32, shards, transfer, odd).prop_map(|(replication_factor, shards, transfer, odd)| {
        let (resharding, unreadable) = odd;
        if unreadable {
            return Observed::Unknown("timed out".to_owned());
        }
        let shards: BTreeMap<ShardId, Shard> = (0..).map(ShardId).zip(shards).collect();
        let transfer = transfer.map(
            |((shard, from, to, (keeps_source, is_snapshot)), stalled_for)| Transfer {
                shard: ShardId(shard),
                from: PeerId(from),
                to: PeerId(to),
                keeps_source,
                is_snapshot,
                stalled_for,
            },
        );
        let transfers = transfer.into_iter();
        let transfers = transfers.filter(|t| shards.contains_key(&t.shard) && t.from != t.to);
        Observed::Known(Collection {
            replication_factor,
            running_operation: resharding.then_some(CollectionOperation::Resharding),
            transfers: transfers.collect(),
            shards,
        })
    })
}

fn view(peer: impl Strategy<Value = Peer>) -> impl Strategy<Value = ClusterView> {
    let peers = prop::collection::vec(peer, 1..=8);
    let collections = prop::collection::vec(some_collection(), 0..4);
    let unlisted = prop::sample::select(vec![Duration::ZERO, Duration::from_secs(10), LONG]);
    let outside = (0..4_u32, any::<bool>());
    let extra = prop::option::weighted(0.5, 1..=2_usize);
    let view = (peers, collections, unlisted, outside).prop_map(
        |(peers, collections, unlisted, outside)| {
            let mut peers: BTreeMap<PeerId, Peer> = (1..).map(PeerId).zip(peers).collect();
            for (id, peer) in &mut peers {
                peer.task = Some(TaskId(format!("task-{id}")));
            }
            let us = peers.get_mut(&PeerId(1)).unwrap();
            (us.liveness, us.voter, us.draining) = (Liveness::Alive, true, false);
            let names = ["c", "d", "e"].map(CollectionName::from).into_iter();
            ClusterView {
                local_peer: PeerId(1),
                can_commit: Observed::Known(true),
                paused: None,
                // No replacement task is expected.
                desired_tasks: Some(0),
                peers,
                collections: Observed::Known(names.zip(collections).collect()),
                peer_status_age: Duration::ZERO,
                lost_shards: BTreeSet::new(),
                service: ServiceView {
                    replica_holders_outside_raft: [(PeerId(9), unlisted)].into(),
                    reached_initial_size: outside.1,
                    non_member_tasks: (0..outside.0).map(outsider).collect(),
                    ..ServiceView::default()
                },
            }
        },
    );
    (view, extra).prop_map(|(mut view, extra)| {
        // Record up to `extra` of each over-replicated shard's replicas as created by the controller.
        let all = view.readable_collections().flat_map(|(name, entry)| {
            let shard = move |shard: &ShardId| ShardRef {
                collection: name.clone(),
                shard: *shard,
            };
            entry.shards.keys().map(shard)
        });
        let mut copies = all
            .filter_map(|shard| Some((shard, ExtraReplicaCount::of(extra?))))
            .collect();
        compare(&mut copies, &view);
        view.service.extra_replicas = copies;
        view
    })
}

fn outsider(number: u32) -> (TaskId, NonMemberTask) {
    let entry = NonMemberTask {
        state: NodeState::Empty,
        zone: Some("b".into()),
        peer_id: None,
        details: NodeDetails::default(),
    };
    (TaskId(format!("outside-{number}")), entry)
}

fn healthy_peer() -> impl Strategy<Value = Peer> {
    peer(Just(Liveness::Alive)).prop_map(|mut peer| {
        (peer.voter, peer.draining) = (true, false);
        peer.details.is_stopping = false;
        peer.zone = peer.zone.or_else(|| Some("a".into()));
        peer
    })
}

/// Keeps only readable, idle collections whose shards all have healthy, measured replicas.
fn keep_healthy(view: &mut ClusterView) {
    let Observed::Known(all) = &mut view.collections else {
        panic!("known");
    };
    all.retain(|_, collection| {
        collection
            .known()
            .is_some_and(|entry| entry.running_operation.is_none())
    });
    for entry in all.values_mut() {
        let Observed::Known(entry) = entry else {
            panic!("known");
        };
        entry.transfers.clear();
        for shard in entry.shards.values_mut() {
            shard
                .replicas
                .retain(|peer, _| view.peers.contains_key(peer));
            for replica in shard.replicas.values_mut() {
                *replica = Replica {
                    estimated_memory_bytes: replica.estimated_memory_bytes,
                    ..copy(true, replica.disk_bytes.or(Some(UNIT)), LONG)
                };
            }
        }
        entry.shards.retain(|_, shard| !shard.replicas.is_empty());
    }
}

fn cases() -> u32 {
    match std::env::var_os("MODEL_DEEP") {
        Some(_) => 100_000,
        None => 4000,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn each_action_decreases_the_measure_until_the_plan_is_empty(mut view in view(peer(liveness()))) {
        run_to_rest(&mut view);
    }

    #[test]
    fn equal_views_give_equal_plans(view in view(peer(liveness()))) {
        let (settings, memory) = (settings(), ControllerMemory::default());
        prop_assert_eq!(plan_repairs(&settings, &memory, &view), plan_repairs(&settings, &memory, &view.clone()));
    }

    #[test]
    fn no_action_runs_while_raft_is_not_committing(mut view in view(peer(liveness()))) {
        let (settings, memory) = (settings(), ControllerMemory::default());
        let open = plan_repairs(&settings, &memory, &view);
        view.can_commit = Observed::Known(false);
        let closed = plan_repairs(&settings, &memory, &view);
        prop_assert!(closed.actions.is_empty());
        prop_assert_eq!(closed.blocked_action.map(|(planned, _)| planned), open.actions.first().cloned());
    }

    #[test]
    fn nothing_is_removed_from_a_live_peer_without_a_reason(view in view(peer(liveness()))) {
        let plan = plan_repairs(&settings(), &ControllerMemory::default(), &view);
        for planned in plan.actions {
            match planned.action {
                RepairAction::RemoveDeadPeer { peer }
                | RepairAction::RemoveDeadLearner { peer }
                | RepairAction::RemovePeerWithLostShards { peer } => prop_assert!(view.is_dead(peer)),
                RepairAction::DropReplica { shard, peer } => {
                    let entry = &view.peers[&peer];
                    let extra = view.service.extra_replicas.contains_key(&shard);
                    prop_assert!(view.is_dead(peer) || entry.draining || entry.is_stopping() || extra);
                }
                RepairAction::RemoveStoppingPeer { peer } => {
                    let entry = &view.peers[&peer];
                    prop_assert!(entry.draining || entry.is_stopping());
                }
                RepairAction::RemoveReplicasOutsideRaft { peer } => prop_assert!(!view.peers.contains_key(&peer)),
                _ => {}
            }
        }
    }

    #[test]
    fn rebalancing_by_size_terminates_and_overfills_no_disk(mut view in view(healthy_peer())) {
        keep_healthy(&mut view);
        run_to_rest(&mut view);
    }

    #[test]
    fn replicas_end_up_spread_across_zones(mut view in view(healthy_peer())) {
        keep_healthy(&mut view);
        view.peers.values_mut().for_each(|peer| peer.details.resources = NodeResources::default());
        run_to_rest(&mut view);
        let zones: BTreeSet<_> = view.peers.values().map(|peer| &peer.zone).collect();
        for (name, entry) in view.readable_collections() {
            for (id, shard) in &entry.shards {
                let used: BTreeSet<_> = shard.replicas.keys().map(|p| &view.peers[p].zone).collect();
                let wanted = shard.replicas.len().min(zones.len());
                prop_assert_eq!(used.len(), wanted, "{}/{}", name, id.0);
                prop_assert!(shard.replicas.len() >= (entry.replication_factor as usize).min(view.peers.len()));
            }
        }
    }
}

pub fn even_view(
    zones: &[&str],
    peers: usize,
    shards: &[Vec<u64>],
    replication_factor: u32,
) -> ClusterView {
    let peers = (0..peers).map(|index| {
        let peer = Peer {
            liveness: Liveness::Alive,
            zone: Some(zones[index % zones.len()].into()),
            voter: true,
            uri: String::new(),
            draining: false,
            task: None,
            details: Default::default(),
        };
        (PeerId(index as u64 + 1), peer)
    });
    let shards = shards.iter().map(|holders| Shard {
        key: None,
        replicas: holders
            .iter()
            .map(|peer| (PeerId(*peer), copy(true, Some(7), LONG)))
            .collect(),
    });
    let entry = Collection {
        replication_factor,
        running_operation: None,
        shards: (0..).map(ShardId).zip(shards).collect(),
        transfers: Vec::new(),
    };
    ClusterView {
        local_peer: PeerId(1),
        can_commit: Observed::Known(true),
        paused: None,
        // No replacement task is expected.
        desired_tasks: Some(0),
        peers: peers.collect(),
        collections: Observed::Known([("c".into(), Observed::Known(entry))].into()),
        peer_status_age: Duration::ZERO,
        lost_shards: BTreeSet::new(),
        service: Default::default(),
    }
}

/// All combinations of three peers.
fn threes(peers: u64) -> Vec<Vec<u64>> {
    let mut threes = Vec::new();
    for a in 1..=peers {
        for b in a + 1..=peers {
            for c in b + 1..=peers {
                threes.push(vec![a, b, c]);
            }
        }
    }
    threes
}

#[test]
fn six_peers_in_three_zones_converge_to_one_replica_each() {
    let mut most = 0;
    for first in threes(6) {
        for second in threes(6) {
            let began = [first.clone(), second];
            let mut view = even_view(&["a", "b", "c"], 6, &began, 3);
            most = most.max(run_to_rest(&mut view));
            let entry = view.collection(&"c".into()).unwrap();
            let holders: Vec<PeerId> = entry
                .shards
                .values()
                .flat_map(|s| s.replicas.keys().copied())
                .collect();
            assert_eq!(holders.len(), 6, "{began:?}");
            assert_eq!(
                holders.iter().collect::<BTreeSet<_>>().len(),
                6,
                "{began:?}"
            );
            for shard in entry.shards.values() {
                let zones: BTreeSet<_> =
                    shard.replicas.keys().map(|p| &view.peers[p].zone).collect();
                assert_eq!(zones.len(), 3, "{began:?}");
            }
        }
    }
    assert!(most <= 6, "{most} moves for six replicas");
}

/// Checks the zone spread, and the difference between the most and least loaded peer, after convergence.
#[test]
fn other_cluster_shapes_converge_to_a_balanced_state() {
    let zones = ["a", "b", "c"];
    for peers in [1_usize, 2, 3, 4, 5, 6, 9] {
        for zones in [&zones[..1], &zones[..2], &zones[..3]] {
            for heap in [1_u64, peers as u64] {
                // Initially each shard has only one of its three replicas, and all of them are on the same peer.
                let began = [vec![heap], vec![heap], vec![heap]];
                let mut view = even_view(zones, peers, &began, 3);
                run_to_rest(&mut view);
                let entry = view.collection(&"c".into()).unwrap();
                let copies = 3.min(peers);
                for shard in entry.shards.values() {
                    assert_eq!(shard.replicas.len(), copies, "{peers} peers, {zones:?}");
                    let used: BTreeSet<_> = shard
                        .replicas
                        .keys()
                        .map(|p| view.peers[p].zone.clone())
                        .collect();
                    let spread = copies.min(zones.len());
                    assert_eq!(used.len(), spread, "{peers} peers, {zones:?}");
                }
                let mut load: BTreeMap<PeerId, usize> =
                    view.peers.keys().map(|peer| (*peer, 0)).collect();
                for peer in entry.shards.values().flat_map(|s| s.replicas.keys()) {
                    *load.get_mut(peer).unwrap() += 1;
                }
                let (most, fewest) = (load.values().max(), load.values().min());
                // If zones have different sizes, the nodes of a smaller zone hold more replicas each.
                let uneven = peers % zones.len() != 0;
                let apart = most.unwrap() - fewest.unwrap();
                assert!(
                    apart <= if uneven { 2 } else { 1 },
                    "{peers} peers, {zones:?}: {load:?}"
                );
            }
        }
    }
}
