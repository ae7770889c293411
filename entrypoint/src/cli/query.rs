//! The commands that query the control port, and `alarms`.

use anyhow::{Context, Result, ensure};
use axum::http::Method;
use planner::records::verdict::State;
use planner::verdict::Level;
use serde::de::DeserializeOwned;

use super::control_port::{ControlPort, NO_BODY, RAFT_COMMIT_TIMEOUT, with_operator_name_query};
use super::output::{out, outln, print_styled};
use super::{plan, status, table};
use crate::api::metrics::rules;
use crate::api::overview::peers::PeerEndpoints;
use crate::api::overview::plan::Plan;
use crate::runtime::status::Outcome;

/// The container health check, which succeeds while the reconcile loop is running. Quorum loss, an unavailable store or
/// a busy Qdrant never fail the check, because ECS would kill the unhealthy task and delete its disk.
pub(super) async fn health(port: &ControlPort) -> Result<()> {
    let code = port.probe_http_status("/livez").await?;
    ensure!(code.is_success(), "/livez returned {code}");
    Ok(())
}

pub(super) async fn plan(port: &ControlPort, json: bool) -> Result<()> {
    // The plan is worth printing also if the verdict is not available.
    let overview = match json {
        true => None,
        false => status::overview(port).await.ok(),
    };
    if let Some(overview) = overview
        && overview.verdict.level != Level::Ok
    {
        let verdict = overview.verdict;
        print_styled(&(status::account(&verdict, &overview.alarms, table::output_width()) + "\n"));
        // A cluster that is being restored has no shards to repair yet.
        let has_no_plan = overview.cluster.is_none() || verdict.state == State::Recovering;
        if verdict.recovery.is_some() && has_no_plan {
            return Ok(());
        }
    }
    let show = |body: &Option<Plan>, _| plan::render(body.as_ref());
    // Scripts inside a task tell from `steward` in the JSON whether that task is the leader.
    let path = match json && !port.is_remote() {
        true => "/v1/plan",
        false => "/v1/plan?leader=true",
    };
    print_route(port, path, json, show).await
}

/// Fetches `path` from the control port and prints the raw JSON, or the text that `show` renders from it.
async fn print_route<T: DeserializeOwned>(
    port: &ControlPort,
    path: &str,
    json: bool,
    show: impl FnOnce(&T, u16) -> String,
) -> Result<()> {
    let (text, parsed) = port.get(path).await?;
    match json {
        true => outln!("{text}"),
        false => out!("{}", show(&parsed, table::output_width())),
    }
    Ok(())
}

/// `entrypoint peers`: the address and readiness of each node.
pub(super) async fn peers(port: &ControlPort, json: bool) -> Result<()> {
    let head = ["zone", "address", "http", "grpc", "ready", "node", "peer"];
    let show = |all: &PeerEndpoints, width| {
        let dash = || "-".to_owned();
        let rows = all.peers.iter().map(|peer| {
            [
                peer.zone.clone().unwrap_or_else(dash),
                peer.address.to_string(),
                peer.http_port.to_string(),
                peer.grpc_port.to_string(),
                (if peer.ready { "yes" } else { "no" }).to_owned(),
                peer.task.as_ref().map_or_else(dash, ToString::to_string),
                peer.peer_id.clone(),
            ]
        });
        table::render_rows(&head, rows, width)
    };
    print_route(port, "/v1/peers", json, show).await
}

/// `entrypoint canary`: runs the canary on the leader now. The exit code is 0 if it passed on every node.
pub(super) async fn canary(port: &ControlPort, json: bool) -> Result<u8> {
    let text = port
        .request(
            Method::POST,
            &with_operator_name_query("/v1/canary"),
            NO_BODY,
            RAFT_COMMIT_TIMEOUT * 5,
        )
        .await?;
    let outcome: Outcome = serde_json::from_str(&text).context("cannot parse the canary result")?;
    match json {
        true => outln!("{text}"),
        false => out!("{}", format_canary(&outcome, table::output_width())),
    }
    Ok(u8::from(!outcome.succeeded()))
}

fn format_canary(outcome: &Outcome, width: u16) -> String {
    let rows = outcome.steps.iter().map(|step| {
        let passed = step.problems.is_empty();
        [
            step.name.as_str().to_owned(),
            format!("{:.0} ms", step.slowest_node_seconds * 1000.0),
            if passed {
                "ok".to_owned()
            } else {
                step.problems.join("; ")
            },
        ]
    });
    let table = table::render_rows(&["step", "time", "result"], rows, width);
    format!(
        "{table}\n{} nodes, {:.2} s\n",
        outcome.checked_nodes, outcome.seconds
    )
}

/// `entrypoint alarms`: lists all defined alarms as a table, as JSON or as Prometheus rules.
pub(super) fn alarms(json: bool, prometheus: bool) -> Result<()> {
    match (json, prometheus) {
        (true, _) => out!("{}\n", serde_json::to_string_pretty(&rules::all())?),
        (_, true) => out!("{}", rules::render_prometheus_rules()),
        _ => {
            let all = rules::all();
            let rows = all.iter().map(|alarm| {
                let entry = alarm.definition;
                [
                    entry.name.to_owned(),
                    entry.severity.to_string(),
                    entry.condition.to_owned(),
                    entry.operator_action.to_owned(),
                ]
            });
            let head = ["alarm", "severity", "condition", "action"];
            out!("{}", table::render_rows(&head, rows, table::output_width()));
        }
    }
    Ok(())
}
