//! Passes an operator's request on to the leader, which alone writes the records of operations.
//!
//! The request goes on unchanged, with the client's credential and address, as through a load balancer. So a leader of
//! any release checks it, carries it out and records who made it.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, RETRY_AFTER};
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse, Response};
use planner::ids::PeerId;
use qdrant_api::Cluster;

use super::membership::Membership;
use super::overview_routes::control_port_url;
use super::{Caller, Shared};
use crate::qdrant::other_qdrant::host_of_peer;
use crate::qdrant::probe_commit;
use crate::runtime::operations::Turn;

/// Marks a request that a task has passed on, so that none goes round in a circle.
const FORWARDED: &str = "x-entrypoint-forwarded";
/// As long as the commands wait. A restore reads the catalog before it answers.
const TIMEOUT: Duration = Duration::from_secs(120);
const LONGEST_RESPONSE: usize = 8 << 20;

/// The answer to the caller's request, or `None` if this task is the leader and has to give it.
pub(super) async fn answer(shared: &Shared, caller: &Caller) -> Option<Response> {
    let membership = Membership::of(shared);
    let why = match other_leader(shared).await {
        Ok(None) => return None,
        Ok(Some(_)) if caller.request.headers().contains_key(FORWARDED) => {
            "the leader has just changed, and nothing was done; try again".to_owned()
        }
        // Closing the connection tells the leader that the client is gone.
        Ok(Some(leader)) => match caller
            .gone
            .run_until_cancelled(send(shared, caller, leader))
            .await
        {
            Some(Ok(response)) => return Some(response),
            Some(Err(why)) => format!(
                "the leader has not answered, so the request may have taken effect: {why:#}"
            ),
            None => "the client has disconnected".to_owned(),
        },
        Err(why) => {
            format!("cannot find the leader, so check the quorum with `entrypoint status`: {why:#}")
        }
    };
    Some(membership.error_response(StatusCode::SERVICE_UNAVAILABLE, &why))
}

/// What the leader holds while it writes a record.
pub(super) fn turn(shared: &Shared) -> Turn {
    shared.shared_state.borrow().signals.turn.clone()
}

/// Asks Qdrant, because the status lags behind an election.
async fn other_leader(shared: &Shared) -> Result<Option<SocketAddr>> {
    // This waits for an election, and fails on a leader that has lost its quorum.
    probe_commit(&shared.qdrant).await?;
    let Cluster::Enabled(info) = shared.qdrant.cluster().await? else {
        bail!("Qdrant is not in cluster mode");
    };
    if info.leads_itself() {
        return Ok(None);
    }
    let leader = PeerId(info.raft.leader.context("an election has begun")?);
    let port = shared.backups.monitoring.control_port;
    Ok(Some(SocketAddr::new(host_of_peer(&info, leader)?, port)))
}

async fn send(shared: &Shared, caller: &Caller, leader: SocketAddr) -> Result<Response> {
    let original = &caller.request;
    let target = original
        .uri()
        .path_and_query()
        .context("the request has no path")?;
    let mut request = Request::builder()
        .method(original.method())
        .uri(control_port_url(shared, leader, target.as_str()))
        .header(FORWARDED, "1")
        .header("x-forwarded-for", caller.from.to_string());
    for name in ["api-key", AUTHORIZATION.as_str(), CONTENT_TYPE.as_str()] {
        if let Some(value) = original.headers().get(name) {
            request = request.header(name, value);
        }
    }
    let answer = shared
        .wire
        .send(request.body(original.body().clone())?, TIMEOUT)
        .await?;
    let head = answer.head();
    let body = answer.whole(LONGEST_RESPONSE).await?;
    let mut response = (head.status, body.context("its response is too large")?).into_response();
    for name in [CONTENT_TYPE, RETRY_AFTER] {
        if let Some(value) = head.headers.get(&name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    Ok(response)
}
