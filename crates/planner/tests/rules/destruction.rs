//! Tests every precondition of a destructive action, both when it allows and when it refuses.

#![allow(
    clippy::type_complexity,
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "tests use tables of named changes, and their helpers may panic"
)]

use planner::decision::{DiscardReason, QuarantineReason};
use planner::destruction::{
    may_clear_recovery_claim, may_delete_local_data, may_drop_own_replica, may_quarantine,
    may_reinit_as_sole_voter, may_rejoin,
};
use planner::ids::{GenerationId, PeerId};
use planner::observation::{Disk, Generation, Store};
use planner::observed::Observed;
use planner::records::{
    Claim, ClaimMode, ClaimOutcome, ClusterIdentity, DataLabel, FORMAT, OwnRecoveryClaim,
    RejoinAfterQuorumRecovery, Stage, StoreIdentity,
};

fn id(number: u64, token: &str) -> GenerationId {
    GenerationId {
        number,
        claim_token: token.into(),
    }
}

fn disk(membership_stage: Stage, has_collections: bool) -> Disk {
    let label = DataLabel {
        bootstrapper: Some(PeerId(1)),
        membership_stage,
        ..DataLabel::bootstrapping("s".into(), id(1, "ours"), None, false)
    };
    Disk {
        label: Some(label),
        has_joined_raft: true,
        has_collections,
        has_quarantined_data: false,
        peer_id: Some(PeerId(1)),
        ..Disk::EMPTY
    }
}

fn store(token: &str, outcome: Option<ClaimOutcome>) -> Observed<Store> {
    let claim = Claim {
        format: FORMAT,
        token: token.into(),
        mode: ClaimMode::Bootstrap,
        task: "t".into(),
        claimant_peer_uri: "http://10.0.0.1:6335".to_owned(),
        previous_generation: None,
        deployment_stack: None,
        survivors: Default::default(),
        unreachable_peers: Default::default(),
        outdated_survivors: Default::default(),
    };
    let generations = [(
        1,
        Generation {
            claim,
            lease_heartbeat: None,
            outcome,
        },
    )]
    .into();
    Observed::Known(Store {
        generations,
        ..Store::default()
    })
}

fn abandoned() -> Option<ClaimOutcome> {
    Some(ClaimOutcome::Abandoned {
        format: FORMAT,
        by: "x".into(),
        why: "slow".to_owned(),
    })
}

fn formed() -> Option<ClaimOutcome> {
    Some(ClaimOutcome::GenerationFormed(ClusterIdentity {
        format: FORMAT,
        service: "vectors".to_owned(),
        store_id: "s".into(),
        generation: id(1, "ours"),
        previous_generation: None,
        bootstrapper: PeerId(1),
        reached_initial_size: false,
        quorum_loss_survivors: Default::default(),
        outdated_survivors: Default::default(),
        has_unfinished_restore: false,
    }))
}

fn claim_abandoned() -> DiscardReason {
    DiscardReason::ClaimAbandoned {
        generation: id(1, "ours"),
    }
}

fn claim_lost() -> DiscardReason {
    DiscardReason::LostClaimRace {
        generation: id(1, "ours"),
    }
}

/// The disk of a peer that has claimed generation 2 for a quorum recovery, and a store that records the claim.
fn claimant() -> (Disk, Observed<Store>) {
    let mut disk = disk(Stage::Member, true);
    let label = disk.label.as_mut().unwrap();
    label.recovery_claim = Some(OwnRecoveryClaim {
        claimed_generation: id(2, "two"),
        previous_generation: id(1, "ours"),
        survivors: [(PeerId(1), "t".into())].into(),
        unreachable_peers: [PeerId(2)].into(),
        outdated_survivors: Default::default(),
        commit_index_before_reset: 9,
        raft_was_reset: false,
    });
    let Observed::Known(mut there) = store("ours", formed()) else {
        panic!("the store is readable")
    };
    let mut open = there.generations[&1].clone();
    open.claim.token = "two".into();
    open.outcome = None;
    there.generations.insert(2, open);
    there.identity = Some(StoreIdentity {
        format: FORMAT,
        store_id: "s".into(),
        service: "vectors".to_owned(),
        deployment_stack: None,
    });
    (disk, Observed::Known(there))
}

fn change(store: &mut Observed<Store>) -> &mut Store {
    match store {
        Observed::Known(store) => store,
        Observed::Unknown(why) => panic!("{why}"),
    }
}

#[test]
fn raft_is_reset_only_for_our_own_open_claim_on_the_highest_generation() {
    let (disk, store) = claimant();
    assert_eq!(may_reinit_as_sole_voter(&disk, false, &store), Ok(()));
    assert!(
        may_reinit_as_sole_voter(&disk, true, &store).is_err(),
        "Qdrant is running"
    );
    let of_disk: [(&str, &dyn Fn(&mut Disk)); 6] = [
        ("no data label", &|d| d.label = None),
        ("no claim", &|d| {
            d.label.as_mut().unwrap().recovery_claim = None
        }),
        ("not a member", &|d| {
            d.label.as_mut().unwrap().membership_stage = Stage::Joining
        }),
        ("no data", &|d| d.has_collections = false),
        ("another peer", &|d| d.peer_id = Some(PeerId(7))),
        ("another claim", &|d| {
            let label = d.label.as_mut().unwrap();
            label
                .recovery_claim
                .as_mut()
                .unwrap()
                .claimed_generation
                .claim_token = "zwei".into();
        }),
    ];
    for (what, spoil) in of_disk {
        let mut disk = disk.clone();
        spoil(&mut disk);
        assert!(
            may_reinit_as_sole_voter(&disk, false, &store).is_err(),
            "{what}"
        );
    }
    let of_store: [(&str, &dyn Fn(&mut Observed<Store>)); 6] = [
        ("unknown", &|s| {
            *s = Observed::Unknown("it hangs".to_owned())
        }),
        ("empty", &|s| *change(s) = Store::default()),
        ("abandoned", &|s| {
            change(s).generations.get_mut(&2).unwrap().outcome = abandoned();
        }),
        ("overtaken", &|s| {
            let open = change(s).generations[&2].clone();
            change(s).generations.insert(3, open);
        }),
        ("our generation is not formed", &|s| {
            change(s).generations.get_mut(&1).unwrap().outcome = abandoned();
        }),
        ("another store", &|s| {
            change(s).identity.as_mut().unwrap().store_id = "x".into();
        }),
    ];
    for (what, spoil) in of_store {
        let mut store = store.clone();
        spoil(&mut store);
        assert!(
            may_reinit_as_sole_voter(&disk, false, &store).is_err(),
            "{what}"
        );
    }
}

#[test]
fn a_peer_resumes_its_old_generation_only_if_its_claim_failed_before_raft_was_reset() {
    let (mut disk, mut store) = claimant();
    assert!(
        may_clear_recovery_claim(&disk, &store).is_err(),
        "the claim is open"
    );
    assert!(may_clear_recovery_claim(&disk, &Observed::Unknown("it hangs".to_owned())).is_err());
    let mut gone = store.clone();
    change(&mut gone).generations.remove(&2);
    assert!(
        may_clear_recovery_claim(&disk, &gone).is_err(),
        "the claim may still arrive late"
    );
    let mut lost = store.clone();
    change(&mut lost)
        .generations
        .get_mut(&2)
        .unwrap()
        .claim
        .token = "zwei".into();
    assert_eq!(may_clear_recovery_claim(&disk, &lost), Ok(()));
    change(&mut store).generations.get_mut(&2).unwrap().outcome = abandoned();
    assert_eq!(may_clear_recovery_claim(&disk, &store), Ok(()));
    let label = disk.label.as_mut().unwrap();
    label.recovery_claim.as_mut().unwrap().raft_was_reset = true;
    assert!(
        may_clear_recovery_claim(&disk, &store).is_err(),
        "Raft was reset"
    );
    assert!(may_clear_recovery_claim(&self::disk(Stage::Member, true), &store).is_err());
}

#[test]
fn a_survivor_rejoins_only_the_highest_generation_and_only_if_listed_in_it() {
    let second = ClusterIdentity {
        format: FORMAT,
        service: "vectors".to_owned(),
        store_id: "s".into(),
        generation: id(2, "two"),
        previous_generation: Some(id(1, "ours")),
        bootstrapper: PeerId(3),
        reached_initial_size: false,
        quorum_loss_survivors: [PeerId(1), PeerId(3)].into(),
        outdated_survivors: Default::default(),
        has_unfinished_restore: false,
    };
    let proven = id(2, "two");
    let member = disk(Stage::Member, true);
    assert_eq!(may_rejoin(&second, &member, false, Some(&proven)), Ok(()));
    let mut again = member.clone();
    let mut label = DataLabel::for_generation(&second, Stage::Joining);
    assert!(
        may_rejoin(
            &second,
            &Disk {
                label: Some(label.clone()),
                ..again.clone()
            },
            false,
            Some(&proven)
        )
        .is_err()
    );
    label.pending_rejoin = Some(RejoinAfterQuorumRecovery {
        departed_voters: [PeerId(2)].into(),
        old_generation_commit_index: None,
    });
    again.label = Some(label);
    assert_eq!(may_rejoin(&second, &again, false, Some(&proven)), Ok(()));
    assert!(
        may_rejoin(&second, &member, true, Some(&proven)).is_err(),
        "Qdrant is running"
    );
    for proven in [None, Some(id(1, "ours")), Some(id(3, "three"))] {
        assert!(may_rejoin(&second, &member, false, proven.as_ref()).is_err());
    }
    let others = ClusterIdentity {
        quorum_loss_survivors: [PeerId(3)].into(),
        ..second.clone()
    };
    assert!(may_rejoin(&others, &member, false, Some(&proven)).is_err());
    let elsewhere = ClusterIdentity {
        store_id: "x".into(),
        ..second.clone()
    };
    assert!(may_rejoin(&elsewhere, &member, false, Some(&proven)).is_err());
    let founding = disk(Stage::Founding, true);
    assert!(may_rejoin(&second, &founding, false, Some(&proven)).is_err());
    let settled = Disk {
        label: Some(DataLabel::for_generation(&second, Stage::Member)),
        ..member
    };
    assert!(may_rejoin(&second, &settled, false, Some(&proven)).is_err());
}

#[test]
fn a_replica_is_dropped_after_a_rejoin_only_if_a_settled_member_has_one() {
    let settled = [PeerId(1)].into();
    assert_eq!(
        may_drop_own_replica(&[PeerId(1), PeerId(2)].into(), &settled),
        Ok(())
    );
    assert!(may_drop_own_replica(&[PeerId(2)].into(), &settled).is_err());
    assert!(may_drop_own_replica(&[].into(), &settled).is_err());
    assert!(may_drop_own_replica(&[PeerId(1)].into(), &[].into()).is_err());
}

#[test]
fn a_claimants_disk_is_wiped_only_if_its_own_claim_was_abandoned() {
    let founding = disk(Stage::Founding, false);
    let there = store("ours", abandoned());
    assert!(may_delete_local_data(&claim_abandoned(), &founding, false, &there).is_ok());
    assert!(may_delete_local_data(&claim_abandoned(), &founding, true, &there).is_err());
    for (what, there) in [
        ("unknown store", Observed::Unknown("it hangs".to_owned())),
        ("undecided", store("ours", None)),
        ("formed", store("ours", formed())),
        ("another claim was abandoned", store("theirs", abandoned())),
        ("no claim", Observed::Known(Store::default())),
    ] {
        assert!(
            may_delete_local_data(&claim_abandoned(), &founding, false, &there).is_err(),
            "{what}"
        );
    }
}

#[test]
fn a_claim_is_lost_only_when_another_has_its_number() {
    let founding = disk(Stage::Founding, false);
    assert!(may_delete_local_data(&claim_lost(), &founding, false, &store("theirs", None)).is_ok());
    for there in [
        store("ours", None),
        store("ours", abandoned()),
        Observed::Known(Store::default()),
    ] {
        assert!(may_delete_local_data(&claim_lost(), &founding, false, &there).is_err());
    }
}

#[test]
fn a_member_is_never_wiped_because_of_a_claim() {
    for stage in [Stage::Member, Stage::Joining] {
        for ground in [claim_abandoned(), claim_lost()] {
            for there in [store("ours", abandoned()), store("theirs", None)] {
                assert!(may_delete_local_data(&ground, &disk(stage, true), false, &there).is_err());
            }
        }
    }
}

#[test]
fn a_collection_protects_a_disk() {
    let there = store("ours", formed());
    let dataless = &DiscardReason::NoCollections;
    assert!(may_delete_local_data(dataless, &disk(Stage::Member, false), false, &there).is_ok());
    assert!(may_delete_local_data(dataless, &disk(Stage::Member, true), false, &there).is_err());
    assert!(may_delete_local_data(dataless, &disk(Stage::Member, false), true, &there).is_err());
    assert!(may_delete_local_data(dataless, &disk(Stage::Founding, false), false, &there).is_err());
    assert!(may_delete_local_data(dataless, &Disk::EMPTY, false, &there).is_err());
}

#[test]
fn data_is_quarantined_only_for_a_proven_higher_generation() {
    let member = disk(Stage::Member, true);
    let newer = QuarantineReason::GenerationSuperseded {
        newer: id(2, "newer"),
    };
    let cluster_identity = id(2, "newer");
    assert!(may_quarantine(&newer, &member, false, Some(&cluster_identity), None).is_ok());
    assert!(may_quarantine(&newer, &member, false, Some(&id(3, "later")), None).is_ok());
    assert!(may_quarantine(&newer, &member, true, Some(&cluster_identity), None).is_err());
    assert!(may_quarantine(&newer, &member, false, None, None).is_err());
    assert!(may_quarantine(&newer, &member, false, Some(&id(1, "ours")), None).is_err());
    assert!(
        may_quarantine(
            &newer,
            &disk(Stage::Founding, true),
            false,
            Some(&cluster_identity),
            None
        )
        .is_err()
    );
    assert!(may_quarantine(&newer, &Disk::EMPTY, false, Some(&cluster_identity), None).is_err());
}

#[test]
fn a_removed_peer_quarantines_its_data_only_when_the_cluster_is_complete_without_it() {
    let leader = "10.0.0.2".parse().unwrap();
    let ground = QuarantineReason::PeerRemoved { leader };
    let member = disk(Stage::Member, true);
    assert!(may_quarantine(&ground, &member, false, None, Some(leader)).is_ok());
    for (disk, runs, complete) in [
        (&member, false, None),
        (&member, true, Some(leader)),
        (&disk(Stage::Founding, true), false, Some(leader)),
        (&Disk::EMPTY, false, Some(leader)),
    ] {
        let newer = id(2, "newer");
        assert!(may_quarantine(&ground, disk, runs, Some(&newer), complete).is_err());
    }
}
