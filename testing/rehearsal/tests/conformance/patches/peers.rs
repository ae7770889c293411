//! A cluster in which every node is behind a [`Tap`]. Node `n` has the peer id `n`, so the first one leads Raft. Among
//! up to three holders of shard 0 of the collection `c`, the last one orders its writes.

use std::ops::Deref;
use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};

use super::grpc::{APPLIED, Call, INTERNAL, Reply};
use super::tap::{self, Calls, Tap};
use crate::subject::{Lab, Node, SLACK, Spec, s, until};

pub const CLUSTER: &str = "/collections/c/cluster";

/// The types of Raft messages.
const PROPOSE: u8 = 2;
pub const APPEND: u8 = 3;
const SNAPSHOT: u8 = 7;

pub struct Peer {
    pub id: u64,
    pub node: Node,
    pub tap: Tap,
}

impl Deref for Peer {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

pub async fn cluster<const N: usize>(lab: &Lab) -> [Peer; N] {
    cluster_with(lab, |_, spec| spec).await
}

/// Starts the nodes with the changes that `change` makes for each peer id. They do not recover Dead replicas.
pub async fn cluster_with<const N: usize>(
    lab: &Lab,
    change: impl Fn(u8, Spec) -> Spec,
) -> [Peer; N] {
    let mut peers = Vec::new();
    while peers.len() < N {
        peers.push(join(lab, &peers, &change).await);
    }
    peers.try_into().ok().unwrap()
}

/// Starts the node that follows `peers`.
pub async fn join(lab: &Lab, peers: &[Peer], change: impl Fn(u8, Spec) -> Spec) -> Peer {
    let n = peers.len() as u8 + 1;
    let spec = lab.node(n).at_port(tap::PORT).without_recovery();
    let mut spec = spec.env("QDRANT__CLUSTER__PEER_ID", &n.to_string());
    if let Some(first) = peers.first() {
        spec = spec.join(&format!("http://{}:{}", first.spec.ip, tap::PORT));
    }
    let tap = Tap::start(spec.ip).await;
    let node = change(n, spec).start_joined().await;
    node.is_voter_among(n.into()).await;
    node.catch_up().await;
    let id = n.into();
    Peer { id, node, tap }
}

/// Creates the collection `c` with one shard, which has an Active replica on each of the `holders`.
pub async fn place(peers: &[Peer], holders: &[u64]) {
    peers[0].create(1, peers.len() as u64, 30).await;
    for peer in peers {
        peers[0].until_replica(0, peer.id, "Active", 30).await;
    }
    for peer in peers.iter().filter(|peer| !holders.contains(&peer.id)) {
        let replica = json!({"shard_id": 0, "peer_id": peer.id});
        peers[0].change("drop_replica", replica).await;
    }
    catch_up(peers).await;
}

pub async fn catch_up(peers: &[Peer]) {
    for peer in peers {
        peer.catch_up().await;
    }
}

pub fn route(from: u64, to: u64, method: &str) -> Value {
    json!({"shard_id": 0, "from_peer_id": from, "to_peer_id": to, "method": method})
}

impl Peer {
    /// Requests a change of the collection's replicas or transfers, and waits until this node has applied it.
    pub async fn change(&self, what: &str, details: Value) {
        self.post(CLUSTER, json!({what: details})).await.result();
    }

    pub async fn transfers(&self) -> usize {
        let listed = self.get(CLUSTER).await.result();
        listed["shard_transfers"].as_array().unwrap().len()
    }

    pub async fn until_no_transfer(&self) {
        until("the transfer has ended", s(40), async || {
            let listed = self.call("GET", CLUSTER, None).await?.body;
            ensure!(listed["result"]["shard_transfers"] == json!([]), "{listed}");
            Ok(())
        })
        .await;
    }

    pub async fn assert_all_active(&self) {
        self.catch_up().await;
        let states = self.replicas().await.unwrap();
        assert!(states.values().all(|state| state == "Active"), "{states:?}");
    }

    pub async fn commit(&self) -> u64 {
        self.view().await.commit
    }

    /// Sends a request to the internal port, bypassing the tap.
    pub async fn send(&self, call: &Call) -> Reply {
        call.send(self.spec.ip, INTERNAL).await.unwrap()
    }

    /// The Raft entry that a node must have applied to write to this node's replica.
    pub async fn fence(&self) -> u64 {
        let reply = self.send(&Call::upsert(0).with(APPLIED, 0)).await;
        let entry = reply.apply_first();
        entry.unwrap_or_else(|| panic!("a stale write is not refused: {reply:?}"))
    }

    /// Keeps new Raft entries from this node. It still hears from the leader, and can make proposals.
    pub fn lag(&self) -> Calls {
        let has_entries = |call: &Call| matches!(raft_type(call), Some(APPEND | SNAPSHOT));
        self.tap.reject(has_entries)
    }

    /// Keeps this node's Raft log from growing, but lets it load a Raft snapshot.
    pub fn lag_except_for_snapshots(&self) -> Calls {
        // An append without entries is how the leader learns that the node has asked for a snapshot.
        let has_entries = |call: &Call| raft_type(call) == Some(APPEND) && call.body.len() > 48;
        self.tap.reject(has_entries)
    }

    /// Drops the proposals that reach this node, the leader, and that contain this word.
    pub fn drop_proposals(&self, word: &'static str) -> Calls {
        let matches =
            move |call: &Call| raft_type(call) == Some(PROPOSE) && call.contains(word.as_bytes());
        self.tap.reject(matches)
    }

    /// Kills Qdrant and starts it again on the same disk.
    pub async fn restart(&mut self) {
        self.node.kill();
        self.node = self.spec.start_joined().await;
    }
}

/// Where the Raft message begins, which is the request's only field.
fn raft_message_start(call: &Call) -> Option<usize> {
    let field = call.body.get(6..).filter(|_| call.is("Send"))?;
    Some(6 + field.iter().position(|byte| *byte < 0x80)? + 1)
}

/// The type of a Raft message, which is its first field.
pub fn raft_type(call: &Call) -> Option<u8> {
    call.body.get(raft_message_start(call)? + 1).copied()
}

/// The same Raft message with another recipient, which is its second field.
pub fn readdressed(call: &Call, to: u8) -> Call {
    let mut body = call.body.to_vec();
    body[raft_message_start(call).unwrap() + 3] = to;
    Call {
        body: body.into(),
        ..call.clone()
    }
}

/// Asserts that `work` is not complete after this time.
pub async fn stays_pending(work: &mut (impl Future + Unpin), time: Duration) {
    let early = tokio::time::timeout(time, work).await;
    assert!(early.is_err(), "the request did not wait");
}

/// Completes `work`, and asserts that it does not wait for one of Qdrant's timeouts.
pub async fn promptly<T>(work: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(SLACK, work).await;
    done.expect("the request is blocked")
}
