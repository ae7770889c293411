//! A replica's recovery point shows whether it is missing writes, and such a replica can be replaced while Active.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use qdrant_api::{Client, RecoveryPoint};
use serde_json::json;

use crate::cluster::points;
use crate::replicas::copy_all;
use crate::subject::{Lab, Node, s, until};

/// The recovery point of this node's replica, read over the p2p port.
async fn seen(node: &Node) -> Result<RecoveryPoint> {
    let base = format!("http://{}:6335", node.spec.ip).parse().unwrap();
    let client = Client::new(base, None, Duration::from_secs(5)).unwrap();
    Ok(client.recovery_point("c", 0).await?)
}

/// Waits until these nodes' replicas have equal recovery points.
async fn until_equal(nodes: &[Node]) -> RecoveryPoint {
    until("equal recovery points", s(10), async || {
        let first = seen(&nodes[0]).await?;
        for node in &nodes[1..] {
            let other = seen(node).await?;
            ensure!(other == first, "{first:?} and {other:?}");
        }
        Ok(first)
    })
    .await
}

/// Equal replicas have equal recovery points, including a new replica created by any transfer method.
async fn equal_replicas_have_equal_recovery_points(lab: Lab) {
    let nodes = lab.cluster(3).await;
    nodes[0].create(1, 2, 10).await;
    // A weak write ticks the clock of the node that receives it, even if that holds no replica. With the default
    // ordering, the shard's first replica would be the only writer.
    for (nth, node) in (0..).zip(&nodes) {
        let path = "/collections/c/points?wait=true&ordering=weak";
        let answer = node.put(path, points(nth * 10..nth * 10 + 10)).await;
        assert_eq!(answer.result()["status"], "completed");
    }
    let holders = nodes[0].replicas().await.unwrap();
    let mut ids = Vec::new();
    for node in &nodes {
        ids.push(node.view().await.id);
    }
    let free = ids.iter().position(|id| !holders.contains_key(&(0, *id)));
    let free = free.unwrap();
    assert!(seen(&nodes[free]).await.is_err(), "it has no replica");
    let from = ids[(free + 1) % 3];
    for method in ["snapshot", "stream_records"] {
        let route =
            json!({"shard_id": 0, "from_peer_id": from, "to_peer_id": ids[free], "method": method});
        let change = json!({"replicate_shard": route});
        let answer = nodes[0].post("/collections/c/cluster", change).await;
        assert_eq!(answer.result(), json!(true));
        for node in &nodes {
            node.until_replica(0, ids[free], "Active", 30).await;
        }
        let point = until_equal(&nodes).await;
        let writers: BTreeSet<_> = point.keys().map(|clock| clock.0).collect();
        assert_eq!(writers, ids.iter().copied().collect());
        let drop = json!({"drop_replica": {"shard_id": 0, "peer_id": ids[free]}});
        let answer = nodes[0].post("/collections/c/cluster", drop).await;
        assert_eq!(answer.result(), json!(true));
        until("it is gone", s(10), async || {
            match seen(&nodes[free]).await {
                Err(_) => Ok(()),
                Ok(point) => bail!("{point:?}"),
            }
        })
        .await;
    }
}

/// A replica's recovery point reveals missed writes only until the same peer writes again; after that, only the stored
/// points differ. Replacing the incomplete replica with a transfer from a complete one restores all points.
async fn an_incomplete_replica_is_replaced(lab: Lab) {
    let mut nodes = lab.cluster(3).await;
    nodes[0].create(1, 3, 10).await;
    nodes[0].write(0..10).await;
    until_equal(&nodes).await;
    let disk = lab.node(3).dir;
    let (copy, older) = (disk.join("storage/collections/c/0"), disk.join("older"));
    let id = nodes[2].view().await.id;
    nodes[2].kill();
    copy_all(&copy, &older);
    nodes[2] = lab.node(3).start();
    until("it is back", s(20), async || {
        nodes[2].local_points().await.map(drop)
    })
    .await;
    nodes[0].write(10..20).await;
    until_equal(&nodes).await;
    nodes[2].kill();
    fs::remove_dir_all(&copy).unwrap();
    fs::rename(&older, &copy).unwrap();
    nodes[2] = lab.node(3).start();
    until("the outdated replica", s(20), async || {
        match nodes[2].local_points().await? {
            10 => Ok(()),
            n => bail!("{n}"),
        }
    })
    .await;
    let (whole, lacks) = (
        seen(&nodes[0]).await.unwrap(),
        seen(&nodes[2]).await.unwrap(),
    );
    let older = |(clock, tick): (&(u64, u32), &u64)| lacks.get(clock).unwrap_or(&0) < tick;
    assert!(whole.iter().any(older), "{whole:?} and {lacks:?}");
    nodes[0].write(20..30).await;
    until_equal(&nodes).await;
    assert_eq!(
        nodes[2].local_points().await.unwrap(),
        20,
        "ten are missing, and hidden"
    );

    let from = nodes[1].view().await.id;
    let route =
        json!({"shard_id": 0, "from_peer_id": from, "to_peer_id": id, "method": "snapshot"});
    let change = json!({"replicate_shard": route});
    let answer = nodes[0].post("/collections/c/cluster", change).await;
    assert_eq!(answer.result(), json!(true));
    // Writes made during the transfer also reach the target replica.
    let answer = nodes[1]
        .put("/collections/c/points?wait=true", points(30..35))
        .await;
    assert_eq!(answer.status, 200, "{answer:?}");
    until("it has everything", s(40), async || {
        let state = nodes[0].replicas().await?.remove(&(0, id));
        match (nodes[2].local_points().await?, state.as_deref()) {
            (35, Some("Active")) => Ok(()),
            other => bail!("{other:?}"),
        }
    })
    .await;
    until_equal(&nodes).await;
}

/// Advancing a clock changes no other replica, never moves it backward, and does not make later writes fail.
async fn the_clocks_of_one_replica_can_be_advanced(lab: Lab) {
    let nodes = lab.cluster(2).await;
    nodes[0].create(1, 2, 10).await;
    nodes[0].write(0..10).await;
    let before = until_equal(&nodes).await;
    let mut ticks: RecoveryPoint = before.keys().map(|clock| (*clock, 0)).collect();
    ticks.insert((77, 0), 5);
    let client = crate::one_replica::client(&nodes[1], 6335);
    client.advance_clocks("c", 0, &ticks).await.unwrap();
    ticks.extend(before.clone());
    assert_eq!(seen(&nodes[1]).await.unwrap(), ticks);
    assert_eq!(seen(&nodes[0]).await.unwrap(), before);
    nodes[0].write(10..20).await;
    assert_eq!(nodes[1].local_points().await.unwrap(), 20);
}

crate::behaviours!(
    the_clocks_of_one_replica_can_be_advanced,
    equal_replicas_have_equal_recovery_points,
    an_incomplete_replica_is_replaced
);
