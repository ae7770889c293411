//! Tests how long a stopping task waits for the other nodes to take over its replicas.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use planner::cluster::view::{Collection, Replica, ReplicaState, Shard};
use planner::ids::{GenerationId, PeerId};
use planner::names::{CollectionName, ShardId};
use planner::observation::{Disk, Dns, Observation, Probe, Qdrant, QdrantProcess};
use planner::observed::Observed;
use planner::records::{DataLabel, FORMAT, NodeDetails, NodeReport, NodeState, Stage};
use planner::settings::{LEADER_WAIT_BEFORE_JOIN, Settings};
use planner::shutdown::final_backup::of_several::{
    NodeClosedToClients, Participants, SharedBackupDecision as Last, SharedBackupWaitReason,
    SharedShutdownTracker,
};
use planner::shutdown::hand_over::{
    Collections, HandOverDecision, HandOverFailure, HandOverInput, HandOverTracker,
    may_still_be_in_raft, under_replicated_shards,
};

const STEP: Duration = Duration::from_secs(1);
const HEARTBEAT: Duration = Duration::from_secs(2);

pub fn settings() -> Settings {
    Settings {
        task: "us".into(),
        address: address(1),
        service: "vectors".to_owned(),
        stack: None,
        take_over_foreign_store: false,
        initial_cluster_size: 3,
        heartbeat_interval: HEARTBEAT,
        max_iteration_gap: STEP * 10,
        suspect_removal_after_freeze: STEP * 10,
        claim_timeout: STEP * 60,
        generation_loss_timeout: STEP * 240,
        dead_timeout: Duration::from_secs(20),
        dns_settle_time: STEP * 20,
        auto_quorum_recovery: true,
        auto_restore: true,
    }
}

fn address(n: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, n])
}

fn generation() -> GenerationId {
    GenerationId {
        number: 1,
        claim_token: "t".into(),
    }
}

fn peers(ids: impl IntoIterator<Item = u64>) -> BTreeSet<PeerId> {
    ids.into_iter().map(PeerId).collect()
}

fn report(n: u8) -> NodeReport {
    NodeReport {
        format: FORMAT,
        service: "vectors".to_owned(),
        store_id: None,
        task: format!("task-{n}").as_str().into(),
        state: NodeState::Member,
        generation: Some(generation()),
        has_quarantined_data: false,
        peer_uri: String::new(),
        is_leader: n == 2,
        is_membership_verified: true,
        raft_peers: peers(1..=3),
        peer_id: Some(PeerId(n.into())),
        is_serving: true,
        zone: None,
        reachable_peers: BTreeSet::new(),
        is_fully_replicated: true,
        running_backup: None,
        details: NodeDetails::default(),
    }
}

/// Three peers and one shard with three replicas. This task is peer 1, and peer 2 is the leader.
struct Scene {
    seen: Observation,
    collections: Collections,
    held: bool,
    lingers: bool,
    backup_is_due: bool,
    handover: HandOverTracker,
}

impl Scene {
    fn new() -> Self {
        let mut scene = Self {
            seen: Observation {
                disk: Disk {
                    label: Some(DataLabel {
                        format: FORMAT,
                        store_id: "s".into(),
                        generation: generation(),
                        previous_generation: None,
                        bootstrapper: Some(PeerId(1)),
                        membership_stage: Stage::Member,
                        recovery_claim: Default::default(),
                        pending_rejoin: Default::default(),
                        quorum_loss_survivors: Default::default(),
                        stopped_for_recovery_claim: None,
                        outdated_survivors: Default::default(),
                        has_unfinished_restore: false,
                        final_backup: None,
                    }),
                    has_joined_raft: true,
                    has_collections: true,
                    peer_id: Some(PeerId(1)),
                    ..Disk::EMPTY
                },
                store: Observed::Unknown("not read".to_owned()),
                dns: Dns::NotConfigured,
                probes: BTreeMap::new(),
                stopped_tasks: Default::default(),
                crash_loop_last_exit: None,
                qdrant_process: QdrantProcess::Running(Observed::Known(Qdrant {
                    peer_id: PeerId(1),
                    is_leader: false,
                    has_leader: true,
                    is_voter: true,
                    peers: peers(1..=3),
                    consensus_stopped: false,
                    ready: true,
                    cluster_identity: Observed::Known(None),
                    can_commit: None,
                    commit_index: 9,
                    admission_and_drain: Observed::Known(Default::default()),
                    is_restore_finished: Observed::Unknown("not asked for".to_owned()),
                })),
            },
            collections: Observed::Known(BTreeMap::new()),
            held: false,
            lingers: false,
            backup_is_due: false,
            handover: HandOverTracker::default(),
        };
        for n in [2, 3] {
            scene.report_from(n, |_| ());
        }
        scene.copies(3, &[(1, true), (2, true), (3, true)]);
        scene
    }

    fn report_from(&mut self, n: u8, change: impl FnOnce(&mut NodeReport)) {
        let mut report = report(n);
        change(&mut report);
        let probe = Probe::Reported {
            report: Box::new(report),
            cluster_identity: None,
            orders: None,
        };
        self.seen.probes.insert(address(n), probe);
    }

    fn qdrant(&mut self, change: impl FnOnce(&mut Qdrant)) {
        if let QdrantProcess::Running(Observed::Known(qdrant)) = &mut self.seen.qdrant_process {
            change(qdrant);
        }
    }

    /// Sets the replicas of shard `c/0`, each as a peer id and whether it is Active.
    fn copies(&mut self, replication_factor: u32, copies: &[(u64, bool)]) {
        let copy = |active| Replica {
            state: match active {
                true => ReplicaState::Active,
                false => ReplicaState::Dead,
            },
            disk_bytes: None,
            estimated_memory_bytes: None,
            inactive_for: Duration::ZERO,
            missing_data: None,
        };
        let shard = Shard {
            key: None,
            replicas: copies
                .iter()
                .map(|(peer, active)| (PeerId(*peer), copy(*active)))
                .collect(),
        };
        let collection = Collection {
            replication_factor,
            running_operation: None,
            shards: [(ShardId(0), shard)].into(),
            transfers: Vec::new(),
        };
        let name = CollectionName::from("c");
        self.collections = Observed::Known([(name, Observed::Known(collection))].into());
    }

    /// Starts or ends a transfer of the local replica of `c/0` to peer 2.
    fn moves(&mut self, moves: bool) {
        let transfer = planner::cluster::view::Transfer {
            shard: ShardId(0),
            from: PeerId(1),
            to: PeerId(2),
            keeps_source: false,
            is_snapshot: false,
            stalled_for: Duration::ZERO,
        };
        if let Observed::Known(all) = &mut self.collections
            && let Some(Observed::Known(there)) = all.get_mut(&CollectionName::from("c"))
        {
            there.transfers = moves.then_some(transfer).into_iter().collect();
        }
    }

    fn decide(&mut self) -> HandOverDecision {
        let decide = HandOverInput {
            observation: &self.seen,
            collections: &self.collections,
            is_controller_paused: self.held,
            is_still_serving_clients: self.lingers,
            final_backup_is_due: self.backup_is_due,
            since_last_iteration: STEP,
        };
        self.handover.decide(&settings(), decide)
    }

    fn short(&self) -> Vec<String> {
        let short = under_replicated_shards(&settings(), &self.seen, &self.collections);
        short.iter().map(ToString::to_string).collect()
    }
}

#[test]
fn waits_while_another_node_can_take_over() {
    let mut scene = Scene::new();
    for _ in 0..60 {
        assert_eq!(scene.decide(), HandOverDecision::Wait);
    }
    // Once the local replica is dropped, no shard is reported as under-replicated.
    scene.copies(3, &[(2, true), (3, true)]);
    assert_eq!(
        (scene.decide(), scene.short()),
        (HandOverDecision::Wait, vec![])
    );
}

#[test]
fn is_done_once_the_cluster_no_longer_lists_the_peer() {
    let mut scene = Scene::new();
    scene.report_from(3, |report| report.raft_peers = peers([2, 3]));
    assert_eq!(
        scene.decide(),
        HandOverDecision::Wait,
        "only the leader's report counts"
    );
    scene.report_from(2, |report| report.raft_peers = peers([2, 3]));
    assert_eq!(scene.decide(), HandOverDecision::Done { quiet: false });
    scene.qdrant(|qdrant| qdrant.consensus_stopped = true);
    assert_eq!(scene.decide(), HandOverDecision::Done { quiet: true });
    let mut scene = Scene::new();
    scene.qdrant(|qdrant| qdrant.consensus_stopped = true);
    assert_eq!(
        scene.decide(),
        HandOverDecision::Wait,
        "consensus may have broken"
    );
    scene.qdrant(|qdrant| qdrant.peers = peers([1]));
    assert_eq!(scene.decide(), HandOverDecision::Done { quiet: true });
    // A leader of another generation or service is irrelevant.
    let mut scene = Scene::new();
    scene.report_from(2, |report| {
        report.raft_peers = peers([2, 3]);
        report.generation = None;
    });
    assert_eq!(scene.decide(), HandOverDecision::Wait);
    // A leader with an empty peer list has not queried its Qdrant yet.
    scene.report_from(2, |report| report.raft_peers.clear());
    assert_eq!(scene.decide(), HandOverDecision::Wait);
}

#[test]
fn a_leader_that_removed_itself_is_done_although_its_qdrant_is_suspended() {
    let removed = || {
        let mut scene = Scene::new();
        scene.seen.qdrant_process =
            QdrantProcess::Running(Observed::Unknown("it is suspended".to_owned()));
        for n in [2, 3] {
            scene.report_from(n, |report| {
                (report.is_leader, report.raft_peers) = (false, peers([2, 3]))
            });
        }
        scene
    };
    assert_eq!(removed().decide(), HandOverDecision::Done { quiet: false });

    let mut minority = removed();
    minority.report_from(3, |_| ());
    assert_eq!(minority.decide(), HandOverDecision::Wait);

    // The leader still lists this peer, so the followers' reports may predate its join.
    let mut listed_by_leader = removed();
    listed_by_leader.report_from(4, |report| report.is_leader = true);
    assert_eq!(listed_by_leader.decide(), HandOverDecision::Wait);
    let mut answering = removed();
    answering.seen.qdrant_process = Scene::new().seen.qdrant_process;
    assert_eq!(answering.decide(), HandOverDecision::Wait);
}

#[test]
fn a_non_member_does_not_wait() {
    let mut scene = Scene::new();
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    assert_eq!(
        scene.decide(),
        HandOverDecision::Abandon(HandOverFailure::NotARunningMember)
    );
    let mut scene = Scene::new();
    if let Some(label) = &mut scene.seen.disk.label {
        label.membership_stage = Stage::Joining;
    }
    assert_eq!(
        scene.decide(),
        HandOverDecision::Abandon(HandOverFailure::NotARunningMember)
    );
    let mut scene = Scene::new();
    scene.qdrant(|qdrant| qdrant.peers = peers([1]));
    scene.seen.probes.clear();
    assert_eq!(
        scene.decide(),
        HandOverDecision::Abandon(HandOverFailure::NoOtherPeer)
    );
    // The other nodes can still take over from an unresponsive Qdrant.
    let mut scene = Scene::new();
    scene.seen.qdrant_process = QdrantProcess::Running(Observed::Unknown("slow".to_owned()));
    assert_eq!(scene.decide(), HandOverDecision::Wait);
}

#[test]
fn stops_waiting_when_all_members_are_stopping_or_unreachable() {
    let mut scene = Scene::new();
    scene.report_from(2, |report| report.details.is_stopping = true);
    assert_eq!(scene.decide(), HandOverDecision::Wait);
    scene.report_from(3, |report| report.details.is_stopping = true);
    assert_eq!(
        scene.decide(),
        HandOverDecision::Abandon(HandOverFailure::AllStopping)
    );
    assert_eq!(scene.short(), ["c/0 has 0 of 3 replicas elsewhere"]);
    let mut scene = Scene::new();
    scene.seen.probes.clear();
    assert_eq!(
        scene.decide(),
        HandOverDecision::Wait,
        "a single probe may fail"
    );
    assert_eq!(scene.decide(), HandOverDecision::Wait);
    assert_eq!(
        scene.decide(),
        HandOverDecision::Abandon(HandOverFailure::NoPeerReachable)
    );
}

#[test]
fn waits_for_an_election_but_not_for_a_lost_quorum() {
    let mut scene = Scene::new();
    scene.qdrant(|qdrant| qdrant.has_leader = false);
    let rounds = LEADER_WAIT_BEFORE_JOIN.as_secs();
    for _ in 0..rounds {
        assert_eq!(scene.decide(), HandOverDecision::Wait);
    }
    assert_eq!(
        scene.decide(),
        HandOverDecision::Abandon(HandOverFailure::NoConsensus)
    );
    // An election that finishes in time resets the no-consensus timer.
    let mut scene = Scene::new();
    for _ in 0..3 {
        scene.qdrant(|qdrant| qdrant.can_commit = Some(false));
        for _ in 0..rounds {
            assert_eq!(scene.decide(), HandOverDecision::Wait);
        }
        scene.qdrant(|qdrant| qdrant.can_commit = Some(true));
        assert_eq!(scene.decide(), HandOverDecision::Wait);
    }
}

#[test]
fn does_not_wait_for_a_paused_controller() {
    let mut scene = Scene::new();
    scene.held = true;
    assert_eq!(
        scene.decide(),
        HandOverDecision::Abandon(HandOverFailure::ControllerPaused)
    );
}

#[test]
fn the_last_remaining_peer_does_not_count_as_removed() {
    let mut scene = Scene::new();
    scene.report_from(2, |report| report.details.is_stopping = true);
    scene.seen.probes.remove(&address(3));
    // The other peers were removed, but one of them is still reachable.
    scene.qdrant(|qdrant| {
        qdrant.peers = peers([1]);
        qdrant.is_leader = true;
    });
    assert_eq!(
        scene.decide(),
        HandOverDecision::Abandon(HandOverFailure::NoOtherPeer)
    );
    // Finally this peer has removed itself from Raft too.
    scene.qdrant(|qdrant| qdrant.consensus_stopped = true);
    assert_eq!(scene.decide(), HandOverDecision::Done { quiet: true });
}

#[test]
fn a_full_shutdown_is_accepted_immediately_only_if_every_listed_peer_reports_it() {
    let ends = |report: &mut NodeReport| report.details.is_stopping = true;
    let mut scene = Scene::new();
    scene.report_from(2, ends);
    scene.report_from(3, ends);
    assert_eq!(
        scene.decide(),
        HandOverDecision::Abandon(HandOverFailure::AllStopping)
    );
    // The third peer may still be serving; its response may just have been lost.
    let mut scene = Scene::new();
    scene.report_from(2, ends);
    scene.seen.probes.remove(&address(3));
    for _ in 0..2 {
        assert_eq!(scene.decide(), HandOverDecision::Wait);
    }
    assert_eq!(
        scene.decide(),
        HandOverDecision::Abandon(HandOverFailure::AllStopping)
    );
}

#[test]
fn waits_for_an_only_replica_if_the_replication_factor_is_higher() {
    let mut scene = Scene::new();
    scene.copies(3, &[(1, true), (2, false)]);
    assert_eq!(
        scene.decide(),
        HandOverDecision::Wait,
        "the controller creates another replica immediately"
    );
    assert_eq!(scene.short(), ["c/0 has 0 of 3 replicas elsewhere"]);
    scene.copies(1, &[(1, true)]);
    // Nothing is moved while this task is still serving clients.
    scene.lingers = true;
    for _ in 0..30 {
        assert_eq!(scene.decide(), HandOverDecision::Wait);
    }
    scene.lingers = false;
    // The task keeps waiting while the controller is moving the replica.
    for _ in 0..11 {
        assert_eq!(scene.decide(), HandOverDecision::Wait);
    }
    scene.moves(true);
    for _ in 0..30 {
        assert_eq!(scene.decide(), HandOverDecision::Wait);
    }
    scene.moves(false);
    for _ in 0..12 {
        assert_eq!(scene.decide(), HandOverDecision::Wait);
    }
    let HandOverDecision::Abandon(HandOverFailure::SoleReplicasNotMoving(shards)) = scene.decide()
    else {
        panic!("{:?}", scene.decide());
    };
    assert_eq!(shards.len(), 1);
    // A replica does not count if its task is stopping or its Qdrant is down.
    scene.copies(2, &[(1, true), (2, true)]);
    scene.report_from(2, |report| report.details.is_stopping = true);
    assert_eq!(scene.short(), ["c/0 has 0 of 2 replicas elsewhere"]);
    scene.report_from(2, |report| report.is_serving = false);
    assert_eq!(scene.short(), ["c/0 has 0 of 2 replicas elsewhere"]);
    scene.report_from(2, |_| ());
    assert_eq!(scene.short(), ["c/0 has 1 of 2 replicas elsewhere"]);
    // The task keeps waiting even if the collections cannot be read.
    scene.collections = Observed::Unknown("busy".to_owned());
    assert_eq!(
        (scene.decide(), scene.short()),
        (HandOverDecision::Wait, vec![])
    );
}

#[test]
fn a_move_of_the_only_replica_yields_to_a_final_backup() {
    let mut scene = Scene::new();
    scene.backup_is_due = true;
    scene.seen.disk.voters = peers([1, 2]);
    assert_eq!(
        scene.decide(),
        HandOverDecision::Wait,
        "others have replicas"
    );
    scene.copies(1, &[(1, true), (2, false)]);
    scene.moves(true);
    assert_eq!(
        scene.decide(),
        HandOverDecision::Abandon(HandOverFailure::CollectionsNotMovedInTime)
    );
    scene.backup_is_due = false;
    assert_eq!(scene.decide(), HandOverDecision::Wait);
    scene.backup_is_due = true;
    scene.seen.disk.voters = peers([1, 2, 3]);
    assert_eq!(
        scene.decide(),
        HandOverDecision::Wait,
        "a majority keeps running"
    );
}

#[test]
fn the_heartbeat_record_is_kept_while_other_peers_still_list_the_peer() {
    let mut scene = Scene::new();
    let out = HandOverDecision::Done { quiet: true };
    assert!(!may_still_be_in_raft(Some(&out), &scene.seen));
    assert!(!may_still_be_in_raft(
        Some(&HandOverDecision::Abandon(HandOverFailure::NoOtherPeer)),
        &scene.seen
    ));
    for short in [
        Some(HandOverDecision::Wait),
        Some(HandOverDecision::Abandon(HandOverFailure::ControllerPaused)),
        Some(HandOverDecision::Abandon(HandOverFailure::NoConsensus)),
        Some(HandOverDecision::Abandon(HandOverFailure::NoPeerReachable)),
        Some(HandOverDecision::Abandon(HandOverFailure::AllStopping)),
        None,
    ] {
        assert!(
            may_still_be_in_raft(short.as_ref(), &scene.seen),
            "{short:?}"
        );
    }
    // A Qdrant that is waiting to be restarted is still a Raft peer, unless it never joined.
    let resting = HandOverDecision::Abandon(HandOverFailure::NotARunningMember);
    assert!(may_still_be_in_raft(Some(&resting), &scene.seen));
    scene.seen.disk.has_joined_raft = false;
    assert!(!may_still_be_in_raft(Some(&resting), &scene.seen));
}

fn is_shut(report: &mut NodeReport) {
    report.is_leader = false;
    report.details.is_stopping = true;
    report.details.closed_to_clients_for_ms = Some(700);
}

/// All tasks are stopping and no longer serve clients, and the local Qdrant is the leader.
fn shut() -> Scene {
    let mut scene = Scene::new();
    for n in [2, 3] {
        scene.report_from(n, is_shut);
    }
    scene.qdrant(|qdrant| qdrant.is_leader = true);
    scene
}

fn us() -> NodeClosedToClients {
    NodeClosedToClients {
        task: "us".into(),
        uri: "http://us".to_owned(),
    }
}

impl Scene {
    fn together(&self, together: &mut SharedShutdownTracker) -> Last {
        together.decide(&settings(), &self.seen, us(), STEP)
    }
}

#[test]
fn the_leader_makes_the_final_backup_once_all_nodes_are_closed_to_clients() {
    let made = shut().together(&mut SharedShutdownTracker::default());
    let Last::MakeBackup(Participants {
        peers,
        excluded_peers,
    }) = made
    else {
        panic!("{made:?}")
    };
    assert_eq!(
        peers.keys().copied().collect::<BTreeSet<_>>(),
        self::peers(1..=3)
    );
    assert_eq!(peers[&PeerId(1)], us());
    assert!(excluded_peers.is_empty());
    type Change = fn(&mut Scene);
    let cases: [(Change, SharedBackupWaitReason); 6] = [
        (
            |s| {
                s.seen.qdrant_process =
                    QdrantProcess::Running(Observed::Unknown("it starts".to_owned()))
            },
            SharedBackupWaitReason::QdrantStarting,
        ),
        (
            |s| s.seen.qdrant_process = QdrantProcess::Stopped,
            SharedBackupWaitReason::QdrantStarting,
        ),
        (
            |s| s.qdrant(|q| q.is_leader = false),
            SharedBackupWaitReason::NotLeader,
        ),
        (
            |s| s.qdrant(|q| q.can_commit = Some(false)),
            SharedBackupWaitReason::NotLeader,
        ),
        // The peer is still serving clients, whether or not it is stopping.
        (
            |s| s.report_from(3, |h| h.details.is_stopping = true),
            SharedBackupWaitReason::PeerOpenToClients(PeerId(3)),
        ),
        (
            |s| {
                s.report_from(3, |report| {
                    is_shut(report);
                    report.is_serving = false;
                });
            },
            SharedBackupWaitReason::PeerUnreachable(PeerId(3)),
        ),
    ];
    for (change, why) in cases {
        let mut scene = shut();
        change(&mut scene);
        let mut together = SharedShutdownTracker::default();
        for _ in 0..100 {
            assert_eq!(scene.together(&mut together), Last::Wait(why.clone()));
        }
    }
}

#[test]
fn a_peer_removed_in_the_meantime_takes_no_part_in_the_final_backup() {
    let mut scene = shut();
    scene.qdrant(|qdrant| qdrant.is_leader = false);
    scene.report_from(2, |report| {
        is_shut(report);
        report.is_leader = true;
        report.raft_peers = peers([2, 3]);
    });
    assert_eq!(
        scene.together(&mut SharedShutdownTracker::default()),
        Last::RemovedFromCluster
    );
    let mut knows = shut();
    knows.qdrant(|qdrant| {
        qdrant.peers = peers([1]);
        qdrant.consensus_stopped = true;
    });
    assert_eq!(
        knows.together(&mut SharedShutdownTracker::default()),
        Last::RemovedFromCluster
    );
    // Even when no other task is reachable, the task still knows that it was removed from Raft.
    knows.seen.probes.clear();
    assert_eq!(
        knows.together(&mut SharedShutdownTracker::default()),
        Last::RemovedFromCluster
    );
}

#[test]
fn waits_for_a_serving_member_even_if_raft_does_not_list_it() {
    let mut scene = shut();
    scene.qdrant(|qdrant| qdrant.peers = peers([1, 2]));
    scene.report_from(3, |report| report.details.is_stopping = true);
    let waits = scene.together(&mut SharedShutdownTracker::default());
    assert_eq!(
        waits,
        Last::Wait(SharedBackupWaitReason::PeerOpenToClients(PeerId(3)))
    );
}

#[test]
fn does_not_wait_for_a_new_member_that_serves_no_clients() {
    let mut scene = shut();
    scene.report_from(4, |report| report.details.is_admitted_to_serve = false);
    let made = scene.together(&mut SharedShutdownTracker::default());
    let Last::MakeBackup(Participants {
        peers,
        excluded_peers,
    }) = made
    else {
        panic!("{made:?}")
    };
    assert_eq!(peers.len(), 3);
    assert_eq!(excluded_peers, self::peers([4]));
}

#[test]
fn no_final_backup_is_made_while_a_ready_member_keeps_running() {
    let mut scene = shut();
    scene.qdrant(|qdrant| qdrant.is_leader = false);
    scene.report_from(3, |report| report.details.is_admitted_to_serve = true);
    let mut together = SharedShutdownTracker::default();
    for _ in 0..4 {
        let open = Last::Wait(SharedBackupWaitReason::PeerOpenToClients(PeerId(3)));
        assert_eq!(scene.together(&mut together), open);
    }
    assert_eq!(
        scene.together(&mut together),
        Last::ClusterContinues(PeerId(3))
    );
    scene.qdrant(|qdrant| qdrant.is_leader = true);
    // If the ready member just receives its stop signal late, the final backup is still made.
    let mut together = SharedShutdownTracker::default();
    for _ in 0..4 {
        assert_eq!(
            scene.together(&mut together),
            Last::Wait(SharedBackupWaitReason::PeerOpenToClients(PeerId(3)))
        );
    }
    scene.report_from(3, is_shut);
    assert_matches!(scene.together(&mut together), Last::MakeBackup(_));
}

#[test]
fn a_peer_backs_up_alone_once_its_only_other_peer_is_dead() {
    let left = |of: std::ops::RangeInclusive<u64>| {
        let mut scene = shut();
        scene.qdrant(|qdrant| {
            qdrant.is_leader = false;
            qdrant.peers = peers(of);
        });
        scene.seen.probes.remove(&address(3));
        scene
    };
    let mut scene = left(1..=2);
    let mut together = SharedShutdownTracker::default();
    let waits = Last::Wait(SharedBackupWaitReason::NotLeader);
    for _ in 0..9 {
        // A reachable peer may still become the leader.
        assert_eq!(scene.together(&mut together), waits);
    }
    scene.seen.probes.remove(&address(2));
    for _ in 0..4 {
        assert_eq!(scene.together(&mut together), waits);
    }
    assert_eq!(
        scene.together(&mut together),
        Last::OnlyOtherPeerDead(PeerId(1))
    );
    // In a cluster of three, the two other peers may have committed changes without this peer.
    let mut three = left(1..=3);
    three.seen.probes.remove(&address(2));
    let mut together = SharedShutdownTracker::default();
    for _ in 0..20 {
        assert_eq!(three.together(&mut together), waits);
    }
}

#[test]
fn waits_longer_for_a_peer_whose_probe_is_inconclusive() {
    for probe in [
        Probe::Inconclusive("an open port".to_owned()),
        Probe::FailedLocally("no socket".to_owned()),
    ] {
        let mut scene = shut();
        scene.seen.probes.insert(address(3), probe);
        let mut together = SharedShutdownTracker::default();
        let waits = Last::Wait(SharedBackupWaitReason::PeerUnreachable(PeerId(3)));
        for _ in 0..8 {
            assert_eq!(scene.together(&mut together), waits);
        }
        assert_matches!(scene.together(&mut together), Last::MakeBackup(_));
    }
}

#[test]
fn an_unreachable_peer_is_left_out_after_two_consecutive_heartbeats() {
    let mut scene = shut();
    scene.seen.probes.remove(&address(3));
    let mut together = SharedShutdownTracker::default();
    let waits = Last::Wait(SharedBackupWaitReason::PeerUnreachable(PeerId(3)));
    for _ in 0..4 {
        assert_eq!(scene.together(&mut together), waits);
    }
    // A response from the unreachable peer restarts the wait for it.
    shut().together(&mut together);
    for _ in 0..4 {
        assert_eq!(scene.together(&mut together), waits);
    }
    let made = scene.together(&mut together);
    let Last::MakeBackup(Participants {
        peers,
        excluded_peers,
    }) = made
    else {
        panic!("{made:?}")
    };
    assert_eq!(peers.len(), 2);
    assert_eq!(excluded_peers, self::peers([3]));
}
