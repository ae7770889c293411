//! `entrypoint backup create`: requests a backup through the control port and optionally waits for it.

use std::time::{Duration, Instant};

use planner::backup::folder::RecordRead;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, BackupPlan};

use anyhow::{Result, bail, ensure};
use axum::http::Method;

use super::control_port::{COMMIT, ControlPort, EMPTY, parse};
use super::output::{errln, outln};
use crate::backup::BackupStore;
use crate::backup::request::{Record, RequestedBackup, what};
use crate::backup::run::describe_incomplete;
use crate::config::Config;
use crate::store;

/// How long `--wait` waits: longer than a backup can run before the controller either finishes or abandons it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(40 * 60);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a new backup plan may stay invisible due to NFS caching, after its backup request has been removed.
const VISIBILITY_DELAY: Duration = Duration::from_secs(60);
const REQUEST_DROPPED: &str = "the backup request was dropped without producing a backup; see `set.request_dropped` \
                               or `set.given_up` in the leader's log for the reason";

/// Requests a backup and, if `wait` is set, waits for it to finish.
pub(crate) async fn run(
    config: &Config,
    request: &RequestedBackup,
    wait: bool,
    json: bool,
) -> Result<()> {
    // The task that handles the request also reads the cluster metadata twice, so allow more than one commit timeout.
    let answer = ControlPort(config)
        .request(Method::POST, "/v1/sets", Some(request), COMMIT * 2)
        .await?;
    let record: Record = parse(answer)?;
    if !json {
        let Record { by, at, token, .. } = &record;
        outln!(
            "Requested {} (by {by} at {at}, request {token})",
            what(&record.scope)
        );
    }
    let made = match wait {
        true => Some(wait_for_backup(config, &record).await?),
        false => None,
    };
    if json {
        let backup = made.map(|(backup, _)| backup);
        outln!(
            "{:#}",
            serde_json::json!({"request": record, "set": backup})
        );
    } else if let Some((_, line)) = made {
        outln!("{line}");
    }
    Ok(())
}

async fn wait_for_backup(config: &Config, record: &Record) -> Result<(BackupId, String)> {
    let port = ControlPort(config);
    let backup_store = BackupStore::of(config, store::open(&config.store, &config.aws)?);
    let end = Instant::now() + WAIT_TIMEOUT;
    let (mut backup, mut gone, mut last_printed) = (None, None, String::new());
    loop {
        // Read the pending request before the backups: the request is removed only after the backup's plan is stored.
        let waits = port
            .request(Method::GET, "/v1/sets", EMPTY, COMMIT)
            .await
            .and_then(parse::<Option<Record>>);
        let is_dead =
            waits.is_ok_and(|waits| waits.is_none_or(|waits| waits.token != record.token));
        let found = match backup {
            Some(backup) => Ok(Some(backup)),
            None => backup_for_request(&backup_store, record).await,
        };
        let mut now = match found {
            Ok(Some(found)) => {
                backup = Some(found);
                if let Some(over) = outcome(&backup_store, found).await {
                    return over.map(|line| (found, line));
                }
                format!("Backup {found} is in progress")
            }
            Ok(None) => {
                gone = gone.or(Some(Instant::now())).filter(|_| is_dead);
                if gone.is_some_and(|since: Instant| since.elapsed() > VISIBILITY_DELAY) {
                    bail!(REQUEST_DROPPED);
                }
                "Waiting for the backup to start".to_owned()
            }
            Err(why) => format!("{why:#}"),
        };
        if let Ok(status) = port.status().await
            && !status.backups.waits.is_empty()
        {
            now = format!("{now}; {}", status.backups.waits);
        }
        if now != last_printed {
            errln!("{now}");
            last_printed = now;
        }
        if Instant::now() > end {
            bail!("the backup did not finish within 40 minutes; last status: {last_printed}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Finds the backup that was planned for this request. The backup's timestamp is never earlier than the request's.
async fn backup_for_request(
    backup_store: &BackupStore,
    record: &Record,
) -> Result<Option<BackupId>> {
    let backups = backup_store.backups().await?;
    let later = backups
        .into_iter()
        .filter(|backup| backup.time() >= record.at);
    for backup in later.collect::<Vec<_>>() {
        match backup_store.plan(backup).await {
            RecordRead::Good(plan) if is_for(&plan, record) => return Ok(Some(backup)),
            // The unreadable backup may be the requested one.
            RecordRead::Unread(why) => bail!("cannot read backup {backup}: {why}"),
            RecordRead::Good(_) | RecordRead::Refused(_) | RecordRead::Absent => {}
        }
    }
    Ok(None)
}

fn is_for(plan: &BackupPlan, record: &Record) -> bool {
    let asked = plan.asked.as_ref();
    asked.is_some_and(|asked| asked.token == record.token)
}

/// Returns the backup's result, or `None` if it is still running or its state cannot be read.
async fn outcome(backup_store: &BackupStore, backup: BackupId) -> Option<Result<String>> {
    let failure = match backup_store.tombstone(backup).await {
        RecordRead::Good(tombstone) => format!("backup {backup} was abandoned: {}", tombstone.why),
        RecordRead::Refused(why) => why.to_string(),
        RecordRead::Unread(_) => return None,
        RecordRead::Absent => match backup_store.manifest(backup).await {
            RecordRead::Good(manifest) => return Some(verdict(&manifest)),
            RecordRead::Refused(why) => why.to_string(),
            RecordRead::Absent | RecordRead::Unread(_) => return None,
        },
    };
    Some(Err(anyhow::Error::msg(failure)))
}

/// Summarizes a finished backup. An incomplete one is an error.
fn verdict(manifest: &BackupManifest) -> Result<String> {
    let all = &manifest.collections;
    let files = all.iter().flat_map(|collection| &collection.files);
    let bytes: u64 = files.map(|file| file.bytes).sum();
    let line = format!(
        "{}  {} collections, {bytes} bytes",
        manifest.backup,
        all.len()
    );
    let lacks = describe_incomplete(manifest);
    ensure!(lacks.is_empty(), "{line}; incomplete: {}", lacks.join("; "));
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::tests::sample;

    #[test]
    fn an_incomplete_backup_is_an_error() {
        let mut manifest = sample::manifest();
        let why = verdict(&manifest).unwrap_err().to_string();
        assert!(why.contains("incomplete: collection-0000: "), "{why}");
        for collection in &mut manifest.collections {
            collection.complete = true;
        }
        let line = verdict(&manifest).unwrap();
        assert!(line.ends_with("1 collections, 1000 bytes"), "{line}");
    }
}
