//! Tests what Qdrant's status endpoints report, and where those reports can mislead.

use std::time::Instant;

use anyhow::{bail, ensure};
use serde_json::json;

use crate::cluster::leader_first;
use crate::subject::{Lab, assert_took, s, until};

/// A member restarted alone reports its leader as `null`, then as 0 after a failed election.
async fn leader_is_null_then_zero(lab: Lab) {
    let mut nodes = lab.cluster(3).await;
    nodes.iter_mut().for_each(|node| node.kill());
    // With a 10 s Raft tick, the node's first election is minutes away.
    let tick = "QDRANT__CLUSTER__CONSENSUS__TICK_PERIOD_MS";
    let mut again = lab.node(2).env(tick, "10000").start();
    let first = until("REST", s(20), async || again.cluster().await).await;
    assert_eq!(
        (first.leader, first.role.clone()),
        (None, None),
        "{first:?}"
    );
    again.kill();
    let again = lab.node(2).start();
    let later = again
        .until_view("leader 0", 30, |v| v.leader.is_some())
        .await;
    assert_eq!(later.leader, Some(0), "{later:?}");
    let role = match lab.has_patch("steady-leader") {
        true => "PreCandidate",
        false => "Candidate",
    };
    assert_eq!(later.role.as_deref(), Some(role), "{later:?}");
}

/// A metadata write waits only for the local node and reaches others later. A missing key reads as null.
async fn metadata_keys(lab: Lab) {
    let nodes = lab.cluster(3).await;
    let path = "/cluster/metadata/keys/generation";
    assert_eq!(nodes[1].get(path).await.result(), json!(null));
    let value = json!({"number": 1, "token": "t"});
    let put = nodes[1]
        .put(&format!("{path}?wait=true"), value.clone())
        .await;
    assert_eq!(put.result(), json!(true));
    assert_eq!(nodes[1].get(path).await.result(), value);
    assert_eq!(
        nodes[1].get("/cluster/metadata/keys").await.result(),
        json!(["generation"])
    );
    for node in &nodes {
        until("the key elsewhere", s(20), async || {
            let read = node.get(path).await.result();
            ensure!(read == value, "{read}");
            Ok(())
        })
        .await;
    }
    nodes[2].delete(&format!("{path}?wait=true")).await.result();
    assert_eq!(nodes[2].get(path).await.result(), json!(null));
    nodes[0]
        .put(&format!("{path}?wait=true"), json!(2))
        .await
        .result();
    nodes[0]
        .put(&format!("{path}?wait=true"), json!(null))
        .await
        .result();
    assert_eq!(
        nodes[0].get("/cluster/metadata/keys").await.result(),
        json!([])
    );
}

/// Once ready, `/readyz` stays ready, even after quorum loss.
async fn readyz_is_a_latch(lab: Lab) {
    let mut nodes = lab.cluster(2).await;
    let ready = async || {
        let answer = nodes[1].get("/readyz").await;
        match answer.status {
            200 => Ok(()),
            503 => bail!("{answer:?}"),
            other => panic!("/readyz answered {other}"),
        }
    };
    until("ready", s(20), ready).await;
    nodes[0].kill();
    nodes[1]
        .until_view("no leader", 30, |v| v.leader == Some(0))
        .await;
    for path in ["/readyz", "/healthz", "/livez"] {
        assert_eq!(nodes[1].get(path).await.status, 200, "{path}");
    }
}

/// `GET /cluster` reports failed Raft messages by peer address, even after that peer was removed.
async fn failures_outlive_the_peer(lab: Lab) {
    let mut nodes = lab.cluster(3).await;
    leader_first(&mut nodes).await;
    let gone = nodes[2].view().await.id;
    nodes[2].kill();
    let uri = nodes[0].view().await.peers[&gone].clone();
    nodes[0]
        .until_view("a failure", 30, |v| v.failures.get(&uri).is_some())
        .await;
    assert_eq!(
        nodes[0]
            .delete(&format!("/cluster/peer/{gone}"))
            .await
            .status,
        200
    );
    let view = nodes[0]
        .until_view("removed", 10, |v| v.peers.len() == 2)
        .await;
    let failure = &view.failures[&uri];
    assert!(failure["count"].as_u64() >= Some(1), "{view:?}");
    assert!(failure["latest_error"].is_string(), "{view:?}");
}

/// Telemetry reports collection parameters and placement immediately, even while most replicas of a shard hang and the
/// collection info request blocks on them.
async fn telemetry_responds_while_replicas_hang(lab: Lab) {
    let nodes = lab.cluster(3).await;
    nodes[0].create(2, 2, 10).await;
    nodes[0].write(0..10).await;
    for node in &nodes[1..] {
        node.pause();
    }
    let began = Instant::now();
    let told = nodes[0].get("/telemetry?details_level=2").await.result();
    assert_took(began, 0);
    assert!(told["app"]["version"].is_string(), "{told}");
    let all = &told["collections"]["collections"];
    assert_eq!(all.as_array().map(Vec::len), Some(1), "{told}");
    assert_eq!(all[0]["id"], "c", "{told}");
    let params = &all[0]["config"]["params"];
    assert_eq!(params["shard_number"], 2, "{told}");
    assert_eq!(params["replication_factor"], 2, "{told}");
    assert_eq!(params["write_consistency_factor"], 1, "{told}");
    let told = nodes[0].get("/telemetry?details_level=3").await.result();
    let there = &told["collections"]["collections"][0];
    assert_eq!(there["transfers"], json!([]), "{there}");
    assert_eq!(there["resharding"], json!([]), "{there}");
    assert_eq!(there["shards"].as_array().map(Vec::len), Some(2), "{there}");
    for shard in there["shards"].as_array().unwrap() {
        let states = shard["replicate_states"].as_object().unwrap();
        assert_eq!(Vec::from_iter(states.values()), ["Active"; 2], "{shard}");
        let remote = shard["remote"].as_array().unwrap().len();
        assert_eq!(remote + usize::from(shard["local"].is_object()), 2);
    }
    for node in &nodes[1..] {
        node.resume();
    }
}

crate::behaviours!(
    leader_is_null_then_zero,
    telemetry_responds_while_replicas_hang,
    metadata_keys,
    readyz_is_a_latch,
    failures_outlive_the_peer,
);
