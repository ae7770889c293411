//! Tests when a shard is given up early, and the preconditions of loading it into its live collection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use planner::cluster::liveness::Liveness;
use planner::cluster::view::{ClusterView, ReplicaState, SilentPeer};
use planner::names::ShardId;
use planner::records::backup::ids::BackupId;
use planner::records::{LostShards, RestoreJob, ShardSource};
use planner::repair::action::RepairAction;
use planner::repair::refusal::Refusal;
use planner::restore::lost_shards::{
    choose_targets, is_supported, may_load, may_order_loads, new_job, vacant_shards,
    with_next_round, with_next_source,
};
use planner::restore::replicas::{ReplicaSnapshotLoad, SnapshotLoadState, SnapshotLoadsByShard};

use crate::repair::guards::{
    FOUR, ONE, THREE, TWO, check, dead, hold, live, lost, may, shard, unhold,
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
            has_stopped: true,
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
fn the_loss_timeout_is_enough_if_the_log_has_all_but_the_last_seconds() {
    let mut view = lost();
    live(&mut view, THREE, dead(Duration::from_secs(220)));
    view.service.silent_peers.insert(
        THREE,
        SilentPeer {
            has_stopped: false,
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
    view.peers
        .values_mut()
        .for_each(|it| it.details.restores_shards = true);
    view
}

pub fn job() -> RestoreJob {
    let backup: BackupId = "20270101T000000Z".parse().unwrap();
    let lost = LostShards::new("uuid".into(), [ShardId(1)].into());
    new_job(
        "token".into(),
        ("ann".into(), backup.time()),
        backup,
        "c".into(),
        lost,
    )
}

#[test]
fn only_a_recorded_loss_without_a_holder_is_restored() {
    let mut view = vacant();
    assert_eq!(
        vacant_shards(&view),
        [("c".into(), [ShardId(1)].into())].into()
    );
    assert!(vacant_shards(&lost()).is_empty());
    assert!(is_supported(view.peers.values()) && !is_supported(lost().peers.values()));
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
    let (job, uuid) = (job(), Some("uuid"));
    assert!(may_load(&job, Some(&job), uuid, &[ReplicaState::parse("Dead")]).is_ok());
    for recorded in [None, with_next_round(&job)] {
        assert!(may_load(&job, recorded.as_ref(), uuid, &[]).is_err());
    }
    for uuid in [None, Some("other")] {
        assert!(may_load(&job, Some(&job), uuid, &[]).is_err());
    }
    for state in ["Active", "Initializing", "Partial", "Listener"] {
        assert!(
            may_load(&job, Some(&job), uuid, &[ReplicaState::parse(state)]).is_err(),
            "{state}"
        );
    }
}

#[test]
fn each_source_gets_two_rounds() {
    let next =
        |job: &RestoreJob| with_next_round(job).or_else(|| with_next_source(job, job.backup));
    let rounds = std::iter::successors(Some(job()), next)
        .filter_map(|it| it.lost_shards)
        .filter(|it| it.round > 0);
    let sources = [
        ShardSource::BackupAndLog,
        ShardSource::EarlierBackupAndLog,
        ShardSource::BackupAlone,
    ];
    assert_eq!(
        Vec::from_iter(rounds.map(|it| it.source)),
        sources.map(|it| [it, it]).concat()
    );
}

#[test]
fn a_dead_replica_is_loaded_over_last() {
    let mut view = vacant();
    let choose =
        |view: &ClusterView| choose_targets(view, &"c".into(), [(ShardId(1), 1)].into_iter()).ok();
    for peer in [FOUR, ONE, TWO] {
        assert_eq!(choose(&view), Some([(ShardId(1), peer)].into()));
        view.peers.remove(&peer);
    }
    assert_eq!(choose(&view), None);
}
