use planner::records::ControllerOrders;

use super::*;

impl Default for Agreed {
    fn default() -> Self {
        Self {
            collections: Observed::Known(BTreeMap::new()),
            losses: BTreeSet::new(),
            paused: None,
            orders: Observed::Known(ControllerOrders::default()),
            cluster_identity: None,
            remembered: BTreeSet::new(),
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
    let clocks = Clocks::default();
    let mut running = clocks.run(Duration::ZERO);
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
        us: PeerId(1),
        commits: Observed::Known(true),
        paused: None,
        wanted_tasks: None,
        peers: [(
            PeerId(1),
            crate::runtime::cluster::ourselves(&"t".into(), None, "", NodeDetails::default()),
        )]
        .into(),
        age: Duration::ZERO,
        collections,
        losses: BTreeSet::new(),
        service: ServiceView::default(),
    }
}

#[test]
fn a_state_of_a_later_version_is_not_active() {
    let there = surveyed(
        r#"{"peer_id":1,"shard_count":2,"local_shards":[
                {"shard_id":0,"points_count":1,"state":"FutureState"},
                {"shard_id":1,"points_count":1,"state":"Active"}],
                "remote_shards":[],"shard_transfers":[]}"#,
    );
    let state = |shard| {
        there.shards[&ShardId(shard)].copies[&PeerId(1)]
            .state
            .clone()
    };
    assert_eq!(state(1), CopyState::Active);
    assert!(matches!(state(0), CopyState::Other(name) if name.contains("FutureState")));
}

#[test]
fn shards_of_custom_keys_are_shards_like_any_other() {
    // After a key was deleted the ids have gaps; nothing is missing.
    let there = surveyed(
        r#"{"peer_id":1,"shard_count":2,"local_shards":[
                {"shard_id":3,"shard_key":"tenant","points_count":1,"state":"Active"}],
                "remote_shards":[
                {"shard_id":7,"shard_key":12,"peer_id":2,"state":"Active"}],
                "shard_transfers":[]}"#,
    );
    let ids: Vec<_> = there.shards.keys().copied().collect();
    assert_eq!(ids, [ShardId(3), ShardId(7)]);
    assert!(!there.resharding);
}

#[test]
fn every_sign_of_resharding_counts() {
    let plain = r#"{"peer_id":1,"shard_count":1,"local_shards":[
            {"shard_id":0,"points_count":1,"state":"Active"}],
            "remote_shards":[],"shard_transfers":[]}"#;
    assert!(!surveyed(plain).resharding);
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
        assert!(surveyed(&sign).resharding, "{sign}");
    }
}

const ONE_OF_TWO: &str = r#"{"peer_id":1,"shard_count":2,
        "local_shards":[{"shard_id":1,"points_count":10,"state":"Active"}],
        "remote_shards":[],"shard_transfers":[]}"#;

#[test]
fn a_shard_without_any_copy_is_seen_although_qdrant_lists_nothing_for_it() {
    let there = surveyed(ONE_OF_TWO);
    assert_eq!(there.shards.len(), 2);
    assert!(there.shards[&ShardId(0)].copies.is_empty());
    assert_eq!(there.shards[&ShardId(1)].copies.len(), 1);
}

#[test]
fn a_loss_holds_until_the_shard_lives_or_its_collection_is_gone() {
    let name = || CollectionName::from("c");
    let unknown = || Observed::Unknown("it hangs".to_owned());
    let known = view(Observed::Known(
        [(name(), Observed::Known(surveyed(ONE_OF_TWO)))].into(),
    ));
    assert!(still_lost(&known, &lost("c", 0)));
    assert!(!still_lost(&known, &lost("c", 1)), "it lives");
    assert!(!still_lost(&known, &lost("deleted", 0)));
    let unread = view(Observed::Known([(name(), unknown())].into()));
    assert!(still_lost(&unread, &lost("c", 1)));
    assert!(still_lost(
        &view(Observed::Unknown("it hangs".to_owned())),
        &lost("c", 1)
    ));
}

#[test]
fn a_recorded_loss_is_the_shard_without_a_copy() {
    let losses = [lost("c", 7), lost("deleted", 0)];
    let there = surveyed_beside(ONE_OF_TWO, &losses);
    let ids: Vec<_> = there.shards.keys().copied().collect();
    assert_eq!(ids, [ShardId(1), ShardId(7)], "and no other is made up");
    assert!(there.shards[&ShardId(7)].copies.is_empty());
    let uncounted = ONE_OF_TWO.replace(r#""shard_count":2,"#, "");
    let there = surveyed_beside(&uncounted, &losses);
    assert_eq!(there.shards.len(), 2);
}

#[test]
fn a_loss_is_over_when_its_shard_key_was_deleted() {
    let deleted = ONE_OF_TWO.replace(r#""shard_count":2"#, r#""shard_count":1"#);
    let there = surveyed_beside(&deleted, &[lost("c", 7)]);
    assert_eq!(there.shards.len(), 1);
    let known = [(CollectionName::from("c"), Observed::Known(there))];
    let seen = view(Observed::Known(known.into()));
    assert!(!still_lost(&seen, &lost("c", 7)));
}
