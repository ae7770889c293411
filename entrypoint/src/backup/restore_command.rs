//! `entrypoint restore`: asks this task for a restore, shows what it will do, and waits for it on
//! request.

use std::time::Duration;

use planner::backup::restore::decision::{DecidedRestore, RestoreDecision};
use planner::ids::Token;
use planner::records::{
    CollectionProgress as At, JobCollectionState, NameChange, RestoreJob, RestoreJobState,
    RestoreProgress,
};
use serde::de::DeserializeOwned;

use super::restore_request::{Ask, Progress, Taken};
use crate::cli::query::{self, Response};
use crate::cli::say_done;
use crate::config::Config;

const PAUSE: Duration = Duration::from_secs(1);

/// Asks, and waits when that is wanted, for as long as it takes. Exit code 0, or 1 when it was not taken,
/// or when nothing came of it.
pub async fn restore(config: &Config, ask: &Ask, wait: bool) -> u8 {
    restore_as(config, ask, wait, false).await
}

pub(crate) async fn restore_as(config: &Config, ask: &Ask, wait: bool, json: bool) -> u8 {
    end(asked(config, ask, wait, json).await)
}

/// Calls the restore by hand off that is under way. Exit code 0, or 1 when there is none.
pub async fn call_off(config: &Config, owner: &str) -> u8 {
    call_off_as(config, owner, false).await
}

pub(crate) async fn call_off_as(config: &Config, owner: &str, json: bool) -> u8 {
    let called_off = async {
        let answer = query::call_off_restore(config, owner).await;
        let job: RestoreJob = read(answer.map_err(|error| format!("{error:#}"))?).await?;
        let line = match job.state {
            RestoreJobState::Undoing(why) => {
                format!("{why}: what was made of backup {} is deleted", job.backup)
            }
            RestoreJobState::Failed(why) => why,
            other => format!("it was quicker: {other:?}"),
        };
        say_done(&line, json);
        Ok(())
    };
    end(called_off.await)
}

fn end(done: Result<(), String>) -> u8 {
    match done {
        Ok(()) => 0,
        Err(why) => {
            eprintln!("entrypoint: restore: {}", why.trim_end());
            1
        }
    }
}

async fn asked(config: &Config, ask: &Ask, wait: bool, json: bool) -> Result<(), String> {
    let answer = query::ask_for_restore(config, ask).await;
    let taken: Taken = read(answer.map_err(|error| format!("{error:#}"))?).await?;
    match &taken {
        _ if json => {}
        Taken::Job(job) => job_lines(job).iter().for_each(|line| println!("{line}")),
        Taken::Wish(wish) => println!("{}", decided(wish)),
    }
    let done = match (ask.dry_run, wait, &taken) {
        (true, _, _) => Some("nothing was done: this was a dry run".to_owned()),
        (false, true, Taken::Job(job)) => Some(waited(config, Some(&job.token)).await?),
        (false, true, Taken::Wish(_)) => Some(waited(config, None).await?),
        (false, false, _) => None,
    };
    if json {
        println!("{:#}", serde_json::json!({"restore": taken, "done": done}));
    } else if let Some(line) = done {
        println!("{line}");
    }
    Ok(())
}

async fn read<T: DeserializeOwned>(answer: Response) -> Result<T, String> {
    let good = answer.status().is_success();
    let text = answer.text().await.map_err(|error| error.to_string())?;
    match good {
        true => serde_json::from_str(&text).map_err(|error| format!("{text}: {error}")),
        false => Err(text),
    }
}

fn decided(wish: &RestoreDecision) -> String {
    let lost: Vec<_> = wish.lost.iter().map(ToString::to_string).collect();
    let lost = match lost.is_empty() {
        true => String::new(),
        false => format!("; this is LOST, or a part of it: {}", lost.join(", ")),
    };
    match wish.what {
        DecidedRestore::Use(backup) => format!("everything is restored from backup {backup}{lost}"),
        DecidedRestore::AcceptLoss => {
            format!("what is missing is given up, and the cluster serves what it has{lost}")
        }
    }
}

/// What a job comes to, a line for each collection.
fn job_lines(job: &RestoreJob) -> Vec<String> {
    let mut lines = vec![format!("from backup {}, by {}:", job.backup, job.by)];
    for (name, piece) in &job.pieces {
        let from = &piece.from;
        let then = match &piece.then {
            NameChange::Nothing => String::new(),
            NameChange::Name => format!("; then the name {from} leads to it"),
            NameChange::Switch => format!("; then the aliases of {from} lead to it"),
            NameChange::Replace { .. } => {
                format!("; then the collection {from} is DELETED and its name leads to it")
            }
        };
        lines.push(format!("  {from} is restored as {name}{then}"));
    }
    lines
}

/// Follows the job with this token, or the restore of everything.
async fn waited(config: &Config, job: Option<&Token>) -> Result<String, String> {
    let mut said = String::new();
    loop {
        let now = match look(config).await {
            Ok(progress) => {
                let (line, over) = match job {
                    Some(token) => of_job(&progress, token),
                    None => of_everything(progress.everything.as_ref()),
                };
                if let Some(over) = over {
                    return over.map(|()| line);
                }
                let doing = query::fetch(config).await.map(|(_, status)| status.restore);
                match doing {
                    Ok(doing) if !doing.is_empty() => format!("{line}; {doing}"),
                    _ => line,
                }
            }
            // The task may be busy; the restore goes on without it.
            Err(why) => why,
        };
        if now != said {
            eprintln!("{now}");
            said = now;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn look(config: &Config) -> Result<Progress, String> {
    let answer = query::restores(config).await;
    read(answer.map_err(|error| format!("{error:#}"))?).await
}

type Over = Option<Result<(), String>>;

fn of_job(progress: &Progress, token: &Token) -> (String, Over) {
    let ours = progress.job.as_ref().filter(|job| job.token == *token);
    let Some(job) = ours else {
        let gone = "the record of this restore is gone from Qdrant's key map".to_owned();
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
        RestoreJobState::Undoing(why) => (format!("it is undone: {why}"), None),
        RestoreJobState::Finished => (line, Some(Ok(()))),
        RestoreJobState::Failed(why) => (line, Some(Err(why.clone()))),
    }
}

fn of_everything(record: Option<&RestoreProgress>) -> (String, Over) {
    let Some(record) = record else {
        let gone = "the record of the restore is gone from Qdrant's key map".to_owned();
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
