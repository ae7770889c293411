//! Tests the patch `deleted-metrics`.

use crate::subject::{Lab, Node};

async fn series_of_c(node: &Node) -> usize {
    let (_, text) = node.bytes("/metrics").await;
    String::from_utf8(text).unwrap().matches("\"c\"").count()
}

async fn a_deleted_collection_leaves_no_metrics(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 30).await;
    node.write(0..10).await;
    assert_ne!(series_of_c(&node).await, 0);
    node.delete("/collections/c").await.result();
    assert_eq!(series_of_c(&node).await, 0);
}

super::proofs!("deleted-metrics": [a_deleted_collection_leaves_no_metrics]);
