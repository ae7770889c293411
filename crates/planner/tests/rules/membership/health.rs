//! Tests rule R10: a Qdrant that responds but does not serve, a damaged Raft state, and a changed address.

use std::assert_matches;
use std::time::Duration;

use planner::decision::{Action, Alarm, Decision, NotReady};
use planner::ids::PeerId;
use planner::membership::health::{Fault, QdrantHealthDetails, QdrantHealthTracker};
use planner::membership::memory::ElapsedTime;
use planner::observation::QdrantProcess;
use planner::observed::Observed;
use planner::records::{
    Admission, AdmissionAndDrain, AdmissionKind, DesiredServiceState, Layout, NodeReport,
    NodeState, Stage,
};

use crate::membership::quorum_recovery::{COMPLETE, claims_recovery, peers, survivor};
use crate::membership::scene::{
    ROUND, Scene, acts, address, alarmed, formed, joins, probe, report, task, unknown,
};

/// The timeout after which a peer is declared dead; it equals four iterations.
const DEAD_TIMEOUT: Duration = Duration::from_secs(20);
const COMMIT: u64 = 20;

/// Peer 1, a follower among three healthy members. Peer 2 is the leader.
struct Node {
    scene: Scene,
    health: QdrantHealthTracker,
    own: QdrantHealthDetails,
}

fn layout(commit: u64, digest: &str) -> Option<Layout> {
    Some(Layout {
        commit_index: Some(commit),
        digest: digest.to_owned(),
    })
}

impl Node {
    fn new() -> Self {
        let mut scene = Scene::member();
        scene.seen.disk.voters = peers(1..=3);
        scene.seen.disk.commit_index = Some(COMMIT);
        scene.listed([2, 3]);
        let qdrant = scene.qdrant();
        (qdrant.peers, qdrant.commit_index, qdrant.is_leader) = (peers(1..=3), COMMIT, false);
        let mut node = Self {
            scene,
            health: QdrantHealthTracker::new(DEAD_TIMEOUT),
            own: QdrantHealthDetails {
                layout: layout(COMMIT, "same"),
                ..QdrantHealthDetails::default()
            },
        };
        node.others(|_| {});
        node
    }

    fn others(&mut self, change: impl Fn(&mut NodeReport)) {
        for n in [2, 3] {
            survivor(&mut self.scene, n, |report| {
                (report.raft_peers, report.is_leader) = (peers(1..=3), n == 2);
                report.details.quorum_lost = false;
                report.details.commit_index = Some(COMMIT);
                report.details.health.layout = layout(COMMIT, "same");
                change(report);
            });
        }
    }

    fn round(&mut self) -> Decision {
        let passed = ElapsedTime {
            total: ROUND,
            longest_freeze: Duration::ZERO,
        };
        self.scene.read_log();
        let Scene {
            settings,
            memory,
            seen,
            ..
        } = &mut self.scene;
        self.health
            .decide(settings, memory, passed, seen, &self.own)
    }

    /// The actions of 100 iterations, up to the first restart, each with its time in seconds.
    fn remedies(&mut self) -> Vec<(u64, Action)> {
        let mut remedies = Vec::new();
        for n in 0..100 {
            match self.round().action {
                Action::Wait => {}
                action => remedies.push((n * ROUND.as_secs(), action)),
            }
            if remedies
                .last()
                .is_some_and(|(_, action)| *action == Action::KillQdrant)
            {
                break;
            }
        }
        remedies
    }

    fn restart(&mut self) {
        let running =
            std::mem::replace(&mut self.scene.seen.qdrant_process, QdrantProcess::Stopped);
        acts(&self.round(), &Action::StartMember);
        self.scene.seen.qdrant_process = running;
    }
}

#[test]
fn a_healthy_node_is_left_alone() {
    let mut node = Node::new();
    assert_eq!((node.remedies(), node.health.fault()), (vec![], None));
}

#[test]
fn recovery_mode_is_a_fault_at_once_and_ends_with_a_restart_that_backs_off() {
    let mut node = Node::new();
    node.own.recovery_mode = true;
    assert_eq!(
        node.round().alarms,
        [Alarm::QdrantNotServing(Fault::RecoveryMode)]
    );
    assert_eq!(node.remedies(), [(5, Action::KillQdrant)]);
    node.restart();
    assert_eq!(node.remedies(), [(20, Action::KillQdrant)]);
}

#[test]
fn recovery_mode_stays_for_the_operator_while_the_others_do_not_serve() {
    let mut node = Node::new();
    node.own.recovery_mode = true;
    node.others(|report| report.is_serving = false);
    assert_eq!(node.remedies(), []);
    assert!(alarmed(&node.round(), |alarm| matches!(
        alarm,
        Alarm::QdrantCannotRunWithData(_)
    )));
}

#[test]
fn a_node_that_stops_applying_entries_is_noticed_within_30_s_and_restarted() {
    let pending = |node: &mut Node| node.own.unapplied_raft_entries = 1;
    let behind =
        |node: &mut Node| node.others(|report| report.details.commit_index = Some(COMMIT + 1));
    for stall in [pending as fn(&mut Node), behind] {
        let mut node = Node::new();
        stall(&mut node);
        for _ in 0..5 {
            node.round();
        }
        assert_matches!(node.health.fault(), Some(Fault::RaftApplyStalled(_)));
        assert_eq!(node.remedies(), [(15, Action::KillQdrant)]);
    }
}

/// The leader died when it had told only one of the survivors of its last commit.
#[test]
fn a_node_that_is_behind_is_stalled_only_if_a_majority_runs() {
    for (voters, is_stalled) in [(5, true), (6, false)] {
        let mut node = Node::new();
        node.scene.qdrant().peers = peers(1..=voters);
        node.others(|report| {
            (report.raft_peers, report.is_leader) = (peers(1..=voters), false);
            report.details.commit_index = Some(COMMIT + 1);
        });
        for _ in 0..5 {
            node.round();
        }
        assert_eq!(node.health.fault().is_some(), is_stalled, "{voters}");
    }
}

#[test]
fn an_empty_learner_that_receives_nothing_is_restarted_while_the_others_serve() {
    for (commit, has_collections, others_serve, is_restarted) in [
        (0, false, true, true),
        (COMMIT, false, true, false),
        (0, true, true, false),
        (0, false, false, false),
    ] {
        let mut node = Node::new();
        node.others(|report| report.is_serving = others_serve);
        let disk = &mut node.scene.seen.disk;
        disk.label.as_mut().unwrap().membership_stage = Stage::Joining;
        disk.has_collections = has_collections;
        let qdrant = node.scene.qdrant();
        (qdrant.is_voter, qdrant.commit_index) = (false, commit);
        assert_eq!(
            (0..10).any(|_| node.round().action == Action::KillQdrant),
            is_restarted,
            "{commit} {has_collections} {others_serve}"
        );
    }
}

#[test]
fn a_restarted_learner_needs_no_second_admission_while_the_leader_lists_it() {
    for (is_leader, listed, may_join) in [
        (true, 1..=2, true),
        (true, 2..=2, false),
        (false, 1..=2, false),
    ] {
        let mut cluster = formed(1, "one");
        cluster.reached_initial_size = true;
        let mut scene = Scene::empty().disk(Stage::Joining, &cluster);
        scene.record_formed(&cluster);
        scene.seen.disk.has_joined_raft = false;
        let mut member = report(2, NodeState::Member, Some(cluster.generation.clone()));
        (member.is_leader, member.raft_peers) = (is_leader, peers(listed));
        scene.listed([2]);
        scene.at(2, probe(member, Some(cluster)));
        let decision = scene.round();
        assert_eq!(joins(&decision), may_join, "{decision:?}");
    }
}

#[test]
fn a_stall_that_restarts_do_not_end_is_rebuilt_only_while_the_others_serve() {
    for others_serve in [true, false] {
        let mut node = Node::new();
        node.own.unapplied_raft_entries = 1;
        node.others(|report| report.is_serving = others_serve);
        for restarts in 0..3 {
            assert!((0..1000).any(|_| node.round().action == Action::KillQdrant));
            let rebuilt = node.scene.memory.must_not_run_reason.is_some();
            assert_eq!(rebuilt, others_serve && restarts == 2, "{restarts}");
            if !rebuilt {
                node.restart();
            }
        }
    }
}

#[test]
fn restarts_for_recovery_mode_do_not_hasten_the_rebuild_of_a_stall() {
    let mut node = Node::new();
    for recovery_mode in [true, true, false] {
        node.own.recovery_mode = recovery_mode;
        node.own.unapplied_raft_entries = u64::from(!recovery_mode);
        assert!((0..1000).any(|_| node.round().action == Action::KillQdrant));
        assert!(node.scene.memory.must_not_run_reason.is_none());
        node.restart();
    }
}

#[test]
fn a_stall_of_all_nodes_gets_more_time() {
    let mut node = Node::new();
    node.own.unapplied_raft_entries = 1;
    node.others(|report| report.is_serving = false);
    assert_eq!(node.remedies(), [(80, Action::KillQdrant)]);
}

#[test]
fn a_slow_node_that_makes_progress_is_healthy() {
    let mut node = Node::new();
    node.own.unapplied_raft_entries = 5;
    for _ in 0..100 {
        node.scene.qdrant().commit_index += 1;
        acts(&node.round(), &Action::Wait);
        assert_eq!(node.health.fault(), None);
    }
}

#[test]
fn an_outvoted_layout_gets_raft_snapshots_and_then_asks_for_a_rebuild() {
    let mut node = Node::new();
    node.own.layout = layout(COMMIT, "other");
    let snapshot = Action::RequestRaftSnapshot;
    let snapshots = [0, 10, 20].map(|at| (at, snapshot.clone()));
    assert_eq!(
        node.remedies(),
        [&snapshots[..], &[(30, Action::KillQdrant)]].concat()
    );
    node.scene.seen.qdrant_process = QdrantProcess::Stopped;
    let stopped = node.round();
    acts(&stopped, &Action::Wait);
    assert!(stopped.recovery_status.qdrant_cannot_run_reason.is_some());
}

#[test]
fn a_raft_snapshot_that_corrects_the_layout_ends_the_fault() {
    let mut node = Node::new();
    node.own.layout = layout(COMMIT, "other");
    acts(&node.round(), &Action::RequestRaftSnapshot);
    assert_eq!(node.health.fault(), Some(Fault::LayoutDiffers));
    node.own.layout = layout(COMMIT, "same");
    assert_eq!((node.remedies(), node.health.fault()), (vec![], None));
}

#[test]
fn nothing_is_done_without_a_majority_at_the_same_commit_index() {
    let changes: [fn(&mut NodeReport); 4] = [
        |report| report.details.health.layout = layout(COMMIT - 1, "same"),
        |report| report.details.health.layout = None,
        |report| report.details.health.layout = layout(COMMIT, &report.task.0),
        // All followers have the same replica states; only the leader's differ.
        |report| {
            report.details.health.layout =
                layout(COMMIT, if report.is_leader { "same" } else { "other" })
        },
    ];
    for change in changes {
        let mut node = Node::new();
        node.own.layout = layout(COMMIT, "other");
        node.others(change);
        assert_eq!((node.remedies(), node.health.fault()), (vec![], None));
    }
}

#[test]
fn an_outvoted_leader_restarts_instead_of_spreading_its_layout() {
    let mut node = Node::new();
    node.own.layout = layout(COMMIT, "other");
    node.scene.qdrant().is_leader = true;
    node.others(|report| report.is_leader = false);
    acts(&node.round(), &Action::KillQdrant);
}

#[test]
fn a_newcomer_becomes_ready_only_with_the_leaders_layout() {
    let mut node = Node::new();
    let qdrant = node.scene.qdrant();
    let mut identity = formed(1, "one");
    identity.reached_initial_size = true;
    qdrant.cluster_identity = Observed::Known(Some(identity));
    qdrant.admission_and_drain = Observed::Known(AdmissionAndDrain {
        admission: Some(Admission {
            kind: AdmissionKind::Serve,
            task: task(1),
        }),
        ..AdmissionAndDrain::default()
    });
    for probe in node.scene.seen.probes.values_mut() {
        if let planner::observation::Probe::Reported {
            cluster_identity, ..
        } = probe
        {
            *cluster_identity = None;
        }
    }
    node.own.layout = None;
    assert_eq!(node.round().ready, Err(NotReady::HealthUnconfirmed));
    node.own.layout = layout(COMMIT, "other");
    for _ in 0..5 {
        assert_eq!(node.round().ready, Err(NotReady::HealthUnconfirmed));
    }
    node.own.layout = layout(COMMIT, "same");
    assert_eq!(node.round().ready, Ok(()));
}

#[test]
fn qdrant_does_not_start_on_a_damaged_raft_state_and_the_data_waits_for_permission() {
    let mut node = Node::new();
    node.scene.seen.disk.raft_damage = Some("raft_state.json is missing".to_owned());
    acts(&node.round(), &Action::Wait);
    node.scene.seen.qdrant_process = QdrantProcess::Stopped;
    assert_eq!(node.remedies(), []);
    let cannot_run = node.round().recovery_status.qdrant_cannot_run_reason;
    assert_eq!(cannot_run.as_deref(), Some("raft_state.json is missing"));
}

#[test]
fn members_that_have_moved_recover_the_quorum_only_if_the_others_are_no_majority() {
    for (others_moved, recovers) in [(vec![2, 3], true), (vec![3], true), (vec![], false)] {
        let mut node = Node::new();
        node.scene.seen.disk.own_address_in_raft = Some(address(9));
        node.scene.seen.qdrant_process = QdrantProcess::Running(unknown());
        node.others(|report| {
            let moved = others_moved
                .iter()
                .any(|n| report.peer_id == Some(PeerId(*n)));
            report.details.recovery.cannot_vote = moved;
            report.details.quorum_lost = true;
        });
        let claims = (0..2 * COMPLETE).any(|_| claims_recovery(&node.round()));
        assert_eq!(claims, recovers, "{others_moved:?} have moved too");
    }
}

#[test]
fn a_member_with_a_damaged_raft_state_does_not_count_as_a_voter() {
    let mut node = Node::new();
    node.scene.seen.disk.raft_damage = Some("raft_state.json is missing".to_owned());
    node.scene.seen.qdrant_process = QdrantProcess::Stopped;
    node.scene.at(3, planner::observation::Probe::Unreachable);
    let last = (0..COMPLETE).map(|_| node.round()).last().unwrap();
    assert!(last.recovery_status.cannot_vote && last.quorum_lost);
}

#[test]
fn a_task_refuses_traffic_while_qdrant_cannot_serve_unless_ecs_might_stop_it() {
    let mut node = Node::new();
    let refuses = |node: &mut Node| {
        node.round();
        node.health
            .fails_readiness_check(&node.scene.seen, false, None)
    };
    assert!(!refuses(&mut node));
    let running = std::mem::replace(
        &mut node.scene.seen.qdrant_process,
        QdrantProcess::Running(unknown()),
    );
    assert_eq!(
        [(); 5].map(|()| refuses(&mut node)),
        [false, false, false, false, true]
    );

    let on_ecs = |keeps: Option<bool>| {
        let service = keeps.map(|keeps_unready_tasks| DesiredServiceState {
            revision: "qdrant:1".to_owned(),
            task_count: 3,
            is_blocked_by_maximum_percent: false,
            keeps_unready_tasks,
            deployments: None,
        });
        node.health
            .fails_readiness_check(&node.scene.seen, true, service.as_ref())
    };
    assert_eq!(
        [None, Some(false), Some(true)].map(on_ecs),
        [false, false, true]
    );

    node.scene.seen.qdrant_process = running;
    assert!(!refuses(&mut node));
    node.own.refuses_reads = true;
    assert!(refuses(&mut node));
    node.own.refuses_reads = false;
    assert!(!refuses(&mut node));
    node.scene.seen.qdrant_process = QdrantProcess::Stopped;
    node.scene.seen.crash_loop_last_exit = Some("exit code 101".to_owned());
    assert!(refuses(&mut node));
}
