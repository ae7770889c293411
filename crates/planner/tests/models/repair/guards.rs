//! Tests every precondition: a baseline view allows the action, and each single change causes a specific refusal.

use std::collections::BTreeSet;
use std::time::Duration;

use planner::cluster::liveness::{DeathEvidence, DeathUnconfirmedReason, Liveness};
use planner::cluster::missing_writes::MissingData;
use planner::cluster::view::CollectionOperation;
use planner::cluster::view::{
    ClusterView, Collection, Pause, Peer, Replica, ReplicaState, Shard, Transfer,
};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId, ShardRef};
use planner::observed::Observed;
use planner::repair::action::RepairAction;
use planner::repair::extra_replicas::ExtraReplicaCount;
use planner::repair::guard;
use planner::repair::refusal::Refusal;
use planner::repair::settings::ControllerSettings;

use crate::repair::sim::GIB;

pub const LONG: Duration = Duration::from_secs(24 * 60 * 60);
pub const ONE: PeerId = PeerId(1);
pub const TWO: PeerId = PeerId(2);
pub const THREE: PeerId = PeerId(3);
pub const FOUR: PeerId = PeerId(4);

pub fn dead(lasted: Duration) -> Liveness {
    let witnesses = [DeathEvidence::NotInDns].into();
    Liveness::Dead { witnesses, lasted }
}

pub fn unsure() -> Liveness {
    let (why, lasted) = (DeathUnconfirmedReason::NoConfirmingSignal, LONG);
    Liveness::SuspectedDead { why, lasted }
}

pub fn ends(view: &mut ClusterView, peer: PeerId) {
    view.peers.get_mut(&peer).unwrap().details.is_stopping = true;
}

pub fn copy(active: bool) -> Replica {
    Replica {
        state: ReplicaState::parse(if active { "Active" } else { "Dead" }),
        disk_bytes: Some(GIB),
        estimated_memory_bytes: None,
        inactive_for: if active { Duration::ZERO } else { LONG },
        missing_data: None,
    }
}

/// Four peers in three zones. Peer 3 is dead and has no replicas. `c/0` is Active on peers 1 and 2; `c/1` is Active
/// on peer 1 and Dead on peer 2.
pub fn good() -> ClusterView {
    let peer = |liveness: Liveness, zone: &str| Peer {
        liveness,
        zone: Some(zone.into()),
        voter: true,
        uri: String::new(),
        draining: false,
        task: None,
        details: Default::default(),
    };
    let shard = |second: bool| Shard {
        key: None,
        replicas: [(ONE, copy(true)), (TWO, copy(second))].into(),
    };
    let collection = Collection {
        replication_factor: 2,
        running_operation: None,
        shards: [(ShardId(0), shard(true)), (ShardId(1), shard(false))].into(),
        transfers: Vec::new(),
    };
    ClusterView {
        local_peer: ONE,
        can_commit: Observed::Known(true),
        paused: None,
        desired_tasks: None,
        peers: [
            (ONE, peer(Liveness::Alive, "a")),
            (TWO, peer(Liveness::Alive, "b")),
            (THREE, peer(dead(LONG), "c")),
            (FOUR, peer(Liveness::Alive, "c")),
        ]
        .into(),
        collections: Observed::Known([("c".into(), Observed::Known(collection))].into()),
        peer_status_age: Duration::ZERO,
        lost_shards: BTreeSet::new(),
        service: Default::default(),
    }
}

pub fn shard(id: u32) -> ShardRef {
    ShardRef {
        collection: "c".into(),
        shard: ShardId(id),
    }
}

pub fn collection(view: &mut ClusterView) -> &mut Collection {
    let Observed::Known(all) = &mut view.collections else {
        panic!("known");
    };
    let Some(Observed::Known(found)) = all.get_mut(&CollectionName::from("c")) else {
        panic!("known");
    };
    found
}

pub fn hold(view: &mut ClusterView, id: u32, peer: PeerId, active: bool) {
    let shard = collection(view).shards.get_mut(&ShardId(id)).unwrap();
    shard.replicas.insert(peer, copy(active));
}

pub fn unhold(view: &mut ClusterView, id: u32, peer: PeerId) {
    let shard = collection(view).shards.get_mut(&ShardId(id)).unwrap();
    shard.replicas.remove(&peer);
}

pub fn live(view: &mut ClusterView, peer: PeerId, liveness: Liveness) {
    view.peers.get_mut(&peer).unwrap().liveness = liveness;
}

pub fn transfer(id: u32, from: PeerId, to: PeerId, stalled_for: Duration) -> Transfer {
    Transfer {
        shard: ShardId(id),
        from,
        to,
        keeps_source: true,
        is_snapshot: false,
        stalled_for,
    }
}

pub fn under_way(id: u32, from: PeerId, to: PeerId) -> Refusal {
    let shard = shard(id);
    Refusal::TransferInProgress { shard, from, to }
}

/// Checks the action with the default settings, as the controller does before executing it.
pub fn may(view: &ClusterView, action: RepairAction) -> Result<(), Refusal> {
    guard::may_act(&ControllerSettings::default(), view, &action)
}

pub type Change = (fn(&mut ClusterView), Refusal);

/// Asserts that the baseline allows the action, and that each change to it causes the expected refusal.
#[track_caller]
pub fn check(
    good: &ClusterView,
    may: impl Fn(&ClusterView) -> Result<(), Refusal>,
    changes: Vec<Change>,
) {
    assert_eq!(may(good), Ok(()), "the baseline must be allowed");
    let gate: Vec<Change> = vec![
        (
            |v| {
                let (owner, reason) = ("alice".to_owned(), "drill".to_owned());
                v.paused = Some(Pause {
                    requested_by: owner,
                    reason,
                });
            },
            Refusal::Paused {
                owner: "alice".to_owned(),
                reason: "drill".to_owned(),
            },
        ),
        (
            |v| v.can_commit = Observed::Known(false),
            Refusal::RaftNotCommitting,
        ),
        (
            |v| v.can_commit = Observed::Unknown("not asked".to_owned()),
            Refusal::RaftCommitStatusUnknown("not asked".to_owned()),
        ),
    ];
    for (change, refusal) in gate.into_iter().chain(changes) {
        let mut view = good.clone();
        change(&mut view);
        let message = refusal.to_string();
        assert_eq!(may(&view), Err(refusal), "{message}");
        assert!(
            !message.is_empty() && !message.ends_with('.'),
            "{message:?}"
        );
    }
}

pub fn unread(view: &mut ClusterView) {
    let Observed::Known(all) = &mut view.collections else {
        panic!("known");
    };
    let dark = Observed::Unknown("timed out".to_owned());
    all.insert("dark".into(), dark);
}

fn unlistable(view: &mut ClusterView) {
    view.collections = Observed::Unknown("500".to_owned());
}

pub fn dark() -> Refusal {
    Refusal::CollectionUnreadable(Some("dark".into()), "timed out".to_owned())
}

fn unlisted() -> Refusal {
    Refusal::CollectionUnreadable(None, "500".to_owned())
}

/// Marks the collection's replication factor as a cached value that Qdrant is not currently reporting.
pub fn remembered(view: &mut ClusterView) {
    view.service
        .collections_with_cached_factor
        .insert("c".into());
}

pub fn factor_not_reported() -> Refusal {
    let why = "Qdrant did not report its replication factor";
    Refusal::CollectionUnreadable(Some("c".into()), why.to_owned())
}

pub fn resharding(view: &mut ClusterView) {
    collection(view).running_operation = Some(CollectionOperation::Resharding);
}

/// The refusals that apply to every kind of dead peer removal.
fn removal(peer: PeerId) -> Vec<Change> {
    assert_eq!(peer, THREE);
    vec![
        (unread, dark()),
        (unlistable, unlisted()),
        (resharding, Refusal::CollectionBusy("c".into())),
        (
            |v| live(v, THREE, Liveness::Alive),
            Refusal::PeerAlive(THREE),
        ),
        (
            |v| live(v, THREE, Liveness::Hung { lasted: LONG }),
            Refusal::PeerHungNotDead(THREE),
        ),
        (
            |v| live(v, THREE, unsure()),
            Refusal::PeerNotConfirmedDead(THREE, DeathUnconfirmedReason::NoConfirmingSignal),
        ),
        (|v| drop(v.peers.remove(&THREE)), Refusal::NoSuchPeer(THREE)),
        (
            |v| {
                let transfer = transfer(1, ONE, THREE, Duration::ZERO);
                collection(v).transfers.push(transfer);
            },
            under_way(1, ONE, THREE),
        ),
    ]
}

#[test]
fn a_dead_peer_is_removed_when_it_has_no_replicas() {
    let mut changes = removal(THREE);
    changes.extend([
        (
            (|v| hold(v, 0, THREE, false)) as fn(&mut ClusterView),
            Refusal::HoldsReplicas(THREE, 1),
        ),
        (
            |v| {
                for peer in [ONE, TWO, FOUR] {
                    v.peers.get_mut(&peer).unwrap().voter = false;
                }
            },
            Refusal::TooFewVoters,
        ),
        (
            |v| v.peers.get_mut(&THREE).unwrap().voter = false,
            Refusal::WrongRaftRole(THREE),
        ),
    ]);
    check(
        &good(),
        |view| may(view, RepairAction::RemoveDeadPeer { peer: THREE }),
        changes,
    );
}

#[test]
fn the_controller_never_removes_its_own_peer_as_dead() {
    let mut view = good();
    live(&mut view, ONE, dead(LONG));
    assert!(may(&view, RepairAction::RemoveDeadPeer { peer: ONE }).is_err());
}

#[test]
fn a_dead_learner_is_removed() {
    let mut ghost = good();
    ghost.peers.get_mut(&THREE).unwrap().voter = false;
    let mut changes = removal(THREE);
    changes.push((
        |v| v.peers.get_mut(&THREE).unwrap().voter = true,
        Refusal::WrongRaftRole(THREE),
    ));
    check(
        &ghost,
        |view| may(view, RepairAction::RemoveDeadLearner { peer: THREE }),
        changes,
    );
}

/// Peer 3 holds the only Active replica of `c/1`, and the shard is recorded as lost.
pub fn lost() -> ClusterView {
    let mut view = good();
    unhold(&mut view, 1, ONE);
    hold(&mut view, 1, THREE, true);
    view.lost_shards.insert(shard(1));
    view
}

#[test]
fn a_peer_with_last_replicas_is_removed_once_the_loss_is_final_and_recorded() {
    let mut changes = removal(THREE);
    changes.extend([
        (
            (|v| v.lost_shards.clear()) as fn(&mut ClusterView),
            Refusal::LossNotRecorded(shard(1)),
        ),
        (
            |v| live(v, THREE, dead(Duration::from_secs(10))),
            Refusal::TooSoon {
                left: Duration::from_secs(15 * 60 - 10),
            },
        ),
        (|v| hold(v, 1, TWO, true), Refusal::PeerAlive(TWO)),
        (
            |v| {
                hold(v, 1, FOUR, true);
                live(v, FOUR, unsure());
            },
            Refusal::ReplicaMayReturn(shard(1), FOUR),
        ),
        (
            |v| {
                hold(v, 1, FOUR, true);
                live(v, FOUR, dead(Duration::ZERO));
            },
            Refusal::TooSoon {
                left: Duration::from_secs(15 * 60),
            },
        ),
    ]);
    check(
        &lost(),
        |view| may(view, RepairAction::RemovePeerWithLostShards { peer: THREE }),
        changes,
    );
}

#[test]
fn a_loss_is_recorded_when_it_is_final() {
    let shards: BTreeSet<ShardRef> = [shard(1)].into();
    check(
        &lost(),
        |view| {
            may(
                view,
                RepairAction::RecordLostShards {
                    peer: THREE,
                    shards: shards.clone(),
                },
            )
        },
        vec![
            (
                |v| live(v, THREE, Liveness::Alive),
                Refusal::PeerAlive(THREE),
            ),
            (|v| hold(v, 1, TWO, true), Refusal::PeerAlive(TWO)),
            (resharding, Refusal::CollectionBusy("c".into())),
            (|v| unhold(v, 1, THREE), Refusal::NotFound),
            (
                |v| live(v, THREE, dead(Duration::ZERO)),
                Refusal::TooSoon {
                    left: Duration::from_secs(15 * 60),
                },
            ),
        ],
    );
}

#[test]
fn a_dead_peer_with_the_only_complete_replica_is_waited_for() {
    let mut view = good();
    hold(&mut view, 0, THREE, true);
    let drop = RepairAction::DropReplica {
        shard: shard(0),
        peer: THREE,
    };
    let moment = Duration::from_secs(60);
    live(&mut view, THREE, dead(moment));
    assert_eq!(may(&view, drop.clone()), Ok(()));
    // All other replicas are known to be missing data that the dead one may have.
    let found = collection(&mut view).shards.get_mut(&ShardId(0)).unwrap();
    for (_, copy) in found
        .replicas
        .iter_mut()
        .filter(|(peer, _)| **peer != THREE)
    {
        copy.missing_data = Some(MissingData::OutvotedOnManyPoints);
    }
    let left = ControllerSettings::default().lost_replica_timeout - moment;
    assert_eq!(may(&view, drop.clone()), Err(Refusal::TooSoon { left }));
    live(&mut view, THREE, dead(LONG));
    assert_eq!(may(&view, drop), Ok(()));
}

#[test]
fn a_dead_peers_replica_is_dropped_when_another_is_healthy() {
    let mut view = good();
    hold(&mut view, 0, THREE, true);
    check(
        &view,
        |view| {
            may(
                view,
                RepairAction::DropReplica {
                    shard: shard(0),
                    peer: THREE,
                },
            )
        },
        vec![
            (unlistable, unlisted()),
            (resharding, Refusal::CollectionBusy("c".into())),
            (|v| unhold(v, 0, THREE), Refusal::NotFound),
            (
                |v| live(v, THREE, Liveness::Alive),
                Refusal::PeerAlive(THREE),
            ),
            (
                |v| live(v, THREE, Liveness::Hung { lasted: LONG }),
                Refusal::PeerHungNotDead(THREE),
            ),
            (
                |v| live(v, THREE, unsure()),
                Refusal::PeerNotConfirmedDead(THREE, DeathUnconfirmedReason::NoConfirmingSignal),
            ),
            (
                |v| {
                    hold(v, 0, ONE, false);
                    hold(v, 0, TWO, false);
                },
                Refusal::LastReplica(shard(0)),
            ),
            (
                // The other replicas are listed as Active, but their peers do not respond.
                |v| {
                    live(v, ONE, unsure());
                    live(v, TWO, Liveness::Hung { lasted: LONG });
                },
                Refusal::LastReplica(shard(0)),
            ),
            (
                |v| {
                    let copy = collection(v).shards.get_mut(&ShardId(0)).unwrap();
                    for peer in [ONE, TWO] {
                        let state = ReplicaState::parse("Surprising");
                        copy.replicas.get_mut(&peer).unwrap().state = state;
                    }
                },
                Refusal::LastReplica(shard(0)),
            ),
            (
                |v| {
                    let transfer = transfer(0, ONE, FOUR, Duration::ZERO);
                    collection(v).transfers.push(transfer);
                },
                under_way(0, ONE, FOUR),
            ),
        ],
    );
}

#[test]
fn a_draining_peer_keeps_replicas_that_are_still_needed() {
    let mut view = good();
    view.peers.get_mut(&FOUR).unwrap().draining = true;
    hold(&mut view, 0, FOUR, true);
    live(&mut view, THREE, Liveness::Alive);
    view.service.extra_replicas = [(shard(0), ExtraReplicaCount::of(1))].into();
    check(
        &view,
        |view| {
            may(
                view,
                RepairAction::DropReplica {
                    shard: shard(0),
                    peer: FOUR,
                },
            )
        },
        vec![
            // The user created the third replica, and peer 3 can take it.
            (
                |v| v.service.extra_replicas.clear(),
                Refusal::WouldUnderReplicate(shard(0)),
            ),
            (
                |v| unhold(v, 0, TWO),
                Refusal::WouldUnderReplicate(shard(0)),
            ),
            (
                |v| hold(v, 0, TWO, false),
                Refusal::WouldUnderReplicate(shard(0)),
            ),
            // An unreachable peer does not lower the required replica count.
            (
                |v| live(v, TWO, unsure()),
                Refusal::WouldUnderReplicate(shard(0)),
            ),
            (remembered, factor_not_reported()),
            (
                |v| v.peers.get_mut(&FOUR).unwrap().draining = false,
                Refusal::ReplicasNotConfirmedEqual(shard(0)),
            ),
        ],
    );
}

fn no_source(view: &mut ClusterView) {
    live(view, ONE, unsure());
}

fn busy(view: &mut ClusterView) {
    let transfer = transfer(1, ONE, TWO, Duration::ZERO);
    collection(view).transfers.push(transfer);
}

/// Gives the peer a disk of 20 GiB.
pub fn disk(view: &mut ClusterView, peer: PeerId, free: u64) {
    let resources = &mut view.peers.get_mut(&peer).unwrap().details.resources;
    (resources.disk_size, resources.disk_free) = (Some(20 * GIB), Some(free));
}

fn full(view: &mut ClusterView) {
    disk(view, FOUR, 3 * GIB - 1);
}

#[test]
fn replication_needs_a_healthy_source_and_an_eligible_target() {
    check(
        &good(),
        |view| {
            may(
                view,
                RepairAction::Replicate {
                    shard: shard(0),
                    from: ONE,
                    to: FOUR,
                },
            )
        },
        vec![
            (unlistable, unlisted()),
            (resharding, Refusal::CollectionBusy("c".into())),
            (busy, under_way(1, ONE, TWO)),
            (no_source, Refusal::SourceUnusable(ONE)),
            (|v| hold(v, 0, ONE, false), Refusal::SourceUnusable(ONE)),
            (|v| live(v, FOUR, unsure()), Refusal::TargetIneligible(FOUR)),
            (
                |v| v.peers.get_mut(&FOUR).unwrap().voter = false,
                Refusal::TargetIneligible(FOUR),
            ),
            (
                |v| v.peers.get_mut(&FOUR).unwrap().draining = true,
                Refusal::TargetIneligible(FOUR),
            ),
            (|v| hold(v, 0, FOUR, true), Refusal::TargetIneligible(FOUR)),
            (full, Refusal::TargetLacksCapacity(FOUR)),
        ],
    );
}

#[test]
fn a_replica_that_qdrant_does_not_recover_is_resynchronised() {
    check(
        &good(),
        |view| {
            may(
                view,
                RepairAction::Replicate {
                    shard: shard(1),
                    from: ONE,
                    to: TWO,
                },
            )
        },
        vec![(
            |v| {
                let shard = collection(v).shards.get_mut(&ShardId(1)).unwrap();
                shard.replicas.get_mut(&TWO).unwrap().inactive_for = Duration::from_secs(100);
            },
            Refusal::TooSoon {
                left: Duration::from_secs(200),
            },
        )],
    );
}

#[test]
fn a_move_needs_a_healthy_shard_and_must_not_worsen_the_zone_spread() {
    check(
        &good(),
        |view| {
            may(
                view,
                RepairAction::MoveReplica {
                    shard: shard(0),
                    from: ONE,
                    to: FOUR,
                },
            )
        },
        vec![
            (unread, dark()),
            (resharding, Refusal::CollectionBusy("c".into())),
            (busy, under_way(1, ONE, TWO)),
            (no_source, Refusal::SourceUnusable(ONE)),
            (full, Refusal::TargetLacksCapacity(FOUR)),
            (|v| hold(v, 0, FOUR, false), Refusal::TargetIneligible(FOUR)),
            (|v| v.service.backing_up = true, Refusal::BackingUp),
            (
                |v| hold(v, 0, TWO, false),
                Refusal::ShardNeedsRepairFirst(shard(0)),
            ),
            (
                |v| live(v, TWO, unsure()),
                Refusal::ShardNeedsRepairFirst(shard(0)),
            ),
            (
                |v| v.peers.get_mut(&FOUR).unwrap().zone = Some("b".into()),
                Refusal::WorsensZoneSpread(Some("b".into())),
            ),
            (
                |v| v.peers.get_mut(&FOUR).unwrap().zone = None,
                Refusal::WorsensZoneSpread(None),
            ),
        ],
    );
}

#[test]
fn a_transfer_that_cannot_finish_is_aborted() {
    let mut view = good();
    collection(&mut view)
        .transfers
        .push(transfer(0, THREE, FOUR, Duration::ZERO));
    let settings = ControllerSettings::default();
    check(
        &view,
        |view| {
            may(
                view,
                RepairAction::AbortTransfer {
                    shard: shard(0),
                    from: THREE,
                    to: FOUR,
                },
            )
        },
        vec![
            (|v| collection(v).transfers.clear(), Refusal::NotFound),
            (|v| live(v, THREE, unsure()), Refusal::TransferHealthy),
            (resharding, Refusal::CollectionBusy("c".into())),
        ],
    );
    live(&mut view, THREE, Liveness::Alive);
    collection(&mut view).transfers[0].stalled_for = settings.transfer_stall_timeout;
    assert_eq!(
        may(
            &view,
            RepairAction::AbortTransfer {
                shard: shard(0),
                from: THREE,
                to: FOUR
            }
        ),
        Ok(())
    );
}

#[test]
fn a_replication_factor_is_never_lowered() {
    check(
        &good(),
        |view| {
            may(
                view,
                RepairAction::RaiseReplicationFactor {
                    collection: "c".into(),
                    factor: 3,
                },
            )
        },
        vec![
            (
                |v| collection(v).replication_factor = 3,
                Refusal::ReplicationFactorReached,
            ),
            (remembered, factor_not_reported()),
            (resharding, Refusal::CollectionBusy("c".into())),
            (unlistable, unlisted()),
        ],
    );
}
