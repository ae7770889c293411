//! `entrypoint restore`: requests a restore from this task, prints what it will do, and optionally waits for it.

use std::time::Duration;

use anyhow::{Result, anyhow};
use axum::http::Method;
use planner::backup::restore::decision::{DecidedRestore, RestoreDecision};
use planner::ids::Token;
use planner::names::CollectionName;
use planner::records::{
    CollectionProgress as At, JobCollectionState, NameChange, RestoreJob, RestoreJobState,
    RestoreProgress,
};

use super::args::{BackupOrLatest, Restore};
use super::control_port::{COMMIT, ControlPort, EMPTY, parse};
use super::output::{errln, outln};
use super::{print_done, user};
use crate::backup::restore_request::{Ask, CallOff, Progress, Taken};
use crate::config::Config;

const ROUTE: &str = "/v1/restores";
const PAUSE: Duration = Duration::from_secs(1);

/// Requests or cancels a restore. With `--wait` it waits for as long as the restore takes.
pub(crate) async fn run(config: &Config, args: Restore, json: bool) -> Result<()> {
    let owner = args.owner.unwrap_or_else(user);
    if args.cancel {
        return cancel(config, &CallOff { owner }, json).await;
    }
    let ask = Ask {
        owner,
        backup: match args.backup {
            BackupOrLatest::Named(backup) => Some(backup),
            BackupOrLatest::Latest => None,
        },
        from: args.from,
        collection: args.collection.map(CollectionName),
        new_name: args.new_name.map(CollectionName),
        switch: args.switch,
        replace: args.replace,
        accept_loss: args.accept_loss,
        newer_qdrant: args.newer_qdrant,
        dry_run: args.dry_run,
    };
    // Use a long timeout: the task that handles the request reads the metadata of every backup, and the store may be
    // slow.
    let taken: Taken = parse(
        ControlPort(config)
            .request(Method::POST, ROUTE, Some(&ask), COMMIT * 8)
            .await?,
    )?;
    match &taken {
        _ if json => {}
        Taken::Job(job) => job_lines(job).iter().for_each(|line| outln!("{line}")),
        Taken::Wish(decision) => outln!("{}", describe_decision(decision, ask.dry_run)),
    }
    let done = match (ask.dry_run, args.wait, &taken) {
        (true, _, _) => Some("Dry run: nothing was changed".to_owned()),
        (false, true, Taken::Job(job)) => Some(wait_for_restore(config, Some(&job.token)).await?),
        (false, true, Taken::Wish(_)) => Some(wait_for_restore(config, None).await?),
        (false, false, _) => None,
    };
    if json {
        outln!("{:#}", serde_json::json!({"restore": taken, "done": done}));
    } else if let Some(line) = done {
        outln!("{line}");
    }
    Ok(())
}

async fn cancel(config: &Config, by: &CallOff, json: bool) -> Result<()> {
    let job: RestoreJob = parse(
        ControlPort(config)
            .request(Method::DELETE, ROUTE, Some(by), COMMIT * 2)
            .await?,
    )?;
    let line = match job.state {
        RestoreJobState::Undoing(why) => {
            format!(
                "{why}: deleting the collections restored from backup {}",
                job.backup
            )
        }
        RestoreJobState::Failed(why) => why,
        other => format!("The restore ended before it could be cancelled: {other:?}"),
    };
    print_done(&line, json);
    Ok(())
}

fn describe_decision(decision: &RestoreDecision, dry_run: bool) -> String {
    let lost: Vec<_> = decision.lost.iter().map(ToString::to_string).collect();
    let lost = match lost.is_empty() {
        true => String::new(),
        false => format!(
            "; these collections are fully or partly LOST: {}",
            lost.join(", ")
        ),
    };
    match decision.what {
        DecidedRestore::Use(backup) if dry_run => {
            format!("Would restore all collections from backup {backup}{lost}")
        }
        DecidedRestore::AcceptLoss if dry_run => {
            format!("Would accept the loss and serve the remaining collections{lost}")
        }
        DecidedRestore::Use(backup) => {
            format!("Restoring all collections from backup {backup}{lost}")
        }
        DecidedRestore::AcceptLoss => {
            format!("Loss accepted: the cluster serves the remaining collections{lost}")
        }
    }
}

/// Describes a job, with one line per collection.
fn job_lines(job: &RestoreJob) -> Vec<String> {
    let mut lines = vec![format!(
        "Restore from backup {}{}, requested by {}:",
        job.backup,
        job.in_store(),
        job.by
    )];
    for (name, piece) in &job.pieces {
        let (from, present) = (&piece.from, piece.subject());
        let then = match &piece.then {
            NameChange::Nothing => String::new(),
            NameChange::Name => {
                format!("; then {present} becomes an alias of the restored collection")
            }
            NameChange::Switch => {
                format!("; then the aliases of {present} are switched to the restored collection")
            }
            NameChange::Replace { .. } => {
                format!(
                    "; then the collection {present} is DELETED and its name becomes an alias of the restored \
                     collection"
                )
            }
        };
        lines.push(format!("  {from} is restored as {name}{then}"));
    }
    lines
}

/// Waits for a restore and prints its progress. `job` is the token of a manual restore, or `None` for disaster
/// recovery.
async fn wait_for_restore(config: &Config, job: Option<&Token>) -> Result<String> {
    let port = ControlPort(config);
    let mut last_printed = String::new();
    loop {
        let now = match port
            .request(Method::GET, ROUTE, EMPTY, COMMIT)
            .await
            .and_then(parse::<Progress>)
        {
            Ok(progress) => {
                let (line, over) = match job {
                    Some(token) => job_status(&progress, token),
                    None => recovery_status(progress.everything.as_ref()),
                };
                if let Some(over) = over {
                    return over.map(|()| line);
                }
                let doing = port.status().await.map(|status| status.restore.activity);
                match doing {
                    Ok(doing) if !doing.is_empty() => format!("{line}; {doing}"),
                    _ => line,
                }
            }
            // The task may be busy. The restore continues regardless, so keep polling.
            Err(why) => format!("{why:#}"),
        };
        if now != last_printed {
            errln!("{now}");
            last_printed = now;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

type Outcome = Option<Result<()>>;

fn job_status(progress: &Progress, token: &Token) -> (String, Outcome) {
    let ours = progress.job.as_ref().filter(|job| job.token == *token);
    let Some(job) = ours else {
        let gone = anyhow!("the record of this restore is no longer in Qdrant's cluster metadata");
        return (String::new(), Some(Err(gone)));
    };
    let done = job
        .pieces
        .values()
        .filter(|piece| matches!(piece.at, JobCollectionState::Done { .. }))
        .count();
    let line = format!("{done} of {} collections are restored", job.pieces.len());
    match &job.state {
        RestoreJobState::Running | RestoreJobState::Naming => (line, None),
        RestoreJobState::Undoing(why) => (format!("Rolling back the restore: {why}"), None),
        RestoreJobState::Finished => (line, Some(Ok(()))),
        RestoreJobState::Failed(why) => (line, Some(Err(anyhow!("{why}")))),
    }
}

fn recovery_status(record: Option<&RestoreProgress>) -> (String, Outcome) {
    let Some(record) = record else {
        let gone = anyhow!("the record of this restore is no longer in Qdrant's cluster metadata");
        return (String::new(), Some(Err(gone)));
    };
    let all = record.collections.len();
    let done = record
        .collections
        .values()
        .filter(|at| matches!(at, At::Done { .. }));
    let line = format!("{} of {all} collections are restored", done.count());
    (line, record.finished.then_some(Ok(())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::tests::sample;

    #[test]
    fn a_dry_run_does_not_claim_that_the_loss_is_accepted() {
        let manifest = sample::manifest();
        let decision = RestoreDecision {
            format: planner::records::FORMAT,
            generation: manifest.source.generation,
            by: "operator".to_owned(),
            at: manifest.started,
            what: DecidedRestore::AcceptLoss,
            lost: [CollectionName("notes".to_owned())].into(),
        };
        assert_eq!(
            describe_decision(&decision, true),
            "Would accept the loss and serve the remaining collections; these collections are fully or partly LOST: notes"
        );
        assert!(describe_decision(&decision, false).starts_with("Loss accepted: "));
    }
}
