//! Tests that one slow, silent or returning node does not hold up the others.

use std::time::{Duration, Instant};

use serde_json::json;

use super::grpc::{Call, Message};
use super::peers::{
    APPEND, catch_up, cluster, cluster_with, place, promptly, raft_type, route, stays_pending,
};
use super::tap::method;
use crate::cluster::{View, points};
use crate::subject::{Lab, Spec, s};

async fn a_silent_replica_gets_one_attempt(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[1, 2]).await;
    let mut writes = peers[1].tap.hold(method("Upsert"));
    let _everything_else = peers[1].tap.hold(|_| true);
    let write = peers[0].put("/collections/c/points?ordering=weak", points(0..1));
    write.await.result();
    assert_eq!(writes.so_far().len(), 1);
}

/// Two transfers occupy both workers of the source's runtime, while they prepare the writes that their targets missed.
async fn a_source_answers_health_checks_while_it_prepares_batches(lab: Lab) {
    let two_workers = |_, spec: Spec| spec.env("QDRANT_NUM_CPUS", "2");
    let [source, target] = cluster_with(&lab, two_workers).await;
    let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "sharding_method": "custom",
        "shard_number": 1, "wal_config": {"wal_capacity_mb": 32}});
    let key = json!({"shard_key": "k", "placement": [1]});
    let names = ["/collections/c", "/collections/d"];
    let mut recoveries = target.tap.hold(method("Recover"));
    let mut recovered = Vec::new();
    for name in names {
        source.put(name, config.clone()).await.result();
        let created = source.put(&format!("{name}/shards"), key.clone()).await;
        created.result();
        let replicate =
            json!({"shard_id": 1, "from_peer_id": 1, "to_peer_id": 2, "method": "snapshot"});
        let replicate = json!({"replicate_shard": replicate});
        (source.post(&format!("{name}/cluster"), replicate).await).result();
        let recovery = recoveries.next().await;
        recovered.push((recovery.forward().await, recovery));
    }
    let point = json!({"id": 0, "vector": [1], "payload": {"numbers": vec![[1]; 100_000]}});
    for name in names.repeat(10) {
        let write = json!({"points": [point], "shard_key": "k"});
        (source.put(&format!("{name}/points?wait=true"), write).await).result();
    }
    let mut batches = target.tap.hold(method("UpdateBatch"));
    let (began, mut slowest) = (Instant::now(), Duration::ZERO);
    for (reply, recovery) in recovered {
        recovery.reply(reply);
    }
    let check = Call::new("Qdrant/HealthCheck", &Message::default());
    let mut first_batches = Vec::new();
    while first_batches.is_empty() {
        assert!(began.elapsed() < s(120), "no batch arrives");
        let asked = Instant::now();
        source.send(&check).await;
        slowest = slowest.max(asked.elapsed());
        first_batches = batches.so_far();
    }
    // Comparing two durations of the same run keeps the verdict independent of the machine's speed.
    let preparing = began.elapsed();
    eprintln!("the slowest health check took {slowest:?} of {preparing:?}");
    assert!(slowest < preparing / 3);
}

async fn writes_continue_while_a_target_catches_up(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1]).await;
    let mut recoveries = peers[1].tap.hold(method("Recover"));
    let replicate = route(1, 2, "snapshot");
    peers[0].change("replicate_shard", replicate).await;
    let recovery = recoveries.next().await;
    for id in 0..50 {
        peers[0].write(id..id + 1).await;
    }
    let mut batches = peers[1].tap.hold(method("UpdateBatch"));
    recovery.pass().await;
    let _first = batches.next().await;
    promptly(peers[0].write(50..51)).await;
}

/// The append claims to follow the last entry, and holds earlier ones.
async fn a_follower_does_not_confirm_a_broken_append(lab: Lab) {
    const ENTRIES: u64 = 50;
    const APPEND_RESPONSE: u8 = 4;
    let peers = cluster::<2>(&lab).await;
    catch_up(&peers).await;
    let view = peers[1].view().await;
    let entry = Message::default()
        .number(2, view.term)
        .number(3, view.commit);
    let fields = [
        (1, APPEND.into()),
        (2, 2),
        (3, 1),
        (4, view.term),
        (5, view.term),
        (6, view.commit),
    ];
    let append = (fields.iter()).fold(Message::default(), |it, (field, value)| {
        it.number(*field, *value)
    });
    let append = (0..ENTRIES).fold(append, |it, _| it.bytes(7, &entry));
    let append = Call::new("Raft/Send", &Message::of(1, append));
    // The index field of a response that confirms them.
    let confirmed = Message::default().number(6, view.commit + ENTRIES);
    let mut confirmations = peers[0].tap.reject(move |call| {
        raft_type(call) == Some(APPEND_RESPONSE) && call.contains(confirmed.as_ref())
    });
    peers[1].send(&append).await;
    stays_pending(&mut Box::pin(confirmations.next()), s(2)).await;
}

/// Each message has a later term, and commits entries that the node lacks.
async fn a_node_ignores_every_raft_message_for_another_peer(lab: Lab) {
    const MESSAGE_TYPES: u64 = 19;
    const OTHER_PEER: u64 = 9;
    let peers = cluster::<2>(&lab).await;
    catch_up(&peers).await;
    let view = peers[1].view().await;
    let later_term = view.term + 1000;
    for message_type in 0..MESSAGE_TYPES {
        let message = Message::default()
            .number(1, message_type)
            .number(2, OTHER_PEER)
            .number(3, 1)
            .number(4, later_term)
            .number(8, view.commit + 1000);
        let call = Call::new("Raft/Send", &Message::of(1, message));
        peers[1].send(&call).await;
    }
    // This needs the node's vote, which is queued behind those messages.
    place(&peers, &[1, 2]).await;
    assert!(peers[1].view().await.term < later_term);
}

/// The follower's responses are slow, so the message about the commit is still queued when the removal is committed.
async fn the_follower_of_two_leads_after_the_leader_has_left(lab: Lab) {
    const LATENCY: Duration = Duration::from_millis(400);
    let [leader, follower] = cluster(&lab).await;
    let mut appends = (follower.tap).hold(|call| raft_type(call) == Some(APPEND));
    let slow_link = tokio::spawn(async move {
        loop {
            let append = appends.next().await;
            let reply = append.forward().await;
            tokio::time::sleep(LATENCY).await;
            append.reply(reply);
        }
    });
    let removal = format!("/cluster/peer/{}", leader.id);
    leader.delete(&removal).await.result();
    let leads = |view: &View| view.leader == Some(follower.id) && view.peers.len() == 1;
    follower.until_view("the only voter", 20, leads).await;
    slow_link.abort();
}

super::proofs!(
    "silent-holders": [
        a_silent_replica_gets_one_attempt,
        a_source_answers_health_checks_while_it_prepares_batches,
    ],
    "short-stops": [writes_continue_while_a_target_catches_up],
    "steady-leader": [
        a_follower_does_not_confirm_a_broken_append,
        a_node_ignores_every_raft_message_for_another_peer,
        the_follower_of_two_leads_after_the_leader_has_left,
    ],
);
