//! Tests when a shard is given up early, and the preconditions of loading it into its live collection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use planner::cluster::liveness::Liveness;
use planner::cluster::view::{ClusterView, ReplicaState, SilentPeer};
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::backup::ids::BackupId;
use planner::records::{Loss, LostShards, RestoreJob, ShardSource};
use planner::repair::action::RepairAction;
use planner::repair::refusal::Refusal;
use planner::restore::lost_shard_rounds::{OpenLoss, next_collections, with_next_source};
use planner::restore::lost_shards::{
    ShardToLoad, choose_targets, collections_per_job, losses, may_load, may_order_loads, new_job,
    vacant_shards, with_losses,
};
use planner::restore::replicas::{
    LoadFailure, ReplicaSnapshotLoad, SnapshotLoadState, SnapshotLoadsByShard,
};

use crate::repair::guards::{
    FOUR, ONE, THREE, TWO, check, collection, copy, dead, hold, live, lost, may, shard, unhold,
    unsure,
};

fn may_give_up(view: &ClusterView) -> Result<(), Refusal> {
    may(view, RepairAction::RemovePeerWithLostShards { peer: THREE })
}

fn too_soon(seconds: u64) -> Refusal {
    Refusal::TooSoon {
        left: Duration::from_secs(seconds),
    }
}

#[test]
fn a_holder_that_has_stopped_is_not_waited_for() {
    let mut view = lost();
    live(&mut view, THREE, dead(Duration::ZERO));
    view.service.silent_peers.insert(
        THREE,
        SilentPeer {
            cannot_return: true,
            log_due: None,
        },
    );
    check(
        &view,
        may_give_up,
        vec![
            (|v| v.service.silent_peers.clear(), too_soon(900)),
            (
                |v| live(v, THREE, Liveness::Alive),
                Refusal::PeerAlive(THREE),
            ),
            (
                |v| {
                    hold(v, 1, FOUR, true);
                    live(v, FOUR, dead(Duration::ZERO));
                },
                too_soon(900),
            ),
        ],
    );
}

#[test]
fn a_new_shard_is_not_lost_while_a_running_task_has_a_replica() {
    fn initializes(view: &mut ClusterView, peer: PeerId) {
        let mut new = copy(false);
        new.state = ReplicaState::Initializing;
        let shard = collection(view).shards.get_mut(&ShardId(1)).unwrap();
        shard.replicas.insert(peer, new);
    }
    let mut view = lost();
    initializes(&mut view, THREE);
    check(
        &view,
        may_give_up,
        vec![
            (|v| initializes(v, FOUR), Refusal::PeerAlive(FOUR)),
            (
                |v| {
                    initializes(v, FOUR);
                    live(v, FOUR, unsure());
                },
                Refusal::ReplicaMayReturn(shard(1), FOUR),
            ),
        ],
    );
}

#[test]
fn the_loss_timeout_is_enough_if_the_log_has_all_but_the_last_seconds() {
    let mut view = lost();
    live(&mut view, THREE, dead(Duration::from_secs(220)));
    view.service.silent_peers.insert(
        THREE,
        SilentPeer {
            cannot_return: false,
            log_due: Some(100_000),
        },
    );
    view.service.log_reach = Arc::new([(shard(1), 95_000)].into());
    check(
        &view,
        may_give_up,
        vec![
            (
                |v| live(v, THREE, dead(Duration::from_secs(219))),
                too_soon(1),
            ),
            (
                |v| v.service.log_reach = Arc::new([(shard(1), 94_999)].into()),
                too_soon(680),
            ),
            (
                |v| v.service.log_reach = Arc::new([(shard(0), 95_000)].into()),
                too_soon(680),
            ),
            (|v| v.service.silent_peers.clear(), too_soon(680)),
        ],
    );
}

/// Shard 1 has only a Dead replica, on peer 2.
pub fn vacant() -> ClusterView {
    let mut view = lost();
    unhold(&mut view, 1, THREE);
    view.peers.remove(&THREE);
    view
}

fn loss() -> Loss {
    Loss {
        backup: "20270101T000000Z".parse().unwrap(),
        lost: LostShards::new("uuid".into(), [ShardId(1)].into()),
    }
}

fn job_of(names: &[&str]) -> RestoreJob {
    let losses = names.iter().map(|name| ((*name).into(), loss())).collect();
    new_job("token".into(), ("ann".into(), loss().backup.time()), losses).unwrap()
}

fn job() -> RestoreJob {
    job_of(&["c"])
}

fn open(loss: Loss) -> OpenLoss {
    OpenLoss {
        loss,
        reports: BTreeMap::new(),
    }
}

/// Begins the next round, and lets its load fail on the chosen peer, which it returns.
fn fail(open: &mut OpenLoss, is_due_to_content: bool) -> PeerId {
    let to_load = ShardToLoad {
        shard: shard(1),
        bytes: 1,
        failures: open.failures(ShardId(1)),
    };
    let peer = choose_targets(&vacant(), [to_load].into_iter()).unwrap()[&shard(1)];
    open.loss = open.with_next_round();
    let load = ReplicaSnapshotLoad {
        snapshot_url_path: String::new(),
        state: SnapshotLoadState::Failed(String::new()),
        failure: Some(LoadFailure {
            backup: open.loss.backup,
            round: open.loss.lost.round,
            is_due_to_content,
        }),
    };
    open.reports.insert(peer, [(ShardId(1), load)].into());
    peer
}

/// The record and the peer of each round, if all fail.
pub fn failing_rounds(is_due_to_content: bool) -> impl Iterator<Item = (RestoreJob, PeerId)> {
    let mut open = open(loss());
    std::iter::from_fn(move || {
        if open.has_used_up_its_source() {
            let next = BackupId::from_time(open.loss.backup.time().plus(Duration::from_secs(1)));
            open.loss = with_next_source(&open.loss, next);
        }
        let peer = (!open.is_given_up()).then(|| fail(&mut open, is_due_to_content))?;
        Some((with_losses(&job(), [("c".into(), open.loss.clone())]), peer))
    })
}

#[test]
fn only_a_recorded_loss_without_a_holder_is_restored() {
    let mut view = vacant();
    assert_eq!(
        vacant_shards(&view),
        [("c".into(), [ShardId(1)].into())].into()
    );
    assert!(vacant_shards(&lost()).is_empty());
    view.lost_shards.clear();
    assert!(vacant_shards(&view).is_empty());
}

#[test]
fn no_load_is_ordered_while_another_may_still_end() {
    let idle = BTreeMap::from([ONE, TWO, FOUR].map(|peer| (peer, SnapshotLoadsByShard::new())));
    let may = |view, reports| may_order_loads(&view, reports, &[ShardId(1)].into()).is_ok();
    assert!(may(vacant(), idle.clone()));
    assert!(!may(lost(), idle.clone()), "a dead peer is in Raft");
    assert!(
        !may(vacant(), idle.clone().split_off(&TWO)),
        "a report is missing"
    );
    for (state, has_ended) in [
        (SnapshotLoadState::Running, false),
        (SnapshotLoadState::Unknown(String::new()), false),
        (SnapshotLoadState::Failed(String::new()), true),
    ] {
        let mut reports = idle.clone();
        reports.insert(
            TWO,
            [(
                ShardId(1),
                ReplicaSnapshotLoad {
                    failure: None,
                    snapshot_url_path: String::new(),
                    state,
                },
            )]
            .into(),
        );
        assert_eq!(may(vacant(), reports), has_ended);
    }
}

#[test]
fn a_peer_refuses_a_load_that_is_outdated() {
    let (job, name, uuid) = (job(), "c".into(), Some("uuid"));
    assert!(may_load((&job, &name), Some(&job), uuid, &[ReplicaState::Dead]).is_ok());
    for recorded in [None, failing_rounds(true).next().map(|it| it.0)] {
        assert!(may_load((&job, &name), recorded.as_ref(), uuid, &[]).is_err());
    }
    for uuid in [None, Some("other")] {
        assert!(may_load((&job, &name), Some(&job), uuid, &[]).is_err());
    }
    for state in ["Active", "Initializing", "Partial", "Listener"] {
        assert!(
            may_load(
                (&job, &name),
                Some(&job),
                uuid,
                &[ReplicaState::parse(state)]
            )
            .is_err(),
            "{state}"
        );
    }
}

#[test]
fn a_source_is_given_up_once_two_peers_have_rejected_it() {
    let rounds = failing_rounds(true).map(|(job, peer)| (job.lost_shards.unwrap().source, peer));
    let sources = [
        ShardSource::BackupAndLog,
        ShardSource::EarlierBackupAndLog,
        ShardSource::BackupAlone,
    ];
    assert_eq!(
        Vec::from_iter(rounds),
        sources.map(|it| [(it, FOUR), (it, ONE)]).concat()
    );
}

#[test]
fn loaders_without_the_store_take_turns_and_cost_no_source() {
    let rounds = failing_rounds(false).map(|(job, peer)| (job.lost_shards.unwrap().source, peer));
    let turns = [FOUR, ONE, TWO].map(|peer| (ShardSource::BackupAndLog, peer));
    assert_eq!(Vec::from_iter(rounds.take(30)), turns.repeat(10));
}

#[test]
fn no_job_begins_while_a_dead_peer_is_in_raft() {
    assert_eq!(collections_per_job(&lost()), 0);
    assert!(collections_per_job(&vacant()) > 1);
}

#[test]
fn collections_are_loaded_together_until_one_may_be_at_fault() {
    let job = job_of(&["a", "b", "c"]);
    assert_eq!(job.unfinished_collections().count(), 0);
    let mut all: BTreeMap<_, _> = losses(&job)
        .into_iter()
        .map(|(name, it)| (name, open(it)))
        .collect();
    let mut round = |excused: &str| {
        let names = Vec::from_iter(next_collections(&all).into_iter().cloned());
        for name in &names {
            fail(all.get_mut(name).unwrap(), name.0 != excused);
        }
        names.into_iter().map(|it| it.0).collect::<String>()
    };
    assert_eq!(["c", "", "", ""].map(&mut round), ["abc", "c", "a", "b"]);
}

#[test]
fn a_dead_replica_is_loaded_over_last() {
    let mut view = vacant();
    let to_load = ShardToLoad {
        shard: shard(1),
        bytes: 1,
        failures: BTreeMap::new(),
    };
    let choose = |view: &ClusterView| choose_targets(view, [to_load.clone()].into_iter()).ok();
    for peer in [FOUR, ONE, TWO] {
        assert_eq!(choose(&view), Some([(shard(1), peer)].into()));
        view.peers.remove(&peer);
    }
    assert_eq!(choose(&view), None);
}
