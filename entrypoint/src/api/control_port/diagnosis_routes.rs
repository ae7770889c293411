//! The routes that gather from every task: the history of its load, and the support bundle. They need no leader.

use std::collections::BTreeMap;

use anyhow::Result;
use axum::Json;
use axum::extract::{Query, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use planner::ids::TaskId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tar::EntryType;

use super::other_tasks::{ask_others, conflict_response};
use super::overview_routes::{cluster_overview, own_plan};
use super::{Caller, OperatorNameQuery, Shared};
use crate::config::{Config, render_effective_config};
use crate::events;
use crate::log::recent_events::{self, LoggedEvent};
use crate::log::recent_output;
use crate::platform::vitals::LoadSample;
use archive::write::{append, finish};

pub(super) const LOAD_ROUTE: &str = "/v1/task-load";
pub(super) const FILES_ROUTE: &str = "/v1/task-files";
/// The events that explain a change of load although they are routine.
const MARKED: [&str; 3] = [events::STARTED, events::CHANGE, events::BACKUP_BEGUN];
/// A shorter secret would match ordinary text.
const MIN_SECRET_BYTES: usize = 4;

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub(super) struct TaskLoad {
    #[schema(value_type = String)]
    task: TaskId,
    /// One every 30 seconds, for up to six hours.
    samples: Vec<LoadSample>,
    /// The task's warnings and errors, its start, backups and operators' changes.
    events: Vec<LoggedEvent>,
    /// Why the task's history is missing, if it is.
    unknown: Option<String>,
}

/// Shows the requests, errors, latency, CPU, memory and disk of each reachable task over the last hours.
#[utoipa::path(get, path = "/v1/overview/load", responses(
    (status = 200, description = "One entry for each task.", body = Vec<TaskLoad>),
))]
pub(super) async fn load(State(shared): State<Shared>) -> Json<Vec<TaskLoad>> {
    let mut all = vec![own_load(&shared)];
    for (task, answer) in ask_others(&shared, LOAD_ROUTE).await {
        all.push(answer.unwrap_or_else(|why| TaskLoad {
            task,
            samples: Vec::new(),
            events: Vec::new(),
            unknown: Some(format!("{why:#}")),
        }));
    }
    all.sort_by(|one, other| one.task.cmp(&other.task));
    Json(all)
}

pub(super) async fn task_load(State(shared): State<Shared>) -> Json<TaskLoad> {
    Json(own_load(&shared))
}

fn own_load(shared: &Shared) -> TaskLoad {
    let status = &shared.shared_state.borrow().status;
    let mut events = recent_events::buffered_events();
    events.retain(|it| it.level != "INFO" || MARKED.contains(&it.event.as_str()));
    TaskLoad {
        task: status.task.clone(),
        samples: status.observations.load.samples(),
        events,
        unknown: None,
    }
}

/// Texts by file name.
type Files = BTreeMap<String, String>;

/// Downloads every reachable task's status, plan, events, load, recent log and configuration, without secrets.
#[utoipa::path(get, path = "/v1/overview/support", params(OperatorNameQuery), responses(
    (status = 200, description = "A tar archive.", content_type = "application/x-tar", body = String),
    (status = 409, description = "The archive could not be written."),
))]
pub(super) async fn support(
    State(shared): State<Shared>,
    caller: Caller,
    Query(by): Query<OperatorNameQuery>,
) -> Response {
    match bundle(&shared).await {
        Ok(archive) => {
            let what = "downloaded a support bundle";
            caller.record_change(by.name(), what).await;
            ([(CONTENT_TYPE, "application/x-tar")], archive).into_response()
        }
        Err(why) => conflict_response(&why.context("cannot write the support bundle")),
    }
}

async fn bundle(shared: &Shared) -> Result<Vec<u8>> {
    let (overview, mut tasks) = tokio::join!(
        cluster_overview(shared),
        ask_others::<Files>(shared, FILES_ROUTE)
    );
    let own = shared.shared_state.borrow().status.task.clone();
    tasks.push((own, Ok(own_files(shared))));
    let config = &shared.backups.monitoring.config;
    let mut archive = Vec::new();
    let mut add = |name: &str, text: &str| {
        let (path, text) = (format!("support/{name}"), without_secrets(text, config));
        append(&mut archive, &path, EntryType::Regular, text.as_bytes())
    };
    add("overview.json", &format!("{overview:#}\n"))?;
    for (task, files) in tasks {
        let files =
            files.unwrap_or_else(|why| [("missing.txt".to_owned(), format!("{why:#}\n"))].into());
        // A tar header holds 100 bytes of a path.
        let folder = task
            .0
            .get(..task.0.floor_char_boundary(64))
            .unwrap_or_default();
        for (name, text) in files {
            add(&format!("{folder}/{name}"), &text)?;
        }
    }
    finish(&mut archive);
    Ok(archive)
}

pub(super) async fn task_files(State(shared): State<Shared>) -> Json<Files> {
    Json(own_files(&shared))
}

/// Each task hides its own secrets, which differ from the others' while a key is rotated.
fn own_files(shared: &Shared) -> Files {
    let config = &shared.backups.monitoring.config;
    let status = &shared.shared_state.borrow().status;
    let pretty = |value: Value| format!("{value:#}\n");
    let files = [
        ("status.json", pretty(json!(status))),
        ("plan.json", pretty(own_plan(status))),
        (
            "events.json",
            pretty(json!(recent_events::buffered_events())),
        ),
        (
            "load.json",
            json!(status.observations.load.samples()).to_string(),
        ),
        ("entrypoint.log", recent_output::text()),
        ("configuration.txt", render_effective_config(config)),
    ];
    let hidden = files.map(|(name, text)| (name.to_owned(), without_secrets(&text, config)));
    hidden.into()
}

/// Nothing logs a secret, but an operator may have pasted one, as into the reason of a pause.
fn without_secrets(text: &str, config: &Config) -> String {
    let secrets = config.secrets().map(|it| it.expose());
    let secrets = secrets.filter(|it| it.len() >= MIN_SECRET_BYTES);
    secrets.fold(text.to_owned(), |text, it| text.replace(it, "(hidden)"))
}
