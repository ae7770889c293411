//! Takes a request to the task that it is about, and an order to that task's reconcile loop.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use planner::ids::TaskId;
use planner::records::NodeReport;
use qdrant_api::wire::Answer;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use super::Shared;
use crate::task::{Order, QueuedOrder};

/// Longer than an iteration that waits for a hung store, and shorter than a load balancer's idle timeout.
const TIMEOUT: Duration = Duration::from_secs(45);
/// For what a task has in memory.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
const LONGEST_RESPONSE: usize = 8 << 20;

/// Returns what this task does, once its reconcile loop has applied the order.
pub(super) async fn queue_order(shared: &Shared, task: &TaskId, order: Order) -> Result<String> {
    ensure_meant_for_this_task(shared, task)?;
    let (outcome_sender, applied) = oneshot::channel();
    let queued = shared.backups.monitoring.orders.try_send(QueuedOrder {
        order,
        outcome_sender,
    });
    ensure!(queued.is_ok(), "it is busy with other orders; try again");
    let applied = tokio::time::timeout(TIMEOUT, applied).await;
    let applied = applied.context("its reconcile loop has not responded")?;
    Ok(applied
        .context("it is stopping, or cannot read its disk")??
        .to_owned())
}

pub(super) fn other_reports(shared: &Shared) -> Arc<BTreeMap<IpAddr, NodeReport>> {
    let status = &shared.shared_state.borrow().status;
    Arc::clone(&status.observations.other_node_reports)
}

/// Calls a route of all other reachable tasks at once.
pub(super) async fn ask_others<T: DeserializeOwned>(
    shared: &Shared,
    route: &str,
) -> Vec<(TaskId, Result<T>)> {
    let others = other_reports(shared);
    let answers = others.iter().map(|(address, report)| async move {
        let answer = async {
            let answer = call_other_task(shared, *address, route, &()).await?;
            Ok(serde_json::from_str(&text(answer).await?)?)
        };
        let answer = tokio::time::timeout(QUERY_TIMEOUT, answer).await;
        let answer = answer.context("it has not responded").and_then(|it| it);
        (report.task.clone(), answer)
    });
    futures::future::join_all(answers).await
}

/// Addresses are reused, so a request that is meant for another task can arrive here.
pub(super) fn ensure_meant_for_this_task(shared: &Shared, task: &TaskId) -> Result<()> {
    let is_local = shared.shared_state.borrow().status.task == *task;
    ensure!(is_local, "another node has its address now");
    Ok(())
}

/// Returns `None` for this task.
pub(super) fn address_of_other_task(shared: &Shared, task: &TaskId) -> Result<Option<IpAddr>> {
    let status = &shared.shared_state.borrow().status;
    let found = status
        .observations
        .other_node_reports
        .iter()
        .find(|(_, it)| it.task == *task);
    match found {
        _ if status.task == *task => Ok(None),
        Some((address, _)) => Ok(Some(*address)),
        None => bail!("no reachable node has this ID; `entrypoint rescue list` shows them"),
    }
}

/// Returns another task's successful response.
pub(super) async fn call_other_task(
    shared: &Shared,
    address: IpAddr,
    route: &str,
    body: &impl Serialize,
) -> Result<Answer> {
    let (prober, body) = (&shared.backups.monitoring.prober, serde_json::to_vec(body)?);
    let answer = prober.post(address, route, body, TIMEOUT).await;
    let answer = answer.context("it has not responded")?;
    match answer.code() {
        200 => Ok(answer),
        _ => bail!(text(answer).await?),
    }
}

pub(super) async fn text(answer: Answer) -> Result<String> {
    let body = answer.whole(LONGEST_RESPONSE).await?;
    let body = body.context("its response is too large")?;
    Ok(String::from_utf8_lossy(&body).trim().to_owned())
}

pub(super) fn conflict_response(why: &anyhow::Error) -> Response {
    (StatusCode::CONFLICT, format!("{why:#}\n")).into_response()
}
