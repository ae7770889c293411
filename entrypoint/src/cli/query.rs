//! The commands that ask this task's running entrypoint: `health`, `status`, `peers`, `events`,
//! `plan`, `canary`, `pause`, `resume`, and requests for backups and restores.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Request, StatusCode};
use planner::ids::Token;
use qdrant_api::wire::{Answer, Connections, Wire};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backup::{request, restore_request};
use crate::canary::Outcome;
use crate::cli::table;
use crate::config::Config;
use crate::http::metrics::rules;
use crate::http::overview::peers::Peers;
use crate::http::recent_events::Line;
use crate::http::status::Status;
use crate::repair::pause;

/// The shortest time-out that ECS allows a health check is two seconds.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// No answer is nearly that long.
const LONGEST: usize = 64 << 20;

/// A write through consensus may wait for an election.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(15);

/// Where the control port of this task is reached from inside.
fn control(config: &Config) -> SocketAddr {
    let host = match config.bind {
        IpAddr::V4(host) if host.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(host) if host.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        host => host,
    };
    SocketAddr::new(host, config.control_port)
}

/// What the control port answers; its text is still to come.
pub(crate) struct Response(Answer);

impl Response {
    pub(crate) fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.0.code()).unwrap_or(StatusCode::BAD_GATEWAY)
    }

    pub(crate) async fn text(self) -> anyhow::Result<String> {
        let body = self.0.whole(LONGEST).await.context("read the answer")?;
        let body = body.context("the answer is too long")?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }
}

/// The text of a success.
async fn read(config: &Config, path: &str, timeout: Duration) -> anyhow::Result<String> {
    let answer = ask::<()>(config, Method::GET, path, timeout, None).await?;
    let (code, text) = (answer.status(), answer.text().await?);
    anyhow::ensure!(code.is_success(), "{path} answers {code}: {}", text.trim());
    Ok(text)
}

async fn ask<B: Serialize>(
    config: &Config,
    method: Method,
    path: &str,
    timeout: Duration,
    body: Option<&B>,
) -> anyhow::Result<Response> {
    let url = format!("http://{}{path}", control(config));
    let mut request = Request::builder().method(method).uri(&url);
    if let Some(key) = &config.qdrant.api_key {
        request = request.header("api-key", key.expose());
    }
    let body = match body {
        Some(body) => serde_json::to_vec(body)?,
        None => Vec::new(),
    };
    if !body.is_empty() {
        request = request.header(CONTENT_TYPE, "application/json");
    }
    let wire = Wire::new(Connections::single(), None)?;
    let answer = wire.send(request.body(body.into())?, timeout).await;
    answer.map(Response).with_context(|| format!("ask {url}"))
}

/// `entrypoint pause`. Exit code 0, or 1 when it was not set.
pub async fn pause(config: &Config, request: &pause::Request) -> u8 {
    pause_as(config, request, false).await
}

pub(super) async fn pause_as(config: &Config, request: &pause::Request, json: bool) -> u8 {
    let body = Some(request);
    let answer = ask(config, Method::POST, "/v1/pause", COMMIT_TIMEOUT, body).await;
    said(answer, json).await
}

/// `entrypoint resume`. Exit code 0, or 1 when it was not ended.
pub async fn resume(config: &Config) -> u8 {
    resume_as(config, false).await
}

pub(super) async fn resume_as(config: &Config, json: bool) -> u8 {
    let answer = ask::<()>(config, Method::DELETE, "/v1/pause", COMMIT_TIMEOUT, None).await;
    said(answer, json).await
}

/// Asks for a backup by hand.
pub(crate) async fn ask_for_set(
    config: &Config,
    wish: &request::RequestedBackup,
) -> anyhow::Result<Response> {
    // It reads the key map twice as well.
    let timeout = COMMIT_TIMEOUT * 2;
    ask(config, Method::POST, "/v1/sets", timeout, Some(wish)).await
}

/// The request for a backup by hand that waits.
pub(crate) async fn request_for_set(config: &Config) -> anyhow::Result<Option<Token>> {
    let text = read(config, "/v1/sets", COMMIT_TIMEOUT).await?;
    let there: Option<request::Record> = serde_json::from_str(&text).context("read the request")?;
    Ok(there.map(|record| record.token))
}

/// Asks for a restore. It reads every backup, and may have to ask a slow store.
pub(crate) async fn ask_for_restore(
    config: &Config,
    ask_for: &restore_request::Ask,
) -> anyhow::Result<Response> {
    let timeout = COMMIT_TIMEOUT * 8;
    ask(config, Method::POST, "/v1/restores", timeout, Some(ask_for)).await
}

/// Calls the restore by hand off.
pub(crate) async fn call_off_restore(config: &Config, owner: &str) -> anyhow::Result<Response> {
    let by = restore_request::CallOff {
        owner: owner.to_owned(),
    };
    let timeout = COMMIT_TIMEOUT * 2;
    ask(config, Method::DELETE, "/v1/restores", timeout, Some(&by)).await
}

/// How far restores are.
pub(crate) async fn restores(config: &Config) -> anyhow::Result<Response> {
    ask::<()>(config, Method::GET, "/v1/restores", COMMIT_TIMEOUT, None).await
}

async fn said(answer: anyhow::Result<Response>, json: bool) -> u8 {
    let (done, text) = match answer {
        Ok(answer) => {
            let done = answer.status().is_success();
            (done, answer.text().await.unwrap_or_else(|e| e.to_string()))
        }
        Err(error) => (false, format!("{error:#}\n")),
    };
    match done {
        true => {
            super::say_done(&text, json);
            0
        }
        false => {
            eprint!("entrypoint: {text}");
            1
        }
    }
}

/// Exit code of `entrypoint health`: 0 while the loop of PID 1 turns, else 1. Never red for
/// quorum, sync, the store, or a busy Qdrant: ECS kills what is red.
pub async fn health(config: &Config) -> u8 {
    match ask::<()>(config, Method::GET, "/livez", TIMEOUT, None).await {
        Ok(answer) if answer.status().is_success() => 0,
        Ok(answer) => {
            eprintln!("entrypoint: /livez answers {}", answer.status());
            1
        }
        Err(error) => {
            eprintln!("entrypoint: {error:#}");
            1
        }
    }
}

/// `entrypoint status`: a table, or the body of `/v1/status`. Exit code 0, or 1 when it cannot be
/// had.
pub async fn status(config: &Config, json: bool) -> u8 {
    match fetch(config).await {
        Ok((text, status)) => {
            print!(
                "{}",
                if json {
                    text + "\n"
                } else {
                    described(&status, table::width())
                }
            );
            0
        }
        Err(error) => {
            eprintln!("entrypoint: {error:#}");
            1
        }
    }
}

/// `entrypoint plan`: the controller's plan, as lines or as the body of `/v1/plan`. Exit code 0, or
/// 1 when it cannot be had.
pub async fn plan(config: &Config, json: bool) -> u8 {
    let asked = async {
        let text = read(config, "/v1/plan", TIMEOUT).await?;
        serde_json::from_str::<serde_json::Value>(&text).context("read the plan")
    };
    match asked.await {
        Ok(plan) => {
            print!(
                "{}",
                if json {
                    format!("{plan}\n")
                } else {
                    lines(&plan)
                }
            );
            0
        }
        Err(error) => {
            eprintln!("entrypoint: {error:#}");
            1
        }
    }
}

/// One line for each leaf: its path and its value.
fn lines(value: &serde_json::Value) -> String {
    fn walk(path: &str, value: &serde_json::Value, text: &mut String) {
        let below = |name: &str| match path {
            "" => name.to_owned(),
            path => format!("{path}.{name}"),
        };
        match value {
            serde_json::Value::Object(fields) => fields
                .iter()
                .for_each(|(name, value)| walk(&below(name), value, text)),
            serde_json::Value::Array(all) => {
                all.iter().for_each(|value| walk(path, value, text));
            }
            serde_json::Value::Null => {}
            serde_json::Value::String(said) => text.push_str(&format!("{path:<28} {said}\n")),
            other => text.push_str(&format!("{path:<28} {other}\n")),
        }
    }
    let mut text = String::new();
    walk("", value, &mut text);
    text
}

/// The status, as text and read.
pub(crate) async fn fetch(config: &Config) -> anyhow::Result<(String, Status)> {
    let text = read(config, "/v1/status", TIMEOUT).await?;
    let status = serde_json::from_str(&text).context("read the status")?;
    Ok((text, status))
}

fn described(status: &Status, width: u16) -> String {
    let dash = || "-".to_owned();
    let generation = status
        .generation
        .as_ref()
        .map_or_else(dash, ToString::to_string);
    let peer = status.peer_id.map_or_else(dash, |id| id.to_string());
    let mut rows = vec![
        ("service", status.service.clone()),
        ("task", status.task.to_string()),
        ("address", status.address.to_string()),
        ("zone", status.zone.clone().unwrap_or_else(dash)),
        (
            "revision",
            status.details.revision.clone().unwrap_or_else(dash),
        ),
        ("phase", format!("{} since {}", status.phase, status.since)),
        ("reason", status.reason.clone()),
        (
            "ready",
            format!("{} ({})", status.ready, status.ready_reason),
        ),
        ("generation", generation),
        ("peer", peer),
        ("role", status.role.clone().unwrap_or_else(dash)),
        (
            "voter",
            status.is_voter.map_or_else(dash, |voter| voter.to_string()),
        ),
        (
            "peers",
            format!("{}; see `entrypoint peers`", status.peers.len()),
        ),
    ];
    for (name, says) in [
        ("backups", &status.backups),
        ("restore", &status.restore),
        ("verification", &status.verification),
    ] {
        if !says.is_empty() {
            rows.push((name, says.clone()));
        }
    }
    let rows = rows
        .into_iter()
        .map(|(name, value)| [name.to_owned(), value]);
    let mut text = table::rows(&[], rows, width);
    for alarm in &status.raised {
        let entry = alarm.name.entry();
        text.push_str(&format!(
            "\n{} {}\n",
            table::severity(entry.severity),
            entry.name
        ));
        let more = [
            ("what", alarm.text.as_str()),
            ("means", entry.meaning),
            ("do", entry.action),
        ];
        let more = more.map(|(name, value)| [format!("  {name}"), value.to_owned()]);
        text.push_str(&table::rows(&[], more, width));
    }
    text
}

/// Asks for JSON and prints it, or the table that `show` makes of it. Exit code 0, or 1 when it cannot be had.
async fn shown<T: DeserializeOwned>(
    config: &Config,
    path: &str,
    json: bool,
    show: impl FnOnce(&T, u16) -> String,
) -> u8 {
    let asked = async {
        let text = read(config, path, TIMEOUT).await?;
        let read = serde_json::from_str(&text).with_context(|| format!("read {path}"))?;
        anyhow::Ok((text, read))
    };
    match asked.await {
        Ok((text, _)) if json => println!("{text}"),
        Ok((_, read)) => print!("{}", show(&read, table::width())),
        Err(error) => {
            eprintln!("entrypoint: {error:#}");
            return 1;
        }
    }
    0
}

/// `entrypoint peers`: where each node of the cluster is reached.
pub async fn peers(config: &Config, json: bool) -> u8 {
    let head = ["zone", "address", "http", "grpc", "ready", "task", "peer"];
    let show = |all: &Peers, width| {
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
        table::rows(&head, rows, width)
    };
    shown(config, "/v1/peers", json, show).await
}

/// `entrypoint events`: the latest log lines of this task.
pub async fn events(config: &Config, json: bool) -> u8 {
    let show = |all: &Vec<Line>, width| {
        let rows = all.iter().map(|line| {
            let at = line.at.strftime("%F %T").to_string();
            [
                at,
                line.level.clone(),
                line.event.clone(),
                line.text.clone(),
            ]
        });
        table::rows(&["time (UTC)", "level", "event", "text"], rows, width)
    };
    shown(config, "/v1/events", json, show).await
}

/// `entrypoint canary`: runs one now, on whichever task does that. Exit code 0 when it went well on every node.
pub async fn canary(config: &Config, json: bool) -> u8 {
    let asked = async {
        let timeout = COMMIT_TIMEOUT * 5;
        let answer = ask::<()>(config, Method::POST, "/v1/canary", timeout, None).await?;
        let (code, text) = (answer.status(), answer.text().await?);
        anyhow::ensure!(code.is_success(), "{}", text.trim());
        let outcome: Outcome = serde_json::from_str(&text).context("read how it went")?;
        anyhow::Ok((text, outcome))
    };
    match asked.await {
        Ok((text, outcome)) => {
            match json {
                true => println!("{text}"),
                false => print!("{}", flown(&outcome, table::width())),
            }
            u8::from(!outcome.is_well())
        }
        Err(error) => {
            eprintln!("entrypoint: {error:#}");
            1
        }
    }
}

fn flown(outcome: &Outcome, width: u16) -> String {
    let rows = outcome.steps.iter().map(|step| {
        let well = step.problems.is_empty();
        [
            step.name.as_str().to_owned(),
            format!("{:.0} ms", step.seconds * 1000.0),
            if well {
                "well".to_owned()
            } else {
                step.problems.join("; ")
            },
        ]
    });
    let table = table::rows(&["step", "time", "result"], rows, width);
    format!(
        "{table}\n{} nodes, {:.2} s\n",
        outcome.nodes, outcome.seconds
    )
}

/// `entrypoint alarms`: every alarm that there is, for people and for those who watch from outside.
pub fn alarms(form: AlarmsForm) -> u8 {
    match form {
        AlarmsForm::Prometheus => print!("{}", rules::prometheus()),
        AlarmsForm::Json => match serde_json::to_string_pretty(&rules::all()) {
            Ok(text) => println!("{text}"),
            Err(error) => {
                eprintln!("entrypoint: write the alarms as JSON: {error}");
                return 1;
            }
        },
        AlarmsForm::Table => {
            let all = rules::all();
            let rows = all.iter().map(|alarm| {
                let entry = alarm.entry;
                [
                    entry.name.to_owned(),
                    entry.severity.to_string(),
                    entry.condition.to_owned(),
                    entry.action.to_owned(),
                ]
            });
            let head = ["alarm", "severity", "when", "do first"];
            print!("{}", table::rows(&head, rows, table::width()));
        }
    }
    0
}

/// In which form the list of alarms is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmsForm {
    /// For people.
    Table,
    /// With what CloudWatch and Prometheus need.
    Json,
    /// As a rules file.
    Prometheus,
}
