//! `entrypoint events`: the latest log events of one task, and the changes that operators made through any task.

use std::time::Duration;

use anyhow::Result;
use axum::http::Method;
use jiff::SignedDuration;

use super::control_port::{ControlPort, NO_BODY, parse_json_response};
use super::output::{errln, out, outln};
use super::table;
use crate::api::change_log::OperatorChange;
use crate::events;
use crate::log::recent_events::LoggedEvent;

/// The changes are in the store, which may hang. The task's own events are printed regardless.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(5);
/// A change and its log event are recorded within this time of each other.
const SAME_CHANGE: SignedDuration = SignedDuration::from_secs(2);

pub(super) async fn run(port: &ControlPort, json: bool) -> Result<()> {
    let (mut text, mut lines): (_, Vec<LoggedEvent>) = port.get("/v1/events").await?;
    let changes = port
        .request(Method::GET, "/v1/changes", NO_BODY, CHANGES_TIMEOUT)
        .await;
    match changes.and_then(parse_json_response::<Vec<OperatorChange>>) {
        Ok(changes) => {
            merge(&mut lines, changes);
            text = serde_json::to_string(&lines)?;
        }
        Err(why) => errln!("entrypoint: changes made through other nodes are not shown: {why:#}"),
    }
    if json {
        outln!("{text}");
        return Ok(());
    }
    let rows = lines.into_iter().map(|line| {
        let at = line.at.strftime("%F %T").to_string();
        [at, line.level, line.event, line.text]
    });
    let head = ["time (UTC)", "level", "event", "text"];
    out!("{}", table::render_rows(&head, rows, table::output_width()));
    Ok(())
}

/// Adds the changes to `lines`, oldest first. A change replaces the event that this task logged for it.
fn merge(lines: &mut Vec<LoggedEvent>, changes: Vec<OperatorChange>) {
    lines.retain(|line| {
        let is_same = |change: &OperatorChange| {
            line.at.duration_since(change.at).abs() < SAME_CHANGE
                && line.text.contains(&change.description)
        };
        line.event != events::CHANGE || !changes.iter().any(is_same)
    });
    lines.extend(changes.into_iter().map(|change| LoggedEvent {
        at: change.at,
        level: "INFO".to_owned(),
        event: events::CHANGE.to_owned(),
        text: format!(
            "{} ({}, from {}) {}",
            change.operator_name, change.credential_kind, change.client_address, change.description
        ),
    }));
    lines.sort_by_key(|line| line.at);
}
