//! Tests rule R8: the conditions that allow or block a quorum recovery.

use std::assert_matches;

use planner::decision::{Action, Alarm, Decision, Phase, QuarantineReason, Reason};
use planner::ids::PeerId;
use planner::observation::{Probe, QdrantProcess};
use planner::observed::Observed;
use planner::records::{
    ClaimMode, ClaimOutcome, ClusterIdentity, NodeState, OwnRecoveryClaim,
    RejoinAfterQuorumRecovery, Stage, StoppedForRecoveryClaim,
};

use crate::membership::scene::{
    CLAIM_TIMEOUT, LOSS_TIMEOUT, Scene, abandoned, acts, address, alarmed, confirmed, entry,
    formed, id, probe, record, report, task, unknown, waits,
};

/// The number of five-second iterations until both timeouts expire: for stalled Raft commits and for unreachable peers.
pub const COMPLETE: u64 = LOSS_TIMEOUT.as_secs() / 5 + 3;

pub fn peers(ids: impl IntoIterator<Item = u64>) -> std::collections::BTreeSet<PeerId> {
    ids.into_iter().map(PeerId).collect()
}

/// Six peers. Peers 2 and 3 survive with lower commit indexes than this one, and peers 4 to 6 are unreachable.
pub fn half_lost() -> Scene {
    let mut scene = Scene::member();
    scene.seen.disk.voters = peers(1..=6);
    scene.seen.disk.commit_index = Some(20);
    let qdrant = scene.qdrant();
    qdrant.peers = peers(1..=6);
    qdrant.can_commit = Some(false);
    qdrant.commit_index = 20;
    for n in [2, 3] {
        survivor(&mut scene, n, |_| {});
    }
    for n in 2..=6 {
        let mut member = record(n, NodeState::Member, Some(id(1, "one")));
        member.peer_id = Some(PeerId(n.into()));
        scene.store().heartbeat_records.insert(task(n), member);
    }
    for n in 4..=6 {
        scene.at(n, Probe::Unreachable);
    }
    scene.listed([2, 3]);
    scene
}

pub fn survivor(scene: &mut Scene, n: u8, change: impl FnOnce(&mut planner::records::NodeReport)) {
    let mut report = report(n, NodeState::Member, Some(id(1, "one")));
    report.peer_id = Some(PeerId(n.into()));
    report.raft_peers = peers(1..=6);
    report.is_serving = true;
    report.details.quorum_lost = true;
    report.details.commit_index = Some(20 - u64::from(n));
    change(&mut report);
    scene.at(n, probe(report, Some(formed(1, "one"))));
}

/// Makes surviving peer `n` report that it has stopped its Qdrant for a quorum recovery.
pub fn stops_for_claim(scene: &mut Scene, n: u8) {
    survivor(scene, n, |report| {
        report.state = NodeState::HoldsData;
        report.is_serving = false;
        report.details.recovery.stopped_for_recovery_claim = Some("two".into());
    });
}

pub fn claims_recovery(decision: &Decision) -> bool {
    matches!(decision.action, Action::ClaimQuorumRecovery { .. })
}

pub fn survivors() -> std::collections::BTreeMap<PeerId, planner::ids::TaskId> {
    (1..=3).map(|n| (PeerId(n.into()), task(n))).collect()
}

/// This task holds the claim to generation 2 and has read it back from the store.
pub fn claimant(raft_was_reset: bool) -> Scene {
    let mut scene = half_lost();
    let label = scene.seen.disk.label.as_mut().unwrap();
    label.recovery_claim = Some(OwnRecoveryClaim {
        claimed_generation: id(2, "two"),
        previous_generation: id(1, "one"),
        survivors: survivors(),
        unreachable_peers: peers(4..=6),
        outdated_survivors: Default::default(),
        commit_index_before_reset: 20,
        raft_was_reset,
    });
    let mut claim = entry("two", None);
    claim.claim.mode = ClaimMode::QuorumRecovery;
    claim.claim.task = task(1);
    claim.claim.survivors = survivors();
    claim.claim.previous_generation = Some(id(1, "one"));
    scene.store().generations.insert(2, claim);
    scene
}

/// Task 3 has claimed a quorum recovery, and its claim lists this peer among the survivors.
pub fn held() -> Scene {
    let mut scene = claimant(false);
    scene.seen.disk.label.as_mut().unwrap().recovery_claim = None;
    let claim = &mut scene.store().generations.get_mut(&2).unwrap().claim;
    claim.task = task(3);
    scene
}

/// The record that a peer writes to its disk when it stops Qdrant for task 3's quorum recovery.
pub fn hold() -> StoppedForRecoveryClaim {
    StoppedForRecoveryClaim {
        claimant: task(3),
        claimed_generation: id(2, "two"),
    }
}

/// Generation 2, which peer 3 formed by quorum recovery, with this peer and peer 2 as the other survivors.
pub fn second() -> ClusterIdentity {
    ClusterIdentity {
        bootstrapper: PeerId(3),
        quorum_loss_survivors: peers(1..=3),
        outdated_survivors: Default::default(),
        ..formed(2, "two")
    }
}

#[test]
fn the_most_advanced_survivor_claims_once_the_missing_peers_time_out() {
    let mut scene = half_lost();
    let early = scene.rounds(COMPLETE - 3);
    acts(&early, &Action::Wait);
    let mut claim = scene.round();
    for _ in 0..4 {
        if !claims_recovery(&claim) {
            claim = scene.round();
        }
    }
    acts(
        &claim,
        &Action::ClaimQuorumRecovery {
            number: 2,
            previous: id(1, "one"),
            survivors: survivors(),
            missing: peers(4..=6),
            behind: Default::default(),
            commit: 20,
        },
    );
    assert_eq!(
        (claim.phase, claim.reported_state),
        (Phase::RecoveringQuorum, NodeState::HoldsData)
    );
    assert!(claim.quorum_lost);
}

#[test]
fn one_of_two_voters_recovers_and_a_single_node_never_does() {
    let mut scene = half_lost();
    for n in 2..=6 {
        scene.seen.probes.remove(&address(n));
    }
    scene.listed([]);
    scene.qdrant().peers = peers([1, 2]);
    assert!(claims_recovery(&scene.rounds(COMPLETE)));
    scene.qdrant().peers = peers([1]);
    let mut alone = half_lost();
    alone.qdrant().peers = peers([1]);
    alone.seen.probes.clear();
    alone.listed([]);
    assert!(!claims_recovery(&alone.rounds(COMPLETE * 2)));
}

/// Each of these conditions blocks the claim for as long as it lasts.
#[test]
fn every_unmet_precondition_blocks_the_claim() {
    let refusals: [(&str, &dyn Fn(&mut Scene)); 22] = [
        ("automatic recovery is disabled", &|s| {
            s.settings.auto_quorum_recovery = false
        }),
        ("our writes commit", &|s| s.qdrant().can_commit = Some(true)),
        ("nothing is stored here", &|s| {
            s.seen.disk.has_collections = false
        }),
        ("a survivor does not report the quorum loss", &|s| {
            survivor(s, 2, |h| h.details.quorum_lost = false)
        }),
        ("a survivor is stopping", &|s| {
            survivor(s, 2, |h| h.details.is_stopping = true)
        }),
        ("a survivor has a higher commit index", &|s| {
            survivor(s, 2, |h| h.details.commit_index = Some(21))
        }),
        ("a survivor reports no commit index", &|s| {
            survivor(s, 2, |h| h.details.commit_index = None)
        }),
        (
            "a survivor is stopped without reporting the quorum loss",
            &|s| {
                stops_for_claim(s, 2);
                survivor(s, 2, |h| {
                    h.state = NodeState::HoldsData;
                    h.is_serving = false;
                    h.details.quorum_lost = false;
                });
            },
        ),
        ("four of six are a majority", &|s| {
            survivor(s, 4, |_| {});
        }),
        ("an unlisted member is reachable", &|s| {
            survivor(s, 9, |_| {});
        }),
        ("an address in DNS is unreachable", &|s| s.listed([2, 3, 4])),
        ("a probe is inconclusive", &|s| {
            s.at(7, Probe::Inconclusive("401".to_owned()))
        }),
        ("a task is joining another generation", &|s| {
            s.at(
                7,
                probe(report(7, NodeState::Joining, Some(id(9, "nine"))), None),
            );
        }),
        ("a task holds data of another generation", &|s| {
            s.at(7, probe(report(7, NodeState::HoldsData, None), None));
        }),
        ("DNS fails", &Scene::dns_fails),
        ("our own heartbeat is not seen", &|s| {
            s.store().own_heartbeat_seen = false
        }),
        ("the store is unknown", &Scene::forget_store),
        ("the store is empty", &|s| {
            s.store().generations.clear();
            s.store().identity = None;
        }),
        ("the store is another's", &|s| {
            s.identity("elsewhere", "vectors", None)
        }),
        ("a claim is open", &|s| {
            s.store().generations.insert(2, entry("uno", None));
            s.settings.claim_timeout = LOSS_TIMEOUT * 9;
        }),
        ("our Qdrant does not respond", &|s| {
            s.seen.qdrant_process = QdrantProcess::Running(unknown())
        }),
        ("our Qdrant is stopped", &|s| {
            s.seen.qdrant_process = QdrantProcess::Stopped
        }),
    ];
    for (what, refuse) in refusals {
        let mut scene = half_lost();
        scene.rounds(COMPLETE - 4);
        refuse(&mut scene);
        for _ in 0..COMPLETE * 2 {
            let decision = scene.round();
            assert!(!claims_recovery(&decision), "{what}");
        }
    }
}

#[test]
fn an_advancing_heartbeat_blocks_the_claim() {
    let mut scene = half_lost();
    for heartbeat in 0..COMPLETE * 2 {
        scene
            .store()
            .heartbeat_records
            .get_mut(&task(5))
            .unwrap()
            .counter = heartbeat;
        assert!(!claims_recovery(&scene.round()));
    }
    assert!(claims_recovery(&scene.rounds(COMPLETE)));
}

#[test]
fn heartbeats_of_survivors_and_empty_tasks_do_not_block_the_claim() {
    let mut scene = half_lost();
    let empty = record(7, NodeState::Empty, None);
    scene.store().heartbeat_records.insert(task(7), empty);
    let mut there = report(7, NodeState::Empty, None);
    there.has_quarantined_data = true;
    scene.at(7, probe(there, None));
    scene.listed([2, 3, 7]);
    let claims = (0..COMPLETE + 2).any(|heartbeat| {
        for n in [2, 7] {
            scene
                .store()
                .heartbeat_records
                .get_mut(&task(n))
                .unwrap()
                .counter = heartbeat;
        }
        claims_recovery(&scene.round())
    });
    assert!(claims);
}

#[test]
fn a_local_pause_or_a_newly_unreachable_survivor_resets_the_timer() {
    let mut scene = half_lost();
    scene.rounds(COMPLETE - 4);
    scene.after(LOSS_TIMEOUT);
    assert!(!(0..COMPLETE - 4).any(|_| claims_recovery(&scene.round())));
    assert!((0..6).any(|_| claims_recovery(&scene.round())));
    let mut scene = half_lost();
    scene.rounds(COMPLETE - 4);
    scene.at(3, Probe::Unreachable);
    scene.listed([2]);
    assert!(!(0..COMPLETE - 4).any(|_| claims_recovery(&scene.round())));
    assert!((0..6).any(|_| claims_recovery(&scene.round())));
}

#[test]
fn the_alarm_names_what_blocks_the_recovery() {
    let mut scene = half_lost();
    scene.settings.auto_quorum_recovery = false;
    let decision = scene.rounds(COMPLETE);
    acts(&decision, &Action::Wait);
    assert!(decision.alarms.iter().any(|alarm| matches!(alarm,
        Alarm::QuorumLost { answering: 3, voters: 6, next, .. } if next.contains("wait"))));
}

#[test]
fn the_claimant_waits_for_the_others_to_stop_then_stops_and_resets_raft() {
    let mut scene = claimant(false);
    scene.rounds(COMPLETE);
    let decision = scene.round();
    waits(
        &decision,
        "waiting for the other survivors to stop Qdrant: task-2 task-3",
    );
    assert!(decision.renew_claim_lease);
    assert!(alarmed(&decision, |a| matches!(
        a,
        Alarm::QuorumRecovery { missing: 3, .. }
    )));
    stops_for_claim(&mut scene, 3);
    waits(&scene.round(), "to stop Qdrant: task-2");
    // The claimant does not wait for a survivor that has since died, even if DNS still lists it.
    scene.at(2, Probe::Unreachable);
    acts(&scene.round(), &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    acts(&scene.round(), &Action::ReinitAsSoleVoter);
}

#[test]
fn the_claimant_forms_once_it_leads_and_no_missing_peer_has_returned() {
    let mut scene = claimant(true);
    stops_for_claim(&mut scene, 2);
    stops_for_claim(&mut scene, 3);
    scene.rounds(COMPLETE);
    acts(&scene.round(), &Action::Wait);
    scene.qdrant().is_leader = true;
    acts(&scene.round(), &Action::RecordGenerationFormed);
    for back in [NodeState::Member, NodeState::HoldsData] {
        let mut scene = scene.clone();
        survivor(&mut scene, 4, |report| report.state = back);
        hindered(&scene.round(), "has come back");
    }
    let mut heartbeats = scene.clone();
    heartbeats
        .store()
        .heartbeat_records
        .get_mut(&task(4))
        .unwrap()
        .counter += 1;
    hindered(&heartbeats.round(), "is still writing heartbeats");
    let mut commits = scene.clone();
    survivor(&mut commits, 2, |report| report.details.quorum_lost = false);
    hindered(&commits.round(), "does not report a quorum loss");
    scene.seen.store = unknown();
    waits(&scene.round(), "store");
}

/// Asserts that the task kills its Qdrant, whose Raft state was reset, because `why` blocks the quorum recovery.
#[track_caller]
fn hindered(decision: &Decision, why: &str) {
    acts(decision, &Action::KillQdrant);
    assert!(
        decision.reason.to_string().contains(why),
        "{}",
        decision.reason
    );
}

#[test]
fn a_formed_recovery_is_settled_and_replaces_the_old_cluster_identity() {
    let mut scene = claimant(true);
    let formed = ClusterIdentity {
        bootstrapper: PeerId(1),
        ..second()
    };
    scene.store().generations.get_mut(&2).unwrap().outcome =
        Some(ClaimOutcome::GenerationFormed(formed.clone()));
    let decision = scene.round();
    acts(&decision, &Action::RecordMembership(formed.clone()));
    assert!(!alarmed(&decision, |alarm| matches!(
        alarm,
        Alarm::GenerationRecordsLost(_)
    )));
    let generations = scene.store().generations.clone();
    let mut scene = Scene::member().disk(Stage::Member, &formed);
    scene.seen.disk.has_collections = true;
    scene.store().generations = generations;
    let qdrant = scene.qdrant();
    qdrant.is_leader = true;
    let complete = ClusterIdentity {
        reached_initial_size: true,
        ..formed
    };
    acts(
        &scene.round(),
        &Action::PublishClusterIdentity(complete.clone()),
    );
    scene.qdrant().cluster_identity = Observed::Known(Some(complete));
    acts(&scene.round(), &Action::Wait);
}

#[test]
fn a_claim_that_fails_before_raft_is_reset_leaves_no_trace() {
    for outcome in [Some(abandoned()), None] {
        let mut scene = claimant(false);
        let there = scene.store().generations.get_mut(&2).unwrap();
        match outcome {
            Some(outcome) => there.outcome = Some(outcome),
            None => there.claim.token = "uno".into(),
        }
        acts(&scene.round(), &Action::ClearFailedRecoveryClaim);
    }
}

#[test]
fn after_raft_is_reset_the_peer_stays_stopped_and_joins_the_next_attempt() {
    let mut scene = claimant(true);
    scene.store().generations.get_mut(&2).unwrap().outcome = Some(abandoned());
    acts(&scene.round(), &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let decision = scene.round();
    acts(&decision, &Action::Wait);
    assert!(alarmed(&decision, |a| matches!(
        a,
        Alarm::QuorumRecoveryFails(_)
    )));
    assert_eq!(
        (
            decision.reported_state,
            decision.quorum_lost,
            decision.commit_index
        ),
        (NodeState::HoldsData, true, Some(20))
    );
    let again = (0..COMPLETE + 4)
        .map(|_| scene.round())
        .find(claims_recovery)
        .unwrap();
    assert_matches!(again.action, Action::ClaimQuorumRecovery { number: 3, .. });
    // Four of six peers are reachable, but one of them can no longer vote.
    survivor(&mut scene, 4, |_| {});
    assert!((0..COMPLETE + 4).any(|_| claims_recovery(&scene.round())));
    survivor(&mut scene, 5, |_| {});
    assert!(!(0..COMPLETE * 2).any(|_| claims_recovery(&scene.round())));
}

#[test]
fn a_claim_that_cannot_proceed_is_abandoned() {
    let mut scene = claimant(true);
    survivor(&mut scene, 4, |_| {});
    // After its Raft reset, Qdrant is outside the old generation, which may still resume, so it is killed first.
    acts(&scene.round(), &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let last = scene.rounds(COMPLETE * 3);
    assert!(
        matches!(last.action, Action::AbandonClaim { number: 2, .. }),
        "{}",
        last.reason
    );
    let mut overtaken = claimant(false);
    overtaken
        .store()
        .generations
        .insert(3, entry("three", None));
    let decision = overtaken.round();
    assert_matches!(decision.action, Action::AbandonClaim { number: 2, .. });
}

#[test]
fn survivors_stop_in_turn_for_the_claim_of_another() {
    // Peer 2 has a higher id than this peer and is not the claimant, so it stops first.
    let mut scene = held();
    let running = scene.rounds(3);
    assert_eq!(
        (running.phase, running.action),
        (Phase::Member, Action::Wait)
    );
    stops_for_claim(&mut scene, 2);
    acts(&scene.round(), &Action::StopForQuorumRecovery(hold()));
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    scene
        .seen
        .disk
        .label
        .as_mut()
        .unwrap()
        .stopped_for_recovery_claim = Some(hold());
    let decision = scene.round();
    waits(
        &decision,
        "Qdrant stays stopped until that generation is formed or the claim is abandoned",
    );
    assert_eq!(decision.reported_state, NodeState::HoldsData);
    assert_eq!(
        decision.recovery_status.stopped_for_recovery_claim,
        Some("two".into())
    );
    // While the store is unreadable, the quorum recovery may have succeeded unnoticed, so Qdrant stays stopped.
    let store = std::mem::replace(&mut scene.seen.store, unknown());
    waits(
        &scene.rounds(3),
        "Qdrant stays stopped until that generation is formed or the claim is abandoned",
    );
    scene.seen.store = store;
    // Once the claim is abandoned, the member resumes.
    scene.store().generations.get_mut(&2).unwrap().outcome = Some(abandoned());
    acts(&scene.round(), &Action::StartMember);
}

#[test]
fn a_survivor_whose_writes_commit_abandons_the_claim() {
    let mut scene = held();
    stops_for_claim(&mut scene, 2);
    scene.qdrant().can_commit = Some(true);
    let decision = scene.round();
    assert_matches!(decision.action, Action::AbandonClaim { number: 2, .. });
    assert_matches!(decision.reason, Reason::OwnGenerationRunning(..));
    // A leader that has not yet confirmed that it can commit may be isolated, so it does not abandon the claim.
    scene.qdrant().can_commit = None;
    scene.qdrant().is_leader = true;
    acts(&scene.round(), &Action::StopForQuorumRecovery(hold()));
}

#[test]
fn a_claimant_that_dies_is_not_waited_for() {
    let mut scene = held();
    stops_for_claim(&mut scene, 2);
    scene.at(3, Probe::Unreachable);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let decision = scene.wait(CLAIM_TIMEOUT);
    assert_matches!(decision.action, Action::AbandonClaim { number: 2, .. });
}

/// Peer 3 has formed generation 2 by quorum recovery. This peer rejoins first, and then peer 2.
pub fn rejoining() -> Scene {
    let mut scene = half_lost();
    scene.record_formed(&second());
    stops_for_claim(&mut scene, 2);
    let mut there = confirmed(3, second());
    if let Probe::Reported { report, .. } = &mut there {
        report.peer_id = Some(PeerId(3));
    }
    scene.at(3, there);
    scene
}

#[test]
fn a_listed_survivor_rejoins_with_its_data() {
    let mut scene = rejoining();
    acts(&scene.round(), &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let expected = Action::StartRejoin {
        formed: second(),
        via: address(3),
        uri: "http://10.0.0.3:6335".to_owned(),
    };
    let decision = scene.round();
    acts(&decision, &expected);
    assert_eq!(decision.reported_state, NodeState::HoldsData);
    // If only the store shows the new generation, the task waits until it can rejoin through a member.
    scene.at(3, Probe::Unreachable);
    waits(&scene.round(), "none of its members is reachable");
    // Without the store, another peer's cluster identity is enough evidence of the new generation.
    let mut by_peer = rejoining();
    by_peer.forget_store();
    by_peer.seen.qdrant_process = QdrantProcess::Stopped;
    acts(&by_peer.round(), &expected);
}

#[test]
fn an_unlisted_or_empty_peer_is_fenced_instead_of_rejoining() {
    let mut scene = rejoining();
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    scene.seen.disk.peer_id = Some(PeerId(4));
    let newer = id(2, "two");
    acts(
        &scene.round(),
        &Action::Quarantine(QuarantineReason::GenerationSuperseded { newer }),
    );
    scene.seen.disk.peer_id = Some(PeerId(1));
    scene.seen.disk.has_collections = false;
    assert_matches!(scene.round().action, Action::DeleteLocalData(_));
}

/// A rejoining task whose on-disk Raft state lists these voters. `joined` is whether that state shows a join.
pub fn rejoiner(voters: impl IntoIterator<Item = u64>, joined: bool) -> Scene {
    let mut scene = rejoining();
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let mut label = planner::records::DataLabel::for_generation(&second(), Stage::Joining);
    label.pending_rejoin = Some(RejoinAfterQuorumRecovery {
        departed_voters: peers(4..=6),
        old_generation_commit_index: Some(20),
    });
    scene.seen.disk.label = Some(label);
    scene.seen.disk.voters = peers(voters);
    scene.seen.disk.has_joined_raft = joined;
    scene
}

#[test]
fn raft_is_reset_on_every_rejoin_attempt_until_the_peer_is_admitted() {
    for (voters, joined) in [
        (peers(1..=6), true),
        (peers([]), false),
        (peers([3]), false),
    ] {
        let mut scene = rejoiner([], joined);
        scene.seen.disk.voters = voters;
        assert_matches!(scene.round().action, Action::StartRejoin { .. });
        scene.seen.qdrant_process = QdrantProcess::Backoff("exit 101".to_owned());
        acts(&scene.round(), &Action::Wait);
    }
    let mut inside = rejoiner([1, 3], true);
    acts(&inside.round(), &Action::StartMember);
    // If no peer was left out of the new generation, the old Raft state cannot be distinguished from the new one.
    let label = inside.seen.disk.label.as_mut().unwrap();
    label
        .pending_rejoin
        .as_mut()
        .unwrap()
        .departed_voters
        .clear();
    assert_matches!(inside.round().action, Action::StartRejoin { .. });
}

#[test]
fn a_rejoin_finishes_once_the_peer_votes_and_the_metadata_names_the_generation() {
    let mut scene = rejoiner([1, 3], true);
    let mut inside = crate::membership::scene::qdrant(Some(formed(1, "one")));
    inside.peers = peers([1, 3]);
    scene.seen.qdrant_process = crate::membership::scene::running(inside);
    waits(&scene.round(), "is not a voter yet");
    scene.qdrant().cluster_identity = Observed::Known(Some(second()));
    scene.qdrant().is_voter = false;
    waits(&scene.round(), "is not a voter yet");
    scene.qdrant().is_voter = true;
    // The set of members whose replicas may replace the local ones must be stable for two heartbeats.
    acts(&scene.rounds(2), &Action::Wait);
    acts(
        &scene.round(),
        &Action::FinishRejoin {
            formed: second(),
            settled: peers([3]),
        },
    );
}

#[test]
fn a_rejoining_voter_reports_that_it_cannot_commit_only_after_a_failed_probe_write() {
    let mut scene = rejoiner([1, 3], true);
    assert!(scene.round().recovery_status.rejoins_without_commits);
    let mut inside = crate::membership::scene::qdrant(Some(second()));
    inside.peers = peers([1, 3]);
    scene.seen.qdrant_process = crate::membership::scene::running(inside);
    for (can_commit, is_reported) in [(None, false), (Some(true), false), (Some(false), true)] {
        scene.qdrant().can_commit = can_commit;
        let decision = scene.round();
        assert!(decision.make_probe_write);
        assert_eq!(
            decision.recovery_status.rejoins_without_commits,
            is_reported
        );
    }
}

#[test]
fn a_survivor_without_a_member_to_rejoin_gives_way_only_to_a_store_that_has_that_generation() {
    let reported = |index, change: fn(&mut Scene)| {
        let mut scene = rejoiner([], false);
        scene.seen.probes.clear();
        scene.store().has_backups = Some(true);
        scene.logged_index = Observed::Known(index);
        change(&mut scene);
        scene.rounds(2).reported_state
    };
    assert_eq!(reported(7, |_| {}), NodeState::Stuck);
    assert_eq!(reported(0, |_| {}), NodeState::HoldsData);
    let refusals: [fn(&mut Scene); 3] = [
        |scene| scene.logged_index = Observed::Unknown("it hangs".to_owned()),
        |scene| scene.settings.auto_quorum_recovery = false,
        |scene| {
            scene.seen.disk.voters = peers([1, 3]);
            let starting = Observed::Unknown("it loads".to_owned());
            scene.seen.qdrant_process = QdrantProcess::Running(starting);
        },
    ];
    for refuse in refusals {
        assert_eq!(reported(7, refuse), NodeState::HoldsData);
    }
}

#[test]
fn a_rejoin_finishes_although_the_last_collection_is_deleted() {
    let mut scene = rejoiner([1, 3], true);
    scene.seen.disk.has_collections = false;
    acts(&scene.round(), &Action::StartMember);
    let mut inside = crate::membership::scene::qdrant(Some(second()));
    inside.peers = peers([1, 3]);
    scene.seen.qdrant_process = crate::membership::scene::running(inside);
    assert_matches!(scene.rounds(3).action, Action::FinishRejoin { .. });
}

#[test]
fn survivors_rejoin_one_at_a_time_with_a_bounded_wait() {
    let mut scene = rejoining();
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    scene.seen.disk.peer_id = Some(PeerId(2));
    survivor(&mut scene, 2, |report| {
        report.peer_id = Some(PeerId(1));
        report.state = NodeState::HoldsData;
    });
    waits(&scene.round(), "task-2 to rejoin first");
    let mut inside = confirmed(2, second());
    if let Probe::Reported { report, .. } = &mut inside {
        report.peer_id = Some(PeerId(1));
        report.is_leader = false;
    }
    let mut settled = scene.clone();
    settled.at(2, inside);
    assert_matches!(settled.round().action, Action::StartRejoin { .. });
    let patience = scene.wait(LOSS_TIMEOUT);
    assert_matches!(patience.action, Action::StartRejoin { .. });
}

#[test]
fn a_survivor_claims_only_if_the_write_log_is_known_to_have_nothing_newer() {
    for (logged, claims, state) in [
        (Observed::Known(20), true, NodeState::HoldsData),
        (Observed::Known(21), false, NodeState::Stuck),
        (
            Observed::Unknown("it hangs".to_owned()),
            false,
            NodeState::Member,
        ),
    ] {
        let mut scene = half_lost();
        (scene.logged_index, scene.store().has_backups) = (logged, Some(true));
        let decision = scene.rounds(COMPLETE);
        assert_eq!(
            (claims_recovery(&decision), decision.reported_state),
            (claims, state)
        );
        assert_eq!(decision.read_log_after.map(|it| it.index), Some(20));
    }
}

#[test]
fn a_survivor_that_is_behind_keeps_its_data_for_one_that_may_be_current() {
    for commit in [Some(21), None] {
        let mut scene = half_lost();
        (scene.logged_index, scene.store().has_backups) = (Observed::Known(21), Some(true));
        survivor(&mut scene, 2, |report| report.details.commit_index = commit);
        let decision = scene.rounds(COMPLETE);
        acts(&decision, &Action::Wait);
        assert_eq!(decision.reported_state, NodeState::Member);
    }
}
