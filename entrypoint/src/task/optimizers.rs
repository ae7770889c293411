//! Watches the optimizers of this node's replicas, for `planner::alarms::optimizers`.

use std::time::Duration;

use anyhow::{Result, bail};
use planner::alarms::optimizers::{OptimizerReading, OptimizerTracker, PROGRESS_INTERVAL};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId, ShardRef};
use qdrant_api::{Client, Cluster, ReplicaOptimizers};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::qdrant::other_qdrant::internal_client_for_peer;
use crate::runtime::status::SharedState;

const SHORTEST_PAUSE: Duration = Duration::from_secs(10);
/// One request reads all replicas. The pause after it is this multiple of the time that it took.
const PAUSE_FACTOR: u32 = 200;

pub(super) async fn watch_optimizers(client: Client, shared_state: watch::Sender<SharedState>) {
    let mut tracker = OptimizerTracker::default();
    let mut progress_due = Instant::now() + PROGRESS_INTERVAL;
    let mut pause = SHORTEST_PAUSE;
    loop {
        tokio::time::sleep(pause).await;
        let running_peer = {
            let status = &shared_state.borrow().status;
            status.qdrant_pid().and(status.peer_id)
        };
        if let Some(peer) = running_peer {
            let began = Instant::now();
            // Other alarms report a Qdrant that does not respond. The last reading stays in force meanwhile.
            match client.optimizers(peer.0).await {
                Ok(replicas) => {
                    pause = SHORTEST_PAUSE.max(began.elapsed() * PAUSE_FACTOR);
                    tracker.observe(replicas.into_iter().map(reading));
                }
                Err(why) => tracing::debug!("Cannot read the state of the optimizers: {why}"),
            }
            if began >= progress_due {
                progress_due = began + PROGRESS_INTERVAL;
                if let Err(why) = read_progress(&client, peer, &mut tracker).await {
                    tracing::debug!("Cannot read the progress of the optimizers: {why:#}");
                }
            }
        } else {
            tracker = OptimizerTracker::default();
        }
        // The next iteration of the reconcile loop publishes it.
        shared_state.send_if_modified(|shared_state| {
            shared_state.status.observations.optimizer_alarm = tracker.alarm();
            false
        });
    }
}

fn reading(replica: ReplicaOptimizers) -> (ShardRef, OptimizerReading) {
    let shard = ShardRef {
        collection: CollectionName(replica.collection),
        shard: ShardId(replica.shard),
    };
    let reading = OptimizerReading {
        error: replica.error,
        runs: replica.runs,
        optimized_points: replica.optimized_points,
        points: replica.points,
        last_write: replica.last_write,
    };
    (shard, reading)
}

/// Uses the internal port, because the public route also asks the other replicas, and so waits for dead peers.
async fn read_progress(
    client: &Client,
    peer: PeerId,
    tracker: &mut OptimizerTracker,
) -> Result<()> {
    let Cluster::Enabled(info) = client.cluster().await? else {
        bail!("Qdrant is not in cluster mode");
    };
    let internal = internal_client_for_peer(client, &info, peer)?;
    for replica in tracker.replicas() {
        let running = internal.running_optimizations(&replica.collection.0, replica.shard.0);
        let running = running.await?.into_iter();
        tracker.observe_progress(&replica, running.map(|one| (one.uuid, one.done)));
    }
    Ok(())
}
