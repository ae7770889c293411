//! `--reinit` after quorum loss: what is kept, what is lost, and what is unsafe.

use anyhow::{bail, ensure};
use serde_json::json;

use crate::cluster::View;
use crate::subject::{Lab, Node, Spec, holds, s, until};

/// Starts four peers with a metadata key and a collection, then kills them all.
async fn wreck(lab: &Lab, shards: u64, factor: u64) -> Vec<View> {
    let mut nodes = lab.cluster(4).await;
    nodes[0].create(shards, factor, 10).await;
    nodes[0].write(0..20).await;
    nodes[0]
        .put("/cluster/metadata/keys/k?wait=true", json!(7))
        .await
        .result();
    let mut views = Vec::new();
    for node in &nodes {
        node.catch_up().await;
        holds_key(node).await;
        views.push(node.view().await);
    }
    nodes.iter_mut().for_each(Node::kill);
    views
}

async fn holds_key(node: &Node) {
    until("the key", s(20), async || {
        match node.get("/cluster/metadata/keys/k").await.result() {
            value if value == json!(7) => Ok(()),
            value => bail!("{value}"),
        }
    })
    .await;
}

async fn until_count(node: &Node, points: u64) {
    until("points", s(20), async || match node.count().await? {
        n if n == points => Ok(()),
        n => bail!("{n}"),
    })
    .await;
}

async fn until_local(node: &Node, points: u64) {
    until("own points", s(20), async || {
        match node.local_points().await? {
            n if n == points => Ok(()),
            n => bail!("{n}"),
        }
    })
    .await;
}

async fn set_key(node: &Node) {
    let put = node.put("/cluster/metadata/keys/other?wait=true", json!(1));
    put.await.result();
}

fn alone(spec: Spec) -> Spec {
    spec.arg("--reinit")
}

fn joining(lab: &Lab, n: u8, through: u8) -> Spec {
    lab.node(n).arg("--reinit").join(&lab.uri(through))
}

/// A survivor that is reinitialized alone becomes leader and keeps its id, cluster metadata and points. Its commit
/// index is not reset, and the cluster accepts changes again.
async fn a_survivor_alone_keeps_all(lab: Lab) {
    let views = wreck(&lab, 1, 4).await;
    let node = alone(lab.node(3)).start();
    let view = node.leads_itself().await;
    assert_eq!((view.id, view.peers.len()), (views[2].id, 1), "{view:?}");
    assert!(view.commit >= views[2].commit, "{view:?} {:?}", views[2]);
    assert!(view.term > views[2].term, "{view:?} {:?}", views[2]);
    holds_key(&node).await;
    set_key(&node).await;
    until_count(&node, 20).await;
    until_local(&node, 20).await;
    node.write(20..30).await;
    until_count(&node, 30).await;
}

/// Restarting with `--reinit` a second time, and then without it, changes nothing.
async fn alone_twice_then_without_the_flag(lab: Lab) {
    let views = wreck(&lab, 1, 4).await;
    for spec in [alone(lab.node(3)), alone(lab.node(3)), lab.node(3)] {
        let mut node = spec.start();
        let view = node.leads_itself().await;
        assert_eq!((view.id, view.peers.len()), (views[2].id, 1), "{view:?}");
        holds_key(&node).await;
        set_key(&node).await;
        until_local(&node, 20).await;
        node.kill();
    }
}

/// The second survivor gets the state from the first and keeps its id and its own points.
async fn the_second_survivor_keeps_its_points(lab: Lab) {
    let views = wreck(&lab, 1, 4).await;
    let mut first = alone(lab.node(3)).start();
    first.leads_itself().await;
    let mut second = joining(&lab, 4, 3).start();
    assert_eq!(second.is_voter_among(2).await.id, views[3].id);
    holds_key(&second).await;
    for node in [&first, &second] {
        node.until_replica(0, views[3].id, "Active", 30).await;
    }
    until_local(&second, 20).await;
    second.write(20..40).await;
    until_local(&second, 40).await;
    until_local(&first, 40).await;

    // Both survivors can now restart normally, without `--reinit`.
    first.kill();
    second.kill();
    let (first, second) = (lab.node(3).start(), lab.node(4).start());
    for node in [&first, &second] {
        node.is_voter_among(2).await;
        holds_key(node).await;
        until_local(node, 40).await;
    }
}

/// Replicas on lost peers stay listed even though those peers are no longer members. The replicas cannot be dropped
/// individually, but force-removing a lost peer removes exactly that peer's replicas.
async fn replicas_on_lost_peers_stay_listed(lab: Lab) {
    let views = wreck(&lab, 1, 4).await;
    let node = alone(lab.node(3)).start();
    node.leads_itself().await;
    assert_eq!(node.replicas().await.unwrap().len(), 4);
    let gone = views[0].id;
    let drop = json!({"drop_replica": {"shard_id": 0, "peer_id": gone}});
    let answer = node.post("/collections/c/cluster", drop).await;
    assert_eq!(answer.status, 400, "{answer:?}");
    let text = format!("Peer {gone} does not exist");
    assert!(answer.error().contains(&text), "{answer:?}");
    let answer = node.delete(&format!("/cluster/peer/{gone}")).await;
    assert_eq!(answer.status, 400, "not without force: {answer:?}");
    node.force_out(gone).await;
    let left = node.replicas().await.unwrap();
    assert_eq!(left.len(), 3, "{left:?}");
    assert!(!left.contains_key(&(0, gone)), "{left:?}");
    assert_eq!(node.view().await.peers.len(), 1);
    until_count(&node, 20).await;
}

/// Removing the peer that holds a shard's only replica, whether or not that peer is lost, leaves a shard that cannot be
/// read, written or replicated. The entrypoint must never do this.
async fn the_peer_with_the_last_replica_is_removed_silently(lab: Lab) {
    let views = wreck(&lab, 4, 1).await;
    let node = alone(lab.node(3)).start();
    node.leads_itself().await;
    let replicas = node.replicas().await.unwrap();
    let lost = replicas.keys().find(|key| key.1 == views[0].id).unwrap().0;
    node.force_out(views[0].id).await;
    let left = node.replicas().await.unwrap();
    assert_eq!(left.len(), replicas.len() - 1, "{left:?}");
    assert!(left.keys().all(|key| key.0 != lost), "{left:?}");
    let count = node.count().await;
    assert!(count.is_err(), "{count:?}");
    let copy = json!({"shard_id": lost, "from_peer_id": views[0].id, "to_peer_id": views[2].id});
    let answer = node
        .post("/collections/c/cluster", json!({"replicate_shard": copy}))
        .await;
    assert_eq!(answer.status, 400, "{answer:?}");
}

/// An empty peer can join the reinitialized cluster, receive its state and host a replica.
async fn a_new_peer_joins_the_reinitialised_cluster(lab: Lab) {
    let views = wreck(&lab, 1, 4).await;
    let node = alone(lab.node(3)).start();
    node.leads_itself().await;
    for view in [&views[0], &views[1], &views[3]] {
        node.force_out(view.id).await;
    }
    let newcomer = lab.node(9).join(&lab.uri(3)).start_joined().await;
    let id = newcomer.is_voter_among(2).await.id;
    assert!(views.iter().all(|view| view.id != id));
    holds_key(&newcomer).await;
    until_count(&newcomer, 20).await;
    let copy = json!({"shard_id": 0, "from_peer_id": views[2].id, "to_peer_id": id});
    node.post("/collections/c/cluster", json!({"replicate_shard": copy}))
        .await
        .result();
    newcomer.until_replica(0, id, "Active", 30).await;
    until_local(&newcomer, 20).await;
}

/// A node that rejoins with `--reinit` declares its Dead replica Active. This is a trap: the missed writes stay missing
/// until the replica is replaced. With the `write-fence` patch, it stays Dead.
async fn a_stale_replica_rejoins_as_active_only_without_the_fence(lab: Lab) {
    let mut nodes = lab.cluster(3).await;
    nodes[0].create(1, 3, 10).await;
    nodes[0].write(0..10).await;
    let id = nodes[2].view().await.id;
    nodes[2].kill();
    nodes[0].write(10..20).await;
    nodes[0].until_replica(0, id, "Dead", 10).await;
    nodes.iter_mut().for_each(Node::kill);
    let first = alone(lab.node(1)).start();
    first.leads_itself().await;
    assert_eq!(first.replicas().await.unwrap()[&(0, id)], "Dead");
    // Disable the node's automatic recovery of Dead replicas, which would race with the behavior under test.
    let third = joining(&lab, 3, 1).without_recovery().start();
    third.is_voter_among(2).await;
    let state = if lab.fences_writes() {
        "Dead"
    } else {
        "Active"
    };
    third.until_replica(0, id, state, 60).await;
    first.until_replica(0, id, state, 10).await;
    holds("what it missed is missing", s(3), async || {
        let replicas = first.replicas().await?;
        ensure!(replicas[&(0, id)] == state, "{replicas:?}");
        match third.local_points().await? {
            10 => Ok(()),
            n => bail!("{n}"),
        }
    })
    .await;
}

/// A node that rejoins with `--reinit` creates its collections again, empty and with only its own shards.
async fn a_deleted_collection_returns_with_a_survivor_only_without_the_fence(lab: Lab) {
    wreck(&lab, 4, 2).await;
    let first = alone(lab.node(3)).start();
    first.leads_itself().await;
    first.delete("/collections/c").await.result();
    let second = joining(&lab, 4, 3).start();
    second.is_voter_among(2).await;
    // This follows whatever the node has proposed at its start.
    set_key(&second).await;
    for node in [&first, &second] {
        node.catch_up().await;
        let found = node.get("/collections/c/exists").await.result();
        assert_eq!(found, json!({"exists": !lab.fences_writes()}));
    }
}

/// After a quorum loss, a Dead replica on the first reinitialized peer stays Dead until a peer with an Active replica
/// joins.
async fn a_stale_replica_of_the_first_survivor_stays_dead(lab: Lab) {
    let mut nodes = lab.cluster(3).await;
    nodes[0].create(1, 3, 10).await;
    nodes[0].write(0..10).await;
    let id = nodes[2].view().await.id;
    nodes[2].kill();
    nodes[0].write(10..20).await;
    nodes[0].until_replica(0, id, "Dead", 10).await;
    nodes[1].kill();
    // The third node must learn from the first node that its own replica is Dead, without recovering that replica.
    let third = lab.node(3).without_recovery().start();
    third.catch_up().await;
    assert_eq!(third.replicas().await.unwrap()[&(0, id)], "Dead");
    drop(third);
    nodes[0].kill();
    let third = alone(lab.node(3)).start();
    third.leads_itself().await;
    assert_eq!(third.replicas().await.unwrap()[&(0, id)], "Dead");
    let second = joining(&lab, 2, 3).start();
    second.is_voter_among(2).await;
    third.until_replica(0, id, "Active", 60).await;
    until_local(&third, 20).await;
}

/// A peer may join with `--reinit` only once. A second attempt needs a quorum that includes the peer itself; in a
/// larger cluster, the peer would rejoin with a known id and an empty log, and never catch up. Restarting without the
/// flag works.
async fn a_second_reinit_join_fails(lab: Lab) {
    wreck(&lab, 1, 4).await;
    let first = alone(lab.node(3)).start();
    first.leads_itself().await;
    let mut second = joining(&lab, 4, 3).start();
    let id = second.is_voter_among(2).await.id;
    second.kill();
    let mut again = joining(&lab, 4, 3).start();
    assert_eq!(again.exit(s(20)).await.code(), Some(101));
    assert_eq!(first.view().await.peers.len(), 2);
    assert!(first.view().await.peers.contains_key(&id));
}

/// Returning peers of the old cluster know the survivors' addresses, and Raft messages carry no cluster id. Raising the
/// survivors' term far above the old cluster's fences those peers out.
async fn a_higher_term_fences_out_the_former_peers(lab: Lab) {
    let views = wreck(&lab, 1, 4).await;
    lab.node(3).raise_term(1 << 32);
    let node = alone(lab.node(3)).start();
    let view = node.leads_itself().await;
    assert!(view.term > 1 << 32, "{view:?}");
    let former: Vec<Node> = [1, 2, 4].map(|n| lab.node(n).start()).into();
    let old = former[0]
        .until_view("the former peers have a leader", 30, |v| {
            v.leader.is_some_and(|l| l != 0) && v.term > views[0].term
        })
        .await;
    assert!(old.term < 1 << 32, "{old:?}");
    holds("undisturbed", s(5), async || {
        let now = node.cluster().await?;
        let same = now.leader == Some(now.id) && now.term == view.term && now.peers.len() == 1;
        ensure!(same, "{now:?}");
        Ok(())
    })
    .await;
    set_key(&node).await;
    assert_eq!(
        former[0].get("/cluster/metadata/keys/other").await.result(),
        json!(null)
    );
}

/// Unless the survivor's Raft term is raised far ahead, the old peers' vote requests depose it.
async fn former_peers_disturb(lab: Lab) {
    let views = wreck(&lab, 1, 4).await;
    let node = alone(lab.node(3)).start();
    let view = node.leads_itself().await;
    assert_eq!(view.id, views[2].id);
    // Simulate a few elections among the old peers.
    lab.node(1).raise_term(5);
    let _former: Vec<Node> = [1, 2, 4].map(|n| lab.node(n).start()).into();
    node.until_view("terms go up", 60, |v| v.term > view.term)
        .await;
}

/// A survivor that missed entries reports a lower commit index, even when restarted alone.
async fn a_survivor_that_lags_shows_a_lower_commit(lab: Lab) {
    let mut nodes = lab.cluster(3).await;
    nodes[2].kill();
    for n in 0..5 {
        let path = format!("/cluster/metadata/keys/k{n}?wait=true");
        nodes[0].put(&path, json!(n)).await.result();
    }
    let ahead = nodes[0].view().await;
    nodes.iter_mut().for_each(Node::kill);
    // Start the nodes one at a time: together they would have a quorum, and the lagging node would catch up.
    let commit_alone = async |n| {
        let node = lab.node(n).start();
        until("REST", s(20), async || node.cluster().await)
            .await
            .commit
    };
    let (behind, same) = (commit_alone(3).await, commit_alone(1).await);
    assert!(behind < same, "{behind} {same}");
    assert!(same >= ahead.commit, "{same} {ahead:?}");
}

crate::behaviours!(
    a_survivor_alone_keeps_all,
    alone_twice_then_without_the_flag,
    the_second_survivor_keeps_its_points,
    replicas_on_lost_peers_stay_listed,
    the_peer_with_the_last_replica_is_removed_silently,
    a_new_peer_joins_the_reinitialised_cluster,
    a_stale_replica_rejoins_as_active_only_without_the_fence,
    a_deleted_collection_returns_with_a_survivor_only_without_the_fence,
    a_stale_replica_of_the_first_survivor_stays_dead,
    a_second_reinit_join_fails,
    a_higher_term_fences_out_the_former_peers,
    former_peers_disturb,
    a_survivor_that_lags_shows_a_lower_commit,
);
