//! Irreversible actions require a fresh cluster view, and a remaining replica on a task that is not about to stop.

use std::time::Duration;

use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::records::{DrainOrder, DrainReason};
use planner::repair::action::RepairAction;
use planner::repair::refusal::Refusal;
use planner::repair::settings::ControllerSettings;

use crate::repair::guards::{
    FOUR, LONG, ONE, THREE, TWO, check, good, hold, live, may, shard, unsure,
};

const NINE: PeerId = PeerId(9);

/// Peer 3 is dead and holds a replica of `c/0`; peers 1 and 2 hold the others.
fn gone_holder() -> ClusterView {
    let mut view = good();
    hold(&mut view, 0, THREE, true);
    view
}

/// Only peer 2 has another replica of `c/0`.
fn one_other() -> ClusterView {
    let mut view = gone_holder();
    crate::repair::guards::unhold(&mut view, 0, ONE);
    view
}

fn ends(view: &mut ClusterView, peer: PeerId) {
    view.peers.get_mut(&peer).unwrap().details.is_stopping = true;
}

fn released(view: &mut ClusterView, peer: PeerId) {
    view.service.admission_and_drain.drain = Some(DrainOrder {
        task: "t".into(),
        peer,
        why: DrainReason::SurplusTask,
        is_drained: true,
        is_requested: false,
    });
}

#[test]
fn a_dead_peers_replica_is_dropped_only_if_another_is_not_about_to_stop() {
    let drop = RepairAction::DropReplica {
        shard: shard(0),
        peer: THREE,
    };
    check(
        &one_other(),
        |view| may(view, drop.clone()),
        vec![
            (|v| ends(v, TWO), Refusal::LastReplica(shard(0))),
            (|v| released(v, TWO), Refusal::LastReplica(shard(0))),
            (|v| live(v, TWO, unsure()), Refusal::LastReplica(shard(0))),
        ],
    );
    // A draining peer's replica is moved rather than dropped, so it still counts.
    let mut leaves = one_other();
    leaves.peers.get_mut(&TWO).unwrap().draining = true;
    assert_eq!(may(&leaves, drop), Ok(()));
}

#[test]
fn a_former_members_replicas_are_kept_if_the_other_is_about_to_stop() {
    let mut view = good();
    crate::repair::guards::unhold(&mut view, 0, ONE);
    hold(&mut view, 0, NINE, true);
    view.service
        .replica_holders_outside_raft
        .insert(NINE, Duration::from_secs(10));
    let forget =
        |view: &ClusterView| may(view, RepairAction::RemoveReplicasOutsideRaft { peer: NINE });
    assert_eq!(forget(&view), Ok(()));
    for about_to_end in [ends, released] {
        let mut view = view.clone();
        about_to_end(&mut view, TWO);
        assert!(forget(&view).is_err());
    }
}

#[test]
fn irreversible_actions_are_refused_on_a_stale_view() {
    let fresh = ControllerSettings::default().max_peer_status_age;
    let stale = fresh + Duration::from_millis(1);
    let mut ending = good();
    ends(&mut ending, FOUR);
    let mut ghost = good();
    ghost.peers.get_mut(&THREE).unwrap().voter = false;
    let mut unlisted = good();
    hold(&mut unlisted, 0, NINE, true);
    unlisted
        .service
        .replica_holders_outside_raft
        .insert(NINE, LONG);
    let mut lost = good();
    for (holder, active) in [(ONE, false), (THREE, true)] {
        hold(&mut lost, 1, holder, active);
    }
    lost.lost_shards.insert(shard(1));
    let drop = RepairAction::DropReplica {
        shard: shard(0),
        peer: THREE,
    };
    let final_ones = [
        (gone_holder(), drop),
        (good(), RepairAction::RemoveDeadPeer { peer: THREE }),
        (ghost, RepairAction::RemoveDeadLearner { peer: THREE }),
        (lost, RepairAction::RemovePeerWithLostShards { peer: THREE }),
        (
            unlisted,
            RepairAction::RemoveReplicasOutsideRaft { peer: NINE },
        ),
        (ending, RepairAction::RemoveStoppingPeer { peer: FOUR }),
    ];
    for (mut view, action) in final_ones {
        view.peer_status_age = fresh;
        assert_eq!(may(&view, action.clone()), Ok(()), "{action}");
        view.peer_status_age = stale;
        assert_eq!(
            may(&view, action.clone()),
            Err(Refusal::PeerStatusTooOld(stale)),
            "{action}"
        );
    }
    // Adding a replica is safe even on a stale view.
    let mut view = good();
    view.peer_status_age = LONG;
    let copy = RepairAction::Replicate {
        shard: shard(0),
        from: ONE,
        to: FOUR,
    };
    assert_eq!(may(&view, copy), Ok(()));
}
