//! `entrypoint status`: the verdict on the cluster, its alarms, nodes, backups and running work, and with `--all` the
//! node that responds.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use axum::http::Method;
use planner::alarms::Severity;
use planner::verdict::recovery::StepState;
use planner::verdict::{Level, Verdict};
use serde_json::{Value, json};

use super::backup_table::size;
use super::control_port::{ControlPort, NO_BODY};
use super::output::{coloured, errln, out, outln, print_styled};
use super::table;
use crate::api::overview::{Node, Overview, ShownAlarm};
use crate::log::printable::escaped;
use crate::runtime::status::Status;

const RED: u8 = 31;
const GREEN: u8 = 32;
const YELLOW: u8 = 33;
/// Longer than a follower waits for the leader.
const OVERVIEW_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn overview(port: &ControlPort) -> Result<Overview> {
    let text = port.request(Method::GET, "/v1/overview", NO_BODY, OVERVIEW_TIMEOUT);
    Ok(serde_json::from_str(&text.await?)?)
}

/// Returns the exit code, which is the verdict's level if `check` is set.
pub(super) async fn run(port: &ControlPort, json: bool, check: bool, all: bool) -> Result<u8> {
    let (text, status) = match port.get::<Status>("/v1/status").await {
        Err(why) if check => {
            errln!("entrypoint: {why:#}");
            return Ok(Level::Unknown as u8);
        }
        answer => answer?,
    };
    let overview = overview(port).await;
    let verdict = match &overview {
        Ok(overview) => overview.verdict.clone(),
        Err(why) => Verdict::unknown(&format!("{why:#}")),
    };
    if json {
        let mut fields: serde_json::Map<String, Value> = serde_json::from_str(&text)?;
        fields.insert("verdict".to_owned(), json!(verdict));
        outln!("{}", Value::Object(fields));
    } else {
        let width = table::output_width();
        print_styled(&cluster(&verdict, overview.as_ref().ok(), &status, width));
        if all {
            out!("\n{}", own_details(&status, width));
        }
    }
    Ok(if check { verdict.level as u8 } else { 0 })
}

/// A coloured word with a title, above the rows that are not empty.
fn block(
    (word, colour): (&'static str, u8),
    title: &str,
    rows: &[(&str, String)],
    width: u16,
) -> String {
    let rows = rows.iter().filter(|(_, text)| !text.is_empty());
    let rows = rows.map(|(name, text)| [format!("  {name}"), text.clone()]);
    let rows = table::render_rows(&[], rows, width);
    let rows = rows.trim_start_matches('\n');
    format!(
        "{} {}",
        coloured(word, colour),
        escaped(&format!("{title}\n{rows}"))
    )
}

/// The verdict, with the steps of a recovery and the names of the alarms that it explains. Its texts are escaped.
pub(super) fn account(verdict: &Verdict, alarms: &[ShownAlarm], width: u16) -> String {
    let word = match verdict.level {
        Level::Ok => ("OK", GREEN),
        Level::Warning => ("ATTENTION", YELLOW),
        Level::Critical => ("CRITICAL", RED),
        Level::Unknown => ("UNKNOWN", YELLOW),
    };
    let mut rows = vec![("detail", verdict.detail.clone())];
    let steps = verdict.recovery.iter().flat_map(|it| &it.steps);
    rows.extend(steps.map(|step| match step.state {
        StepState::Done => ("done", format!("{}.", step.title)),
        StepState::Current => ("now", format!("{}. {}", step.title, step.text)),
        StepState::Pending => ("then", format!("{}.", step.title)),
    }));
    rows.push(("action", verdict.action.clone().unwrap_or_default()));
    let explained = alarms.iter().filter(|it| it.in_verdict);
    let names = BTreeSet::from_iter(explained.map(|it| it.name.as_str()));
    rows.push(("alarms", Vec::from_iter(names).join(", ")));
    block(word, &verdict.title, &rows, width)
}

/// Everything about the whole cluster. Its texts are escaped.
pub(crate) fn cluster(
    verdict: &Verdict,
    overview: Option<&Overview>,
    status: &Status,
    width: u16,
) -> String {
    let alarms = alarms(verdict, overview, status);
    let mut blocks = vec![account(verdict, &alarms, width)];
    let action = verdict.action.as_deref().unwrap_or_default();
    let said = format!("{} {} {action}", verdict.title, verdict.detail).to_lowercase();
    let is_told = |alarm: &ShownAlarm| {
        alarm.in_verdict && (verdict.recovery.is_some() || !verdict.title.starts_with(&alarm.title))
    };
    for alarm in alarms.into_iter().filter(|it| !is_told(it)) {
        let word = match alarm.severity {
            Severity::Critical => ("ALARM", RED),
            Severity::Warning => ("WARNING", YELLOW),
        };
        let rows = [
            ("problem", alarm.text),
            ("meaning", alarm.meaning),
            ("action", alarm.action),
        ];
        let is_new = |(_, text): &(&str, String)| !said.contains(&text.to_lowercase());
        let rows: Vec<_> = rows.into_iter().filter(is_new).collect();
        blocks.push(block(word, &alarm.name, &rows, width));
    }
    if let Some(overview) = overview {
        let head = [
            "node", "zone", "state", "replicas", "disk", "memory", "revision",
        ];
        let mut nodes: Vec<_> = overview.nodes.iter().collect();
        nodes.sort_by_key(|it| (&it.zone, &it.task));
        let nodes = table::render_rows(&head, nodes.into_iter().map(node), width);
        let summary = table::render_rows(&[], summary(overview), width);
        blocks.extend([nodes, summary].map(|it| escaped(&it)));
    }
    blocks.join("\n")
}

/// The cluster's alarms, and those of this task that the leader has not heard of.
fn alarms(verdict: &Verdict, overview: Option<&Overview>, status: &Status) -> Vec<ShownAlarm> {
    let mut all = overview.map_or_else(Vec::new, |it| it.alarms.clone());
    let own = status
        .cluster_alarms()
        .into_iter()
        .map(|it| ShownAlarm::new(it, verdict));
    let mut own: Vec<_> = own.collect();
    own.retain(|it| all.iter().all(|other| other.name != it.name));
    all.extend(own);
    all.sort_by_key(|it| it.severity);
    all
}

fn node(node: &Node) -> [String; 7] {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let share = |used: Option<u64>, total: Option<u64>| {
        let (used, total) = used.zip(total.filter(|it| *it > 0))?;
        Some(format!(
            "{} % of {}",
            used.saturating_mul(100) / total,
            size(total)
        ))
    };
    let state = match node.state.as_str() {
        "alive" if node.ready => "ready",
        "alive" => "not ready",
        "hung" => "Qdrant not responding",
        "unsure" => "unreachable",
        "outside" => "not joined",
        other => other,
    };
    let notes = [
        (true, state),
        (node.is_leader, "leader"),
        (node.draining, "leaving"),
        (node.wants_replacement, "to be replaced"),
    ];
    let notes: Vec<_> = notes.iter().filter(|it| it.0).map(|it| it.1).collect();
    let room = &node.resources;
    [
        or_dash(node.task.as_ref().map(ToString::to_string)),
        or_dash(node.zone.clone()),
        notes.join(", "),
        or_dash(node.replicas.map(|it| it.to_string())),
        or_dash(share(room.disk().map(|it| it.used_bytes), room.disk_size)),
        or_dash(share(room.memory_used, room.memory_limit)),
        or_dash(node.task_definition_revision.clone()),
    ]
}

fn summary(overview: &Overview) -> Vec<[String; 2]> {
    let mut rows = Vec::new();
    let mut row = |name: &str, text: String| rows.push([name.to_owned(), text]);
    let shards = overview.cluster.as_ref().map(|it| {
        let (all, active, desired) = (it.shards.all, it.copies.active, it.copies.wanted);
        format!("{all}, with {active} of {desired} replicas active; see `entrypoint collections`")
    });
    row("shards", shards.unwrap_or_else(|| "unknown".to_owned()));
    let backups = &overview.backups;
    let newest = backups.kept.as_ref().map(|it| match it.newest_complete {
        Some(newest) => newest.to_string(),
        None => "none is complete".to_owned(),
    });
    row(
        "last backup",
        newest.unwrap_or_else(|| match backups.enabled {
            Some(false) => "backups are off".to_owned(),
            _ => "not known yet".to_owned(),
        }),
    );
    if let Some(until) = backups.recoverable_until {
        row("latest restore point", until.to_string());
    }
    if let Some(text) = &overview.past_recovery {
        row("last recovery", text.clone());
    }
    let actions = overview
        .plan
        .as_ref()
        .and_then(|it| it.get("actions")?.as_array());
    let actions = actions.into_iter().flatten().filter_map(Value::as_str);
    let transfers = overview
        .cluster
        .as_ref()
        .map_or(0, |it| it.transfer_count());
    let work = (backups.making.map(|it| format!("backup {it}")).into_iter())
        .chain((!overview.restore.is_empty()).then(|| format!("restore: {}", overview.restore)))
        .chain((transfers > 0).then(|| format!("transfers of replicas: {transfers}")))
        .chain(actions.take(1).map(str::to_owned));
    let work = Some(Vec::from_iter(work).join("; ")).filter(|it| !it.is_empty());
    row("running", work.unwrap_or_else(|| "nothing".to_owned()));
    rows
}

fn own_details(status: &Status, width: u16) -> String {
    let dash = || "-".to_owned();
    let generation = status
        .generation
        .as_ref()
        .map_or_else(dash, ToString::to_string);
    let peer = status.peer_id.map_or_else(dash, |id| id.to_string());
    let mut rows = vec![
        ("service", status.service.clone()),
        ("node", status.task.to_string()),
        ("address", status.address.to_string()),
        ("zone", status.zone.clone().unwrap_or_else(dash)),
        (
            "revision",
            status.details.revision.clone().unwrap_or_else(dash),
        ),
        (
            "phase",
            format!("{} since {}", status.phase, status.phase_since),
        ),
        ("reason", status.phase_reason.clone()),
        (
            "ready",
            format!("{} ({})", status.ready, status.ready_reason),
        ),
        ("generation", generation),
        ("peer", peer),
        (
            "role",
            status
                .raft_role
                .as_ref()
                .map_or_else(dash, ToString::to_string),
        ),
        (
            "voter",
            status.is_voter.map_or_else(dash, |voter| voter.to_string()),
        ),
        (
            "peers",
            format!("{}; see `entrypoint peers`", status.peers.len()),
        ),
    ];
    for (name, activity) in [
        ("backups", &status.backups.wait_reason),
        ("restore", &status.restore.activity),
        ("verification", &status.verification.wait_reason),
    ] {
        if !activity.is_empty() {
            rows.push((name, activity.clone()));
        }
    }
    let rows = rows
        .into_iter()
        .map(|(name, value)| [name.to_owned(), value]);
    table::render_rows(&[], rows, width)
}
