//! The preconditions for removing tasks that are shutting down, and peers that a quorum recovery excluded.

use std::time::Duration;

use planner::cluster::liveness::DeathUnconfirmedReason;
use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::repair::action::RepairAction;
use planner::repair::refusal::Refusal;

use crate::repair::guards::{
    Change, FOUR, LONG, ONE, TWO, check, collection, dark, ends, good, hold, live, may, resharding,
    shard, transfer, under_way, unhold, unread, unsure,
};

const NINE: PeerId = PeerId(9);

#[test]
fn a_stopping_tasks_replica_is_dropped_when_an_eligible_peer_has_another() {
    let mut view = good();
    ends(&mut view, TWO);
    let drop = RepairAction::DropReplica {
        shard: shard(0),
        peer: TWO,
    };
    check(
        &view,
        |view| may(view, drop.clone()),
        vec![
            (resharding, Refusal::CollectionBusy("c".into())),
            (|v| ends(v, ONE), Refusal::LastReplica(shard(0))),
            (
                |v| v.peers.get_mut(&ONE).unwrap().draining = true,
                Refusal::LastReplica(shard(0)),
            ),
            (|v| live(v, ONE, unsure()), Refusal::LastReplica(shard(0))),
            (
                |v| v.peers.get_mut(&TWO).unwrap().details.is_stopping = false,
                Refusal::PeerAlive(TWO),
            ),
            (
                |v| live(v, TWO, unsure()),
                Refusal::PeerNotConfirmedDead(TWO, DeathUnconfirmedReason::NoConfirmingSignal),
            ),
            (
                |v| {
                    let ours = transfer(0, ONE, FOUR, Duration::ZERO);
                    collection(v).transfers.push(ours);
                },
                under_way(0, ONE, FOUR),
            ),
        ],
    );
}

#[test]
fn a_stopping_task_without_replicas_leaves_raft_if_a_quorum_remains() {
    let mut view = good();
    ends(&mut view, FOUR);
    check(
        &view,
        |view| may(view, RepairAction::RemoveStoppingPeer { peer: FOUR }),
        vec![
            (unread, dark()),
            (|v| hold(v, 0, FOUR, false), Refusal::HoldsReplicas(FOUR, 1)),
            // Once removed from Raft, the peer would return errors to its remaining clients.
            (
                |v| {
                    v.peers
                        .get_mut(&FOUR)
                        .unwrap()
                        .details
                        .is_serving_while_stopping = Some(true)
                },
                Refusal::StillServingClients(FOUR),
            ),
            // Only one of the three remaining voters is alive.
            (|v| live(v, TWO, unsure()), Refusal::TooFewVoters),
            (
                |v| {
                    ends(v, ONE);
                    ends(v, TWO);
                },
                Refusal::TooFewVoters,
            ),
        ],
    );
}

#[test]
fn the_only_replica_moves_off_a_stopping_task_regardless_of_protection() {
    let mut view = good();
    unhold(&mut view, 0, TWO);
    collection(&mut view).replication_factor = 1;
    ends(&mut view, ONE);
    let protection = Some(planner::records::ScaleInProtectionState::Active);
    view.peers
        .get_mut(&ONE)
        .unwrap()
        .details
        .scale_in_protection = protection;
    let shift = RepairAction::MoveReplica {
        shard: shard(0),
        from: ONE,
        to: FOUR,
    };
    check(
        &view,
        |view| may(view, shift.clone()),
        vec![
            (unread, dark()),
            (|v| ends(v, FOUR), Refusal::TargetIneligible(FOUR)),
            (|v| live(v, ONE, unsure()), Refusal::SourceUnusable(ONE)),
            (resharding, Refusal::CollectionBusy("c".into())),
        ],
    );
}

#[test]
fn a_drain_does_not_finish_moving_the_only_replica_to_a_stopping_task() {
    let mut view = good();
    unhold(&mut view, 0, TWO);
    view.peers.get_mut(&ONE).unwrap().draining = true;
    let (shard, from, to) = (shard(0), ONE, FOUR);
    view.apply_planned(&RepairAction::MoveReplica {
        shard: shard.clone(),
        from,
        to,
    });
    ends(&mut view, FOUR);
    let abort = RepairAction::AbortTransfer { shard, from, to };
    let changes: Vec<Change> = vec![
        // The target may outlive the source.
        (|v| ends(v, ONE), Refusal::TransferHealthy),
        (
            |v| collection(v).transfers[0].keeps_source = true,
            Refusal::TransferHealthy,
        ),
    ];
    check(&view, |view| may(view, abort.clone()), changes);
}

/// Qdrant lists replicas of both shards on peer 9, which is no longer a Raft member.
fn left_behind() -> ClusterView {
    let mut view = good();
    hold(&mut view, 0, NINE, true);
    hold(&mut view, 1, NINE, false);
    view.service
        .replica_holders_outside_raft
        .insert(NINE, Duration::from_secs(10));
    view
}

#[test]
fn a_former_members_replicas_are_removed_when_others_are_healthy() {
    let too_soon = |left| Refusal::TooSoon {
        left: Duration::from_secs(left),
    };
    let changes: Vec<Change> = vec![
        (unread, dark()),
        (resharding, Refusal::CollectionBusy("c".into())),
        (
            |v| {
                let peer = v.peers[&FOUR].clone();
                v.peers.insert(NINE, peer);
            },
            Refusal::StillInRaft(NINE),
        ),
        // The peer's absence was only just observed, so the grace period applies.
        (
            |v| v.service.replica_holders_outside_raft.clear(),
            too_soon(2),
        ),
        (
            |v| {
                v.service.quorum_recovery_survivors.insert(NINE);
            },
            too_soon(15 * 60 - 10),
        ),
        (
            |v| {
                let ours = transfer(0, NINE, FOUR, Duration::ZERO);
                collection(v).transfers.push(ours);
            },
            under_way(0, NINE, FOUR),
        ),
        (
            |v| {
                unhold(v, 0, NINE);
                unhold(v, 1, NINE);
            },
            Refusal::NotFound,
        ),
        // The excluded peer has the only replica. As with a dead peer, its disk may still come back.
        (
            |v| {
                unhold(v, 1, ONE);
                unhold(v, 1, TWO);
            },
            too_soon(15 * 60 - 10),
        ),
        (
            |v| {
                live(v, ONE, unsure());
                live(v, TWO, unsure());
                v.service.replica_holders_outside_raft.insert(NINE, LONG);
            },
            Refusal::ReplicaMayReturn(shard(0), ONE),
        ),
        (
            |v| {
                unhold(v, 1, ONE);
                unhold(v, 1, TWO);
                v.service.replica_holders_outside_raft.insert(NINE, LONG);
            },
            Refusal::LossNotRecorded(shard(1)),
        ),
    ];
    let forget =
        |view: &ClusterView| may(view, RepairAction::RemoveReplicasOutsideRaft { peer: NINE });
    check(&left_behind(), forget, changes);
    // Once the loss is recorded, the replicas are removed, even those of a survivor that never rejoined.
    let mut lost = left_behind();
    unhold(&mut lost, 1, ONE);
    unhold(&mut lost, 1, TWO);
    lost.service.replica_holders_outside_raft.insert(NINE, LONG);
    lost.service.quorum_recovery_survivors.insert(NINE);
    let record = RepairAction::RecordLostShards {
        peer: NINE,
        shards: [shard(1)].into(),
    };
    assert_eq!(may(&lost, record), Ok(()));
    lost.lost_shards.insert(shard(1));
    assert_eq!(forget(&lost), Ok(()));
}
