//! The route that restarts or replaces one node. The leader decides, and the node's reconcile loop acts.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use jiff::Timestamp;
use planner::cluster::view::ClusterView;
use planner::ids::TaskId;
use planner::observed::Observed;
use planner::repair::guard::{Replacement, may_replace, may_restart};
use serde::{Deserialize, Serialize};

use super::other_tasks::{
    address_of_other_task, call_other_task, conflict_response, queue_order, text,
};
use super::{Caller, Shared};
use crate::api::overview::remote_leader_address;
use crate::config::RepairMode;
use crate::log::error_chain;
use crate::qdrant::probe_commit;
use crate::runtime::cluster::ClusterAtPlanning;
use crate::task::{NodeAction, Order};

pub(super) const LEADER_ROUTE: &str = "/v1/node-requests";
pub(super) const TASK_ROUTE: &str = "/v1/node-orders";
/// How long an order waits for the one before, and then for the controller to read the cluster again.
const VIEW_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeRequest {
    pub owner: String,
    /// The task ID, or the beginning of exactly one.
    pub task: String,
    pub action: NodeAction,
    /// Only report what would happen.
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct NodeOutcome {
    #[schema(value_type = String)]
    pub task: TaskId,
    /// What happens, in sentences.
    pub does: Vec<String>,
    /// What clients or shards go without meanwhile.
    pub costs: Vec<String>,
}

/// Restarts a node's Qdrant, or drains and replaces its task.
#[utoipa::path(post, path = "/v1/peers", operation_id = "act_on_node", request_body = NodeRequest, responses(
    (status = 200, description = "The task has accepted the order, or would.", body = NodeOutcome),
    (status = 409, description = "There is no such task or no leader, or the order would endanger a shard."),
))]
pub(super) async fn act(
    State(shared): State<Shared>,
    caller: Caller,
    Json(request): Json<NodeRequest>,
) -> Response {
    let verb = match request.action {
        NodeAction::Restart => "restart",
        NodeAction::Replace => "replace",
        NodeAction::Keep => "keep",
    };
    match ask_leader(&shared, &request).await {
        Ok(outcome) => {
            if !request.dry_run {
                let what = format!("gave the order to {verb} node {}", outcome.task);
                caller.record_change(&request.owner, &what).await;
            }
            Json(outcome).into_response()
        }
        Err(why) => conflict_response(&why.context(format!("cannot {verb} the node"))),
    }
}

async fn ask_leader(shared: &Shared, request: &NodeRequest) -> Result<NodeOutcome> {
    let leader = remote_leader_address(&shared.shared_state.borrow().status, 0);
    let Some(leader) = leader else {
        return decide(shared, request).await;
    };
    let answer = call_other_task(shared, leader.ip(), LEADER_ROUTE, request).await?;
    Ok(serde_json::from_str(&text(answer).await?)?)
}

pub(super) async fn on_leader(
    State(shared): State<Shared>,
    Json(request): Json<NodeRequest>,
) -> Response {
    match decide(&shared, &request).await {
        Ok(outcome) => Json(outcome).into_response(),
        Err(why) => conflict_response(&why),
    }
}

pub(super) async fn on_task(
    State(shared): State<Shared>,
    Json((task, action)): Json<(TaskId, NodeAction)>,
) -> Response {
    let outcome = queue_order(&shared, &task, Order::Node(action)).await;
    outcome.map_or_else(|why| conflict_response(&why), IntoResponse::into_response)
}

/// An order keeps its turn until it has ended, even if its caller goes away.
async fn decide(shared: &Shared, request: &NodeRequest) -> Result<NodeOutcome> {
    let (shared, request) = (shared.clone(), request.clone());
    tokio::spawn(async move { decide_in_turn(&shared, &request).await }).await?
}

/// Orders follow each other, and each is checked on a view that shows the effect of the one before.
async fn decide_in_turn(shared: &Shared, request: &NodeRequest) -> Result<NodeOutcome> {
    if shared.backups.monitoring.config.repair_mode == RepairMode::DryRun {
        bail!("the leader changes nothing, because ENTRYPOINT_REPAIR is dry-run");
    }
    let current = shared
        .shared_state
        .borrow()
        .status
        .controller
        .cluster
        .clone();
    let current = current.context(
        "this command needs a leader that knows the state of the cluster, and there is none; `entrypoint status` shows why, and `entrypoint rescue` works without a leader",
    )?;
    if request.dry_run {
        return outcome(shared, request, current.view.clone()).await;
    }
    let turn = async {
        let one_at_a_time = shared.node_orders.lock().await;
        anyhow::Ok((one_at_a_time, next_view(shared).await?))
    };
    let turn = tokio::time::timeout(VIEW_TIMEOUT, turn).await;
    let (_one_at_a_time, view) = turn.context("the leader is busy; try again")??;
    let outcome = outcome(shared, request, view).await?;
    let (task, action) = (&outcome.task, request.action);
    let accepted = match address_of_other_task(shared, task)? {
        Some(address) => {
            (call_other_task(shared, address, TASK_ROUTE, &(task, action)).await).map(drop)
        }
        None => queue_order(shared, task, Order::Node(action))
            .await
            .map(drop),
    };
    accepted.with_context(|| format!("node {task}"))?;
    Ok(outcome)
}

/// Waits for a view whose peers were all probed from now on.
async fn next_view(shared: &Shared) -> Result<ClusterView> {
    // An iteration that is already running may have probed some peers, however late it ends.
    let mut state = shared.shared_state.clone();
    let mut since = Timestamp::now();
    let mut view = None;
    for _ in 0..2 {
        let is_later = |it: &ClusterAtPlanning| {
            let probed = it.read_at.checked_sub(it.view.peer_status_age);
            probed.is_ok_and(|probed| probed > since)
        };
        let seen =
            state.wait_for(|it| it.status.controller.cluster.as_deref().is_none_or(is_later));
        view = seen.await?.status.controller.cluster.clone();
        since = Timestamp::now();
    }
    let view = view.context("the leader has changed; try again")?;
    Ok(view.view.clone())
}

async fn outcome(
    shared: &Shared,
    request: &NodeRequest,
    mut view: ClusterView,
) -> Result<NodeOutcome> {
    let task = find_task(&view, &request.task)?;
    view.can_commit = match probe_commit(&shared.qdrant).await {
        Ok(()) => Observed::Known(true),
        Err(why) => Observed::Unknown(error_chain(&why)),
    };
    shared
        .shared_state
        .borrow()
        .signals
        .annotate_view(&mut view);
    let refused = |why| anyhow!("{why}");
    let (does, costs) = match request.action {
        NodeAction::Restart => restart(&task, may_restart(&view, &task).map_err(refused)?),
        NodeAction::Replace => replacement(&task, may_replace(&view, &task).map_err(refused)?),
        NodeAction::Keep => {
            let mut peers = view.peers.values();
            if !peers.any(|it| it.details.wants_replacement && it.task.as_ref() == Some(&task)) {
                bail!("node {task} is not being replaced");
            }
            let does = format!(
                "Node {task} keeps running. Its drain ends, and the leader spreads the replicas again."
            );
            (vec![does], Vec::new())
        }
    };
    Ok(NodeOutcome { task, does, costs })
}

fn find_task(view: &ClusterView, typed: &str) -> Result<TaskId> {
    let tasks = view.peers.values().filter_map(|it| it.task.as_ref());
    let mut matches: Vec<_> = tasks.filter(|it| it.0.starts_with(typed)).collect();
    matches.sort();
    matches.dedup();
    match matches.as_slice() {
        [first, ..] if first.0 == typed => Ok((*first).clone()),
        [only] if !typed.is_empty() => Ok((*only).clone()),
        [] => bail!("no member has the node ID {typed:?}; `entrypoint status` lists them"),
        _ => bail!("{typed:?} does not identify one node: give more of its ID"),
    }
}

fn restart(task: &TaskId, replicas: usize) -> (Vec<String>, Vec<String>) {
    let does = format!(
        "Qdrant on node {task} restarts with its disk, and its replicas ({replicas}) then catch up."
    );
    let cost = "Requests that reach this node fail until Qdrant has loaded its data.";
    (vec![does], vec![cost.to_owned()])
}

fn replacement(task: &TaskId, plan: Replacement) -> (Vec<String>, Vec<String>) {
    let Replacement { moved, dropped } = plan;
    let does = vec![
        format!("Node {task} is drained while it serves. Replicas that move to other nodes: {moved}."),
        "It then stops, and ECS starts a new task. Outside ECS, its restart policy or you must start one.".to_owned(),
    ];
    let cost = format!(
        "Shards that are one replica short until the new node has joined, because every other node has them: {dropped}."
    );
    (does, Vec::from_iter((dropped > 0).then_some(cost)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::{sent, serve_with, shared_status};
    use super::*;

    #[tokio::test]
    async fn a_restart_is_refused_for_a_restore_that_is_newer_than_the_view() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = qdrant_api::BaseUrl::try_from(listener.local_addr().unwrap()).unwrap();
        let commits = || async { Json(json!({"result": true, "status": "ok", "time": 0})) };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(commits)).into_future());
        let qdrant = qdrant_api::Client::new(url, None, VIEW_TIMEOUT).unwrap();
        for is_loading in [false, true] {
            let mut state = shared_status();
            state.status = crate::api::metrics::tests::controller(1);
            let view = &state.status.controller.cluster.as_ref().unwrap().view;
            let names = view.readable_collections().map(|(name, _)| name.clone());
            state.signals.restore.loading_collections = names.filter(|_| is_loading).collect();
            let (base, _state) =
                serve_with(state, &["key"], VIEW_TIMEOUT, qdrant.clone(), &[]).await;
            let order = json!({"owner": "me", "task": "t", "action": "restart", "dry_run": true});
            let request = axum::http::Request::post(format!("{base}/v1/peers"))
                .header("api-key", "key")
                .header("content-type", "application/json");
            let (_, answer) = sent(request, &order.to_string()).await;
            assert_eq!(answer.contains("is being restored"), is_loading, "{answer}");
        }
    }

    #[test]
    fn a_task_is_found_by_its_id_or_an_unambiguous_beginning() {
        let status = crate::api::metrics::tests::controller(0);
        let mut view = status.controller.cluster.unwrap().view.clone();
        for (peer, task) in view.peers.values_mut().zip(["ab1", "ab", "c7"]) {
            peer.task = Some(task.into());
        }
        let found = |typed| find_task(&view, typed).ok().map(|it| it.0);
        let all = ["ab", "ab1", "c", "a", "", "x"].map(found);
        let expected = [Some("ab"), Some("ab1"), Some("c7"), None, None, None];
        assert_eq!(all.each_ref().map(Option::as_deref), expected);
    }
}
