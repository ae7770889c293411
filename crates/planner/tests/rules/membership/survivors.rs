//! Tests rule R8 (quorum recovery): which surviving peer starts it, what blocks it, and how failures during it are
//! handled.

use std::assert_matches;

use planner::decision::{Action, Alarm, Phase};
use planner::destruction::{has_rejoined, may_rejoin, may_restart_after_failed_claim};
use planner::ids::PeerId;
use planner::observation::{Dns, Probe, QdrantProcess};
use planner::records::{
    ClaimOutcome, ClusterIdentity, DataLabel, NodeReport, NodeState, RecoveryClaim,
    RejoinAfterQuorumRecovery, Stage,
};

use crate::membership::quorum_recovery::{
    COMPLETE, claimant, claims_recovery, half_lost, held, hold, peers, rejoiner, rejoining, second,
    stops_for_claim, survivor, survivors,
};
use crate::membership::scene::{
    CLAIM_TIMEOUT, LOSS_TIMEOUT, ROUND, Scene, abandoned, acts, address, alarmed, confirmed,
    formed, id, task, unknown, waits,
};

fn claims_within(scene: &mut Scene, rounds: u64) -> bool {
    (0..rounds).any(|_| claims_recovery(&scene.round()))
}

/// Makes peer 2 report that it reset Raft for a failed quorum recovery, with the same commit index as this peer.
fn begun(report: &mut NodeReport) {
    report.state = NodeState::HoldsData;
    report.is_serving = false;
    report.details.commit_index = Some(20);
    report.details.recovery.raft_was_reset = true;
}

#[test]
fn a_survivor_that_kept_running_outranks_one_that_reset_raft_for_a_failed_claim() {
    let mut scene = half_lost();
    scene.seen.disk.peer_id = Some(PeerId(2));
    survivor(&mut scene, 2, |report| {
        report.peer_id = Some(PeerId(1));
        begun(report);
    });
    let claim = (0..COMPLETE + 4)
        .map(|_| scene.round())
        .find(claims_recovery)
        .unwrap();
    let Action::ClaimQuorumRecovery { behind, .. } = claim.action else {
        unreachable!()
    };
    assert_eq!(behind, peers([1]), "its replicas have missed writes");
    // A peer that has already reset Raft still starts the recovery if it has the higher commit index.
    survivor(&mut scene, 2, |report| {
        report.peer_id = Some(PeerId(1));
        begun(report);
        report.details.commit_index = Some(21);
    });
    assert!(!claims_within(&mut scene, COMPLETE));
}

#[test]
fn entries_committed_after_its_own_reinit_do_not_raise_a_claimants_rank() {
    let mut scene = claimant(true);
    scene.store().generations.get_mut(&2).unwrap().outcome = Some(abandoned());
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    scene.seen.disk.commit_index = Some(99);
    assert_eq!(scene.round().commit_index, Some(20));
    survivor(&mut scene, 2, |report| {
        report.details.commit_index = Some(20)
    });
    assert!(
        !claims_within(&mut scene, COMPLETE * 2),
        "peer 2 kept running"
    );
}

/// Generation 2, formed by quorum recovery from peers 1, 2 and 3, of which those in `behind` have stale data.
fn with_behind(founder: u64, behind: impl IntoIterator<Item = u64>) -> ClusterIdentity {
    ClusterIdentity {
        bootstrapper: PeerId(founder),
        outdated_survivors: peers(behind),
        ..second()
    }
}

/// The peers whose replicas would replace those of peer `us`, if all other peers have already rejoined `formed`.
fn settled(us: u64, formed: &ClusterIdentity) -> std::collections::BTreeSet<PeerId> {
    let mut scene = rejoiner([1, 2, 3], true);
    scene.record_formed(formed);
    scene.seen.disk.label = Some(DataLabel {
        pending_rejoin: Some(RejoinAfterQuorumRecovery {
            departed_voters: peers(4..=6),
            old_generation_commit_index: Some(20),
        }),
        ..DataLabel::for_generation(formed, Stage::Joining)
    });
    scene.seen.disk.peer_id = Some(PeerId(us));
    let mut qdrant = crate::membership::scene::qdrant(Some(formed.clone()));
    qdrant.peers = peers(1..=3);
    scene.seen.qdrant_process = crate::membership::scene::running(qdrant);
    scene.seen.probes.clear();
    for (n, peer) in (2..).zip((1..=3).filter(|peer| *peer != us)) {
        let mut there = confirmed(n, formed.clone());
        if let Probe::Reported { report, .. } = &mut there {
            report.peer_id = Some(PeerId(peer));
        }
        scene.at(n, there);
    }
    let rejoined = (0..9).map(|_| scene.round().action);
    rejoined
        .filter_map(|action| match action {
            Action::FinishRejoin { settled, .. } => Some(settled),
            _ => None,
        })
        .next()
        .unwrap()
}

#[test]
fn a_replica_is_dropped_only_in_favour_of_one_that_is_at_least_as_recent() {
    // The peers stopped in this order: 2, 1, and finally the claimant 3.
    assert_eq!(settled(2, &with_behind(3, [])), peers([1, 3]));
    assert_eq!(
        settled(1, &with_behind(3, [])),
        peers([3]),
        "peer 2 stopped earlier"
    );
    // Peer 1 has stale data, so it rejoins last and its replicas never replace another peer's.
    assert_eq!(settled(2, &with_behind(3, [1])), peers([3]));
    assert_eq!(settled(1, &with_behind(3, [1])), peers([2, 3]));
    // The claimant itself has stale data.
    assert_eq!(settled(2, &with_behind(3, [3])), peers([1]));
    assert_eq!(settled(1, &with_behind(3, [1, 3])), peers([2]));
}

#[test]
fn replicas_are_dropped_only_in_favour_of_members_stable_for_two_heartbeats() {
    let mut scene = rejoiner([1, 3], true);
    let mut inside = crate::membership::scene::qdrant(Some(second()));
    inside.peers = peers([1, 3]);
    scene.seen.qdrant_process = crate::membership::scene::running(inside);
    let founder = scene.seen.probes.get(&address(3)).cloned().unwrap();
    for _ in 0..8 {
        scene.at(3, Probe::Unreachable);
        acts(&scene.round(), &Action::Wait);
        scene.at(3, founder.clone());
        acts(&scene.rounds(2), &Action::Wait);
    }
    let decision = scene.round();
    assert_matches!(decision.action, Action::FinishRejoin { settled, .. } if settled == peers([3]));
}

#[test]
fn a_survivor_with_stale_data_rejoins_last() {
    let mut scene = rejoining();
    let formed = with_behind(3, [1]);
    scene.record_formed(&formed);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    waits(&scene.round(), "surviving node task-2 to rejoin first");
    scene.seen.disk.peer_id = Some(PeerId(2));
    survivor(&mut scene, 2, |report| {
        report.peer_id = Some(PeerId(1));
        begun(report);
    });
    assert_matches!(scene.round().action, Action::StartRejoin { .. });
}

/// The peer that formed generation 2 has died before peers 1 and 2 could rejoin.
fn claimant_lost() -> Scene {
    let mut scene = rejoining();
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    scene.at(3, Probe::Unreachable);
    scene.listed([2]);
    survivor(&mut scene, 2, |report| {
        report.state = NodeState::HoldsData;
        report.is_serving = false;
        report.details.quorum_lost = false;
        report.details.commit_index = Some(18);
    });
    scene
}

#[test]
fn survivors_claim_again_if_the_claimant_dies_before_they_rejoin() {
    let mut scene = claimant_lost();
    assert!(!claims_within(&mut scene, COMPLETE - 4));
    let claim = (0..8).map(|_| scene.round()).find(claims_recovery).unwrap();
    acts(
        &claim,
        &Action::ClaimQuorumRecovery {
            number: 3,
            previous: id(2, "two"),
            survivors: [(PeerId(1), task(1)), (PeerId(2), task(2))].into(),
            missing: peers([3]),
            commit: 20,
            behind: peers([]),
        },
    );
    assert_eq!(claim.reported_state, NodeState::HoldsData);
}

#[test]
fn a_survivor_that_was_outdated_stays_so_if_the_claimant_dies_before_anyone_rejoins() {
    let mut scene = claimant_lost();
    let second = scene.store().generations.get_mut(&2).unwrap();
    let Some(ClaimOutcome::GenerationFormed(formed)) = &mut second.outcome else {
        panic!("generation 2 is formed")
    };
    formed.outdated_survivors = peers([2]);
    let mut decisions = (0..COMPLETE * 2).map(|_| scene.round());
    let claim = decisions.find(claims_recovery).unwrap();
    assert_matches!(claim.action, Action::ClaimQuorumRecovery { behind, .. } if behind == peers([2]));
}

#[test]
fn a_recovery_carries_over_only_the_metadata_of_its_own_earlier_generations() {
    let published = |generation| ClusterIdentity {
        generation,
        ..second()
    };
    let third = ClusterIdentity {
        previous_generation: Some(id(2, "two")),
        ..published(id(3, "three"))
    };
    let label = DataLabel::for_generation(&third, Stage::Member);
    assert!(label.has_recovered_from(&published(id(2, "two"))));
    assert!(label.has_recovered_from(&published(id(1, "one"))));
    assert!(!label.has_recovered_from(&published(id(2, "a rival"))));
    assert!(!label.has_recovered_from(&published(id(4, "four"))));
    assert!(!label.has_recovered_from(&ClusterIdentity {
        store_id: "another".into(),
        ..published(id(1, "one"))
    }));
}

#[test]
fn survivors_wait_while_any_member_of_the_new_generation_may_be_alive() {
    let refusals: [(&str, &dyn Fn(&mut Scene)); 6] = [
        ("the claimant heartbeats", &|s| {
            s.store()
                .heartbeat_records
                .get_mut(&task(3))
                .unwrap()
                .counter += 1;
        }),
        ("DNS lists the claimant", &|s| s.listed([2, 3])),
        ("the claimant is reachable", &|s| {
            let there = Scene::clone(&rejoining())
                .seen
                .probes
                .get(&address(3))
                .cloned();
            s.at(3, there.unwrap());
        }),
        ("the other is ahead", &|s| {
            survivor(s, 2, |report| {
                report.state = NodeState::HoldsData;
                report.is_serving = false;
                report.details.commit_index = Some(21);
            });
        }),
        ("we have tried to rejoin", &|s| {
            s.seen.disk.label = Some(DataLabel {
                pending_rejoin: Some(RejoinAfterQuorumRecovery {
                    departed_voters: peers(4..=6),
                    old_generation_commit_index: Some(20),
                }),
                ..DataLabel::for_generation(&second(), Stage::Joining)
            });
        }),
        ("automatic recovery is disabled", &|s| {
            s.settings.auto_quorum_recovery = false
        }),
    ];
    for (what, refuse) in refusals {
        let mut scene = claimant_lost();
        scene.rounds(COMPLETE - 6);
        for _ in 0..COMPLETE * 2 {
            refuse(&mut scene);
            assert!(!claims_recovery(&scene.round()), "{what}");
        }
    }
}

#[test]
fn a_member_of_the_new_generation_includes_survivors_that_have_not_rejoined_yet() {
    // Generation 2 had peers 1 and 3 and has lost peer 3. Peer 2 has not rejoined yet.
    let mut scene = claimant_lost();
    scene.seen.disk.label = Some(DataLabel::for_generation(&second(), Stage::Member));
    let mut qdrant = crate::membership::scene::qdrant(Some(second()));
    qdrant.peers = peers([1, 3]);
    qdrant.can_commit = Some(false);
    qdrant.commit_index = 30;
    scene.seen.qdrant_process = crate::membership::scene::running(qdrant);
    let claim = (0..COMPLETE * 2)
        .map(|_| scene.round())
        .find(claims_recovery)
        .unwrap();
    let Action::ClaimQuorumRecovery {
        number,
        survivors,
        missing,
        behind,
        ..
    } = claim.action
    else {
        unreachable!()
    };
    assert_eq!((number, missing), (3, peers([3])));
    assert_eq!(
        survivors.keys().copied().collect::<Vec<_>>(),
        [PeerId(1), PeerId(2)]
    );
    assert_eq!(behind, peers([2]), "it missed the writes made since");
}

/// Generation 2 has lost its voter 3, and lists peer 2, which has begun to rejoin.
fn second_loss(rejoins_without_commits: bool) -> Option<Action> {
    let mut scene = claimant_lost();
    scene.seen.disk.label = Some(DataLabel::for_generation(&second(), Stage::Member));
    scene.seen.disk.voters = peers([1, 3]);
    let mut qdrant = crate::membership::scene::qdrant(Some(second()));
    qdrant.peers = peers([1, 2, 3]);
    qdrant.can_commit = Some(false);
    qdrant.commit_index = 30;
    scene.seen.qdrant_process = crate::membership::scene::running(qdrant);
    survivor(&mut scene, 2, |report| {
        report.state = NodeState::HoldsData;
        report.generation = Some(second().generation);
        report.is_serving = false;
        report.details.quorum_lost = false;
        report.details.recovery.rejoins_without_commits = rejoins_without_commits;
    });
    let mut decisions = (0..COMPLETE * 2).map(|_| scene.round());
    decisions.find(claims_recovery).map(|it| it.action)
}

#[test]
fn a_survivor_that_cannot_finish_its_rejoin_blocks_no_claim_and_counts_as_outdated() {
    let Some(Action::ClaimQuorumRecovery {
        missing, behind, ..
    }) = second_loss(true)
    else {
        panic!("there is no claim")
    };
    assert_eq!((missing, behind), (peers([3]), peers([2])));
    assert_eq!(second_loss(false), None, "it may be committing");
}

/// Makes peer 2, which has priority over this peer, report why it cannot start the quorum recovery.
fn cannot(scene: &mut Scene, why: Option<&str>) {
    survivor(scene, 2, |report| {
        report.details.commit_index = Some(21);
        report.details.recovery.cannot_claim_reason = why.map(str::to_owned);
    });
}

#[test]
fn a_higher_ranked_survivor_that_cannot_claim_is_skipped_after_the_loss_timeout() {
    let mut scene = half_lost();
    cannot(&mut scene, None);
    scene.rounds(COMPLETE + 2);
    // Peer 2 is skipped only after it has reported for the whole loss timeout that it cannot start the recovery.
    cannot(&mut scene, Some("its store hangs"));
    assert!(!claims_within(&mut scene, COMPLETE - 6));
    assert!(alarmed(&scene.round(), |a| matches!(a,
        Alarm::QuorumLost { next, .. } if next.contains("task-2") && next.contains("its store hangs"))));
    let claim = (0..8).map(|_| scene.round()).find(claims_recovery).unwrap();
    assert_matches!(claim.action, Action::ClaimQuorumRecovery { survivors: all, .. } if all == survivors());
}

#[test]
fn one_iteration_without_the_cannot_claim_report_resets_that_timer() {
    let interruptions: [(&str, &dyn Fn(&mut Scene)); 3] = [
        ("it can", &|s| cannot(s, None)),
        ("its response is lost", &|s| s.at(2, Probe::Unreachable)),
        ("it reports no commit index", &|s| {
            survivor(s, 2, |report| report.details.commit_index = None);
        }),
    ];
    for (what, interrupt) in interruptions {
        let mut scene = half_lost();
        cannot(&mut scene, Some("its store hangs"));
        scene.rounds(COMPLETE - 4);
        interrupt(&mut scene);
        assert!(!claims_recovery(&scene.round()), "{what}");
        cannot(&mut scene, Some("its store hangs"));
        assert!(!claims_within(&mut scene, COMPLETE - 4), "{what}");
        assert!(claims_within(&mut scene, 6), "{what}");
    }
}

#[test]
fn a_survivor_reports_why_it_cannot_claim() {
    let troubles: [(&str, &dyn Fn(&mut Scene)); 3] = [
        ("the store cannot be read", &Scene::forget_store),
        ("DNS", &|s| s.seen.dns = Dns::Failed("SERVFAIL".to_owned())),
        ("does not report its peers", &|s| {
            s.seen.qdrant_process = QdrantProcess::Running(unknown());
        }),
    ];
    for (what, trouble) in troubles {
        let mut scene = half_lost();
        scene.rounds(COMPLETE + 2);
        trouble(&mut scene);
        let decision = scene.round();
        assert!(decision.quorum_lost, "{what}");
        let said = decision.recovery_status.cannot_claim_reason.unwrap();
        assert!(said.contains(what), "{said}");
    }
    // `cannot_claim` reports only obstacles that are specific to this task. A missing peer that turns out to be alive
    // blocks all survivors equally.
    let mut scene = half_lost();
    scene.rounds(COMPLETE + 2);
    survivor(&mut scene, 4, |_| {});
    assert_eq!(scene.round().recovery_status.cannot_claim_reason, None);
}

#[test]
fn after_a_failed_claim_the_task_lets_other_survivors_try() {
    let mut scene = claimant(true);
    survivor(&mut scene, 4, |_| {});
    acts(&scene.round(), &Action::KillQdrant);
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let last = scene.rounds(COMPLETE * 3);
    assert_matches!(last.action, Action::AbandonClaim { number: 2, .. });
    scene.store().generations.get_mut(&2).unwrap().outcome = Some(abandoned());
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    scene.at(4, Probe::Unreachable);
    let decision = scene.round();
    assert!(
        decision
            .recovery_status
            .cannot_claim_reason
            .unwrap()
            .contains("previous claim failed")
    );
    let others = (LOSS_TIMEOUT + CLAIM_TIMEOUT).as_secs() / ROUND.as_secs();
    assert!(!claims_within(&mut scene, others - 4));
    assert!(claims_within(&mut scene, 8));
}

#[test]
fn a_survivor_with_a_hung_qdrant_reports_it_and_takes_part() {
    let mut scene = half_lost();
    scene.seen.qdrant_process = QdrantProcess::Running(unknown());
    let decision = scene.rounds(COMPLETE + 2);
    assert!(decision.quorum_lost);
    assert_eq!(decision.commit_index, Some(20), "the commit index on disk");
    // A task with a hung Qdrant reports no quorum loss while the reachable peers could still be a majority.
    let mut scene = half_lost();
    survivor(&mut scene, 4, |_| {});
    scene.seen.qdrant_process = QdrantProcess::Running(unknown());
    assert!(!scene.rounds(COMPLETE * 2).quorum_lost);
    // A healthy survivor does not wait for the hung one forever.
    let mut scene = half_lost();
    survivor(&mut scene, 2, |report| {
        report.is_serving = false;
        report.details.commit_index = Some(21);
        report.details.recovery.cannot_claim_reason =
            Some("the local Qdrant does not report its peers".to_owned());
    });
    assert!(claims_within(&mut scene, COMPLETE + 6));
}

#[test]
fn a_learner_with_collections_takes_part_but_does_not_count_as_a_voter() {
    // Three of six voters and a learner survive. If the learner counted, they would be a majority of seven.
    let mut scene = half_lost();
    scene.qdrant().peers = peers(1..=7);
    survivor(&mut scene, 7, |report| {
        report.state = NodeState::HoldsData;
        report.details.commit_index = Some(10);
        report.details.recovery.cannot_claim_reason =
            Some("this node is not a member of the generation".to_owned());
    });
    let claim = (0..COMPLETE + 6)
        .map(|_| scene.round())
        .find(claims_recovery)
        .unwrap();
    assert_matches!(claim.action, Action::ClaimQuorumRecovery { survivors, .. } if survivors.contains_key(&PeerId(7)));
    // The learner itself reports the quorum loss, stops its Qdrant for the recovery, and rejoins.
    let mut learner = held();
    learner.seen.disk.label.as_mut().unwrap().membership_stage = Stage::Joining;
    learner.qdrant().is_voter = false;
    let claim = learner.store().generations.remove(&2).unwrap();
    let decision = learner.rounds(COMPLETE + 2);
    assert!(decision.quorum_lost && decision.recovery_status.cannot_claim_reason.is_some());
    stops_for_claim(&mut learner, 2);
    learner.store().generations.insert(2, claim);
    acts(&learner.round(), &Action::StopForQuorumRecovery(hold()));
}

#[test]
fn a_survivor_that_cannot_read_the_store_stops_on_the_claimants_report() {
    let mut scene = held();
    stops_for_claim(&mut scene, 2);
    scene.forget_store();
    assert!(!matches!(
        scene.round().action,
        Action::StopForQuorumRecovery(_)
    ));
    let claims = RecoveryClaim {
        claimed_generation: id(2, "two"),
        previous_generation: id(1, "one"),
        survivors: survivors(),
    };
    survivor(&mut scene, 3, |report| {
        report.details.recovery.open_claim = Some(claims.clone())
    });
    acts(&scene.round(), &Action::StopForQuorumRecovery(hold()));
    // A claim is ignored if its predecessor is a different generation, or if it does not list this peer.
    let others = RecoveryClaim {
        survivors: [(PeerId(3), task(3))].into(),
        ..claims.clone()
    };
    for word in [
        others,
        RecoveryClaim {
            previous_generation: id(1, "uno"),
            ..claims
        },
    ] {
        survivor(&mut scene, 3, |report| {
            report.details.recovery.open_claim = Some(word.clone())
        });
        assert!(!matches!(
            scene.round().action,
            Action::StopForQuorumRecovery(_)
        ));
    }
}

#[test]
fn being_stopped_for_a_claim_survives_a_restart() {
    let mut scene = held();
    scene
        .seen
        .disk
        .label
        .as_mut()
        .unwrap()
        .stopped_for_recovery_claim = Some(hold());
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    scene.forget_store();
    // Without the store, DNS alone normally lets a restarted member start Qdrant, but not during a quorum recovery.
    let decision = scene.rounds(9);
    waits(
        &decision,
        "Qdrant stays stopped until that generation is formed or the claim is abandoned",
    );
    assert_eq!(decision.reported_state, NodeState::HoldsData);
}

#[test]
fn a_stopped_survivor_resumes_only_when_the_claim_can_never_be_formed() {
    let label = |scene: &Scene| {
        let mut label = scene.seen.disk.label.clone().unwrap();
        label.stopped_for_recovery_claim = Some(hold());
        label
    };
    let scene = held();
    assert!(
        may_restart_after_failed_claim(&label(&scene), &scene.seen.store).is_err(),
        "open"
    );
    assert!(may_restart_after_failed_claim(&label(&scene), &unknown()).is_err());
    let mut formed = held();
    let outcome = Some(ClaimOutcome::GenerationFormed(second()));
    formed.store().generations.get_mut(&2).unwrap().outcome = outcome;
    assert!(may_restart_after_failed_claim(&label(&formed), &formed.seen.store).is_err());
    let mut emptied = held();
    emptied.store().generations.clear();
    assert!(may_restart_after_failed_claim(&label(&emptied), &emptied.seen.store).is_err());
    let mut over = held();
    over.store().generations.get_mut(&2).unwrap().outcome = Some(abandoned());
    assert!(may_restart_after_failed_claim(&label(&over), &over.seen.store).is_ok());
    let mut taken = held();
    taken.store().generations.get_mut(&2).unwrap().claim.token = "uno".into();
    assert!(may_restart_after_failed_claim(&label(&taken), &taken.seen.store).is_ok());
}

/// A task whose claim failed after it had reset its Raft state.
fn failed() -> Scene {
    let mut scene = claimant(true);
    scene.store().generations.get_mut(&2).unwrap().outcome = Some(abandoned());
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    scene
}

#[test]
fn after_raft_is_reset_a_returning_majority_is_joined_empty_only_with_permission() {
    let mut scene = failed();
    scene.at(4, confirmed(4, formed(1, "one")));
    let decision = scene.rounds(3);
    waits(
        &decision,
        "waiting for the leader's permission to quarantine it",
    );
    assert_eq!(
        (decision.phase, decision.reported_state),
        (Phase::Fenced, NodeState::HoldsData)
    );
    assert!(decision.recovery_status.qdrant_cannot_run_reason.is_some());
    assert!(alarmed(&decision, |a| matches!(
        a,
        Alarm::QdrantCannotRunWithData(_)
    )));
    crate::membership::quarantine::permit(&mut scene, 4, 1);
    let leader = address(4);
    acts(
        &scene.round(),
        &Action::Quarantine(planner::decision::QuarantineReason::PermittedByController { leader }),
    );
}

#[test]
fn after_raft_is_reset_a_wiped_store_keeps_the_data_and_reports_what_is_missing() {
    let mut scene = failed();
    scene.store().generations.clear();
    scene.store().identity = None;
    for _ in 0..COMPLETE {
        let decision = scene.round();
        match &decision.action {
            // The task writes its claim again and then abandons it, so that this generation can never be formed.
            Action::RetryClaimWrite => {
                scene.identity("store", "vectors", None);
                let mut claim = crate::membership::scene::entry("two", Some(abandoned()));
                claim.claim.task = task(1);
                scene.store().generations.insert(2, claim);
            }
            Action::Wait => assert!(alarmed(&decision, |a| {
                a.to_string()
                    .contains("the store has no record of this generation")
            })),
            other => panic!("{other:?}"),
        }
        assert_eq!(decision.reported_state, NodeState::HoldsData);
    }
}

#[test]
fn a_label_that_does_not_list_its_own_peer_is_permanently_fenced() {
    let mut nobody = rejoiner([], false);
    nobody
        .seen
        .disk
        .label
        .as_mut()
        .unwrap()
        .quorum_loss_survivors
        .clear();
    let decision = nobody.rounds(5);
    acts(&decision, &Action::Wait);
    assert!(alarmed(
        &decision,
        |a| matches!(a, Alarm::DiskGenerationNotAncestor(what) if what.contains("does not list the peer ID on this disk as a survivor"))
    ));
    let mut mark = claimant(false);
    let label = mark.seen.disk.label.as_mut().unwrap();
    label.recovery_claim.as_mut().unwrap().survivors.clear();
    acts(&mark.round(), &Action::KillQdrant);
    mark.seen.qdrant_process = QdrantProcess::Stopped;
    let decision = mark.rounds(5);
    acts(&decision, &Action::Wait);
    assert!(alarmed(
        &decision,
        |a| matches!(a, Alarm::DiskGenerationNotAncestor(what) if what.contains("claim to generation 2 (two) does not list"))
    ));
}

#[test]
fn raft_is_not_reset_if_its_term_shows_that_the_peer_was_admitted() {
    let mut scene = rejoiner([1, 3], true);
    let label = scene.seen.disk.label.as_mut().unwrap();
    label
        .pending_rejoin
        .as_mut()
        .unwrap()
        .departed_voters
        .clear();
    let mark = label.pending_rejoin.clone().unwrap();
    assert_matches!(scene.round().action, Action::StartRejoin { .. });
    scene.seen.disk.term = id(2, "two").first_raft_term();
    assert!(has_rejoined(&scene.seen.disk, &id(2, "two"), &mark));
    acts(&scene.round(), &Action::StartMember);
    let proven = second().generation;
    assert!(may_rejoin(&second(), &scene.seen.disk, false, Some(&proven)).is_err());
    scene.seen.disk.term -= 1;
    assert!(may_rejoin(&second(), &scene.seen.disk, false, Some(&proven)).is_ok());
}
