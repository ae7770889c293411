//! `entrypoint node`: restarts or replaces one node.

use anyhow::Result;
use axum::http::Method;
use serde_json::json;

use super::args::{NodeCommand, NodeTarget};
use super::control_port::{CATALOG_TIMEOUT, ControlPort, parse_json_response};
use super::output::{outln, print_json};
use super::user;
use crate::api::control_port::{NodeOutcome, NodeRequest};
use crate::task::NodeAction;

pub(super) async fn run(port: &ControlPort, command: NodeCommand, json: bool) -> Result<()> {
    let (action, target) = match command {
        NodeCommand::Restart(target) => (NodeAction::Restart, target),
        NodeCommand::Replace(target) => (NodeAction::Replace, target),
        NodeCommand::Keep(target) => (NodeAction::Keep, target),
    };
    let NodeTarget {
        task,
        dry_run,
        owner,
    } = target;
    let request = NodeRequest {
        owner: owner.unwrap_or_else(user),
        task,
        action,
        dry_run,
    };
    let answer = port.request(Method::POST, "/v1/peers", Some(&request), CATALOG_TIMEOUT);
    let outcome: NodeOutcome = parse_json_response(answer.await?)?;
    if json {
        print_json(&json!(outcome));
        return Ok(());
    }
    (outcome.does.iter().chain(&outcome.costs)).for_each(|line| outln!("{line}"));
    match dry_run {
        true => outln!("Dry run: nothing was changed"),
        false => outln!("The node has accepted the order; follow it with `entrypoint status`"),
    }
    Ok(())
}
