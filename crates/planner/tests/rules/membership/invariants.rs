//! Property tests of the invariants that hold for any observation. Values are drawn from small pools so that they often
//! coincide: the same generation in store, peer and disk, or the same task in DNS and the store.

use std::time::Duration;

use planner::decision::{Action, Decision, DiscardReason};
use planner::destruction::{leader_permitting_quarantine, may_delete_local_data, may_quarantine};
use planner::observation::{Dns, Observation, Probe, QdrantProcess, Store};
use planner::observed::Observed;
use planner::records::{ClaimMode, ClaimOutcome, ClusterIdentity, NodeState, Stage};
use proptest::prelude::*;
use proptest::sample::select;

use crate::membership::scene::{
    LOSS_TIMEOUT, Scene, abandoned, address, entry, formed, id, probe, qdrant, record, report,
    task, unknown,
};

fn a_formed() -> impl Strategy<Value = ClusterIdentity> {
    let tokens = select(vec!["one", "one", "uno"]);
    let stores = select(vec!["store", "store", "store", "elsewhere"]);
    (1..4_u64, tokens, stores, any::<[bool; 3]>()).prop_map(
        |(number, token, store, [chained, complete, restore])| {
            let mut formed = formed(number, token);
            formed.store_id = store.into();
            formed.reached_initial_size = complete;
            formed.has_unfinished_restore = restore;
            if !chained {
                formed.previous_generation = None;
            }
            formed
        },
    )
}

fn a_state() -> impl Strategy<Value = NodeState> {
    select(vec![
        NodeState::Empty,
        NodeState::Empty,
        NodeState::Claiming,
        NodeState::Joining,
        NodeState::Member,
        NodeState::Stuck,
        NodeState::HoldsData,
    ])
}

fn a_probe(n: u8) -> impl Strategy<Value = Probe> {
    let spoken = (
        a_state(),
        prop::option::of(a_formed()),
        any::<bool>(),
        any::<bool>(),
        prop::bool::weighted(0.1),
        prop::bool::weighted(0.1),
    )
        .prop_map(
            move |(state, cluster_identity, leads, lists_us, foreign, quarantined)| {
                let generation = cluster_identity.as_ref().map(|p| p.generation.clone());
                let mut report = report(n, state, generation);
                report.is_leader = leads;
                report.has_quarantined_data = quarantined;
                if foreign {
                    report.service = "other".to_owned();
                }
                report.raft_peers = [planner::ids::PeerId(if lists_us { 1 } else { 9 })].into();
                probe(
                    report,
                    cluster_identity.filter(|_| state == NodeState::Member),
                )
            },
        );
    prop_oneof![
        4 => spoken,
        1 => Just(Probe::Unreachable),
        1 => Just(Probe::Inconclusive("401".to_owned())),
    ]
}

fn a_store() -> impl Strategy<Value = Observed<Store>> {
    let outcome = prop_oneof![
        1 => Just(None),
        1 => Just(Some(abandoned())),
        2 => a_formed().prop_map(|f| Some(ClaimOutcome::GenerationFormed(f))),
    ];
    let generations =
        prop::collection::btree_map(1..4_u64, (select(vec!["one", "uno"]), outcome), 0..4);
    let members = prop::collection::btree_map(2..5_u8, (a_state(), 0..2_u64), 0..4);
    let identity = select(vec![
        None,
        Some(("store", "vectors")),
        Some(("store", "vectors")),
        Some(("elsewhere", "vectors")),
        Some(("store", "other")),
    ]);
    let backups = prop::option::weighted(0.9, prop::bool::weighted(0.3));
    let flags = (prop::bool::weighted(0.9), backups);
    (
        generations,
        members,
        identity,
        flags,
        prop::bool::weighted(0.1),
    )
        .prop_map(
            |(generations, members, identity, (own_heartbeat_seen, backups), hangs)| {
                if hangs {
                    return unknown();
                }
                let mut scene = Scene::empty();
                if let Some((store_id, service)) = identity {
                    scene.identity(store_id, service, None);
                }
                let store = scene.store();
                store.own_heartbeat_seen = own_heartbeat_seen;
                store.has_backups = backups;
                for (number, (token, outcome)) in generations {
                    let outcome = outcome.map(|outcome| match outcome {
                        ClaimOutcome::GenerationFormed(mut formed) => {
                            formed.generation = id(number, token);
                            ClaimOutcome::GenerationFormed(formed)
                        }
                        other => other,
                    });
                    store.generations.insert(number, entry(token, outcome));
                }
                for (n, (state, heartbeat)) in members {
                    let mut member = record(n, state, Some(id(1, "one")));
                    member.counter = heartbeat;
                    store.heartbeat_records.insert(task(n), member);
                }
                scene.seen.store
            },
        )
}

fn a_child() -> impl Strategy<Value = QdrantProcess> {
    let answering = (
        any::<[bool; 5]>(),
        prop::bool::weighted(0.1),
        prop::option::of(a_formed()),
        select(vec![None, Some(true), Some(false)]),
        any::<bool>(),
    )
        .prop_map(
            |([leads, leader, voter, ready, restored], ended, cluster_identity, commits, mute)| {
                let mut qdrant = qdrant(cluster_identity);
                qdrant.is_leader = leads;
                qdrant.has_leader = leader;
                qdrant.is_voter = voter;
                qdrant.ready = ready;
                qdrant.consensus_stopped = ended;
                qdrant.can_commit = commits;
                qdrant.is_restore_finished = Observed::Known(restored);
                if mute {
                    qdrant.cluster_identity = unknown();
                    qdrant.is_restore_finished = unknown();
                }
                crate::membership::scene::running(qdrant)
            },
        );
    prop_oneof![
        3 => answering,
        2 => Just(QdrantProcess::Stopped),
        1 => Just(QdrantProcess::Backoff("back-off".to_owned())),
        1 => Just(QdrantProcess::Running(unknown())),
    ]
}

fn an_observation() -> impl Strategy<Value = Observation> {
    let stage = select(vec![Stage::Founding, Stage::Joining, Stage::Member]);
    let disk = (
        prop::option::weighted(0.7, (stage, a_formed())),
        any::<[bool; 3]>(),
    );
    let listed = prop::collection::btree_set(1..5_u8, 0..5);
    let dns = prop_oneof![
        4 => listed.prop_map(|l| Dns::Resolved(l.into_iter().map(address).collect())),
        1 => Just(Dns::Failed("SERVFAIL".to_owned())),
        1 => Just(Dns::NotConfigured),
    ];
    let peers = (
        prop::option::of(a_probe(2)),
        prop::option::weighted(0.3, a_probe(3)),
        prop::option::weighted(0.3, a_probe(4)),
    );
    (disk, a_store(), dns, peers, a_child()).prop_map(
        |(
            (label, [joined, collections, quarantined]),
            store,
            dns,
            (two, three, four),
            qdrant_process,
        )| {
            let mut scene = Scene::empty();
            if let Some((stage, of)) = label {
                scene = scene.disk(stage, &of);
                scene.seen.disk.has_collections = collections;
                scene.seen.disk.has_joined_raft = joined;
            }
            scene.seen.disk.has_quarantined_data = quarantined;
            for (n, there) in [(2, two), (3, three), (4, four)] {
                if let Some(there) = there {
                    scene.at(n, there);
                }
            }
            Observation {
                disk: scene.seen.disk,
                store,
                dns,
                probes: scene.seen.probes,
                qdrant_process,
                stopped_tasks: Default::default(),
                crash_loop_last_exit: None,
            }
        },
    )
}

/// The highest formed generation according to the store or the peers.
fn proven(seen: &Observation) -> Option<&ClusterIdentity> {
    let peers = seen.probes.values().filter_map(|probe| match probe {
        Probe::Reported {
            cluster_identity, ..
        } => cluster_identity.as_ref(),
        _ => None,
    });
    let store = seen.store.known().and_then(Store::current_cluster_identity);
    store
        .into_iter()
        .chain(peers)
        .max_by_key(|f| f.generation.number)
}

fn check(seen: &Observation, decision: &Decision) -> Result<(), TestCaseError> {
    let runs = matches!(seen.qdrant_process, QdrantProcess::Running(_));
    let founding = seen.disk.label.as_ref().map(|s| s.membership_stage) == Some(Stage::Founding);
    match &decision.action {
        Action::DeleteLocalData(ground) => {
            prop_assert!(!runs && (founding || !seen.disk.has_collections));
            prop_assert!(founding || *ground == DiscardReason::NoCollections);
            let may = may_delete_local_data(ground, &seen.disk, runs, &seen.store);
            prop_assert_eq!(may, Ok(()), "a proposed action passes its precondition");
        }
        Action::Quarantine(ground) => {
            prop_assert!(!runs && !founding);
            let by = proven(seen).map(|f| &f.generation);
            let label = seen.disk.label.as_ref();
            let us = task(1);
            let word = label.and_then(|label| {
                leader_permitting_quarantine(ground, "vectors", &us, seen, label)
            });
            let may = may_quarantine(ground, &seen.disk, runs, by, word);
            prop_assert_eq!(may, Ok(()), "a proposed action passes its precondition");
        }
        Action::ClaimBootstrap { .. } | Action::RecordGenerationFormed => {
            prop_assert!(seen.store.known().is_some_and(|s| s.own_heartbeat_seen));
            prop_assert!(!matches!(seen.dns, Dns::Failed(_)));
            prop_assert!(!seen.disk.has_collections || founding);
            let restore = match &decision.action {
                Action::ClaimBootstrap { mode, .. } => *mode == ClaimMode::Restore,
                _ => seen
                    .disk
                    .label
                    .as_ref()
                    .is_some_and(|s| s.has_unfinished_restore),
            };
            let backups = seen.store.known().and_then(|s| s.has_backups);
            prop_assert_eq!(
                backups,
                Some(restore),
                "the mode is restore exactly when backups exist"
            );
            for probe in seen.probes.values() {
                match probe {
                    Probe::Inconclusive(_) => {
                        prop_assert!(false, "something is alive at an address")
                    }
                    Probe::Reported { report, .. } if report.service == "vectors" => prop_assert!(
                        !report.has_quarantined_data
                            && !matches!(report.state, NodeState::Member | NodeState::HoldsData)
                    ),
                    _ => {}
                }
            }
        }
        Action::StartBootstrap | Action::StartMember | Action::StartJoiner { .. } => {
            prop_assert!(!matches!(seen.qdrant_process, QdrantProcess::Backoff(_)));
        }
        Action::KillQdrant => prop_assert!(runs),
        _ => {}
    }
    let finished = matches!(&seen.qdrant_process, QdrantProcess::Running(Observed::Known(qdrant))
        if qdrant.is_restore_finished == Observed::Known(true));
    if seen
        .disk
        .label
        .as_ref()
        .is_some_and(|s| s.has_unfinished_restore)
        && !finished
    {
        prop_assert!(
            decision.ready.is_err(),
            "no task serves before the restore is finished"
        );
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    /// Runs an arbitrary sequence of observations.
    #[test]
    fn no_sequence_of_observations_violates_an_invariant(
        run in prop::collection::vec((an_observation(), 0..200_u64), 1..6),
    ) {
        let mut scene = Scene::empty();
        for (seen, elapsed) in run {
            scene.seen = seen;
            let decision = scene.after(Duration::from_secs(elapsed));
            check(&scene.seen, &decision)?;
        }
    }

    /// Each new task that is ready makes ECS stop an old one. None of these observations holds a permission.
    #[test]
    fn only_a_task_of_the_initial_formation_is_ready_without_permission(
        run in prop::collection::vec(
            (any::<[bool; 2]>(), prop::option::of(any::<[bool; 2]>())),
            1..4,
        ),
    ) {
        let identity = |reached_initial_size| ClusterIdentity { reached_initial_size, ..formed(1, "one") };
        let (mut scene, mut was_forming) = (Scene::member(), false);
        for ([we_lead, ours], peer) in run {
            scene.qdrant().is_leader = we_lead;
            scene.qdrant().cluster_identity = Observed::Known(Some(identity(ours)));
            scene.seen.probes.clear();
            if let Some([it_leads, theirs]) = peer {
                let mut report = report(2, NodeState::Member, Some(id(1, "one")));
                report.is_leader = it_leads;
                scene.at(2, probe(report, Some(identity(theirs))));
            }
            // Any node but the leader may still be replaying Raft's log.
            was_forming |= (we_lead && !ours) || peer == Some([true, false]);
            let ready = scene.round().ready;
            prop_assert!(was_forming || ready.is_err());
            prop_assert!(!(was_forming && ours) || ready.is_ok(), "{:?}", ready);
        }
    }

    /// Repeats one observation until all timeouts have expired.
    #[test]
    fn no_expired_timeout_violates_an_invariant(seen in an_observation()) {
        let mut scene = Scene::empty();
        scene.seen = seen;
        for _ in 0..LOSS_TIMEOUT.as_secs() / 5 + 5 {
            let decision = scene.round();
            check(&scene.seen, &decision)?;
        }
    }

    /// If nothing can be observed, nothing is destroyed, claimed or formed.
    #[test]
    fn unknown_authorises_nothing(seen in an_observation()) {
        let mut scene = Scene::empty();
        scene.seen = seen;
        scene.forget_store();
        scene.dns_fails();
        scene.seen.probes.clear();
        for _ in 0..LOSS_TIMEOUT.as_secs() / 5 + 5 {
            let action = scene.round().action;
            prop_assert!(
                matches!(action, Action::Wait | Action::KillQdrant | Action::StartMember
                    | Action::RecordMembership(_) | Action::PublishClusterIdentity(_) | Action::ClearRestoreFlag),
                "{action:?}"
            );
        }
    }
}
