//! Reads the cluster state for the backup scheduler and for restores.

use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use planner::cluster::view::ClusterView;
use planner::ids::{GenerationId, StoreId};
use qdrant_api::Client;
use tokio::sync::watch as channel;

use crate::runtime::cluster::observe_cluster;
use crate::runtime::cluster::timers::Timers;
use crate::runtime::leader::Leadership;
use crate::runtime::status::SharedState;

/// The store ID and generation of this task's cluster, as last published by the reconcile loop.
///
/// # Errors
/// Fails if either is not known yet.
pub(crate) fn store_and_generation(
    shared_state: &channel::Sender<SharedState>,
) -> Result<(StoreId, GenerationId)> {
    let (store, generation) = {
        let status = &shared_state.borrow().status;
        (status.store_id.clone(), status.generation.clone())
    };
    Ok((
        store.context("the cluster's identity has not been read from the store yet")?,
        generation.context("this node is not a member of a cluster generation")?,
    ))
}

/// Reads the current cluster state through `client`, which connects to the local Qdrant.
///
/// # Errors
/// Fails if this node is not the leader, the state cannot be read, or the generation is no longer
/// `expected_generation`.
pub(crate) async fn read_cluster(
    client: &Client,
    shared_state: &channel::Sender<SharedState>,
    leadership: &Leadership,
    expected_generation: &GenerationId,
) -> Result<ClusterView> {
    let leader = leadership.borrow().clone();
    let leader = leader.context("this node is not the Raft leader")?;
    let surveyed =
        observe_cluster::read_cluster(client, &leader, &Timers::default(), Duration::ZERO).await;
    let (view, _) = surveyed?;
    let generation = shared_state.borrow().status.generation.clone();
    match generation.as_ref() == Some(expected_generation) {
        true => Ok(view),
        false => Err(anyhow!("the cluster generation has changed")),
    }
}
