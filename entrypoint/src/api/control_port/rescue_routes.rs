//! The routes that take an operator's remedy to the tasks that need it. They use neither Qdrant nor the store.

use anyhow::{Result, bail};
use axum::Json;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use planner::ids::TaskId;
use planner::membership::rescue::select_target_tasks;
use planner::records::Remedy;
use serde::{Deserialize, Serialize};

use super::other_tasks::{
    address_of_other_task, call_other_task, conflict_response, other_reports, queue_order, text,
};
use super::{Caller, OperatorNameQuery, Shared};
use crate::task::Order;

pub(super) const INTERNAL_ROUTE: &str = "/v1/remedies";

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RescueRequest {
    /// `{"set_aside": COLLECTION}`, `{"load": COLLECTION}`, `{"quarantine": COLLECTION}`,
    /// `{"skip_entry": {"index": N, "term": N}}` or `{"release": TASK}`.
    #[schema(value_type = Object)]
    pub remedy: Remedy,
    /// Only report what each task would do.
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct RescueOutcome {
    #[schema(value_type = String)]
    pub task: TaskId,
    pub accepted: bool,
    /// What the task does, or why it has not confirmed the order.
    #[serde(rename = "text")]
    pub explanation: String,
}

/// Sets a collection aside or skips a Raft entry on the tasks whose Qdrant keeps failing, or releases a waiting task.
#[utoipa::path(post, path = "/v1/rescue", params(OperatorNameQuery), request_body = RescueRequest, responses(
    (status = 200, description = "At least one task has accepted the order.", body = Vec<RescueOutcome>),
    (status = 409, description = "No task needs the remedy, or none has accepted it."),
))]
pub(super) async fn rescue(
    State(shared): State<Shared>,
    caller: Caller,
    Query(by): Query<OperatorNameQuery>,
    Json(request): Json<RescueRequest>,
) -> Response {
    let remedy = &request.remedy;
    match order_all(&shared, &request).await {
        Ok(outcomes) => {
            if !request.dry_run {
                let what = format!("ordered the nodes to {remedy}");
                caller.record_change(by.name(), &what).await;
            }
            Json(outcomes).into_response()
        }
        Err(why) => conflict_response(&why.context(format!("cannot {remedy}"))),
    }
}

async fn order_all(shared: &Shared, request: &RescueRequest) -> Result<Vec<RescueOutcome>> {
    let own = shared.shared_state.borrow().status.node_report();
    let others = other_reports(shared);
    let reports: Vec<_> = others.values().chain([&own]).collect();
    let targets = select_target_tasks(&request.remedy, &reports).map_err(anyhow::Error::msg)?;
    let mut tasks: Vec<_> = targets.iter().map(|report| report.task.clone()).collect();
    tasks.sort();
    let outcomes = futures::future::join_all(tasks.into_iter().map(|task| async move {
        let outcome = order(shared, &task, request).await;
        RescueOutcome {
            task,
            accepted: outcome.is_ok(),
            explanation: outcome.unwrap_or_else(|why| format!("{why:#}")),
        }
    }))
    .await;
    match outcomes.first() {
        Some(first) if !outcomes.iter().any(|outcome| outcome.accepted) => {
            bail!("node {}: {}", first.task, first.explanation)
        }
        _ => Ok(outcomes),
    }
}

async fn order(shared: &Shared, task: &TaskId, request: &RescueRequest) -> Result<String> {
    match address_of_other_task(shared, task)? {
        Some(address) => {
            text(call_other_task(shared, address, INTERNAL_ROUTE, &(task, request)).await?).await
        }
        None => order_here(shared, task, request).await,
    }
}

pub(super) async fn remedies(
    State(shared): State<Shared>,
    Json((task, request)): Json<(TaskId, RescueRequest)>,
) -> Response {
    let outcome = order_here(&shared, &task, &request).await;
    outcome.map_or_else(|why| conflict_response(&why), IntoResponse::into_response)
}

async fn order_here(shared: &Shared, task: &TaskId, request: &RescueRequest) -> Result<String> {
    let (remedy, dry_run) = (request.remedy.clone(), request.dry_run);
    queue_order(shared, task, Order::Rescue { remedy, dry_run }).await
}
