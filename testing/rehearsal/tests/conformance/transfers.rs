//! Replicating and moving shards.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use serde_json::json;

use crate::subject::{Lab, Node, holds, s, until};

const CLUSTER: &str = "/collections/c/cluster";

/// After replication one of the two replicas can be dropped, but not the last.
async fn replicate_then_drop(lab: Lab) {
    let nodes = lab.cluster(2).await;
    nodes[0].create(1, 1, 10).await;
    nodes[0].write(0..100).await;
    let before = nodes[0].replicas().await.unwrap();
    let from = before.keys().next().unwrap().1;
    let ids = [nodes[0].view().await.id, nodes[1].view().await.id];
    let to = *ids.iter().find(|id| **id != from).unwrap();
    let target = &nodes[ids.iter().position(|id| *id == to).unwrap()];

    let route = json!({"shard_id": 0, "from_peer_id": from, "to_peer_id": to});
    let answer = nodes[0]
        .post(CLUSTER, json!({"replicate_shard": route}))
        .await;
    assert_eq!(answer.result(), json!(true));
    nodes[0].until_replica(0, to, "Active", 30).await;
    target.until_replica(0, to, "Active", 10).await;
    assert_eq!(target.local_points().await.unwrap(), 100);

    let drop = |peer: u64| json!({"drop_replica": {"shard_id": 0, "peer_id": peer}});
    assert_eq!(
        nodes[0].post(CLUSTER, drop(from)).await.result(),
        json!(true)
    );
    assert_eq!(nodes[0].count().await.unwrap(), 100);
    let answer = nodes[0].post(CLUSTER, drop(to)).await;
    assert_eq!(answer.status, 400, "{answer:?}");
    assert!(
        answer.error().contains("at least one active replica"),
        "{answer:?}"
    );
}

/// A move leaves one replica, on the target.
async fn move_takes_the_source_away(lab: Lab) {
    let nodes = lab.cluster(2).await;
    nodes[0].create(1, 1, 10).await;
    nodes[0].write(0..10).await;
    let from = nodes[0].replicas().await.unwrap().keys().next().unwrap().1;
    let ids = [nodes[0].view().await.id, nodes[1].view().await.id];
    let to = *ids.iter().find(|id| **id != from).unwrap();
    let route = json!({"shard_id": 0, "from_peer_id": from, "to_peer_id": to});
    nodes[1]
        .post(CLUSTER, json!({"move_shard": route}))
        .await
        .result();
    nodes[1].until_replica(0, to, "Active", 30).await;
    // The target replica is reported as Active shortly before the source replica is removed.
    until("one replica", s(10), async || {
        match nodes[1].replicas().await? {
            after if after.len() == 1 && after.contains_key(&(0, to)) => Ok(()),
            after => bail!("{after:?}"),
        }
    })
    .await;
    for node in &nodes {
        node.catch_up().await;
        assert_eq!(node.count().await.unwrap(), 10);
    }
}

/// Invalid shard operations and their errors.
async fn refused_changes(lab: Lab) {
    let nodes = lab.cluster(2).await;
    nodes[0].create(1, 1, 10).await;
    let holder = nodes[0].replicas().await.unwrap().keys().next().unwrap().1;
    let route = |shard: u64, from: u64, to: u64| json!({"shard_id": shard, "from_peer_id": from, "to_peer_id": to});
    let requests = [
        (
            json!({"replicate_shard": route(0, holder, 77)}),
            400,
            "Peer 77 does not exist",
        ),
        (
            json!({"replicate_shard": route(9, holder, holder)}),
            422,
            "",
        ),
        (
            json!({"abort_transfer": route(0, holder, 77)}),
            404,
            "does not exist",
        ),
        (
            json!({"drop_replica": {"shard_id": 0, "peer_id": 77}}),
            400,
            "Peer 77 does not exist",
        ),
    ];
    for (request, status, text) in requests {
        let answer = nodes[0].post(CLUSTER, request.clone()).await;
        assert_eq!(answer.status, status, "{request}: {answer:?}");
        assert!(
            answer.body.to_string().contains(text),
            "{request}: {answer:?}"
        );
    }
    let answer = nodes[0]
        .post(
            "/collections/x/cluster",
            json!({"drop_replica": {"shard_id": 0, "peer_id": holder}}),
        )
        .await;
    assert_eq!(answer.status, 404, "{answer:?}");
}

/// A cluster with one replica and a dead peer, which keeps a transfer running for ten seconds. Returns the nodes, their
/// peer ids, and the indexes of the replica's node and of another live one.
async fn with_a_dead_peer(lab: &Lab) -> (Vec<Node>, Vec<u64>, [usize; 2]) {
    let mut nodes = lab.cluster(4).await;
    nodes[0].create(1, 1, 10).await;
    nodes[0].write(0..10).await;
    let from = nodes[0].replicas().await.unwrap().keys().next().unwrap().1;
    let mut ids = Vec::new();
    for node in &nodes {
        ids.push(node.view().await.id);
    }
    let source = ids.iter().position(|id| *id == from).unwrap();
    // The first node receives the requests.
    let dead = (1..4).rev().find(|at| *at != source).unwrap();
    let to = (1..4).find(|at| ![dead, source].contains(at)).unwrap();
    nodes[dead].kill();
    (nodes, ids, [source, to])
}

/// The source of a transfer refuses a snapshot of its replica while it forwards writes to the target.
async fn a_forwarding_replica_refuses_a_snapshot(lab: Lab) {
    let (nodes, ids, [source, to]) = with_a_dead_peer(&lab).await;
    let snapshot_ends_with = async |status: u16, text: &str| {
        let (actual, body) = nodes[source]
            .bytes("/collections/c/shards/0/snapshot")
            .await;
        let is_expected = actual == status && String::from_utf8_lossy(&body).contains(text);
        ensure!(is_expected, "status {actual}");
        Ok(())
    };
    for method in ["stream_records", "snapshot"] {
        let route = json!({"shard_id": 0, "from_peer_id": ids[source], "to_peer_id": ids[to], "method": method});
        let replicate = json!({"replicate_shard": route});
        nodes[0].post(CLUSTER, replicate).await.result();
        let refused = async || snapshot_ends_with(400, "is not a local or queue proxy shard").await;
        until("the refusal", s(30), refused).await;
        holds("the refusal lasts", s(2), refused).await;
        until("the end", s(60), async || under_way(&nodes[0], 0).await).await;
        until("a snapshot", s(10), async || {
            snapshot_ends_with(200, "").await
        })
        .await;
        let drop = json!({"drop_replica": {"shard_id": 0, "peer_id": ids[to]}});
        nodes[0].post(CLUSTER, drop).await.result();
    }
}

/// A peer that is unreachable but still a cluster member delays a transfer by ten seconds.
async fn dead_address_delays_a_transfer(lab: Lab) {
    let (nodes, ids, [source, to]) = with_a_dead_peer(&lab).await;
    let from = ids[source];
    let start = Instant::now();
    let route = json!({"shard_id": 0, "from_peer_id": from, "to_peer_id": ids[to]});
    nodes[0]
        .post(CLUSTER, json!({"replicate_shard": route}))
        .await
        .result();
    nodes[0].until_replica(0, ids[to], "Active", 60).await;
    let took = start.elapsed();
    assert!((s(8)..s(40)).contains(&took), "took {took:?}");
}

/// A running snapshot transfer can be restarted as `stream_records`.
async fn restart_by_another_method(lab: Lab) {
    let (nodes, ids, [source, to]) = with_a_dead_peer(&lab).await;
    let from = ids[source];
    let route = |method: &str| json!({"shard_id": 0, "from_peer_id": from, "to_peer_id": ids[to], "method": method});
    let replicate = json!({"replicate_shard": route("snapshot")});
    nodes[0].post(CLUSTER, replicate).await.result();
    let restart = json!({"restart_transfer": route("stream_records")});
    let answer = nodes[0].post(CLUSTER, restart.clone()).await;
    assert_eq!(answer.result(), json!(true));
    let there = nodes[0].get(CLUSTER).await.result();
    assert_eq!(
        there["shard_transfers"][0]["method"], "stream_records",
        "{there}"
    );
    let again = nodes[0].post(CLUSTER, restart.clone()).await;
    assert_eq!(again.status, 400, "{again:?}");
    nodes[0].until_replica(0, ids[to], "Active", 60).await;
    assert_eq!(nodes[to].local_points().await.unwrap(), 10);
    // The replica becomes Active a moment before the transfer disappears from the list.
    nodes[0].catch_up().await;
    let over = nodes[0].post(CLUSTER, restart).await;
    assert_eq!(over.status, 404, "{over:?}");
}

/// A source that is briefly frozen at the end of a move reports completion when it resumes. Without `write-fence`, that
/// report finishes a later, incomplete move to the same peer and deletes the only complete replica.
async fn a_late_finish_ends_no_later_transfer(lab: Lab) {
    const POINTS: u64 = 3000;
    if !lab.fences_writes() {
        eprintln!("skipped: this Qdrant has no `write-fence`");
        return;
    }
    let mut nodes = lab.cluster(5).await;
    nodes[0].create(1, 1, 10).await;
    nodes[0].write(0..POINTS).await;
    let mut ids = Vec::new();
    for node in &nodes {
        ids.push(node.view().await.id);
    }
    let holder = nodes[0].replicas().await.unwrap().keys().next().unwrap().1;
    let route = |from: u64, to: u64| json!({"shard_id": 0, "from_peer_id": from, "to_peer_id": to, "method": "stream_records"});
    // The first node is the leader and keeps running while the source is frozen.
    if holder != ids[1] {
        let first = json!({"move_shard": route(holder, ids[1])});
        nodes[0].post(CLUSTER, first).await.result();
        until("the source has it", s(60), async || {
            under_way(&nodes[0], 0).await
        })
        .await;
    }
    // A dead peer that is still a cluster member makes the source wait for ten seconds after sending the last point.
    nodes[4].kill();
    let (source, target) = (&nodes[1], &nodes[2]);
    let ask = async |what: &str| {
        target
            .post(CLUSTER, json!({what: route(ids[1], ids[2])}))
            .await
    };
    ask("move_shard").await.result();
    let has_all = async || match target.local_points().await? {
        POINTS => Ok(()),
        points => bail!("{points} points"),
    };
    until("all points have arrived", s(60), has_all).await;
    // Freeze the source at the end of its ten-second wait, but too briefly for it to start an election. On a busy
    // machine the test may miss that window; in that case the move has finished and both requests are rejected.
    holds("they stay", s(9), has_all).await;
    source.pause();
    let answers = [ask("abort_transfer").await, ask("move_shard").await];
    let answered = async || target.cluster().await.map(drop);
    holds("the others go on", Duration::from_millis(1200), answered).await;
    source.resume();
    until("the end", s(60), async || under_way(target, 0).await).await;
    assert_eq!(target.count().await.unwrap(), POINTS, "{answers:?}");
}

/// Succeeds if this node lists exactly `transfers` transfers.
async fn under_way(node: &Node, transfers: usize) -> Result<()> {
    let listed = &node.get(CLUSTER).await.result()["shard_transfers"];
    ensure!(
        listed.as_array().map(Vec::len) == Some(transfers),
        "{listed}"
    );
    Ok(())
}

crate::behaviours!(
    a_late_finish_ends_no_later_transfer,
    replicate_then_drop,
    restart_by_another_method,
    move_takes_the_source_away,
    refused_changes,
    dead_address_delays_a_transfer,
    a_forwarding_replica_refuses_a_snapshot,
);
