//! Tests when a half-restored collection is resumed, and when its snapshot loads are known to have ended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::cluster::liveness::Liveness;
use planner::cluster::view::{ClusterView, Transfer};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId, ShardRef};
use planner::records::backup::ManifestSnapshotEntry;
use planner::restore::replicas::{
    ReplicaSnapshotLoad, SnapshotLoadState, SnapshotLoadsByShard, check_snapshot_loads_ended,
    dead_voters, is_any_replica_holder_lost, may_delete_partly_restored, may_keep_loading,
    may_load_snapshot_in_term, may_resume_collection, should_rebalance_first,
    should_wait_for_replica_moves,
};

use crate::backup::sample::{cluster, collection, manifest};

/// Peer 1 reports loading one snapshot into shard 0; the other peers report none.
fn reports(
    snapshot_url_path: &str,
    state: SnapshotLoadState,
) -> BTreeMap<PeerId, SnapshotLoadsByShard> {
    let mut reports: BTreeMap<_, _> = cluster()
        .peers
        .into_keys()
        .map(|peer| (peer, SnapshotLoadsByShard::new()))
        .collect();
    let snapshot_url_path = snapshot_url_path.to_owned();
    reports.insert(
        PeerId(1),
        [(
            ShardId(0),
            ReplicaSnapshotLoad {
                failure: None,
                snapshot_url_path,
                state,
            },
        )]
        .into(),
    );
    reports
}

fn articles() -> CollectionName {
    CollectionName("articles".to_owned())
}

fn with_dead(peers: &[u64]) -> ClusterView {
    let mut view = cluster();
    for peer in peers {
        view.peers.get_mut(&PeerId(*peer)).unwrap().liveness = Liveness::Dead {
            witnesses: BTreeSet::new(),
            lasted: Duration::from_secs(30),
        };
    }
    view
}

#[test]
fn a_collection_is_resumed_only_with_known_loads_of_the_same_backup_and_a_live_replica() {
    let files = [(ShardId(0), "new".to_owned())].into();
    let (unknown, failed) = (
        SnapshotLoadState::Unknown("timeout".into()),
        SnapshotLoadState::Failed("400".into()),
    );
    for (dead, reports, refusal) in [
        (&[][..], reports("new", SnapshotLoadState::Running), None),
        (&[], reports("new", failed), None),
        (&[2, 3], reports("new", SnapshotLoadState::Loaded), None),
        (
            &[],
            BTreeMap::from([(PeerId(1), SnapshotLoadsByShard::new())]),
            Some("no node has started loading"),
        ),
        (
            &[],
            reports("old", SnapshotLoadState::Loaded),
            Some("another backup"),
        ),
        (
            &[],
            reports("new", unknown),
            Some("result of loading shard"),
        ),
        (
            &[1, 2, 3],
            reports("new", SnapshotLoadState::Loaded),
            Some("no Active replica"),
        ),
    ] {
        let view = with_dead(dead);
        match (
            may_resume_collection(&view, &articles(), &files, &reports),
            refusal,
        ) {
            (Ok(()), None) => {}
            (Err(why), Some(expected)) if why.to_string().contains(expected) => {}
            other => panic!("{other:?} for {reports:?}"),
        }
    }
}

#[test]
fn a_collection_is_not_resumed_if_qdrant_has_failed_to_load_every_live_replica_of_a_shard() {
    let files = [(ShardId(0), "new".to_owned())].into();
    let failed = reports("new", SnapshotLoadState::Failed("500".into()));
    for (dead, unloaded, is_resumed) in [
        (&[][..], &[1, 2][..], true),
        (&[], &[1, 2, 3], false),
        (&[3], &[1, 2], false),
    ] {
        let mut view = with_dead(dead);
        for peer in unloaded {
            let health = &mut view.peers.get_mut(&PeerId(*peer)).unwrap().details.health;
            health.replicas_failed_to_load.insert(ShardRef {
                collection: articles(),
                shard: ShardId(0),
            });
        }
        let verdict = may_resume_collection(&view, &articles(), &files, &failed);
        assert_eq!(verdict.is_ok(), is_resumed, "{dead:?}, {unloaded:?}");
    }
}

#[test]
fn a_resumed_collection_is_not_finished_while_a_peer_may_still_load_it() {
    let view = cluster();
    let mut loaded = reports("new", SnapshotLoadState::Loaded);
    assert_eq!(check_snapshot_loads_ended(&view, &loaded), Ok(()));
    for state in [
        SnapshotLoadState::Running,
        SnapshotLoadState::Unknown("timeout".into()),
    ] {
        assert!(check_snapshot_loads_ended(&view, &reports("new", state)).is_err());
    }
    loaded.remove(&PeerId(2));
    assert!(check_snapshot_loads_ended(&view, &loaded).is_err());
    // As long as a frozen peer is a Raft member, it can resume and finish loading its snapshot.
    let mut view = with_dead(&[2]);
    let refusal = check_snapshot_loads_ended(&view, &loaded)
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("dead peer 2"), "{refusal}");
    view.peers.remove(&PeerId(2));
    assert_eq!(check_snapshot_loads_ended(&view, &loaded), Ok(()));
}

#[test]
fn a_collection_is_not_deleted_while_a_replica_is_being_loaded() {
    let view = cluster();
    assert!(
        may_delete_partly_restored(&view, &reports("new", SnapshotLoadState::Running)).is_err()
    );
    let mut loaded = reports("new", SnapshotLoadState::Loaded);
    assert_eq!(may_delete_partly_restored(&view, &loaded), Ok(()));
    // A live peer that has not reported may still be loading a snapshot.
    loaded.remove(&PeerId(2));
    assert!(may_delete_partly_restored(&view, &loaded).is_err());
    // So may a dead peer, which can activate its replica until it is removed from Raft.
    let mut view = with_dead(&[2]);
    let refusal = may_delete_partly_restored(&view, &loaded)
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("dead peer 2"), "{refusal}");
    view.peers.remove(&PeerId(2));
    assert_eq!(may_delete_partly_restored(&view, &loaded), Ok(()));
}

#[test]
fn only_a_voter_that_dies_during_a_batch_interrupts_its_loads() {
    let before = dead_voters(&with_dead(&[2]).peers);
    let verdict = |view: &ClusterView| may_keep_loading(&before, &dead_voters(&view.peers));
    assert_eq!(verdict(&cluster()), Ok(()));
    assert_eq!(verdict(&with_dead(&[2])), Ok(()));
    let mut view = with_dead(&[2, 3]);
    let refusal = verdict(&view).unwrap_err().to_string();
    assert!(refusal.contains("dead peer 3"), "{refusal}");
    view.peers.get_mut(&PeerId(3)).unwrap().voter = false;
    assert_eq!(verdict(&view), Ok(()));
}

fn file(bytes: u64, points: u64) -> ManifestSnapshotEntry {
    let mut file = manifest().collections.remove(0).files.remove(0);
    (file.bytes, file.points_after_snapshot.points) = (bytes, points);
    file
}

#[test]
fn a_large_collection_is_not_loaded_while_repair_is_moving_empty_replicas() {
    let (large, small) = (&[file(1 << 30, 100_000)], &[file(1 << 20, 100)]);
    let just_now = Duration::from_secs(1);
    let mut view = cluster();
    assert!(!should_wait_for_replica_moves(&view, large, just_now));
    collection(&mut view, "notes").transfers.push(Transfer {
        shard: ShardId(0),
        from: PeerId(1),
        to: PeerId(4),
        keeps_source: false,
        is_snapshot: true,
        stalled_for: Duration::ZERO,
    });
    assert!(should_wait_for_replica_moves(&view, large, just_now));
    assert!(!should_wait_for_replica_moves(&view, small, just_now));
    assert!(!should_wait_for_replica_moves(
        &view,
        large,
        Duration::from_secs(60)
    ));

    let mut view = cluster();
    for peer in view.peers.values_mut() {
        let resources = &mut peer.details.resources;
        (resources.disk_size, resources.disk_free) = (Some(1 << 30), Some(1 << 30));
    }
    assert!(!should_wait_for_replica_moves(&view, large, just_now));
    for shard in collection(&mut view, "notes").shards.values_mut() {
        shard
            .replicas
            .values_mut()
            .for_each(|it| it.disk_bytes = None);
    }
    assert!(should_wait_for_replica_moves(&view, large, just_now));
}

#[test]
fn only_a_large_file_makes_disaster_recovery_wait_for_moves() {
    let waits_for =
        |bytes, points| should_rebalance_first(&[file(1 << 20, 10), file(bytes, points)]);
    assert!(waits_for(32 << 20, 1000));
    assert!(!waits_for(31 << 20, 1000));
    // Four segments, each with a nearly empty page for payloads.
    assert!(!waits_for(137_000_000, 999));
}

#[test]
fn a_holder_is_lost_when_it_is_dead_or_removed() {
    let holders = |peer| [(ShardId(0), [PeerId(peer)].into())].into();
    let lost = [1, 2, 99].map(|peer| is_any_replica_holder_lost(&with_dead(&[2]), &holders(peer)));
    assert_eq!(lost, [false, true, true]);
}

#[test]
fn an_order_from_an_earlier_term_is_refused() {
    assert_eq!(
        [4, 5, 6].map(|term| may_load_snapshot_in_term(term, 5).is_ok()),
        [false, true, true]
    );
}
