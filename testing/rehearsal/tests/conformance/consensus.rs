//! Raft leader elections, quorum, and the limit of one membership change at a time.

use std::time::{Duration, Instant};

use anyhow::ensure;
use serde_json::json;

use crate::cluster::leader_first;
use crate::subject::{Lab, SLACK, assert_took, holds, s};

/// An isolated leader keeps its role, and its proposals fail after 10 s.
async fn isolated_leader_keeps_its_role(lab: Lab) {
    let mut nodes = lab.cluster(3).await;
    leader_first(&mut nodes).await;
    nodes[1].pause();
    nodes[2].pause();
    let start = Instant::now();
    let answer = nodes[0]
        .put("/cluster/metadata/keys/k?wait=true", json!(1))
        .await;
    assert_took(start, 10);
    assert_eq!(answer.status, 500, "{answer:?}");
    assert!(
        answer.error().contains("Timeout set at: 10 seconds"),
        "{answer:?}"
    );
    let view = nodes[0].view().await;
    assert_eq!(view.role.as_deref(), Some("Leader"), "{view:?}");
    assert_eq!(view.leader, Some(view.id));
}

/// Without a leader, a proposal fails after its timeout with "leader is not established".
async fn no_leader_no_proposal(lab: Lab) {
    let mut nodes = lab.cluster(3).await;
    leader_first(&mut nodes).await;
    nodes[0].kill();
    nodes[2].kill();
    nodes[1]
        .until_view("no leader", 30, |v| v.leader == Some(0))
        .await;
    let start = Instant::now();
    let answer = nodes[1].delete("/cluster/peer/5?timeout=3").await;
    assert_eq!(answer.status, 500, "{answer:?}");
    assert!(
        answer
            .error()
            .contains("leader is not established within 3s"),
        "{answer:?}"
    );
    assert_took(start, 3);
}

/// A killed leader is replaced after an election timeout of 2 to 4 s, and the new leader commits.
async fn killed_leader_is_replaced(lab: Lab) {
    let mut nodes = lab.cluster(3).await;
    leader_first(&mut nodes).await;
    let old = nodes[0].view().await;
    let start = Instant::now();
    // A commit resets both followers' election timers, which ensures that both timers start after `start`.
    for follower in &nodes[1..] {
        follower.catch_up().await;
    }
    nodes[0].kill();
    let new = |v: &crate::cluster::View| v.leader.is_some_and(|l| l != 0 && l != old.id);
    let elected = nodes[1].until_view("another leader", 30, new).await;
    let took = start.elapsed();
    // Each split vote costs a term and another election timeout.
    let longest = s(4 * (elected.term - old.term)) + SLACK;
    assert!(
        (Duration::from_millis(1500)..longest).contains(&took),
        "took {took:?}"
    );
    nodes[2].until_view("another leader", 30, new).await;
    nodes[2]
        .put("/cluster/metadata/keys/k?wait=true", json!(1))
        .await
        .result();
}

/// A membership change is dropped while another is uncommitted, and its caller only gets a timeout.
async fn second_change_is_dropped(lab: Lab) {
    let mut nodes = lab.cluster(5).await;
    leader_first(&mut nodes).await;
    let (first, second) = (nodes[3].view().await.id, nodes[4].view().await.id);
    // Nothing commits while the third node is paused, and any later leader must have the first removal in its log.
    nodes[3..].iter_mut().for_each(|node| node.kill());
    nodes[2].pause();
    for peer in [first, second] {
        let path = format!("/cluster/peer/{peer}?timeout=1");
        let answer = nodes[0].delete(&path).await;
        assert_eq!(answer.status, 500, "{answer:?}");
        assert!(answer.error().contains("Timeout set at"), "{answer:?}");
    }
    nodes[2].resume();
    nodes[0].catch_up().await;
    let peers = nodes[0].view().await.peers;
    let listed = [first, second].map(|peer| peers.contains_key(&peer));
    assert_eq!(listed, [false, true], "{peers:?}");
    // Once the dropped request has timed out, repeating it makes a new proposal.
    let retried = nodes[0].delete(&format!("/cluster/peer/{second}")).await;
    assert_eq!(retried.result(), json!(true));
    assert!(!nodes[0].view().await.peers.contains_key(&second));
}

/// A peer that missed its removal disrupts the others with elections, unless our patch enables pre-vote.
async fn a_peer_removed_while_down_disrupts_elections(lab: Lab) {
    let patched = lab.has_patch("steady-leader");
    let mut nodes = lab.cluster(3).await;
    leader_first(&mut nodes).await;
    let gone = nodes[2].view().await.id;
    // Kill the node instead of pausing it, because a paused process would later read the messages queued in its
    // sockets.
    nodes[2].kill();
    assert_eq!(
        nodes[0]
            .delete(&format!("/cluster/peer/{gone}?force=true"))
            .await
            .status,
        200
    );
    let before = nodes[0]
        .until_view("removed", 10, |v| !v.peers.contains_key(&gone))
        .await
        .term;
    let back = nodes[2].spec.start();
    if patched {
        // The removed peer has lost its leader, and will not find another.
        back.until_view("pre-vote starts", 30, |v| {
            v.role.as_deref() == Some("PreCandidate")
        })
        .await;
        holds("undisturbed", s(5), async || {
            let now = nodes[0].cluster().await?;
            ensure!(now.term == before, "{now:?}");
            Ok(())
        })
        .await;
        return;
    }
    let view = nodes[0]
        .until_view("terms go up", 30, |v| v.term >= before + 2)
        .await;
    assert!(!view.peers.contains_key(&gone), "{view:?}");
}

crate::behaviours!(
    isolated_leader_keeps_its_role,
    no_leader_no_proposal,
    killed_leader_is_replaced,
    second_change_is_dropped,
    a_peer_removed_while_down_disrupts_elections,
);
