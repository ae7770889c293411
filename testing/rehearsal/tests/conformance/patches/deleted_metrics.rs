//! Tests the patch `deleted-metrics`.

use crate::subject::{Lab, Node};

async fn series_of_c(node: &Node, path: &str) -> usize {
    let (_, text) = node.bytes(path).await;
    String::from_utf8(text).unwrap().matches("\"c\"").count()
}

async fn a_deleted_collection_leaves_no_metrics(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 30).await;
    node.write(0..10).await;
    assert_ne!(series_of_c(&node, "/metrics").await, 0);
    node.delete("/collections/c").await.result();
    assert_eq!(series_of_c(&node, "/metrics").await, 0);
    let with_requests = "/metrics?per_collection=true";
    assert_eq!(series_of_c(&node, with_requests).await, 0);
}

super::proofs!("deleted-metrics": [a_deleted_collection_leaves_no_metrics]);
