//! `entrypoint backup create`: asks this task for a backup and waits for it.

use std::time::{Duration, Instant};

use planner::backup::folder::RecordRead;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, BackupPlan};

use anyhow::{Result, bail, ensure};
use axum::http::Method;

use super::control_port::{COMMIT, ControlPort, EMPTY, parse};
use crate::backup::BackupStore;
use crate::backup::request::{Record, RequestedBackup, what};
use crate::backup::run::lacks;
use crate::config::Config;
use crate::store;

/// Longer than a backup may take: half of that is the sources', and then it is finished or given
/// up.
const LONGEST: Duration = Duration::from_secs(40 * 60);
const PAUSE: Duration = Duration::from_secs(2);
/// A request that is gone has its plan in the store; so long may the volume hide it from us.
const HIDDEN: Duration = Duration::from_secs(60);
const GONE: &str = "the request is gone and no backup has come of it: `set.request_dropped` or \
                    `set.given_up` in the leader's log says why";

/// Requests a backup, and waits for it if `wait`.
pub(crate) async fn run(
    config: &Config,
    request: &RequestedBackup,
    wait: bool,
    json: bool,
) -> Result<()> {
    // The task reads the cluster metadata twice as well.
    let answer = ControlPort(config)
        .request(Method::POST, "/v1/sets", Some(request), COMMIT * 2)
        .await?;
    let record: Record = parse(answer)?;
    if !json {
        let Record { by, at, token, .. } = &record;
        println!(
            "asked for {}, by {by} at {at}: request {token}",
            what(&record.scope)
        );
    }
    let made = match wait {
        true => Some(waited(config, &record).await?),
        false => None,
    };
    if json {
        let backup = made.map(|(backup, _)| backup);
        println!(
            "{:#}",
            serde_json::json!({"request": record, "set": backup})
        );
    } else if let Some((_, line)) = made {
        println!("{line}");
    }
    Ok(())
}

async fn waited(config: &Config, record: &Record) -> Result<(BackupId, String)> {
    let port = ControlPort(config);
    let backup_store = BackupStore::of(config, store::open(&config.store, &config.aws)?);
    let end = Instant::now() + LONGEST;
    let (mut backup, mut gone, mut said) = (None, None, String::new());
    loop {
        // Before the backups: it goes when its plan is in the store, and not earlier.
        let waits = port
            .request(Method::GET, "/v1/sets", EMPTY, COMMIT)
            .await
            .and_then(parse::<Option<Record>>);
        let is_dead =
            waits.is_ok_and(|waits| waits.is_none_or(|waits| waits.token != record.token));
        let found = match backup {
            Some(backup) => Ok(Some(backup)),
            None => of(&backup_store, record).await,
        };
        let mut now = match found {
            Ok(Some(found)) => {
                backup = Some(found);
                if let Some(over) = outcome(&backup_store, found).await {
                    return over.map(|line| (found, line));
                }
                format!("backup {found} is being made")
            }
            Ok(None) => {
                gone = gone.or(Some(Instant::now())).filter(|_| is_dead);
                if gone.is_some_and(|since: Instant| since.elapsed() > HIDDEN) {
                    bail!(GONE);
                }
                "it is not begun".to_owned()
            }
            Err(why) => format!("{why:#}"),
        };
        if let Ok(status) = port.status().await
            && !status.backups.waits.is_empty()
        {
            now = format!("{now}; {}", status.backups.waits);
        }
        if now != said {
            eprintln!("{now}");
            said = now;
        }
        if Instant::now() > end {
            bail!("not finished after 40 minutes: {said}");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The backup that was planned for this request. Its name is not earlier than the request.
async fn of(backup_store: &BackupStore, record: &Record) -> Result<Option<BackupId>> {
    let backups = backup_store.backups().await?;
    let later = backups
        .into_iter()
        .filter(|backup| backup.time() >= record.at);
    for backup in later.collect::<Vec<_>>() {
        match backup_store.plan(backup).await {
            RecordRead::Good(plan) if is_for(&plan, record) => return Ok(Some(backup)),
            // It may be this one.
            RecordRead::Unread(why) => bail!("backup {backup} is not read: {why}"),
            RecordRead::Good(_) | RecordRead::Refused(_) | RecordRead::Absent => {}
        }
    }
    Ok(None)
}

fn is_for(plan: &BackupPlan, record: &Record) -> bool {
    let asked = plan.asked.as_ref();
    asked.is_some_and(|asked| asked.token == record.token)
}

/// How it ended; `None`: it has not, as far as is known.
async fn outcome(backup_store: &BackupStore, backup: BackupId) -> Option<Result<String>> {
    let failure = match backup_store.tombstone(backup).await {
        RecordRead::Good(tombstone) => format!("backup {backup} is given up: {}", tombstone.why),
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

/// A backup that lacks something is not what was asked for.
fn verdict(manifest: &BackupManifest) -> Result<String> {
    let all = &manifest.collections;
    let files = all.iter().flat_map(|there| &there.files);
    let bytes: u64 = files.map(|file| file.bytes).sum();
    let line = format!(
        "{}  {} collections, {bytes} bytes",
        manifest.backup,
        all.len()
    );
    let lacks = lacks(manifest);
    ensure!(
        lacks.is_empty(),
        "{line}; not complete: {}",
        lacks.join("; ")
    );
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::tests::sample;

    #[test]
    fn a_backup_that_lacks_a_collection_is_no_success() {
        let mut manifest = sample::manifest();
        let why = verdict(&manifest).unwrap_err().to_string();
        assert!(why.contains("not complete: collection-0000: "), "{why}");
        for there in &mut manifest.collections {
            there.complete = true;
        }
        let line = verdict(&manifest).unwrap();
        assert!(line.ends_with("1 collections, 1000 bytes"), "{line}");
    }
}
