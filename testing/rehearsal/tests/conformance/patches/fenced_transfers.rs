//! Tests that `write-fence` keeps the requests and proposals of one transfer from affecting a later one.

use anyhow::ensure;
use serde_json::json;
use tokio::net::TcpListener;

use super::grpc::{APPLIED, Call, FAILED_PRECONDITION, Message, NUMBER, OK, ORDER};
use super::peers::{Peer, catch_up, cluster, place, promptly, route, stays_pending};
use super::strace::{delay_consensus, slow_down_consensus};
use super::tap::method;
use crate::cluster::points;
use crate::subject::{Lab, s, until};

const POINTS: u64 = 10;
/// The indexes of the three nodes. The leader holds no replica, so the source's proposals pass through a tap.
const LEADER: usize = 0;
const SOURCE: usize = 1;
const TARGET: usize = 2;

async fn with_points(lab: &Lab) -> [Peer; 3] {
    let peers = cluster(lab).await;
    place(&peers, &[2]).await;
    peers[SOURCE].write(0..POINTS).await;
    peers
}

async fn request(peers: &[Peer], what: &str, method: &str) {
    peers[LEADER].change(what, route(2, 3, method)).await;
}

async fn assert_replicated(peers: &[Peer]) {
    peers[TARGET].until_replica(0, 3, "Active", 30).await;
    assert_eq!(peers[TARGET].local_points().await.unwrap(), POINTS);
}

async fn accepts_writes(peer: &Peer) -> bool {
    let write = Call::upsert(0).with(APPLIED, peer.commit().await);
    peer.send(&write).await.code() == OK
}

async fn a_started_or_restarted_transfer_refuses_earlier_batches(lab: Lab) {
    let peers = with_points(&lab).await;
    let mut batches = peers[TARGET].tap.hold(method("Sync"));
    let before = peers[LEADER].commit().await;
    request(&peers, "replicate_shard", "stream_records").await;
    let batch = batches.next().await;
    assert!(peers[TARGET].fence().await > before);

    let mut starts = peers[TARGET].tap.hold(method("Initiate"));
    // A target that waits for a snapshot refuses every write, but one that waits for records needs its fence.
    let mut restart = async |method| {
        request(&peers, "restart_transfer", method).await;
        let start = starts.next().await;
        peers[TARGET].catch_up().await;
        let late = batch.forward().await;
        assert!(late.apply_first() > Some(batch.call.applied()), "{late:?}");
        start
    };
    let _replaced = restart("snapshot").await;
    let start = restart("stream_records").await;
    drop(batches);
    start.pass().await;
    assert_replicated(&peers).await;
}

async fn an_update_with_a_missing_id_reaches_the_points_of_a_batch_in_flight(lab: Lab) {
    const TWO_BATCHES: u64 = 150;
    let peers = with_points(&lab).await;
    // A node's first write to a shard is always sent twice, because it has to learn its clock.
    let path = "/collections/c/points?wait=true&ordering=weak";
    let more = peers[LEADER].put(path, points(POINTS..TWO_BATCHES));
    more.await.result();
    let mut batches = peers[TARGET].tap.hold(method("Sync"));
    let mut updates = peers[TARGET].tap.hold(method("SetPayload"));
    request(&peers, "replicate_shard", "stream_records").await;
    let first_batch = batches.next().await;
    catch_up(&peers).await;
    let update = json!({"points": [0, TWO_BATCHES], "payload": {"n": "new"}});
    // The target refuses a batch that a write of the same node has overtaken, so another node sends this one.
    let path = "/collections/c/points/payload?wait=true&ordering=weak";
    let overtake = async move {
        let direct = updates.next().await;
        drop(updates);
        direct.pass().await;
        first_batch.pass().await;
    };
    let (updated, ()) = tokio::join!(promptly(peers[LEADER].post(path, update)), overtake);
    assert_eq!(updated.status, 404, "{updated:?}");
    batches.next().await.pass().await;
    peers[TARGET].until_replica(0, 3, "Active", 30).await;
    for peer in &peers[SOURCE..] {
        let point = peer.get("/collections/c/points/0").await.result();
        assert_eq!(point["payload"]["n"], "new", "on peer {}", peer.id);
    }
}

async fn a_filter_does_not_overtake_the_queue_of_a_transfer(lab: Lab) {
    let peers = with_points(&lab).await;
    let write = async |path: &str, body| {
        let path = format!("/collections/c/points/{path}?wait=true");
        promptly(peers[SOURCE].post(&path, body)).await.result();
    };
    for (kind, early, late) in [("snapshot", 0, 1), ("wal_delta", 2, 3)] {
        let mut recoveries = peers[TARGET].tap.hold(method("Recover"));
        let mut proposals = (peers[LEADER].tap).hold(|call| call.contains(b"RecoveryToPartial"));
        let mut waits = peers[TARGET].tap.hold(method("WaitForShardState"));
        request(&peers, "replicate_shard", kind).await;
        let mut loaded = None;
        if kind == "snapshot" {
            let recovery = recoveries.next().await;
            loaded = Some((recovery.forward().await, recovery));
            let index = json!({"field_name": "other", "field_schema": "integer"});
            (peers[SOURCE].put("/collections/c/index", index).await).result();
        }
        write("payload/clear", json!({"points": [early]})).await;
        if let Some((reply, recovery)) = loaded {
            recovery.reply(reply);
        }
        let proposal = proposals.next().await;
        write("payload/clear", json!({"points": [late]})).await;
        drop(proposals);
        proposal.pass().await;
        let wait = waits.next().await;
        for peer in &peers[SOURCE..] {
            peer.until_replica(0, 3, "Partial", 30).await;
        }
        let had_a_payload = json!({"key": "n", "range": {"lte": late}});
        write("delete", json!({"filter": {"must": [had_a_payload]}})).await;
        drop(waits);
        wait.pass().await;
        peers[SOURCE].until_no_transfer().await;
        assert_replicated(&peers).await;
    }
}

async fn a_source_starts_with_the_position_of_its_transfer(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[2]).await;
    let Some(_slow) = slow_down_consensus(&peers[SOURCE]) else {
        return;
    };
    let mut starts = peers[TARGET].tap.hold(method("Initiate"));
    request(&peers, "replicate_shard", "stream_records").await;
    let start = starts.next().await;
    peers[TARGET].catch_up().await;
    assert!(start.call.applied() >= peers[TARGET].fence().await);
}

/// The source holds the shard key `all`, and the target the key `own`, which is Partial.
async fn before_a_promotion(lab: &Lab) -> [Peer; 3] {
    let peers = cluster::<3>(lab).await;
    let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "sharding_method": "custom", "shard_number": 1});
    peers[LEADER].put("/collections/c", config).await.result();
    for (key, peer, state) in [("all", 2, "Active"), ("own", 3, "Partial")] {
        let key = json!({"shard_key": key, "placement": [peer], "initial_state": state});
        let created = peers[LEADER].put("/collections/c/shards", key);
        created.await.result();
    }
    catch_up(&peers).await;
    peers
}

async fn promote(peers: &[Peer]) {
    let filter = json!({"must": [{"has_id": [0]}]});
    let promotion = json!({"filter": filter, "from_shard_key": "all", "to_shard_key": "own"});
    peers[LEADER].change("replicate_points", promotion).await;
}

async fn a_source_continues_with_the_position_of_a_promotion(lab: Lab) {
    let peers = before_a_promotion(&lab).await;
    let Some(_slow) = slow_down_consensus(&peers[SOURCE]) else {
        return;
    };
    let mut cutoffs = peers[TARGET].tap.hold(method("UpdateShardCutoffPoint"));
    promote(&peers).await;
    let cutoff = cutoffs.next().await;
    peers[TARGET].catch_up().await;
    let reply = cutoff.forward().await;
    assert_eq!(reply.code(), OK, "{reply:?}");
}

async fn a_write_that_a_promotion_overtakes_reaches_the_new_key(lab: Lab) {
    let peers = before_a_promotion(&lab).await;
    let mut upserts = peers[SOURCE].tap.hold(method("Upsert"));
    let overtake = async {
        let upsert = upserts.next().await;
        drop(upserts);
        promote(&peers).await;
        peers[SOURCE].catch_up().await;
        peers[SOURCE].until_no_transfer().await;
        upsert.pass().await;
    };
    let write = json!({"points": [{"id": 0, "vector": [1]}], "shard_key": {"target": "own", "fallback": "all"}});
    let write = peers[LEADER].put("/collections/c/points?wait=true", write);
    tokio::join!(write, overtake).0.result();
    catch_up(&peers).await;
    let count = json!({"shard_key": "own", "exact": true});
    let count = peers[TARGET].post("/collections/c/points/count", count);
    assert_eq!(count.await.result()["count"], 1);
}

/// The source is restarted during a transfer, which `end` has ended in the meantime.
async fn interrupt(peers: &mut [Peer; 3], end: impl AsyncFnOnce(&[Peer])) {
    let lag = peers[SOURCE].lag();
    peers[SOURCE].node.kill();
    end(peers).await;
    // The source would abort a transfer for which it has no task.
    let _aborts = peers[LEADER].drop_proposals("Abort");
    peers[SOURCE].node = peers[SOURCE].spec.start_joined().await;
    assert!(!accepts_writes(&peers[SOURCE]).await);
    let path = "/collections/c/points?ordering=weak&wait=true";
    let mut write = Box::pin(peers[SOURCE].put(path, points(POINTS..POINTS + 1)));
    stays_pending(&mut write, s(1)).await;
    assert_eq!(peers[SOURCE].local_points().await.unwrap(), POINTS);
    drop(lag);
    peers[SOURCE].catch_up().await;
    peers[SOURCE].catch_up().await;
    assert!(accepts_writes(&peers[SOURCE]).await);
}

async fn a_restarted_source_refuses_writes_until_its_transfer_is_aborted(lab: Lab) {
    let mut peers = with_points(&lab).await;
    let mut starts = peers[TARGET].tap.hold(method("Initiate"));
    request(&peers, "replicate_shard", "snapshot").await;
    let _start = starts.next().await;
    let abort = async |peers: &[Peer]| request(peers, "abort_transfer", "snapshot").await;
    interrupt(&mut peers, abort).await;
}

async fn a_restarted_source_refuses_writes_until_its_transfer_is_restarted(lab: Lab) {
    let mut peers = with_points(&lab).await;
    let mut starts = peers[TARGET].tap.hold(method("Initiate"));
    request(&peers, "replicate_shard", "snapshot").await;
    let _start = starts.next().await;
    let restart = async |peers: &[Peer]| request(peers, "restart_transfer", "stream_records").await;
    interrupt(&mut peers, restart).await;
}

async fn a_restarted_source_refuses_writes_until_its_transfer_is_finished(lab: Lab) {
    let mut peers = with_points(&lab).await;
    let mut finishes = peers[LEADER].drop_proposals("Finish");
    request(&peers, "replicate_shard", "stream_records").await;
    let finish = finishes.next().await;
    let finish = async |peers: &[Peer]| {
        finish.forward().await;
        assert_replicated(peers).await;
    };
    interrupt(&mut peers, finish).await;
}

async fn a_late_finish_does_not_end_a_restarted_transfer(lab: Lab) {
    let peers = with_points(&lab).await;
    let mut finishes = peers[LEADER].drop_proposals("Finish");
    request(&peers, "move_shard", "stream_records").await;
    let late = finishes.next().await;
    let mut starts = peers[TARGET].tap.hold(method("Initiate"));
    request(&peers, "restart_transfer", "snapshot").await;
    let start = starts.next().await;
    drop(finishes);
    late.forward().await;
    catch_up(&peers).await;
    assert_eq!(peers[LEADER].transfers().await, 1);
    start.pass().await;
    assert_replicated(&peers).await;
}

/// The earlier transfer completes after the source has received the restart, and before it has applied it.
async fn a_source_drops_the_finish_of_a_transfer_that_it_has_just_restarted(lab: Lab) {
    let peers = with_points(&lab).await;
    let mut last_steps = peers[TARGET].tap.hold(method("WaitOnConsensusCommit"));
    request(&peers, "move_shard", "stream_records").await;
    let last_step = last_steps.next().await;
    drop(last_steps);
    let mut starts = peers[TARGET].tap.hold(method("Initiate"));
    let lag = peers[SOURCE].lag();
    request(&peers, "restart_transfer", "snapshot").await;
    // The source saves its commit index by renaming a file, and then applies the entry.
    let Some(slow) = delay_consensus(&peers[SOURCE], "/rename", "1s") else {
        return;
    };
    drop(lag);
    until("the source saves its commit index", s(10), async || {
        ensure!(slow.calls().contains("rename"), "no file was renamed");
        Ok(())
    })
    .await;
    last_step.pass().await;
    let start = starts.next().await;
    drop(slow);
    peers[SOURCE].catch_up().await;
    catch_up(&peers).await;
    assert_eq!(peers[LEADER].transfers().await, 1);
    start.pass().await;
    assert_replicated(&peers).await;
}

/// The source's own write reaches a Partial target too, and the two may overtake each other.
async fn forwarded_writes_are_numbered_separately(lab: Lab) {
    let peers = with_points(&lab).await;
    let mut finishes = peers[LEADER].drop_proposals("Finish");
    request(&peers, "replicate_shard", "stream_records").await;
    finishes.next().await;
    let mut writes = peers[TARGET].tap.watch(method("Upsert"));
    peers[SOURCE].write(0..1).await;
    let (one, other) = (writes.next().await.call, writes.next().await.call);
    assert_ne!(one.numbers(NUMBER)[0], other.numbers(NUMBER)[0]);
    let has_order = |call: &Call| call.headers.contains_key(ORDER);
    assert_ne!(has_order(&one), has_order(&other));
}

async fn a_late_snapshot_does_not_replace_a_replica(lab: Lab) {
    let peers = with_points(&lab).await;
    let mut recoveries = peers[TARGET].tap.hold(method("Recover"));
    request(&peers, "replicate_shard", "snapshot").await;
    let first = recoveries.next().await;
    let [stream, count] = first.call.numbers(NUMBER)[..] else {
        panic!("no number in {:?}", first.call);
    };
    let retry = (first.call.clone()).with(NUMBER, format!("{stream}-{}", count + 1));
    let reply = peers[TARGET].send(&retry).await;
    assert_eq!(first.forward().await.code(), FAILED_PRECONDITION);
    first.reply(reply);
    assert_replicated(&peers).await;

    let late = peers[TARGET].send(&retry.with(NUMBER, "1-1")).await;
    assert!(late.apply_first().is_some(), "{late:?}");
    assert_replicated(&peers).await;
}

async fn a_restarted_transfer_ends_the_download_of_the_earlier_one(lab: Lab) {
    const SHARD_TRANSFER: u64 = 3;
    let peers = with_points(&lab).await;
    let mut recoveries = peers[TARGET].tap.hold(method("Recover"));
    request(&peers, "replicate_shard", "snapshot").await;
    let original = recoveries.next().await;
    let frozen = TcpListener::bind((peers[SOURCE].spec.ip, 0)).await.unwrap();
    let url = format!("http://{}/snapshot", frozen.local_addr().unwrap());
    let message = Message::to_collection().bytes(3, Message::of(1, url));
    let recover = Call::new("ShardSnapshots/Recover", &message.number(4, SHARD_TRANSFER));
    let recover = recover.with(APPLIED, original.call.applied());
    let restart = async {
        let download = frozen.accept().await.unwrap();
        request(&peers, "restart_transfer", "stream_records").await;
        download
    };
    let (ended, _download) = tokio::join!(promptly(peers[TARGET].send(&recover)), restart);
    assert_eq!(ended.code(), FAILED_PRECONDITION, "{ended:?}");
    assert_replicated(&peers).await;
}

super::proofs!("write-fence": [
    a_started_or_restarted_transfer_refuses_earlier_batches,
    an_update_with_a_missing_id_reaches_the_points_of_a_batch_in_flight,
    a_filter_does_not_overtake_the_queue_of_a_transfer,
    a_source_starts_with_the_position_of_its_transfer,
    a_source_continues_with_the_position_of_a_promotion,
    a_write_that_a_promotion_overtakes_reaches_the_new_key,
    a_restarted_source_refuses_writes_until_its_transfer_is_aborted,
    a_restarted_source_refuses_writes_until_its_transfer_is_restarted,
    a_restarted_source_refuses_writes_until_its_transfer_is_finished,
    a_late_finish_does_not_end_a_restarted_transfer,
    a_source_drops_the_finish_of_a_transfer_that_it_has_just_restarted,
    forwarded_writes_are_numbered_separately,
    a_late_snapshot_does_not_replace_a_replica,
    a_restarted_transfer_ends_the_download_of_the_earlier_one,
]);
