//! Tests that an ordered write is not applied after its client has stopped waiting and may have written newer values.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;

use super::grpc::DISPATCH;
use super::peers::{Peer, catch_up, cluster, place, promptly, stays_pending};
use super::tap::method;
use super::waiting_writes::behind_a_stuck_write;
use crate::cluster::points;
use crate::subject::{Lab, SLACK, holds, s, until};

const UPSERT: &str = "/collections/c/points?wait=true";

/// Sends a request, and disconnects once `sent` is complete.
async fn abandon<T>(request: impl Future, sent: impl Future<Output = T>) -> T {
    tokio::select! {
        _ = request => panic!("the request did not wait"),
        sent = sent => sent,
    }
}

async fn assert_keeps(peer: &Peer, points: u64) {
    holds("no late write", s(2), async || {
        let now = peer.local_points().await?;
        ensure!(now == points, "{now} points");
        Ok(())
    })
    .await;
}

async fn a_disconnect_cancels_a_forwarded_write(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    let mut forwards = peers[1].tap.hold(method("Upsert"));
    let forward = abandon(peers[0].write(0..1), forwards.next()).await;
    drop(forwards);
    promptly(forward.canceled()).await;
    assert_keeps(&peers[1], 0).await;
}

async fn a_disconnect_ends_a_write_that_waits_on_the_first_replica(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    behind_a_stuck_write(&peers, async {
        for peer in &peers {
            stays_pending(&mut Box::pin(peer.write(0..2)), s(1)).await;
        }
        catch_up(&peers).await;
    })
    .await;
    assert_keeps(&peers[1], 1).await;
}

/// The first replica has logged the write when it is cut off. It returns after the point has been deleted.
async fn a_former_first_replica_does_not_repeat_an_abandoned_write(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[1, 2, 3]).await;
    peers[2].write(0..1).await;
    let [mut one, mut other] = [0, 1].map(|at| peers[at].tap.hold(method("Upsert")));
    let sent = async { (one.next().await, other.next().await) };
    let lost = abandon(peers[2].write(0..1), sent).await;
    drop((one, other));
    let cut_off = peers[2].tap.reject(|_| true);
    let path = "/collections/c/points/delete?wait=true";
    peers[0].post(path, json!({"points": [0]})).await.result();
    drop((cut_off, lost));
    peers[2].until_replica(0, 3, "Dead", 10).await;
    assert_keeps(&peers[0], 0).await;
}

/// How long a node may take to notice that it has lost its quorum.
const QUORUM_LOST: Duration = s(4);

/// The client stays connected, as it seems to across a partition. The point is deleted through the other node.
async fn a_node_without_a_quorum_does_not_forward_a_write_later(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    peers[1].write(0..1).await;
    let cut_off = peers[1].tap.reject(|_| true);
    let mut waiting = Box::pin(peers[0].put(UPSERT, points(0..1)));
    let answer = tokio::time::timeout(QUORUM_LOST + SLACK, &mut waiting).await;
    let path = "/collections/c/points/delete?wait=true";
    peers[1].post(path, json!({"points": [0]})).await.result();
    drop(cut_off);
    assert_keeps(&peers[1], 0).await;
    assert_eq!(answer.expect("the write still waits").status, 503);
    peers[0].write(0..1).await;
}

async fn a_first_replica_without_a_quorum_keeps_only_the_logged_write(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    let mut writes = peers[0].tap.reject(method("Upsert"));
    let cut_off = peers[0].tap.reject(|_| true);
    let queue_another = async {
        writes.next().await;
        let queued = peers[1].put(UPSERT, points(0..2));
        let answer = tokio::time::timeout(QUORUM_LOST + SLACK, queued).await;
        assert_eq!(answer.expect("the write still waits").status, 503);
        drop((writes, cut_off));
    };
    tokio::join!(peers[1].write(0..1), queue_another);
    assert_keeps(&peers[0], 1).await;
}

async fn a_write_keeps_waiting_while_a_majority_responds(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[1, 2]).await;
    let [first, second, third] = peers;
    third.pause();
    let peers = [first, second];
    let mut queued = Box::pin(peers[1].write(0..2));
    behind_a_stuck_write(&peers, stays_pending(&mut queued, QUORUM_LOST + s(1))).await;
    promptly(queued).await;
}

/// The sender still waits, as when its clock is behind.
async fn a_delayed_forward_is_refused_and_sent_again(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    let mut forwards = peers[1].tap.hold(method("Upsert"));
    let delay_once = async {
        let first = forwards.next().await;
        let [sent_at, _] = first.call.numbers(DISPATCH)[..] else {
            panic!("no time in {:?}", first.call);
        };
        let delayed = (first.call.clone()).with(DISPATCH, format!("{}-0", sent_at - 3000));
        let refused = peers[1].send(&delayed).await;
        assert!(refused.apply_first().is_some(), "{refused:?}");
        assert_eq!(peers[1].local_points().await.unwrap(), 0);
        first.reply(refused);
        let second = promptly(forwards.next()).await;
        assert_eq!(second.call.numbers(DISPATCH), [0, 0]);
        second.pass().await;
    };
    tokio::join!(peers[0].write(0..1), delay_once);
}

/// The requests wait in the node's sockets. One client disconnects, and the other one's timeout expires.
async fn a_resumed_node_drops_the_writes_that_have_ended(lab: Lab) {
    let peers = cluster::<1>(&lab).await;
    place(&peers, &[1]).await;
    peers[0].pause();
    stays_pending(&mut Box::pin(peers[0].write(0..1)), s(1)).await;
    let mut expired = Box::pin(peers[0].put("/collections/c/points?timeout=1", points(1..2)));
    stays_pending(&mut expired, s(1)).await;
    let mut wanted = Box::pin(peers[0].write(2..3));
    stays_pending(&mut wanted, s(1)).await;
    peers[0].resume();
    assert_eq!(expired.await.status, 503);
    wanted.await;
    assert_keeps(&peers[0], 1).await;
}

/// Qdrant merges a proposal with an identical one until that has timed out, which takes 10 s and needs its handler.
async fn a_lost_proposal_times_out_after_its_client_has_disconnected(lab: Lab) {
    let [leader, follower] = cluster(&lab).await;
    let propose = || follower.put("/cluster/metadata/keys/lost?wait=true", json!(1));
    let mut proposals = leader.drop_proposals("lost");
    abandon(propose(), proposals.next()).await;
    drop(proposals);
    until("the key is written", s(10) + SLACK, async || {
        let answer = tokio::time::timeout(s(1), propose()).await;
        ensure!(answer.context("no response")?.status == 200);
        Ok(())
    })
    .await;
}

super::proofs!("ordered-writes": [
    a_disconnect_cancels_a_forwarded_write,
    a_disconnect_ends_a_write_that_waits_on_the_first_replica,
    a_former_first_replica_does_not_repeat_an_abandoned_write,
    a_node_without_a_quorum_does_not_forward_a_write_later,
    a_first_replica_without_a_quorum_keeps_only_the_logged_write,
    a_write_keeps_waiting_while_a_majority_responds,
    a_delayed_forward_is_refused_and_sent_again,
    a_resumed_node_drops_the_writes_that_have_ended,
    a_lost_proposal_times_out_after_its_client_has_disconnected,
]);
