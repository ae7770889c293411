//! Tests that a node which is killed while it applies Raft entries ends with the same state as the others.

use std::fs;
use std::path::PathBuf;

use anyhow::ensure;
use serde_json::json;

use super::peers::{Peer, catch_up, cluster, place, route};
use super::strace::delay_consensus;
use super::tap::{Calls, method};
use crate::subject::{Lab, s, until};

const TRANSFERS: &str = "storage/collections/c/shard_transfers";

/// A file of a node, and its last applied entry, before a change.
struct Before {
    file: PathBuf,
    content: Vec<u8>,
    applied: u64,
}

impl Before {
    async fn of(peer: &Peer, file: &str) -> Self {
        peer.catch_up().await;
        let file = peer.spec.dir.join(file);
        Self {
            content: fs::read(&file).unwrap(),
            file,
            applied: peer.commit().await,
        }
    }

    /// Restarts the node as if it had been killed before the change reached that file.
    async fn crash(self, peer: &mut Peer) {
        peer.catch_up().await;
        peer.node.kill();
        fs::write(self.file, self.content).unwrap();
        let mut state = peer.spec.raft_state();
        state["apply_progress_queue"][0] = (self.applied + 1).into();
        let file = peer.spec.dir.join("storage/raft_state.json");
        fs::write(file, state.to_string()).unwrap();
        peer.node = peer.spec.start_joined().await;
        peer.catch_up().await;
    }
}

async fn an_entry_is_applied_once_after_a_crash(lab: Lab) {
    let [mut peer] = cluster::<1>(&lab).await;
    peer.create(1, 1, 30).await;
    let create = |name| json!({"create_alias": {"alias_name": name, "collection_name": "c"}});
    let rename = |old, new| json!({"rename_alias": {"old_alias_name": old, "new_alias_name": new}});
    let actions = json!({"actions": [create("newest"), create("older")]});
    peer.post("/collections/aliases", actions).await.result();
    let before = Before::of(&peer, "storage/aliases/data.json").await;
    // A second time, this would leave no alias `older`.
    let actions = json!({"actions": [rename("older", "oldest"), rename("newest", "older")]});
    peer.post("/collections/aliases", actions).await.result();
    before.crash(&mut peer).await;
    let aliases = peer.get("/aliases").await.result();
    assert_eq!(aliases["aliases"].as_array().unwrap().len(), 2, "{aliases}");
}

/// Starts a transfer from the first node to the second, which does not proceed while the calls exist.
async fn with_transfer(lab: &Lab) -> ([Peer; 3], Calls) {
    let peers = cluster::<3>(lab).await;
    place(&peers, &[1]).await;
    let starts = peers[1].tap.hold(method("Initiate"));
    let transfer = route(1, 2, "snapshot");
    peers[0].change("replicate_shard", transfer).await;
    catch_up(&peers).await;
    (peers, starts)
}

async fn a_crash_in_the_restart_of_a_transfer_keeps_the_transfer(lab: Lab) {
    let ([source, _target, mut other], _starts) = with_transfer(&lab).await;
    let Some(slow) = delay_consensus(&other, "/rename", "1s") else {
        return;
    };
    let transfer = route(1, 2, "stream_records");
    source.change("restart_transfer", transfer).await;
    until("the old transfer is aborted", s(30), async || {
        let listed = fs::read_to_string(other.spec.dir.join(TRANSFERS))?;
        ensure!(listed == "[]", "{listed}");
        Ok(())
    })
    .await;
    other.restart().await;
    drop(slow);
    other.catch_up().await;
    assert_eq!(other.transfers().await, 1);
    let states = other.replicas().await.unwrap();
    assert_eq!(states, source.replicas().await.unwrap());
}

async fn a_crash_in_the_removal_of_a_target_ends_its_transfer(lab: Lab) {
    let ([source, target, mut other], _starts) = with_transfer(&lab).await;
    let before = Before::of(&other, TRANSFERS).await;
    let replica = json!({"shard_id": 0, "peer_id": target.id});
    source.change("drop_replica", replica).await;
    before.crash(&mut other).await;
    assert_eq!(other.transfers().await, 0);
}

super::proofs!(
    "fixes-of-1-19-1": [a_crash_in_the_restart_of_a_transfer_keeps_the_transfer],
    "fixes-of-1-19-2": [an_entry_is_applied_once_after_a_crash],
    "fixes-of-1-20-0": [a_crash_in_the_removal_of_a_target_ends_its_transfer],
);
