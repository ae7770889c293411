//! `entrypoint rescue`: shows what keeps each task's Qdrant from running, and orders a remedy.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use axum::http::Method;
use planner::ids::TaskId;
use planner::names::CollectionName;
use planner::records::{RaftEntryId, Remedy};
use serde::Deserialize;

use super::args::RescueCommand;
use super::control_port::{
    CATALOG_TIMEOUT, ControlPort, NO_BODY, RAFT_COMMIT_TIMEOUT, parse_json_response,
    with_operator_name_query,
};
use super::output::{out, outln};
use super::{download, table};
use crate::api::control_port::{RescueOutcome, RescueRequest};
use crate::api::overview::TaskDisk;

const ROUTE: &str = "/v1/rescue";
const AFTER_SET_ASIDE: &str = "A collection that all its holders have set aside is not served. Restore it with `entrypoint restore \
    --collection NAME --replace`, or delete it. If it is intact, run `entrypoint rescue load NAME`.";

pub(super) async fn run(port: &ControlPort, command: RescueCommand, json: bool) -> Result<()> {
    let (remedy, mode) = match command {
        RescueCommand::List => return list(&disks(port).await?, json),
        RescueCommand::Download { task } => return download(port, &task).await,
        RescueCommand::SetAside { collection, mode } => {
            (Remedy::SetCollectionAside(CollectionName(collection)), mode)
        }
        RescueCommand::Load { collection, mode } => (
            Remedy::LoadSetAsideCollection(CollectionName(collection)),
            mode,
        ),
        RescueCommand::Quarantine { collection, mode } => (
            Remedy::QuarantineCollection(CollectionName(collection)),
            mode,
        ),
        RescueCommand::SkipEntry { index, mode } => {
            (Remedy::SkipRaftEntry(entry_at(port, index).await?), mode)
        }
        RescueCommand::Release { task, mode } => {
            (Remedy::StopWaitingForLostClaim(TaskId(task)), mode)
        }
    };
    let dry_run = mode.dry_run;
    order(port, &RescueRequest { remedy, dry_run }, json).await
}

async fn disks(port: &ControlPort) -> Result<Vec<TaskDisk>> {
    #[derive(Deserialize)]
    struct Overview {
        disks: Option<Vec<TaskDisk>>,
    }
    let text = port.request(
        Method::GET,
        "/v1/overview?own=true",
        NO_BODY,
        RAFT_COMMIT_TIMEOUT,
    );
    let Overview { disks } = parse_json_response(text.await?)?;
    disks.context("the node that answered runs an image without this command")
}

async fn entry_at(port: &ControlPort, index: u64) -> Result<RaftEntryId> {
    let disks = disks(port).await?.into_iter();
    let mut entries = disks.filter_map(|disk| Some(disk.rescue.crash_cause?.raft_entry?.id));
    entries.find(|id| id.index == index).with_context(|| {
        format!("no reachable node fails on Raft entry {index}; see `entrypoint rescue list`")
    })
}

fn list(disks: &[TaskDisk], json: bool) -> Result<()> {
    if json {
        outln!("{}", serde_json::to_string(disks)?);
        return Ok(());
    }
    let rows = disks.iter().map(|disk| {
        let generation = match (&disk.generation, disk.is_current_generation) {
            (None, _) => "none".to_owned(),
            (Some(id), Some(true)) => format!("{id}, the store's"),
            (Some(id), Some(false)) => format!("{id}, NOT the store's"),
            (Some(id), None) => id.to_string(),
        };
        let set_aside = disk.rescue.set_aside_collections.iter();
        let mut aside: Vec<_> = set_aside.map(|name| format!("{:?}", name.0)).collect();
        aside.extend(disk.quarantined.then(|| "quarantined data".to_owned()));
        [
            disk.task.0.clone(),
            generation,
            aside.join(", "),
            disk.qdrant_state_text.clone(),
        ]
    });
    let head = ["node", "generation", "set aside", "Qdrant"];
    out!("{}", table::render_rows(&head, rows, table::output_width()));
    for remedy in BTreeSet::from_iter(disks.iter().filter_map(suggested_remedy)) {
        outln!("{remedy}");
    }
    Ok(())
}

/// The next step for this task's operator, if it needs one. A name is never part of a command, which may be pasted.
fn suggested_remedy(disk: &TaskDisk) -> Option<String> {
    let rescue = &disk.rescue;
    let cause = rescue.crash_cause.as_ref();
    let entry = cause.and_then(|it| it.raft_entry.as_ref());
    let (remedy, command) = match (entry, cause.and_then(|it| it.collection.clone())) {
        _ if !rescue.is_failing_despite_restarts => {
            return (!rescue.set_aside_collections.is_empty()).then(|| AFTER_SET_ASIDE.to_owned());
        }
        (Some(entry), _) => (Remedy::SkipRaftEntry(entry.id), "skip-entry INDEX"),
        (None, Some(name)) if rescue.set_aside_collections.contains(&name) => {
            (Remedy::QuarantineCollection(name), "quarantine NAME")
        }
        (None, Some(name)) => (Remedy::SetCollectionAside(name), "set-aside NAME"),
        (None, None) => {
            return Some(
                "If Qdrant's log points to a collection, run `entrypoint rescue set-aside NAME`."
                    .to_owned(),
            );
        }
    };
    Some(format!("To {remedy}, run `entrypoint rescue {command}`."))
}

async fn order(port: &ControlPort, request: &RescueRequest, json: bool) -> Result<()> {
    let path = with_operator_name_query(ROUTE);
    let text = port.request(Method::POST, &path, Some(request), CATALOG_TIMEOUT);
    let outcomes: Vec<RescueOutcome> = parse_json_response(text.await?)?;
    if json {
        outln!("{}", serde_json::to_string(&outcomes)?);
    } else {
        if request.dry_run {
            outln!("Dry run; nothing was changed. Without --dry-run:");
        }
        for outcome in &outcomes {
            let refusal = if outcome.accepted {
                ""
            } else {
                "has not accepted: "
            };
            outln!("Node {} {refusal}{}.", outcome.task, outcome.explanation);
        }
    }
    let all_accepted = outcomes.iter().all(|outcome| outcome.accepted);
    ensure!(
        all_accepted,
        "some nodes have not accepted; see `entrypoint rescue list`"
    );
    Ok(())
}

async fn download(port: &ControlPort, task: &str) -> Result<()> {
    let path = with_operator_name_query(&format!("{ROUTE}/{}", download::escaped(task)));
    download::to_standard_output(port, &path).await
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn suggestion(failing: bool, cause: &Value, set_aside: &[&str]) -> Option<String> {
        let disk = json!({"task": "t", "qdrant": "", "quarantined": false, "waits_for_claim": false,
            "failing": failing, "cause": cause, "set_aside": set_aside});
        suggested_remedy(&serde_json::from_value(disk).unwrap())
    }

    #[test]
    fn the_list_names_the_remedy_for_a_task_that_keeps_failing() {
        let loading = json!({"collection": "c"});
        let entry = json!({"collection": "c", "entry": {"index": 7, "term": 2, "operation": "x"}});
        for (cause, set_aside, expected) in [
            (
                &loading,
                &[][..],
                r#"collection "c" aside, run `entrypoint rescue set-aside"#,
            ),
            (
                &loading,
                &["c"],
                r#"collection "c", run `entrypoint rescue quarantine"#,
            ),
            (&entry, &["c"], "entry 7, run `entrypoint rescue skip-entry"),
            (&Value::Null, &[], "log points to a collection"),
        ] {
            let suggested = suggestion(true, cause, set_aside).unwrap();
            assert!(suggested.contains(expected), "{suggested}");
        }
        assert_eq!(suggestion(false, &loading, &[]), None);
        let served_again = suggestion(false, &Value::Null, &["c"]);
        assert_eq!(served_again.as_deref(), Some(AFTER_SET_ASIDE));
    }
}
