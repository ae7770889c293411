//! How a new peer joins a cluster, and how a join fails.

use anyhow::{bail, ensure};
use futures::future::join_all;

use crate::subject::{Lab, assert_took, holds, s, until};

/// A second peer joins as a learner and is made a voter.
async fn second_joins_and_becomes_voter(lab: Lab) {
    let first = lab.founder().await;
    let second = lab.node(2).join(&lab.uri(1)).start();
    until("REST of the joiner", s(20), async || second.cluster().await).await;
    let view = second.is_voter_among(2).await;
    assert_eq!(first.is_voter_among(2).await.peers, view.peers);
    assert_eq!(view.peers[&view.id], format!("{}/", lab.uri(2)));
}

/// Five peers join at once through the first peer; any that is rejected retries on the same disk.
async fn five_join_at_once(lab: Lab) {
    let first = lab.founder().await;
    let specs: Vec<_> = (2..=6).map(|n| lab.node(n).join(&lab.uri(1))).collect();
    let joined = join_all(specs.iter().map(|spec| spec.start_joined())).await;
    let peers = first.is_voter_among(6).await.peers;
    for node in &joined {
        assert_eq!(node.is_voter_among(6).await.peers, peers);
    }
}

/// Any live member can admit a new peer, not only the leader.
async fn join_through_a_follower(lab: Lab) {
    let nodes = lab.cluster(2).await;
    let third = lab.node(3).join(&lab.uri(2)).start_joined().await;
    third.is_voter_among(3).await;
    nodes[0].is_voter_among(3).await;
}

/// If the bootstrap peer refuses the connection, the new peer exits with 101 immediately and keeps its peer id at
/// term 0. A retry on the same disk succeeds with the same id.
async fn failed_join_keeps_id_and_can_be_repeated(lab: Lab) {
    let spec = lab.node(2).join(&lab.uri(1));
    let mut node = spec.start();
    assert_eq!(node.exit(s(10)).await.code(), Some(101));
    assert_took(node.started, 0);
    assert!(
        node.log().contains("Failed to create timeout channel"),
        "{}",
        node.tail()
    );
    let state = spec.raft_state();
    assert_eq!(state["state"]["hard_state"]["term"], 0, "{state}");
    let id = state["this_peer_id"].as_u64().unwrap();

    let _first = lab.founder().await;
    let again = spec.start();
    let view = again.is_voter_among(2).await;
    assert_eq!(view.id, id);
}

/// A new peer opens no port until its join has succeeded.
async fn no_port_is_open_until_joined(lab: Lab) {
    let first = lab.founder().await;
    first.pause();
    let mut second = lab.node(2).join(&lab.uri(1)).start();
    holds("silence", s(2), async || {
        let open: Vec<u16> = [6333, 6334, 6335]
            .into_iter()
            .filter(|port| second.listens(*port))
            .collect();
        ensure!(open.is_empty() && second.alive(), "open: {open:?}");
        Ok(())
    })
    .await;
    first.resume();
    second.is_voter_among(2).await;
}

/// If the bootstrap peer never responds, the new peer exits with 101 after 15 s.
async fn join_into_a_black_hole_ends_after_15_s(lab: Lab) {
    let first = lab.founder().await;
    first.pause();
    let mut second = lab.node(2).join(&lab.uri(1)).start();
    assert_eq!(second.exit(s(25)).await.code(), Some(101));
    assert_took(second.started, 15);
}

/// If the bootstrap peer knows no leader, the new peer exits with 101 after 10 s.
async fn join_without_a_leader_ends_after_10_s(lab: Lab) {
    let mut nodes = lab.cluster(2).await;
    nodes[0].kill();
    nodes[1]
        .until_view("no leader", 30, |v| v.leader == Some(0))
        .await;
    let mut third = lab.node(3).join(&lab.uri(2)).start();
    assert_eq!(third.exit(s(25)).await.code(), Some(101));
    assert_took(third.started, 10);
    assert!(
        third.log().contains("leader is not established within 10s"),
        "{}",
        third.tail()
    );
}

/// Joining with the address of a known peer that has no replicas removes that peer first.
async fn reused_address_replaces_an_empty_peer(lab: Lab) {
    let mut nodes = lab.cluster(3).await;
    let old = nodes[2].view().await.id;
    nodes[2].kill();
    let spec = lab.node(3).join(&lab.uri(1)).empty_disk("new");
    let new = spec.start_joined().await.is_voter_among(3).await;
    assert_ne!(new.id, old);
    assert!(!new.peers.contains_key(&old), "{new:?}");
}

/// Joining with the address of a known peer that has a replica is rejected.
async fn reused_address_of_a_peer_with_replicas_is_rejected(lab: Lab) {
    let mut nodes = lab.cluster(3).await;
    nodes[0].create(1, 3, 10).await;
    nodes[2].kill();
    let mut new = lab.node(3).join(&lab.uri(1)).empty_disk("new").start();
    assert_eq!(new.exit(s(10)).await.code(), Some(101));
    assert_took(new.started, 0);
    assert!(new.log().contains("still has shards"), "{}", new.tail());
}

/// New peers can still join after the first peer was removed, and no placeholder address "/" remains.
async fn join_after_the_first_peer_was_removed(lab: Lab) {
    let mut nodes = lab.cluster(3).await;
    let first = nodes[0].view().await.id;
    nodes[0].kill();
    let elected = |v: &crate::cluster::View| v.leader.is_some_and(|l| l != 0 && l != first);
    nodes[1].until_view("a new leader", 20, elected).await;
    // A new leader drops membership changes until it has applied its whole log.
    nodes[1].catch_up().await;
    assert_eq!(
        nodes[1]
            .delete(&format!("/cluster/peer/{first}"))
            .await
            .status,
        200
    );
    let view = lab
        .node(4)
        .join(&lab.uri(2))
        .start_joined()
        .await
        .is_voter_among(3)
        .await;
    assert!(
        view.peers.values().all(|uri| uri.starts_with("http://")),
        "{view:?}"
    );
    assert!(!view.peers.contains_key(&first), "{view:?}");
}

/// A peer that rejoins with the same id and an empty disk is admitted but never catches up, because the leader assumes
/// that the peer still has its old log. The cluster effectively loses a voter.
async fn reused_id_with_an_empty_disk_never_catches_up(lab: Lab) {
    let mut nodes = lab.cluster(2).await;
    let third = lab
        .node(3)
        .env("QDRANT__CLUSTER__PEER_ID", "777")
        .join(&lab.uri(1));
    nodes.push(third.start_joined().await);
    assert_eq!(nodes[2].is_voter_among(3).await.id, 777);
    nodes[2].catch_up().await;
    nodes[2].kill();
    let again = third.empty_disk("new").start_joined().await;
    holds("never a voter again", s(8), async || {
        match again.cluster().await? {
            view if view.is_voter => bail!("{view:?}"),
            _ => Ok(()),
        }
    })
    .await;
}

crate::behaviours!(
    second_joins_and_becomes_voter,
    five_join_at_once,
    join_through_a_follower,
    failed_join_keeps_id_and_can_be_repeated,
    no_port_is_open_until_joined,
    join_into_a_black_hole_ends_after_15_s,
    join_without_a_leader_ends_after_10_s,
    reused_address_replaces_an_empty_peer,
    reused_address_of_a_peer_with_replicas_is_rejected,
    join_after_the_first_peer_was_removed,
    reused_id_with_an_empty_disk_never_catches_up,
);
