//! Reads that wait until Raft has confirmed that the node is not behind (patch `fresh-reads`).

use std::time::Instant;

use anyhow::ensure;
use futures::future::join_all;
use serde_json::json;

use crate::subject::{Lab, Node, assert_took, s, until};

/// Three nodes that ask for it, with a copy of ten points each; none without the patch.
async fn fresh(lab: &Lab) -> Option<[Node; 3]> {
    if !lab.has_patch("fresh-reads") {
        return None;
    }
    let spec = |n| lab.node(n).env("QDRANT_FRESH_READS", "true");
    let first = spec(1).start();
    first.leads_itself().await;
    let second = spec(2).join(&lab.uri(1)).start_joined().await;
    let third = spec(3).join(&lab.uri(1)).start_joined().await;
    let nodes = [first, second, third];
    for node in &nodes {
        node.is_voter_among(3).await;
    }
    nodes[0].create(1, 3, 10).await;
    nodes[0].write(0..10).await;
    Some(nodes)
}

/// The first answers of a node that was suspended show what was acknowledged meanwhile.
async fn who_was_suspended_shows_what_was_written(lab: Lab) {
    let Some([first, _second, third]) = fresh(&lab).await else {
        return;
    };
    third.pause();
    until("written without it", s(60), async || {
        ensure!(first.try_write(10..20).await, "not acknowledged");
        Ok(())
    })
    .await;
    let counts = join_all((0..16).map(|_| third.count()));
    let (counts, ()) = tokio::join!(counts, async { third.resume() });
    for count in counts {
        assert_eq!(count.unwrap(), 20);
    }
}

/// Without a majority a read is refused after ten seconds, and one of the node's own copy is answered.
async fn without_a_majority_reads_are_refused(lab: Lab) {
    let Some([first, second, third]) = fresh(&lab).await else {
        return;
    };
    second.pause();
    third.pause();
    let start = Instant::now();
    let own = "/collections/c/shards/0/points/count";
    let own = first.post(own, json!({"exact": true})).await.result();
    assert_eq!(own["count"], 10);
    assert_took(start, 0);
    let refused = first.get("/collections/c/points/1").await;
    assert_eq!(refused.status, 503, "{refused:?}");
    assert!(refused.error().contains("up to date"), "{refused:?}");
    assert!(start.elapsed() < s(20), "took {:?}", start.elapsed());
}

crate::behaviours!(
    who_was_suspended_shows_what_was_written,
    without_a_majority_reads_are_refused,
);
