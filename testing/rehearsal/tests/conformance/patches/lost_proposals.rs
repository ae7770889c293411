//! Tests that all nodes list the same replicas after Raft has lost a proposal, and that it stays lost.

use serde_json::json;

use super::peers::{catch_up, cluster, place, readdressed};
use crate::snapshots::{recover, served, streamed};
use crate::subject::Lab;

async fn a_recovery_whose_proposal_is_lost_adds_no_replica(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1]).await;
    peers[0].write(0..10).await;
    let location = served(streamed(&peers[0], 0).await).await;

    let mut lost = peers[0].drop_proposals("set_shard_replica_state");
    let request = json!({"location": location, "priority": "no_sync"});
    recover(&peers[1], 0, request).await.result();
    lost.next().await;
    catch_up(&peers).await;
    let listed = peers[1].replicas().await.unwrap();
    assert_eq!(listed, [((0, 1), "Active".to_owned())].into());
}

/// The third node is in the place of a leader that was frozen, and has learned of its successor since.
async fn a_former_leader_passes_on_no_activation(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[1]).await;
    let location = served(streamed(&peers[0], 0).await).await;

    let mut lost = peers[0].drop_proposals("set_shard_replica_state");
    let request = json!({"location": location, "priority": "no_sync"});
    recover(&peers[1], 0, request).await.result();
    let late = lost.next().await;
    catch_up(&peers).await;
    drop(lost);
    peers[0].write(0..10).await;
    peers[2].send(&readdressed(&late.call, 3)).await;
    peers[2].catch_up().await;
    let listed = peers[2].replicas().await.unwrap();
    assert_eq!(listed, [((0, 1), "Active".to_owned())].into());
}

super::proofs!(
    "same-layout": [a_recovery_whose_proposal_is_lost_adds_no_replica],
    "write-fence": [a_former_leader_passes_on_no_activation],
);
