//! Tests rules R3 and R4: which task may bootstrap a cluster, and the lifecycle of a claim.

use std::assert_matches;
use std::time::Duration;

use planner::decision::{Action, Alarm, DiscardReason, Phase, Reason};
use planner::observation::{Disk, Dns, Probe, QdrantProcess};
use planner::records::{ClaimMode, ClaimOutcome, NodeState, Stage};

use crate::membership::scene::{
    CLAIM_TIMEOUT, LOSS_TIMEOUT, ROUND, SETTLE, Scene, abandoned, acts, address, alarmed, claims,
    confirmed, entry, formed, id, probe, qdrant, record, report, running, task, unknown, waits,
};

const FIRST: Action = Action::ClaimBootstrap {
    number: 1,
    previous: None,
    mode: ClaimMode::Bootstrap,
};

#[test]
fn bootstraps_on_the_third_complete_dns_response_that_lists_this_task() {
    let mut scene = Scene::empty();
    waits(&scene.round(), "1 of 3 DNS responses");
    waits(&scene.round(), "2 of 3 DNS responses");
    acts(&scene.round(), &FIRST);
}

#[test]
fn a_possibly_truncated_dns_response_must_settle() {
    let mut scene = Scene::empty();
    for n in 2..=8 {
        scene.neighbour(n);
    }
    scene.listed(2..=8);
    waits(
        &scene.rounds(6),
        "no complete DNS response lists this node's address",
    );
    acts(&scene.wait(SETTLE), &FIRST);
    let mut seven = Scene::empty();
    for n in 2..=7 {
        seven.neighbour(n);
    }
    seven.listed(2..=7);
    acts(&seven.rounds(3), &FIRST);
}

/// A resolver caches each sample, so an address can be absent for longer than the settle time.
#[test]
fn samples_of_a_large_service_settle() {
    let mut scene = Scene::empty();
    for n in 2..=25 {
        scene.neighbour(n);
    }
    let mut sample = |first| {
        scene.listed(first..first + 8);
        scene.rounds(4)
    };
    for first in [2, 10, 18] {
        waits(&sample(first), "no complete DNS response");
    }
    acts(&sample(2), &FIRST);
}

#[test]
fn a_dns_name_that_does_not_exist_yet_must_settle() {
    let mut scene = Scene::empty();
    scene.seen.dns = Dns::Resolved([].into());
    let rounds = SETTLE.as_secs() / 5;
    waits(&scene.rounds(rounds), "no complete DNS response");
    acts(&scene.round(), &FIRST);
}

#[test]
fn the_time_before_the_first_dns_response_does_not_count() {
    let mut scene = Scene::empty();
    scene.dns_fails();
    scene.round();
    scene.seen.dns = Dns::Resolved([].into());
    scene.after(SETTLE);
    scene.after(Duration::from_secs(1));
    waits(
        &scene.after(Duration::from_secs(1)),
        "no complete DNS response",
    );
}

#[test]
fn a_new_address_restarts_the_dns_settle_time() {
    let mut scene = Scene::empty();
    scene.seen.dns = Dns::Resolved([].into());
    scene.rounds(6);
    scene.neighbour(2);
    scene.seen.dns = Dns::Resolved([address(2)].into());
    waits(&scene.rounds(6), "no complete DNS response");
    acts(&scene.round(), &FIRST);
}

#[test]
fn a_failed_lookup_is_never_treated_as_an_empty_response() {
    let mut scene = Scene::empty();
    scene.dns_fails();
    waits(&scene.wait(LOSS_TIMEOUT * 3), "SERVFAIL");
}

#[test]
fn a_failed_lookup_resets_the_response_count() {
    let mut scene = Scene::empty();
    scene.rounds(2);
    let dns = scene.seen.dns.clone();
    scene.dns_fails();
    waits(&scene.round(), "SERVFAIL");
    scene.seen.dns = dns;
    waits(&scene.rounds(2), "2 of 3 DNS responses");
    acts(&scene.round(), &FIRST);
}

#[test]
fn a_single_node_without_dns_bootstraps_immediately() {
    let mut scene = Scene::empty();
    scene.seen.dns = Dns::NotConfigured;
    acts(&scene.round(), &FIRST);
}

#[test]
fn every_task_in_dns_must_report_empty_and_have_a_heartbeat_in_the_store() {
    let mut scene = Scene::empty();
    scene.neighbour(2);
    acts(&scene.rounds(3), &FIRST);
    let quarantined = {
        let mut report = report(2, NodeState::Empty, None);
        report.has_quarantined_data = true;
        probe(report, None)
    };
    let foreign = {
        let mut report = report(2, NodeState::Empty, None);
        report.service = "other".to_owned();
        probe(report, None)
    };
    for (what, there) in [
        ("listed in DNS but unreachable", Probe::Unreachable),
        (
            "is joining",
            probe(report(2, NodeState::Joining, Some(id(1, "x"))), None),
        ),
        (
            "is a member",
            probe(report(2, NodeState::Member, Some(id(1, "x"))), None),
        ),
        (
            "holding data that it does not serve",
            probe(report(2, NodeState::HoldsData, None), None),
        ),
        ("may hold data", quarantined),
        ("other", foreign),
    ] {
        let mut scene = scene.clone();
        scene.at(2, there);
        waits(&scene.wait(LOSS_TIMEOUT * 2), what);
    }
    let mut unseen = scene.clone();
    unseen.store().heartbeat_records.clear();
    waits(
        &unseen.wait(LOSS_TIMEOUT * 2),
        "has no heartbeat in the store",
    );
    let mut unasked = scene.clone();
    unasked.seen.probes.clear();
    waits(
        &unasked.wait(LOSS_TIMEOUT * 2),
        "listed in DNS but unreachable",
    );
    let mut blind = scene.clone();
    blind.store().own_heartbeat_seen = false;
    waits(
        &blind.wait(LOSS_TIMEOUT * 2),
        "this node's latest heartbeat",
    );
}

#[test]
fn two_claimants_yield_to_each_other_because_the_store_decides() {
    let mut scene = Scene::empty();
    scene.neighbour(2);
    scene.at(2, probe(report(2, NodeState::Claiming, None), None));
    acts(&scene.rounds(3), &FIRST);
}

#[test]
fn members_of_a_cluster_in_a_store_that_lost_its_records_are_waited_for() {
    let mut scene = Scene::empty();
    let member = record(2, NodeState::Member, Some(id(1, "x")));
    scene.store().heartbeat_records.insert(task(2), member);
    waits(
        &scene.wait(LOSS_TIMEOUT - CLAIM_TIMEOUT),
        "lists cluster members",
    );
    scene
        .store()
        .heartbeat_records
        .get_mut(&task(2))
        .unwrap()
        .counter = 2;
    waits(
        &scene.wait(LOSS_TIMEOUT - CLAIM_TIMEOUT),
        "lists cluster members",
    );
    acts(&scene.wait(LOSS_TIMEOUT), &FIRST);
}

#[test]
fn a_claim_that_cannot_be_formed_is_abandoned_and_other_tasks_go_first() {
    let mut scene = Scene::claimant();
    scene.dns_fails();
    scene.seen.qdrant_process = QdrantProcess::Backoff("it ended".to_owned());
    let decision = scene.wait(LOSS_TIMEOUT);
    waits(&decision, "waiting for DNS to settle");
    assert!(decision.renew_claim_lease);
    let decision = scene.wait(LOSS_TIMEOUT + ROUND);
    assert!(
        matches!(decision.action, Action::AbandonClaim { number: 1, .. }),
        "{}",
        decision.reason
    );
    assert!(alarmed(&decision, |a| matches!(
        a,
        Alarm::BootstrapFails(_)
    )));
    // The claim is abandoned, the disk is empty again, and DNS has recovered.
    scene.seen.disk = Disk::EMPTY;
    scene.seen.qdrant_process = QdrantProcess::Stopped;
    let there = entry("one", Some(abandoned()));
    scene.store().generations.insert(1, there);
    scene.listed([]);
    let decision = scene.rounds(5);
    waits(&decision, "letting other nodes try first");
    assert!(alarmed(&decision, |a| matches!(
        a,
        Alarm::BootstrapFails(_)
    )));
    assert!(claims(&scene.wait(CLAIM_TIMEOUT)));
}

#[test]
fn an_inconclusive_probe_during_a_claim_raises_an_alarm_on_all_tasks() {
    let stranger = || Probe::Inconclusive("it refuses our API key".to_owned());
    let is = |a: &Alarm| matches!(a, Alarm::NodeReportUnreadable(_));
    let mut other = Scene::empty();
    other.store().generations.insert(1, entry("one", None));
    for mut scene in [Scene::claimant(), other] {
        scene.at(2, stranger());
        assert!(!alarmed(&scene.rounds(4), is));
        assert!(alarmed(&scene.wait(CLAIM_TIMEOUT), is));
    }
}

#[test]
fn a_long_wait_always_raises_an_alarm() {
    let mut scene = Scene::empty();
    scene.dns_fails();
    assert!(scene.wait(LOSS_TIMEOUT * 3 - ROUND * 2).alarms.is_empty());
    let decision = scene.rounds(3);
    assert!(alarmed(&decision, |a| matches!(
        a,
        Alarm::NotAMember { .. }
    )));
    scene.listed([]);
    assert!(
        claims(&scene.rounds(3)),
        "the alarm does not block the claim"
    );
}

#[test]
fn abandoned_claims_do_not_change_what_is_allowed() {
    let mut scene = Scene::empty();
    scene.identity("store", "vectors", None);
    scene
        .store()
        .generations
        .insert(1, entry("a", Some(abandoned())));
    scene
        .store()
        .generations
        .insert(2, entry("b", Some(abandoned())));
    let next = Action::ClaimBootstrap {
        number: 3,
        previous: None,
        mode: ClaimMode::Bootstrap,
    };
    acts(&scene.rounds(3), &next);
}

#[test]
fn unlabelled_data_blocks_the_task_and_is_left_untouched() {
    for (joined, collections) in [(true, false), (false, true), (true, true)] {
        let mut scene = Scene::empty();
        scene.seen.disk.has_joined_raft = joined;
        scene.seen.disk.has_collections = collections;
        scene.at(2, confirmed(2, formed(1, "one")));
        let decision = scene.wait(LOSS_TIMEOUT * 2);
        acts(&decision, &Action::Wait);
        assert_eq!(decision.phase, Phase::NeedsOperator);
        assert_eq!(decision.reported_state, NodeState::HoldsData);
        assert!(decision.ready.is_err());
        assert_eq!(decision.alarms, [Alarm::DataWithoutLabel]);
    }
}

#[test]
fn a_claim_is_started_then_led_then_formed_then_settled() {
    let mut scene = Scene::claimant();
    let decision = scene.rounds(3);
    acts(&decision, &Action::StartBootstrap);
    assert!(decision.renew_claim_lease && decision.ready.is_err());
    scene.seen.qdrant_process = QdrantProcess::Running(unknown());
    waits(&scene.round(), "starting");
    scene.seen.qdrant_process = running(qdrant(None));
    waits(&scene.round(), "starting");
    scene.qdrant().is_leader = true;
    acts(&scene.round(), &Action::RecordGenerationFormed);
    let outcome = ClaimOutcome::GenerationFormed(formed(1, "one"));
    scene.store().generations.get_mut(&1).unwrap().outcome = Some(outcome);
    acts(&scene.round(), &Action::RecordMembership(formed(1, "one")));
}

/// A claimant whose Qdrant is the leader and that would form its generation in the next iteration.
fn about_to_form() -> Scene {
    let mut scene = Scene::claimant();
    scene.seen.qdrant_process = running(qdrant(None));
    scene.qdrant().is_leader = true;
    acts(&scene.clone().rounds(3), &Action::RecordGenerationFormed);
    scene.rounds(2);
    scene
}

#[test]
fn the_bootstrap_preconditions_are_rechecked_before_forming() {
    let silent = |s: &mut Scene| {
        s.listed([2]);
        s.at(2, Probe::Unreachable);
    };
    let unreadable = |s: &mut Scene| s.at(2, Probe::Inconclusive("401".to_owned()));
    let heartbeat = |s: &mut Scene| s.store().own_heartbeat_seen = false;
    let foreign = |s: &mut Scene| s.identity("x", "other", None);
    let changes: [(&str, &dyn Fn(&mut Scene)); 6] = [
        ("DNS fails", &Scene::dns_fails),
        ("an unreachable address", &silent),
        ("an inconclusive probe", &unreadable),
        ("own heartbeat not read", &heartbeat),
        ("the store is another's", &foreign),
        ("the store is unknown", &Scene::forget_store),
    ];
    for (what, change) in changes {
        let mut scene = about_to_form();
        change(&mut scene);
        let decision = scene.round();
        assert_eq!(decision.action, Action::Wait, "{what}");
        assert_eq!(decision.reported_state, NodeState::Claiming, "{what}");
        assert_eq!(scene.wait(LOSS_TIMEOUT).action, Action::Wait, "{what}");
    }
}

#[test]
fn a_claimant_abandons_its_claim_when_a_live_member_appears() {
    let mut scene = about_to_form();
    scene.at(2, confirmed(2, formed(1, "theirs")));
    let decision = scene.round();
    assert_matches!(decision.action, Action::AbandonClaim { number: 1, .. });
    assert_matches!(decision.reason, Reason::ClaimNoLongerAllowed(_));
}

#[test]
fn a_claim_missing_from_the_store_is_repeated_even_if_no_longer_allowed() {
    let mut scene = about_to_form();
    scene.store().generations.clear();
    let decision = scene.round();
    acts(&decision, &Action::RetryClaimWrite);
    assert_eq!(decision.reason, Reason::ClaimNotInStore);
    assert!(!decision.renew_claim_lease);
    scene.at(2, confirmed(2, formed(1, "theirs")));
    let decision = scene.round();
    acts(&decision, &Action::RetryClaimWrite);
    assert_matches!(decision.reason, Reason::ClaimNoLongerAllowed(_));
}

#[test]
fn an_abandoned_claim_kills_qdrant_before_wiping_the_disk() {
    let generation = id(1, "one");
    let ours = (
        entry("one", Some(abandoned())),
        DiscardReason::ClaimAbandoned {
            generation: generation.clone(),
        },
    );
    let theirs = (
        entry("theirs", None),
        DiscardReason::LostClaimRace { generation },
    );
    for (there, ground) in [ours, theirs] {
        let mut scene = about_to_form();
        scene.store().generations.insert(1, there);
        acts(&scene.round(), &Action::KillQdrant);
        scene.seen.qdrant_process = QdrantProcess::Running(unknown());
        acts(&scene.round(), &Action::KillQdrant);
        let mut hidden = scene.clone();
        hidden.seen.qdrant_process = QdrantProcess::Stopped;
        hidden.forget_store();
        waits(&hidden.round(), "store cannot be read");
        for rest in [
            QdrantProcess::Stopped,
            QdrantProcess::Backoff("back-off".to_owned()),
        ] {
            scene.seen.qdrant_process = rest;
            acts(&scene.round(), &Action::DeleteLocalData(ground.clone()));
        }
    }
}

#[test]
fn without_the_store_a_claimant_neither_starts_nor_forms() {
    let mut scene = Scene::claimant();
    scene.forget_store();
    waits(&scene.wait(LOSS_TIMEOUT), "store cannot be read");
    let mut scene = about_to_form();
    scene.forget_store();
    let decision = scene.round();
    waits(&decision, "store cannot be read");
    assert!(!decision.renew_claim_lease);
}

#[test]
fn qdrant_is_not_restarted_during_its_backoff() {
    let resting = QdrantProcess::Backoff("back-off".to_owned());
    let mut joiner = Scene::member().disk(Stage::Joining, &formed(1, "one"));
    joiner.seen.qdrant_process = resting.clone();
    let mut fresh = joiner.clone();
    fresh.seen.disk.has_joined_raft = false;
    fresh.at(2, confirmed(2, formed(1, "one")));
    for mut scene in [Scene::claimant(), Scene::member(), joiner, fresh] {
        scene.seen.qdrant_process = resting.clone();
        waits(&scene.rounds(3), "back-off");
        scene.seen.qdrant_process = QdrantProcess::Stopped;
        assert_ne!(scene.round().action, Action::Wait);
    }
}

#[test]
fn a_lease_expires_only_after_an_uninterrupted_timeout_on_the_local_clock() {
    let mut scene = Scene::claimant();
    scene.seen.disk = planner::observation::Disk::EMPTY;
    let almost = CLAIM_TIMEOUT.as_secs() / 5;
    let resets: [(&str, fn(&mut Scene)); 3] = [
        ("the lease is renewed", |s| {
            s.store().generations.get_mut(&1).unwrap().lease_heartbeat = Some(2);
            s.round();
        }),
        ("the store is unreadable for one iteration", |s| {
            let store = s.seen.store.clone();
            s.forget_store();
            s.round();
            s.seen.store = store;
            s.round();
        }),
        ("we were paused", |s| {
            s.after(CLAIM_TIMEOUT * 2);
        }),
    ];
    for (what, reset) in resets {
        let mut scene = scene.clone();
        waits(&scene.rounds(almost), "is bringing up generation 1");
        reset(&mut scene);
        let decision = scene.rounds(almost - 1);
        assert_eq!(decision.action, Action::Wait, "{what}");
        let decision = scene.round();
        assert!(
            matches!(decision.action, Action::AbandonClaim { number: 1, .. }),
            "{what}"
        );
    }
    waits(&scene.rounds(almost), "is bringing up generation 1");
    assert_matches!(scene.round().reason, Reason::ClaimLeaseExpired(_, 1));
}

#[test]
fn a_foreign_store_is_not_used() {
    for adopt in [false, true] {
        let mut scene = Scene::empty();
        scene.settings.take_over_foreign_store = adopt;
        scene.identity("store", "other", None);
        let decision = scene.wait(LOSS_TIMEOUT * 2);
        acts(&decision, &Action::Wait);
        assert_eq!(decision.phase, Phase::NeedsOperator);
        assert!(alarmed(&decision, |a| matches!(
            a,
            Alarm::StoreOfOtherCluster(_)
        )));
    }
}

#[test]
fn a_store_of_another_stack_is_taken_over_only_when_configured() {
    for (its, adopt, allowed) in [
        (Some("blue"), false, false),
        (Some("blue"), true, true),
        (Some("green"), false, true),
        (None, false, true),
    ] {
        let mut scene = Scene::empty();
        scene.settings.stack = Some("green".to_owned());
        scene.settings.take_over_foreign_store = adopt;
        scene.identity("store", "vectors", its);
        let decision = scene.rounds(3);
        assert_eq!(claims(&decision), allowed, "{its:?} {adopt}");
        assert_eq!(decision.phase == Phase::NeedsOperator, !allowed);
    }
}
