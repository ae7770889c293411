use std::assert_matches;

use planner::records::AdmissionAndDrain;

use super::*;

impl Default for CommittedState {
    fn default() -> Self {
        Self {
            collections: Observed::Known(BTreeMap::new()),
            lost_shards: BTreeSet::new(),
            paused: None,
            admission_and_drain: Observed::Known(AdmissionAndDrain::default()),
            cluster_identity: None,
            collections_with_cached_params: BTreeSet::new(),
        }
    }
}

pub(crate) fn surveyed(cluster: &str) -> Collection {
    surveyed_beside(cluster, &[])
}

fn surveyed_beside(cluster: &str, losses: &[ShardRef]) -> Collection {
    let cluster: CollectionCluster = serde_json::from_str(cluster).unwrap();
    let params = CollectionParams {
        shard_number: 2,
        replication_factor: 3,
        write_consistency_factor: 1,
    };
    let timers = Timers::default();
    let mut running = timers.begin_update(Duration::ZERO);
    let losses = losses.iter().cloned().collect();
    let name = CollectionName::from("c");
    collection(&name, &cluster, &params, &losses, &mut running)
}

fn lost(collection: &str, shard: u32) -> ShardRef {
    ShardRef {
        collection: CollectionName::from(collection),
        shard: ShardId(shard),
    }
}

pub(crate) fn view(collections: Observed<Collections>) -> ClusterView {
    ClusterView {
        local_peer: PeerId(1),
        can_commit: Observed::Known(true),
        paused: None,
        desired_tasks: None,
        peers: [(
            PeerId(1),
            crate::runtime::cluster::local_peer(&"t".into(), None, "", NodeDetails::default()),
        )]
        .into(),
        peer_status_age: Duration::ZERO,
        collections,
        lost_shards: BTreeSet::new(),
        service: ServiceView::default(),
    }
}

#[test]
fn a_shard_has_its_key() {
    let parsed = surveyed(
        r#"{"peer_id":1,"shard_count":1,"local_shards":[],"shard_transfers":[],
            "remote_shards":[{"shard_id":1,"shard_key":7,"peer_id":2,"state":"Active"}]}"#,
    );
    assert_eq!(parsed.shards[&ShardId(1)].key.as_deref(), Some("7"));
}

#[test]
fn an_unknown_replica_state_is_not_active() {
    let parsed = surveyed(
        r#"{"peer_id":1,"shard_count":2,"local_shards":[
                {"shard_id":0,"points_count":1,"state":"FutureState"},
                {"shard_id":1,"points_count":1,"state":"Active"}],
                "remote_shards":[],"shard_transfers":[]}"#,
    );
    let state = |shard| {
        parsed.shards[&ShardId(shard)].replicas[&PeerId(1)]
            .state
            .clone()
    };
    assert_eq!(state(1), ReplicaState::Active);
    assert_matches!(state(0), ReplicaState::Other(name) if name.contains("FutureState"));
}

#[test]
fn a_replica_in_an_unknown_state_never_reaches_the_resync_timeout() {
    let cluster: CollectionCluster = serde_json::from_str(
        r#"{"peer_id":1,"local_shards":[],"shard_transfers":[],"remote_shards":[
            {"shard_id":0,"peer_id":2,"state":"FutureState"},
            {"shard_id":0,"peer_id":3,"state":"Dead"}]}"#,
    )
    .unwrap();
    let params = CollectionParams {
        shard_number: 1,
        replication_factor: 2,
        write_consistency_factor: 1,
    };
    let (name, hour) = (CollectionName::from("c"), Duration::from_secs(3600));
    let mut timers = Timers::default();
    for hours in 0..3 {
        let mut running = timers.begin_update(hour);
        let seen = collection(&name, &cluster, &params, &BTreeSet::new(), &mut running);
        let replicas = &seen.shards[&ShardId(0)].replicas;
        assert_eq!(replicas[&PeerId(2)].inactive_for, Duration::ZERO);
        assert_eq!(replicas[&PeerId(3)].inactive_for, hour * hours);
        timers = running.finish();
    }
}

#[test]
fn shards_of_custom_keys_are_shards_like_any_other() {
    // Deleting a shard key leaves gaps in the ids, which are not missing shards.
    let parsed = surveyed(
        r#"{"peer_id":1,"shard_count":2,"local_shards":[
                {"shard_id":3,"shard_key":"tenant","points_count":1,"state":"Active"}],
                "remote_shards":[
                {"shard_id":7,"shard_key":12,"peer_id":2,"state":"Active"}],
                "shard_transfers":[]}"#,
    );
    let ids: Vec<_> = parsed.shards.keys().copied().collect();
    assert_eq!(ids, [ShardId(3), ShardId(7)]);
    assert!(parsed.running_operation.is_none());
}

#[test]
fn every_sign_of_resharding_counts() {
    let plain = r#"{"peer_id":1,"shard_count":1,"local_shards":[
            {"shard_id":0,"points_count":1,"state":"Active"}],
            "remote_shards":[],"shard_transfers":[]}"#;
    assert!(surveyed(plain).running_operation.is_none());
    for sign in [
        plain.replace(r#""Active""#, r#""Resharding""#),
        plain.replace(r#""Active""#, r#""ReshardingScaleDown""#),
        plain.replace(
            r#""shard_transfers":[]"#,
            r#""shard_transfers":[{"shard_id":0,"to_shard_id":1,"from":1,"to":2,"sync":true}]"#,
        ),
        plain.replace(
            r#""shard_transfers":[]"#,
            r#""shard_transfers":[],"resharding_operations":[{"direction":"up"}]"#,
        ),
    ] {
        assert!(surveyed(&sign).running_operation.is_some(), "{sign}");
    }
}

const ONE_OF_TWO: &str = r#"{"peer_id":1,"shard_count":2,
        "local_shards":[{"shard_id":1,"points_count":10,"state":"Active"}],
        "remote_shards":[],"shard_transfers":[]}"#;

#[test]
fn a_shard_without_replicas_is_detected_although_qdrant_does_not_list_it() {
    let parsed = surveyed(ONE_OF_TWO);
    assert_eq!(parsed.shards.len(), 2);
    assert!(parsed.shards[&ShardId(0)].replicas.is_empty());
    assert_eq!(parsed.shards[&ShardId(1)].replicas.len(), 1);
}

#[test]
fn a_shard_is_lost_until_it_is_active_or_its_collection_is_deleted() {
    let name = || CollectionName::from("c");
    let unknown = || Observed::Unknown("it hangs".to_owned());
    let known = view(Observed::Known(
        [(name(), Observed::Known(surveyed(ONE_OF_TWO)))].into(),
    ));
    assert!(still_lost(&known, &lost("c", 0)));
    assert!(
        !still_lost(&known, &lost("c", 1)),
        "the shard has an Active replica"
    );
    assert!(!still_lost(&known, &lost("deleted", 0)));
    let unreadable = view(Observed::Known([(name(), unknown())].into()));
    assert!(still_lost(&unreadable, &lost("c", 1)));
    assert!(still_lost(
        &view(Observed::Unknown("it hangs".to_owned())),
        &lost("c", 1)
    ));
}

#[test]
fn a_recorded_loss_identifies_the_shard_without_replicas() {
    let losses = [lost("c", 7), lost("deleted", 0)];
    let parsed = surveyed_beside(ONE_OF_TWO, &losses);
    let ids: Vec<_> = parsed.shards.keys().copied().collect();
    assert_eq!(
        ids,
        [ShardId(1), ShardId(7)],
        "no other shard id is guessed"
    );
    assert!(parsed.shards[&ShardId(7)].replicas.is_empty());
    let uncounted = ONE_OF_TWO.replace(r#""shard_count":2,"#, "");
    let parsed = surveyed_beside(&uncounted, &losses);
    assert_eq!(parsed.shards.len(), 2);
}

#[test]
fn a_loss_ends_when_its_shard_key_is_deleted() {
    let deleted = ONE_OF_TWO.replace(r#""shard_count":2"#, r#""shard_count":1"#);
    let parsed = surveyed_beside(&deleted, &[lost("c", 7)]);
    assert_eq!(parsed.shards.len(), 1);
    let known = [(CollectionName::from("c"), Observed::Known(parsed))];
    let seen = view(Observed::Known(known.into()));
    assert!(!still_lost(&seen, &lost("c", 7)));
}
