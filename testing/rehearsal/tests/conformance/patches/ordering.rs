//! Tests the rules of `ordered-writes` one by one. [`super::concurrent_clients`] tests their combined effect.

use serde_json::json;

use super::grpc::{
    Call, DEADLINE_EXCEEDED, Message, NUMBER, OK, ORDER, PUBLIC, RESOURCE_EXHAUSTED, point_id,
    upsert_points, vectors,
};
use super::peers::{Peer, catch_up, cluster, cluster_with, place, promptly, route, stays_pending};
use super::tap::method;
use crate::cluster::points;
use crate::subject::{Lab, s};

/// A Raft index that no test reaches.
const FAR: u64 = 1_000_000;

fn in_term(id: u64, round: u64) -> Call {
    Call::upsert(id).with(ORDER, format!("{FAR}-{round}"))
}

pub async fn update(peer: &Peer, config: serde_json::Value) {
    let updated = peer.call("PATCH", "/collections/c", Some(config));
    updated.await.unwrap().result();
}

async fn every_kind_of_write_is_ordered_by_default(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    let mut writes = (peers[1].tap).watch(|call| call.path.contains("PointsInternal"));
    peers[0].write(0..1).await;
    assert!(writes.next().await.call.headers.contains_key(ORDER), "REST");

    let selector = Message::of(1, Message::of(1, point_id(0)));
    let start = || Message::to_collection().number(2, 1);
    let point = Message::of(1, point_id(0)).bytes(2, vectors());
    let payload = Message::of(1, "n").bytes(2, Message::default().number(3, 1));
    let set = start().bytes(3, payload).bytes(5, &selector);
    for (name, message) in [
        ("Upsert", upsert_points(0)),
        ("UpdateVectors", start().bytes(3, point)),
        ("SetPayload", set.clone()),
        ("OverwritePayload", set),
        ("DeletePayload", start().bytes(3, "n").bytes(5, &selector)),
        ("ClearPayload", start().bytes(3, &selector)),
        (
            "DeleteVectors",
            start().bytes(3, &selector).bytes(4, Message::of(1, "")),
        ),
        ("Delete", start().bytes(3, &selector)),
    ] {
        let call = Call::new(&format!("Points/{name}"), &message);
        let reply = call.send(peers[0].spec.ip, PUBLIC).await.unwrap();
        assert_eq!(reply.code(), OK, "{name}: {reply:?}");
        let sent = writes.next().await.call;
        assert!(
            sent.is(name) && sent.headers.contains_key(ORDER),
            "{sent:?}"
        );
    }
}

async fn a_replica_refuses_an_earlier_term(lab: Lab) {
    let peers = cluster::<1>(&lab).await;
    place(&peers, &[1]).await;
    assert_eq!(peers[0].send(&in_term(0, 2)).await.code(), OK);
    assert_eq!(peers[0].send(&in_term(1, 1)).await.apply_first(), Some(FAR));
    assert_eq!(peers[0].local_points().await.unwrap(), 1);

    // The term ends with its collection.
    peers[0].delete("/collections/c").await.result();
    place(&peers, &[1]).await;
    promptly(peers[0].write(0..1)).await;
}

/// Creates a collection in which a new point becomes visible only after an optimization, which never runs.
pub async fn defer_points(peers: &[Peer]) {
    let optimizers = json!({"prevent_unoptimized": true, "indexing_threshold": 1,
        "max_optimization_threads": 0, "default_segment_number": 1});
    let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "optimizers_config": optimizers,
        "shard_number": 1, "replication_factor": peers.len()});
    peers[0].put("/collections/c", config).await.result();
    let filled = peers[0].put("/collections/c/points", points(0..1000));
    filled.await.result();
}

async fn with_deferred_points(lab: &Lab) -> [Peer; 1] {
    let peers = cluster(lab).await;
    defer_points(&peers).await;
    peers
}

/// Asserts that `next` is stored although `waiting` is not visible yet.
async fn assert_not_blocked(peer: &Peer, waiting: impl Future, next: Call) {
    let mut waiting = Box::pin(waiting);
    stays_pending(&mut waiting, s(1)).await;
    let stored = Message::of(1, upsert_points(2000).number(2, 0)).number(2, 0);
    let body = Call::new("", &stored).body;
    let reply = promptly(peer.send(&Call { body, ..next })).await;
    assert_eq!(reply.code(), OK, "{reply:?}");
}

async fn a_stored_write_does_not_block_the_next_request(lab: Lab) {
    let [peer] = with_deferred_points(&lab).await;
    let numbered = |number| Call::upsert(1000).with(NUMBER, number);
    assert_not_blocked(&peer, peer.send(&numbered("7-1")), numbered("7-2")).await;
}

async fn a_stored_write_does_not_block_the_next_term(lab: Lab) {
    let [peer] = with_deferred_points(&lab).await;
    assert_not_blocked(&peer, peer.try_write(1000..1001), in_term(0, 1)).await;
    assert_not_blocked(&peer, peer.send(&in_term(1001, 2)), in_term(0, 3)).await;
}

async fn a_write_that_waits_for_a_replica_does_not_block_the_next_term(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    let mut writes = peers[0].tap.hold(method("Upsert"));
    let next_term = async {
        let _stuck = writes.next().await;
        promptly(peers[1].send(&in_term(1, 1))).await.code()
    };
    tokio::select! {
        _ = peers[1].try_write(0..1) => panic!("the write did not wait"),
        code = next_term => assert_eq!(code, OK),
    }
}

async fn the_first_replica_starts_a_term_for_a_new_replica(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    peers[1].write(0..1).await;
    let replica = json!({"shard_id": 0, "peer_id": 1});
    peers[1].change("drop_replica", replica).await;
    let before = peers[1].commit().await;
    let add = route(2, 1, "stream_records");
    peers[1].change("replicate_shard", add).await;
    peers[1].until_no_transfer().await;
    catch_up(&peers).await;
    // The new replica does not know the earlier terms, so the first write already belongs to a new one.
    let mut writes = peers[0].tap.watch(method("Upsert"));
    peers[1].write(1..2).await;
    assert!(writes.next().await.call.numbers(ORDER)[0] > before);
}

async fn an_unanswered_write_is_repeated_in_a_later_term(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    let mut writes = peers[0].tap.hold(method("Upsert"));
    let lose_once = async move {
        let first = writes.next().await;
        let term = first.call.numbers(ORDER);
        first.fail(DEADLINE_EXCEEDED, &[]);
        let second = promptly(writes.next()).await;
        assert!(second.call.numbers(ORDER) > term);
        drop(writes);
        second.pass().await;
    };
    tokio::join!(peers[1].write(0..1), lose_once);
    peers[1].assert_all_active().await;
}

/// Each attempt would advance the first replica's clock, and make the other replica look further behind.
async fn a_write_is_not_repeated_while_it_cannot_succeed(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    peers[1].write(0..1).await;
    let mut attempts = peers[0].tap.reject(method("Upsert"));
    let checks = peers[0].tap.reject(method("HealthCheck"));
    let mut write = Box::pin(peers[1].write(1..2));
    stays_pending(&mut write, s(3)).await;
    assert_eq!(attempts.so_far().len(), 1);
    drop((attempts, checks));
    promptly(write).await;
    peers[1].assert_all_active().await;
}

async fn only_a_clients_timeout_is_limited(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    let limit = json!({"strict_mode_config": {"enabled": true, "max_timeout": 30}});
    update(&peers[0], limit).await;
    catch_up(&peers).await;
    peers[0].write(0..1).await;
    peers[0].assert_all_active().await;
    let too_long = peers[0].put("/collections/c/points?timeout=31", points(0..1));
    assert_eq!(too_long.await.status, 400);
}

async fn only_the_first_replica_applies_the_rate_limit(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    let limit = json!({"strict_mode_config": {"enabled": true, "write_rate_limit": 3}});
    update(&peers[0], limit).await;
    catch_up(&peers).await;
    let mut codes = Vec::new();
    for id in 0..4 {
        codes.push(peers[0].send(&Call::upsert(id)).await.code());
    }
    assert_eq!(codes.last(), Some(&RESOURCE_EXHAUSTED));
    peers[1].write(0..1).await;
    peers[1].assert_all_active().await;
}

async fn a_first_replica_over_its_quota_does_not_stop_the_others(lab: Lab) {
    let peers = cluster_with::<3>(&lab, |id, spec| match id {
        3 => (spec.env("QDRANT__STORAGE__QUOTAS__ENABLED", "true"))
            .env("QDRANT__STORAGE__QUOTAS__MAX_DISK_USAGE_PERCENT", "1"),
        _ => spec,
    })
    .await;
    place(&peers, &[1, 2, 3]).await;
    promptly(peers[0].write(0..1)).await;
    peers[0].until_replica(0, 3, "Dead", 10).await;
}

async fn a_first_replica_with_a_broken_log_does_not_stop_the_others(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[1, 2, 3]).await;
    std::fs::remove_dir_all(peers[2].spec.dir.join("storage/collections/c/0/wal")).unwrap();
    // The log fails when it needs a new file, which holds 1 MiB.
    let point = json!({"id": 0, "vector": [1], "payload": {"text": "x".repeat(600_000)}});
    for _ in 0..6 {
        let write = peers[0].put(
            "/collections/c/points?wait=true",
            json!({"points": [point]}),
        );
        promptly(write).await.result();
    }
    peers[0].until_replica(0, 3, "Dead", 10).await;
}

async fn an_update_with_a_missing_id_changes_all_other_vectors(lab: Lab) {
    const POINTS: u64 = 100;
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    node.write(0..POINTS).await;
    let points = (0..=POINTS)
        .rev()
        .map(|id| json!({"id": id, "vector": [2]}));
    let change = json!({"points": Vec::from_iter(points)});
    let changed = node.put("/collections/c/points/vectors?wait=true", change);
    assert_eq!(changed.await.status, 404);
    let query = json!({"query": [1], "score_threshold": 1.5, "limit": 2 * POINTS});
    let found = node.post("/collections/c/points/query", query).await;
    assert_eq!(
        found.result()["points"].as_array().unwrap().len() as u64,
        POINTS
    );
}

super::proofs!(
    "write-fence": [a_stored_write_does_not_block_the_next_request],
    "ordered-writes": [
        every_kind_of_write_is_ordered_by_default,
        a_replica_refuses_an_earlier_term,
        a_stored_write_does_not_block_the_next_term,
        a_write_that_waits_for_a_replica_does_not_block_the_next_term,
        the_first_replica_starts_a_term_for_a_new_replica,
        an_unanswered_write_is_repeated_in_a_later_term,
        a_write_is_not_repeated_while_it_cannot_succeed,
        only_a_clients_timeout_is_limited,
        only_the_first_replica_applies_the_rate_limit,
        a_first_replica_over_its_quota_does_not_stop_the_others,
        a_first_replica_with_a_broken_log_does_not_stop_the_others,
        an_update_with_a_missing_id_changes_all_other_vectors,
    ],
);
