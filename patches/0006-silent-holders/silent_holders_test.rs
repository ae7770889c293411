// Tests writes to a replica on a frozen node. They go through the replica set so that the hooks are covered.

use std::net::SocketAddr;

use tokio::net::TcpListener;
use tokio::time::timeout;

use super::*;
use crate::operations::point_ops::PointOperations;

/// The time allowed to detect an unresponsive node. Upstream's three attempts take more than nine seconds.
const SOON: Duration = Duration::from_secs(4);

/// A replica set whose only Active replica is on `peer`, at `address`.
async fn with_one_holder(folder: &TempDir, peer: PeerId, address: SocketAddr) -> ShardReplicaSet {
    let set = new_shard_replica_set(folder).await;
    set.set_replica_state(peer, ReplicaState::Active)
        .await
        .unwrap();
    let remotes = set.remotes.read().await;
    let holder = remotes.iter().find(|remote| remote.peer_id == peer);
    let uri = format!("http://{address}").parse().unwrap();
    let channels = &holder.expect("it is listed").channel_service;
    channels.id_to_address.write().insert(peer, uri);
    drop(remotes);
    set
}

/// An unordered write. `ordered-writes` retries an ordered one until another replica takes over.
async fn write(set: &ShardReplicaSet) -> CollectionError {
    let nothing = PointOperations::DeletePoints { ids: vec![] };
    let write = set.update_with_consistency(
        CollectionUpdateOperations::PointOperation(nothing),
        WaitUntil::Segment,
        None,
        WriteOrdering::Weak,
        false,
        HwMeasurementAcc::disposable(),
    );
    let result = timeout(SOON, write).await;
    result
        .expect("the write gives the silent holder up")
        .expect_err("there is no other holder")
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_holders_do_not_hold_writes_up() {
    // The kernel accepts connections even for a frozen process.
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = frozen.local_addr().unwrap();
    let folder = Builder::new().prefix("silent").tempdir().unwrap();
    let set = with_one_holder(&folder, 5, address).await;

    let sent = write(&set).await;
    // The error must be transient like other node failures, or the replica would stay Active.
    assert!(sent.is_transient(), "{sent}");
}
