//! Tests which replica orders the writes of a shard.

use anyhow::ensure;
use serde_json::json;

use super::grpc::{Call, DISPATCH, OK, ORDER};
use super::peers::{Peer, catch_up, cluster, join, place};
use super::tap::method;
use crate::shard_keys::versions_known;
use crate::subject::{Lab, s, until};

/// The end of the version that a node records in Raft if it spreads first replicas.
const MARKER: &str = "+spread";

/// Writes to all shards through the first node, and counts those whose writes it forwards to the second and third.
async fn forwards(peers: &[Peer; 3]) -> [usize; 2] {
    catch_up(peers).await;
    let has_ticket = |call: &Call| call.numbers(ORDER).len() == 3;
    let forwards = [1, 2].map(|at| peers[at].tap.watch(has_ticket));
    let path = "/collections/c/points/delete?wait=true";
    peers[0].post(path, json!({"filter": {}})).await.result();
    forwards.map(|mut forwards| forwards.so_far().len())
}

async fn first_replicas_are_spread_unless_a_plain_qdrant_is_a_peer(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    versions_known(&peers[0], 3).await;
    peers[0].create(3, 3, 30).await;
    assert_eq!(forwards(&peers).await, [1, 1]);

    let mut versions = peers[0].drop_proposals(MARKER);
    let _newcomer = join(&lab, &peers, |_, spec| spec).await;
    let mut version = versions.next().await.call;
    assert_eq!(forwards(&peers).await, [1, 1], "a join moves none");

    let mut body = version.body.to_vec();
    let marker = (body.windows(MARKER.len())).position(|it| it == MARKER.as_bytes());
    body[marker.unwrap()..][..MARKER.len()].copy_from_slice(b"+before");
    version.body = body.into();
    assert_eq!(peers[0].send(&version).await.code(), OK);
    versions_known(&peers[0], 4).await;
    assert_eq!(forwards(&peers).await, [0, 3]);

    peers[0].force_out(4).await;
    assert_eq!(forwards(&peers).await, [1, 1]);
}

async fn a_node_that_is_upgraded_on_its_disk_records_the_marker(lab: Lab) {
    let [mut peer] = cluster(&lab).await;
    versions_known(&peer, 1).await;
    peer.node.kill();
    let unmarked = peer.spec.raft_state().to_string().replace(MARKER, "");
    std::fs::write(peer.spec.dir.join("storage/raft_state.json"), unmarked).unwrap();
    let node = peer.spec.start_joined().await;
    until("the version is marked", s(30), async || {
        let versions = node.spec.raft_state()["peer_metadata_by_id"].to_string();
        ensure!(versions.contains(MARKER), "{versions}");
        Ok(())
    })
    .await;
}

async fn a_rerouted_write_gets_a_term_from_after_the_change(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    peers[1].write(0..1).await;
    catch_up(&peers).await;
    let mut forwards = peers[1].tap.hold(method("Upsert"));
    let mut replicated = peers[0].tap.watch(method("Upsert"));
    let reroute = async {
        let mut forward = forwards.next().await;
        let changed_at = forward.call.applied();
        forward.call = forward.call.with(DISPATCH, format!("0-{changed_at}"));
        forward.pass().await;
        assert!(replicated.next().await.call.numbers(ORDER)[0] >= changed_at);
    };
    tokio::join!(peers[0].write(0..1), reroute);
}

super::proofs!("ordered-writes": [
    first_replicas_are_spread_unless_a_plain_qdrant_is_a_peer,
    a_node_that_is_upgraded_on_its_disk_records_the_marker,
    a_rerouted_write_gets_a_term_from_after_the_change,
]);
