//! `entrypoint restore`: requests a restore, prints what it will do, and optionally waits for it.

use std::io::{self, IsTerminal};

use anyhow::{Context, Result, ensure};
use axum::http::Method;
use planner::names::{CollectionName, ShardId};
use planner::records::{NameTakeover, RestoreJob, RestoreJobState, UndoBackup};
use planner::restore::decision::{OperatorRestoreDecision, RestoreChoice};
use planner::time::Utc;
use serde::Serialize;

use super::args::{BackupOrLatest, Restore};
use super::control_port::{CATALOG_TIMEOUT, ControlPort, RAFT_COMMIT_TIMEOUT, parse_json_response};
use super::output::{errln, outln, print_json};
use super::{print_done, restore_wait, user};
use crate::restore::request::{
    AcceptedRequest, CancelRestore, CollectionToDelete, RestoreRequest, RestoreResponse,
};

pub(super) const ROUTE: &str = "/v1/restores";

/// Requests or cancels a restore. With `--wait` it waits for as long as the restore takes.
pub(super) async fn run(port: &ControlPort, args: Restore, json: bool) -> Result<()> {
    let requester = args.owner.unwrap_or_else(user);
    if args.cancel {
        return cancel(port, &CancelRestore { requester }, json).await;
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
        keep_name: args.keep_name,
        no_backup: args.no_backup,
        accept_loss: args.accept_loss,
        allow_newer_qdrant_backup: args.newer_qdrant,
        dry_run: args.dry_run,
    };
    let has_terminal = io::stdin().is_terminal() && io::stderr().is_terminal();
    let asks = args.replace && !args.dry_run && !args.yes && has_terminal;
    let answer = match asks {
        true => submit(port, &confirmed(port, &request).await?).await?,
        false => submit(port, &request).await?,
    };
    if !json {
        let lines = describe(&answer, request.dry_run, request.until);
        lines.iter().for_each(|line| outln!("{line}"));
    }
    let done = match (request.dry_run, args.wait) {
        (true, _) => Some("Dry run: nothing was changed".to_owned()),
        (false, true) => Some(restore_wait::wait(port, &answer.accepted).await?),
        (false, false) => None,
    };
    if json {
        print_json(&serde_json::json!({"restore": answer, "done": done}));
    } else if let Some(line) = done {
        outln!("{line}");
    }
    Ok(())
}

async fn submit(port: &ControlPort, body: &impl Serialize) -> Result<RestoreResponse> {
    let answer = port.request(Method::POST, ROUTE, Some(body), CATALOG_TIMEOUT);
    parse_json_response(answer.await?)
}

/// A request that restores the backup of its dry run, and deletes no more than that showed.
#[derive(Serialize)]
struct ConfirmedRequest {
    #[serde(flatten)]
    request: RestoreRequest,
    expected_lost: Vec<CollectionName>,
}

/// Shows the request's dry run, and asks the operator if it deletes a collection.
async fn confirmed(port: &ControlPort, request: &RestoreRequest) -> Result<ConfirmedRequest> {
    let mut request = request.clone();
    request.dry_run = true;
    let dry_run = submit(port, &request).await?;
    request.dry_run = false;
    if let AcceptedRequest::ManualRestore(job) = &dry_run.accepted
        && request.until.is_none()
        && !job.folds()
    {
        request.backup = Some(job.backup);
    }
    if !dry_run.would_delete.is_empty() {
        let lines = describe(&dry_run, true, request.until);
        lines.iter().for_each(|line| errln!("{line}"));
        errln!("Type yes to go on:");
        let mut reply = String::new();
        io::stdin()
            .read_line(&mut reply)
            .context("cannot read the answer")?;
        ensure!(reply.trim() == "yes", "not confirmed; nothing was changed");
    }
    let expected_lost = dry_run.would_delete.into_iter().map(|it| it.name);
    Ok(ConfirmedRequest {
        request,
        expected_lost: expected_lost.collect(),
    })
}

fn describe(answer: &RestoreResponse, dry_run: bool, until: Option<Utc>) -> Vec<String> {
    let mut lines = match &answer.accepted {
        AcceptedRequest::ManualRestore(job) => job_lines(job),
        AcceptedRequest::OperatorDecision(decision) => vec![describe_decision(decision, dry_run)],
    };
    for (name, points) in &answer.points {
        lines.push(format!("Would restore about {points} points into {name}"));
    }
    for (name, shards) in &answer.reaches {
        lines.extend(shards.iter().map(|it| describe_reach(name, *it, until)));
    }
    lines.extend(answer.would_delete.iter().map(describe_deletion));
    lines
}

/// A shard that lacks nothing reaches the second before `until`.
fn describe_reach(
    name: &CollectionName,
    (shard, time): (ShardId, Utc),
    until: Option<Utc>,
) -> String {
    let line = format!("Shard {shard} of {name} reaches {time}");
    match until.map(|it| it.since(time)).filter(|it| it.as_secs() > 1) {
        Some(short) => format!(
            "{line}; any writes of the last {} before your time are MISSING",
            humantime::format_duration(short)
        ),
        None => line,
    }
}

async fn cancel(port: &ControlPort, by: &CancelRestore, json: bool) -> Result<()> {
    let job: RestoreJob = parse_json_response(
        port.request(Method::DELETE, ROUTE, Some(by), RAFT_COMMIT_TIMEOUT * 2)
            .await?,
    )?;
    print_done(&describe_cancellation(&job), json);
    Ok(())
}

fn describe_cancellation(job: &RestoreJob) -> String {
    let why = match &job.state {
        RestoreJobState::RollingBack(why) => why,
        RestoreJobState::Failed(why) => return why.clone(),
        other => return format!("The restore ended before it could be cancelled: {other:?}"),
    };
    if job.lost_shards.is_some() {
        return format!("{why}: the shards that are not loaded stay lost");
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

fn describe_decision(decision: &OperatorRestoreDecision, dry_run: bool) -> String {
    let lost: Vec<_> = decision
        .collections_accepted_as_lost
        .iter()
        .map(ToString::to_string)
        .collect();
    let lost = match lost.is_empty() {
        true => String::new(),
        false => format!(
            "; these collections are fully or partly LOST: {}",
            lost.join(", ")
        ),
    };
    match decision.choice {
        RestoreChoice::UseBackup(backup) if dry_run => {
            let time = backup.time();
            format!(
                "Would restore all collections from backup {backup}{lost}; writes after {time} would be lost"
            )
        }
        RestoreChoice::AcceptLoss if dry_run => {
            format!("Would accept the loss and serve the remaining collections{lost}")
        }
        RestoreChoice::UseBackup(backup) => {
            format!("Restoring all collections from backup {backup}{lost}")
        }
        RestoreChoice::AcceptLoss => {
            format!("Loss accepted: the cluster serves the remaining collections{lost}")
        }
    }
}

/// Describes a job, with one line per collection.
fn job_lines(job: &RestoreJob) -> Vec<String> {
    if let Some(name) = job
        .collections
        .keys()
        .next()
        .filter(|_| job.lost_shards.is_some())
    {
        return vec![format!(
            "Only the lost shards of {name} are restored. Its other shards keep their writes, and keep serving."
        )];
    }
    let source = match job.until {
        Some(until) => format!("the write log up to {until}"),
        None => format!("backup {}{}", job.backup, job.source_store_message_suffix()),
    };
    let mut lines = vec![format!(
        "Restore from {source}, requested by {}:",
        job.requested_by
    )];
    for (name, piece) in &job.collections {
        let (from, present) = (&piece.name_in_backup, piece.existing_name());
        let then = match &piece.name_takeover {
            NameTakeover::NoTakeover => String::new(),
            NameTakeover::AliasUnusedOriginalName => {
                format!("; then {present} becomes an alias of the restored collection")
            }
            NameTakeover::SwitchAlias => {
                format!("; then the aliases of {present} are switched to the restored collection")
            }
            NameTakeover::ReplaceExisting { .. } if job.keeps_names => {
                format!("; first the collection {present} is DELETED")
            }
            NameTakeover::ReplaceExisting { .. } => {
                format!(
                    "; then the collection {present} is DELETED and its name becomes an alias of the restored \
                     collection"
                )
            }
        };
        lines.push(format!("  {from} is restored as {name}{then}"));
    }
    if job.replaced_collections().next().is_some() {
        let line = match job.undo_backup {
            Some(_) => {
                "Each collection that has all its shards is backed up before it is deleted; see `backup list`"
            }
            None => "NO backup is made before the deletion",
        };
        lines.push(line.to_owned());
    }
    lines
}

fn describe_deletion(CollectionToDelete { name, points }: &CollectionToDelete) -> String {
    match points {
        Some(points) => format!("Would delete collection {name}, which has about {points} points"),
        None => format!("Would delete collection {name}, whose points cannot be counted"),
    }
}

#[cfg(test)]
mod tests {
    use planner::ids::Token;
    use planner::records::{JobCollection, JobCollectionState};

    use super::*;
    use crate::backup::tests::sample;

    #[test]
    fn a_shard_that_falls_short_of_the_time_says_so() {
        let line = |reached| {
            let (name, reached) = (CollectionName("notes".to_owned()), Utc::from_unix(reached));
            describe_reach(&name, (ShardId(0), reached.unwrap()), Utc::from_unix(100))
        };
        assert_eq!(line(99), "Shard 0 of notes reaches 1970-01-01T00:01:39Z");
        let short = "any writes of the last 1m 10s before your time are MISSING";
        assert!(line(30).ends_with(short), "{}", line(30));
    }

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

    #[test]
    fn a_dry_run_does_not_claim_that_the_loss_is_accepted() {
        let manifest = sample::manifest();
        let decision = OperatorRestoreDecision {
            format: planner::records::FORMAT,
            generation: manifest.provenance.generation,
            decided_by: "operator".to_owned(),
            decided_at: manifest.started,
            choice: RestoreChoice::AcceptLoss,
            collections_accepted_as_lost: [CollectionName("notes".to_owned())].into(),
        };
        assert_eq!(
            describe_decision(&decision, true),
            "Would accept the loss and serve the remaining collections; these collections are fully or partly LOST: notes"
        );
        assert!(describe_decision(&decision, false).starts_with("Loss accepted: "));
    }
}
