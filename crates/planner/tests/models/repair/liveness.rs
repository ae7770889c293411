//! Tests the failure detector: when a peer is dead, and when it only appears to be.

use std::assert_matches;
use std::time::Duration;

use planner::cluster::liveness::{DeathEvidence, DeathUnconfirmedReason, Liveness};
use planner::ids::PeerId;
use planner::observed::Observed;
use planner::repair::liveness_tracker::{
    DnsListing, LivenessTracker, PeerObservation, ProbeResult,
};
use planner::repair::settings::ControllerSettings;

const PEER: PeerId = PeerId(7);
const ROUND: Duration = Duration::from_secs(5);

/// The observation of a dead task after its DNS record has been removed.
fn dead() -> PeerObservation {
    PeerObservation {
        qdrant_probe: ProbeResult::Unreachable,
        entrypoint_probe: ProbeResult::Unreachable,
        heartbeat_counter: Observed::Known(Some(3)),
        dns: Observed::Known(DnsListing::Absent { complete: true }),
        address_taken: Observed::Known(false),
        reachable_from: None,
    }
}

fn unknown<T>() -> Observed<T> {
    Observed::Unknown("no answer".to_owned())
}

/// The tracker and the peer's liveness after repeating the same observation for `rounds` intervals.
fn after(rounds: u32, seen: &PeerObservation) -> (LivenessTracker, Liveness) {
    let mut tracker = LivenessTracker::default();
    for _ in 0..=rounds {
        tracker.observe(
            &ControllerSettings::default(),
            Some(ROUND),
            &[(PEER, seen.clone())].into(),
        );
    }
    let liveness = tracker.liveness(PEER);
    (tracker, liveness)
}

fn unsure_reason(liveness: &Liveness) -> &DeathUnconfirmedReason {
    match liveness {
        Liveness::SuspectedDead { why, .. } => why,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_peer_is_dead_after_the_timeout_and_a_second_signal() {
    assert_eq!(
        unsure_reason(&after(3, &dead()).1),
        &DeathUnconfirmedReason::DeadTimeoutNotReached
    );
    let (_, liveness) = after(4, &dead());
    let witnesses = [DeathEvidence::HeartbeatStopped, DeathEvidence::NotInDns].into();
    let lasted = Duration::ZERO;
    assert_eq!(liveness, Liveness::Dead { witnesses, lasted });
    let (_, liveness) = after(10, &dead());
    assert_matches!(liveness, Liveness::Dead { lasted, .. } if lasted == ROUND * 6);
}

#[test]
fn any_one_second_signal_is_enough_and_one_is_required() {
    let none = PeerObservation {
        heartbeat_counter: unknown(),
        dns: unknown(),
        address_taken: unknown(),
        ..dead()
    };
    assert_eq!(
        unsure_reason(&after(100, &none).1),
        &DeathUnconfirmedReason::NoConfirmingSignal
    );
    for (seen, witness) in [
        (
            PeerObservation {
                heartbeat_counter: Observed::Known(Some(3)),
                ..none.clone()
            },
            DeathEvidence::HeartbeatStopped,
        ),
        (
            PeerObservation {
                dns: Observed::Known(DnsListing::Absent { complete: true }),
                ..none.clone()
            },
            DeathEvidence::NotInDns,
        ),
        (
            PeerObservation {
                address_taken: Observed::Known(true),
                ..none.clone()
            },
            DeathEvidence::AddressTakenByOtherTask,
        ),
    ] {
        let (_, liveness) = after(10, &seen);
        assert_matches!(&liveness, Liveness::Dead { witnesses, .. } if *witnesses == [witness].into());
    }
}

#[test]
fn inconclusive_signals_do_not_confirm_a_failure() {
    let only = |dns, heartbeat_counter| PeerObservation {
        dns: Observed::Known(dns),
        heartbeat_counter,
        ..dead()
    };
    // None of these proves that the peer is dead: a truncated DNS response, an address that is still in DNS, or a
    // missing heartbeat record.
    for seen in [
        only(DnsListing::Absent { complete: false }, unknown()),
        only(DnsListing::Listed, unknown()),
        only(DnsListing::Listed, Observed::Known(None)),
    ] {
        assert_eq!(
            unsure_reason(&after(100, &seen).1),
            &DeathUnconfirmedReason::NoConfirmingSignal,
            "{seen:?}"
        );
    }
}

#[test]
fn a_second_signal_counts_only_in_the_current_iteration() {
    let absent = PeerObservation {
        heartbeat_counter: unknown(),
        ..dead()
    };
    let (mut tracker, liveness) = after(10, &absent);
    assert_matches!(liveness, Liveness::Dead { .. });
    let silent = PeerObservation {
        dns: unknown(),
        ..absent.clone()
    };
    let mut see = |seen: &PeerObservation| {
        tracker.observe(
            &ControllerSettings::default(),
            Some(ROUND),
            &[(PEER, seen.clone())].into(),
        );
        tracker.liveness(PEER)
    };
    assert_eq!(
        unsure_reason(&see(&silent)),
        &DeathUnconfirmedReason::NoConfirmingSignal
    );
    // The timer since the peer was confirmed dead is reset, because it determines when a last replica is declared lost.
    assert_matches!(see(&absent), Liveness::Dead { lasted, .. } if lasted.is_zero());
}

#[test]
fn one_sign_of_life_outweighs_all_failure_signals() {
    let heard = PeerObservation {
        reachable_from: Some(PeerId(2)),
        ..dead()
    };
    assert_eq!(
        unsure_reason(&after(100, &heard).1),
        &DeathUnconfirmedReason::ReachableFromOtherMember(PeerId(2))
    );
    let hung = PeerObservation {
        entrypoint_probe: ProbeResult::Responds,
        ..dead()
    };
    assert_matches!(after(100, &hung).1, Liveness::Hung { .. });
    let unclear = PeerObservation {
        entrypoint_probe: ProbeResult::FailedLocally("401".to_owned()),
        ..dead()
    };
    let why = DeathUnconfirmedReason::ProbeFailedLocally("401".to_owned());
    assert_eq!(unsure_reason(&after(100, &unclear).1), &why);

    let mut tracker = LivenessTracker::default();
    for heartbeat in 0..100 {
        let seen = PeerObservation {
            heartbeat_counter: Observed::Known(Some(heartbeat)),
            ..dead()
        };
        tracker.observe(
            &ControllerSettings::default(),
            Some(ROUND),
            &[(PEER, seen)].into(),
        );
    }
    assert_eq!(
        unsure_reason(&tracker.liveness(PEER)),
        &DeathUnconfirmedReason::HeartbeatAdvances
    );
}

#[test]
fn timers_restart_after_this_task_was_suspended() {
    let (mut tracker, liveness) = after(100, &dead());
    assert_matches!(liveness, Liveness::Dead { .. });
    tracker.observe(
        &ControllerSettings::default(),
        None,
        &[(PEER, dead())].into(),
    );
    assert_eq!(
        unsure_reason(&tracker.liveness(PEER)),
        &DeathUnconfirmedReason::DeadTimeoutNotReached
    );
}

#[test]
fn one_response_resets_the_timeout() {
    let (mut tracker, _) = after(100, &dead());
    let alive = PeerObservation {
        qdrant_probe: ProbeResult::Responds,
        ..dead()
    };
    let mut see = |seen: PeerObservation| {
        tracker.observe(
            &ControllerSettings::default(),
            Some(ROUND),
            &[(PEER, seen)].into(),
        );
        tracker.liveness(PEER)
    };
    assert_eq!(see(alive), Liveness::Alive);
    assert_eq!(
        unsure_reason(&see(dead())),
        &DeathUnconfirmedReason::DeadTimeoutNotReached
    );
}

#[test]
fn a_new_peer_is_unsure_until_the_full_timeout_expires() {
    assert_eq!(
        unsure_reason(&LivenessTracker::default().liveness(PEER)),
        &DeathUnconfirmedReason::DeadTimeoutNotReached
    );
    // A newly seen peer gets the full timeout, so that a process that has just started removes no peer.
    assert_eq!(
        unsure_reason(&after(0, &dead()).1),
        &DeathUnconfirmedReason::DeadTimeoutNotReached
    );
}

#[test]
fn the_next_iteration_is_due_when_the_dead_timeout_expires() {
    let settings = ControllerSettings::default();
    let alive = PeerObservation {
        qdrant_probe: ProbeResult::Responds,
        ..dead()
    };
    assert_eq!(
        after(3, &alive).0.time_to_next_dead_timeout(&settings),
        None
    );
    assert_eq!(
        after(3, &dead()).0.time_to_next_dead_timeout(&settings),
        Some(ROUND),
        "one more iteration"
    );
    assert_eq!(
        after(4, &dead()).0.time_to_next_dead_timeout(&settings),
        None,
        "it is judged"
    );
    let heard = PeerObservation {
        reachable_from: Some(PeerId(1)),
        ..dead()
    };
    assert_eq!(
        after(9, &heard).0.time_to_next_dead_timeout(&settings),
        None,
        "waiting longer changes nothing"
    );
}

/// An unrelated host responds at the address of a dead peer.
fn taken_over() -> PeerObservation {
    let other_host = ProbeResult::UnusableResponse("it refuses our API key".to_owned());
    PeerObservation {
        qdrant_probe: other_host.clone(),
        entrypoint_probe: other_host,
        address_taken: unknown(),
        ..dead()
    }
}

#[test]
fn another_host_at_a_dead_peers_address_does_not_keep_it_alive_forever() {
    let rounds = |time: Duration| u32::try_from(time.as_secs() / ROUND.as_secs()).unwrap();
    let long = rounds(ControllerSettings::default().lost_replica_timeout);
    let seen = taken_over();
    assert_matches!(
        unsure_reason(&after(long - 1, &seen).1),
        DeathUnconfirmedReason::UnusableResponse(_)
    );
    let (_, liveness) = after(long, &seen);
    let witnesses = [DeathEvidence::HeartbeatStopped, DeathEvidence::NotInDns].into();
    let lasted = Duration::ZERO;
    assert_eq!(liveness, Liveness::Dead { witnesses, lasted });
    // If the host were the peer itself with another API key, it would still be in DNS, write heartbeats, or be
    // reachable by another member.
    for itself in [
        PeerObservation {
            dns: Observed::Known(DnsListing::Listed),
            ..seen.clone()
        },
        PeerObservation {
            dns: unknown(),
            ..seen.clone()
        },
        PeerObservation {
            heartbeat_counter: unknown(),
            ..seen.clone()
        },
        PeerObservation {
            heartbeat_counter: Observed::Known(None),
            ..seen.clone()
        },
    ] {
        let (_, liveness) = after(long * 3, &itself);
        assert!(
            matches!(
                unsure_reason(&liveness),
                DeathUnconfirmedReason::UnusableResponse(_)
            ),
            "{itself:?}"
        );
    }
    let heard = PeerObservation {
        reachable_from: Some(PeerId(2)),
        ..seen
    };
    assert_eq!(
        unsure_reason(&after(long * 3, &heard).1),
        &DeathUnconfirmedReason::ReachableFromOtherMember(PeerId(2))
    );
}

#[test]
fn a_response_from_the_peer_resets_the_unexpected_response_timer() {
    let settings = ControllerSettings::default();
    let long = settings.lost_replica_timeout;
    let mut tracker = LivenessTracker::default();
    let mut see = |seen: PeerObservation, step: Duration| {
        tracker.observe(&settings, Some(step), &[(PEER, seen)].into());
        tracker.liveness(PEER)
    };
    for _ in 0..3 {
        see(taken_over(), Duration::ZERO);
    }
    assert!(see(taken_over(), long).is_dead());
    let alive = PeerObservation {
        qdrant_probe: ProbeResult::Responds,
        ..dead()
    };
    see(alive, ROUND);
    assert_matches!(
        unsure_reason(&see(taken_over(), ROUND)),
        DeathUnconfirmedReason::UnusableResponse(_)
    );
    // A probe that fails because of a local error also restarts the wait before the peer is declared dead.
    let failed = PeerObservation {
        entrypoint_probe: ProbeResult::FailedLocally("no free port".to_owned()),
        ..dead()
    };
    see(failed, long);
    assert_matches!(
        unsure_reason(&see(taken_over(), ROUND)),
        DeathUnconfirmedReason::UnusableResponse(_)
    );
}
