//! The cluster as the backup scheduler and restores see it.

use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use planner::ids::{GenerationId, StoreId};
use planner::repair::cluster_view::ClusterView;
use qdrant_api::Client;
use tokio::sync::watch as channel;

use crate::runtime::cluster::clocks::Clocks;
use crate::runtime::cluster::observe_cluster;
use crate::runtime::leader::Leadership;
use crate::runtime::status::Board;

/// The cluster that we are in, as our own round knows it.
///
/// # Errors
/// What is not known yet; for people.
pub(crate) fn place(board: &channel::Sender<Board>) -> Result<(StoreId, GenerationId)> {
    let (store, generation) = {
        let status = &board.borrow().status;
        (status.store_id.clone(), status.generation.clone())
    };
    Ok((
        store.context("the store has not said yet which cluster this is")?,
        generation.context("this task belongs to no generation")?,
    ))
}

/// What the cluster is now, in this generation. `client` asks our own Qdrant.
///
/// # Errors
/// We do not lead, it could not be read, or it is another generation; for people.
pub(crate) async fn survey(
    client: &Client,
    board: &channel::Sender<Board>,
    posts: &Leadership,
    liveness: &GenerationId,
) -> Result<ClusterView> {
    let post = posts.borrow().clone();
    let post = post.context("another task's Qdrant leads")?;
    let surveyed = observe_cluster::survey(client, &post, &Clocks::default(), Duration::ZERO).await;
    let (view, _) = surveyed?;
    let generation = board.borrow().status.generation.clone();
    match generation.as_ref() == Some(liveness) {
        true => Ok(view),
        false => Err(anyhow!("the cluster is another generation now")),
    }
}
