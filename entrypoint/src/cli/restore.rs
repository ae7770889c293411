//! `entrypoint restore`: requests a restore, prints what it will do, and optionally waits for it.

use std::io::{self, IsTerminal};

use anyhow::{Context, Result, ensure};
use axum::http::Method;
use planner::names::CollectionName;
use planner::records::{RestoreJob, RestoreJobState, UndoBackup};
use serde::Serialize;

use super::args::{BackupOrLatest, Restore};
use super::control_port::{CATALOG_TIMEOUT, ControlPort, RAFT_COMMIT_TIMEOUT, parse_json_response};
use super::output::{errln, outln, print_json};
use super::{print_done, restore_wait, user};
use crate::restore::request::{
    AcceptedRequest, CancelRestore, Cancelled, RestoreRequest, RestoreResponse,
};

pub(super) const ROUTE: &str = "/v1/restores";

/// Requests or cancels a restore. With `--wait` it waits for as long as the restore takes.
pub(super) async fn run(port: &ControlPort, args: Restore, json: bool) -> Result<()> {
    let requester = args.owner.unwrap_or_else(user);
    if args.cancel {
        let collection = args.collection.map(CollectionName);
        return cancel(
            port,
            &CancelRestore {
                requester,
                collection,
            },
            json,
        )
        .await;
    }
    let request = RestoreRequest {
        requested_by: requester,
        backup: match args.backup {
            BackupOrLatest::Named(backup) => Some(backup),
            BackupOrLatest::Latest => None,
        },
        until: args.until,
        source_store_url: args.from,
        collection: args.collection.map(CollectionName),
        new_name: args.new_name.map(CollectionName),
        switch_alias: args.switch,
        replace_existing: args.replace,
        keep_name: args.alias.then_some(false),
        no_backup: args.no_backup,
        put_back: args.put_back,
        accept_loss: args.accept_loss,
        allow_newer_qdrant_backup: args.newer_qdrant,
        dry_run: args.dry_run,
    }
    .with_explicit_names();
    let has_terminal = io::stdin().is_terminal() && io::stderr().is_terminal();
    let asks = args.replace && !args.dry_run && !args.yes && has_terminal;
    let answer = match asks {
        true => submit(port, &confirmed(port, &request).await?).await?,
        false => submit(port, &RequestBody::from(&request)).await?,
    };
    if !json {
        let lines = answer.does.iter().chain(&answer.costs);
        lines.for_each(|line| outln!("{line}"));
    }
    let done = match (request.dry_run, args.wait) {
        (true, _) => Some("Dry run: nothing was changed".to_owned()),
        (false, true) => {
            let result = restore_wait::wait(port, &answer.accepted).await?;
            Some(match request.until.filter(|_| !request.put_back) {
                Some(until) => format!("{result}; the requested time was {until}"),
                None => result,
            })
        }
        (false, false) => None,
    };
    if json {
        print_json(&serde_json::json!({"restore": answer, "done": done}));
    } else {
        let accepted =
            "The request is accepted. Within a few seconds, `entrypoint status` shows its progress";
        outln!("{}", done.as_deref().unwrap_or(accepted));
    }
    Ok(())
}

async fn submit(port: &ControlPort, body: &RequestBody) -> Result<RestoreResponse> {
    let answer = port.request(Method::POST, ROUTE, Some(body), CATALOG_TIMEOUT);
    parse_json_response(answer.await?)
}

#[derive(Serialize)]
struct RequestBody {
    #[serde(flatten)]
    request: RestoreRequest,
    /// Set after a confirmation, so that the restore deletes no more than its dry run showed.
    #[serde(skip_serializing_if = "Option::is_none")]
    expected_lost: Option<Vec<CollectionName>>,
}

impl From<&RestoreRequest> for RequestBody {
    fn from(request: &RestoreRequest) -> Self {
        Self {
            request: request.clone(),
            expected_lost: None,
        }
    }
}

/// Shows the request's dry run, and asks the operator if it deletes a collection.
async fn confirmed(port: &ControlPort, request: &RestoreRequest) -> Result<RequestBody> {
    let mut request = request.clone();
    request.dry_run = true;
    let dry_run = submit(port, &RequestBody::from(&request)).await?;
    request.dry_run = false;
    if let AcceptedRequest::ManualRestore(job) = &dry_run.accepted
        && request.until.is_none()
        && !job.folds()
    {
        request.backup = Some(job.backup);
    }
    if !dry_run.would_delete.is_empty() {
        let lines = dry_run.does.iter().chain(&dry_run.costs);
        lines.for_each(|line| errln!("{line}"));
        errln!("Type yes to go on:");
        let mut reply = String::new();
        io::stdin()
            .read_line(&mut reply)
            .context("cannot read the answer")?;
        ensure!(reply.trim() == "yes", "not confirmed; nothing was changed");
    }
    let expected_lost = dry_run.would_delete.into_iter().map(|it| it.name);
    Ok(RequestBody {
        request,
        expected_lost: Some(expected_lost.collect()),
    })
}

async fn cancel(port: &ControlPort, by: &CancelRestore, json: bool) -> Result<()> {
    let cancelled = parse_json_response(
        port.request(Method::DELETE, ROUTE, Some(by), RAFT_COMMIT_TIMEOUT * 2)
            .await?,
    )?;
    let line = match cancelled {
        Cancelled::Running(job) => describe_cancellation(&job),
        Cancelled::Waiting { uploads, job } => {
            let waiting = match uploads.len() {
                1 => "Cancelled 1 upload that was waiting".to_owned(),
                count => format!("Cancelled {count} uploads that were waiting"),
            };
            let running =
                job.map(|job| format!(". The running restore is {}", describe_cancellation(&job)));
            waiting + &running.unwrap_or_default()
        }
    };
    print_done(&line, json);
    Ok(())
}

fn describe_cancellation(job: &RestoreJob) -> String {
    let why = match &job.state {
        RestoreJobState::RollingBack(why) => why,
        RestoreJobState::Failed(why) => return why.clone(),
        _ => return "The restore ended before it could be cancelled".to_owned(),
    };
    if job.lost_shards.is_some() {
        return format!("{why}: the shards that are not loaded stay lost");
    }
    if job.put_back.is_some() {
        return format!("{why}; its temporary collection is being deleted");
    }
    let line = format!(
        "{why}: deleting the collections restored from backup {}",
        job.backup
    );
    let replaced: Vec<_> = job.replaced_collections().map(|it| it.0.as_str()).collect();
    // Nothing is deleted before the undo backup is made.
    if !job.keeps_names || replaced.is_empty() || job.undo_backup == Some(UndoBackup::Pending) {
        return line;
    }
    let replaced = replaced.join(", ");
    match job.undo_backup {
        Some(UndoBackup::Made(undo)) => format!(
            "{line}; if it has deleted {replaced}, that comes back from undo backup {undo}, and clients get 503 until then"
        ),
        _ => format!(
            "{line}; the restore may already have DELETED {replaced}, which it cannot bring back"
        ),
    }
}

#[cfg(test)]
mod tests {
    use planner::ids::Token;
    use planner::records::{JobCollection, JobCollectionState, NameTakeover};

    use super::*;
    use crate::backup::tests::sample;

    #[test]
    fn a_cancellation_warns_if_the_live_collection_may_be_gone() {
        let (manifest, notes) = (sample::manifest(), CollectionName("notes".to_owned()));
        let replaced = JobCollection {
            name_in_backup: notes.clone(),
            state: JobCollectionState::Restoring,
            name_takeover: NameTakeover::ReplaceExisting {
                uuid: "live".to_owned(),
            },
            existing_collection: None,
            aliases: [].into(),
        };
        let undo = "20260301T000000Z".parse().unwrap();
        let mut job = RestoreJob {
            format: planner::records::FORMAT,
            token: Token("ours".to_owned()),
            requested_by: "operator".to_owned(),
            requested_at: manifest.ended,
            backup: manifest.backup,
            source_store: None,
            collections: [(notes, replaced)].into(),
            times_found_corrupt: 0,
            state: RestoreJobState::RollingBack("cancelled".to_owned()),
            closed: [].into(),
            keeps_names: true,
            undo_backup: Some(UndoBackup::Made(undo)),
            until: None,
            lost_shards: None,
            further_losses: Default::default(),
            put_back: None,
        };
        let way_back = "deleted notes, that comes back from undo backup 20260301T000000Z";
        assert!(describe_cancellation(&job).contains(way_back));
        job.undo_backup = None;
        assert!(describe_cancellation(&job).contains("DELETED notes"));
        job.keeps_names = false;
        assert!(!describe_cancellation(&job).contains("notes"));
        (job.keeps_names, job.undo_backup) = (true, Some(UndoBackup::Pending));
        assert!(!describe_cancellation(&job).contains("notes"));
    }
}
