//! Keeps the load of a lost shard from overwriting a replica that serves, or adding one that lacks its writes.

use std::time::Duration;

use planner::cluster::view::ReplicaState;
use planner::names::ShardId;
use planner::records::RestoreJob;
use planner::restore::lost_shards::{losses, may_load};
use planner::restore::replicas::{LoadFailure, SnapshotLoadState};
use qdrant_api::{Client, CollectionCluster};

use crate::backup::BackupStore;
use crate::qdrant::{metadata, probe_commit};
use crate::restore::loader::LoadReplicaCommand;
use crate::restore::outcome::{StepResult, is_out_of_capacity, transient};
use crate::restore::retry::{retry_briefly, retry_for};
use crate::runtime::cluster::observe_cluster::replica_state;

/// Outlasts a quorum recovery.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(3600);

pub(in crate::restore) fn replica_states(
    cluster: &CollectionCluster,
    shard: ShardId,
) -> Vec<ReplicaState> {
    let replicas = cluster.replicas().filter(|it| it.shard_id == shard.0);
    replicas.map(|it| replica_state(it.state)).collect()
}

/// Runs `load` if that is still safe, and says what was at fault if it fails. The caller must already report it as
/// running.
pub(in crate::restore) async fn load_if_vacant(
    (qdrant, store): (&Client, &BackupStore),
    job: &RestoreJob,
    order: &LoadReplicaCommand,
    load: impl Future<Output = SnapshotLoadState>,
) -> (SnapshotLoadState, Option<LoadFailure>) {
    let failure = |is_due_to_content| {
        let loss = losses(job).remove(&order.collection)?;
        Some(LoadFailure {
            backup: loss.backup,
            round: loss.lost.round,
            is_due_to_content,
        })
    };
    let catch_up = || async {
        probe_commit(qdrant)
            .await
            .map_err(|error| transient(&error))
    };
    let check = || async {
        catch_up().await?;
        let name = &order.collection.0;
        let recorded = metadata::MANUAL_RESTORE_JOB
            .read(qdrant)
            .await
            .map_err(|error| transient(&error))?;
        let mut identities = qdrant
            .collection_identities()
            .await
            .map_err(|error| transient(&error))?;
        let uuid = identities.remove(name).and_then(|it| it.uuid);
        let cluster = qdrant
            .collection_cluster(name)
            .await
            .map_err(|error| transient(&error))?;
        StepResult::Ok(may_load(
            (job, &order.collection),
            recorded.as_ref(),
            uuid.as_deref(),
            &replica_states(&cluster, order.shard),
        ))
    };
    if let Err(why) = retry_briefly(check).await.and_then(|verdict| Ok(verdict?)) {
        return (
            SnapshotLoadState::Failed(why.into_message()),
            failure(false),
        );
    }
    let not_served = store.files_not_served();
    let state = load.await;
    let failure = match &state {
        SnapshotLoadState::Failed(why) => {
            failure(store.files_not_served() == not_served && !is_out_of_capacity(why))
        }
        _ => None,
    };
    // Qdrant does not wait for the activation that it proposes. Once a later proposal is applied, that one is settled:
    // a former leader does not pass it on (`patches/0005-write-fence`).
    match retry_for(ACTIVATION_TIMEOUT, catch_up).await {
        Ok(()) => (state, failure),
        Err(why) => (SnapshotLoadState::Unknown(why.into_message()), None),
    }
}
