//! `entrypoint backup create`: asks this task for a backup and waits for it.

use std::time::{Duration, Instant};

use planner::backup::folder::RecordRead;
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout::BackupEntry;
use planner::records::backup::{BackupManifest, BackupPlan, Tombstone};

use super::BackupStore;
use super::request::{Record, RequestedBackup, what};
use super::scheduler::lacks;
use crate::cli::query;
use crate::config::Config;
use crate::log::chain;
use crate::store;

/// Longer than a backup may take: half of that is the sources', and then it is finished or given
/// up.
const LONGEST: Duration = Duration::from_secs(40 * 60);
const PAUSE: Duration = Duration::from_secs(2);
/// A request that is gone has its plan in the store; so long may the volume hide it from us.
const HIDDEN: Duration = Duration::from_secs(60);
const GONE: &str = "the request is gone and no backup has come of it: `set.request_dropped` or \
                    `set.given_up` in the leader's log says why";

/// Asks, and waits when that is wanted. Exit code 0, or 1 when there is no such request, or no
/// backup.
pub async fn take(config: &Config, wish: &RequestedBackup, wait: bool) -> u8 {
    take_as(config, wish, wait, false).await
}

pub(crate) async fn take_as(config: &Config, wish: &RequestedBackup, wait: bool, json: bool) -> u8 {
    let done = async {
        let record = asked(config, wish).await?;
        let (what, by, token) = (what(&record.scope), &record.by, &record.token);
        if !json {
            println!(
                "asked for {what}, by {by} at {}: request {token}",
                record.at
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
        Ok::<_, String>(())
    };
    match done.await {
        Ok(()) => 0,
        Err(why) => {
            eprintln!("entrypoint: backup: {}", why.trim_end());
            1
        }
    }
}

async fn asked(config: &Config, wish: &RequestedBackup) -> Result<Record, String> {
    let answer = query::ask_for_set(config, wish).await;
    let answer = answer.map_err(|error| format!("{error:#}"))?;
    let good = answer.status().is_success();
    let text = answer.text().await.map_err(|error| error.to_string())?;
    match good {
        true => serde_json::from_str(&text).map_err(|error| format!("{text}: {error}")),
        false => Err(text),
    }
}

async fn waited(config: &Config, record: &Record) -> Result<(BackupId, String), String> {
    let store = store::open(&config.store, &config.aws).map_err(|error| chain(&error))?;
    let backup_store = BackupStore::of(config, store).map_err(|error| chain(&error))?;
    let end = Instant::now() + LONGEST;
    let (mut backup, mut gone, mut said) = (None, None, String::new());
    loop {
        // Before the backups: it goes when its plan is in the store, and not earlier.
        let waits = query::request_for_set(config).await;
        let is_dead = waits.is_ok_and(|there| there.as_ref() != Some(&record.token));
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
                    return Err(GONE.to_owned());
                }
                "it is not begun".to_owned()
            }
            Err(why) => why,
        };
        if let Ok((_, status)) = query::fetch(config).await
            && !status.backups.is_empty()
        {
            now = format!("{now}; {}", status.backups);
        }
        if now != said {
            eprintln!("{now}");
            said = now;
        }
        if Instant::now() > end {
            return Err(format!("not finished after 40 minutes: {said}"));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The backup that was planned for this request. Its name is not earlier than the request.
async fn of(backup_store: &BackupStore, record: &Record) -> Result<Option<BackupId>, String> {
    let backups = backup_store
        .backups()
        .await
        .map_err(|error| chain(&error))?;
    let later = backups
        .into_iter()
        .filter(|backup| backup.time() >= record.at);
    for backup in later.collect::<Vec<_>>() {
        match backup_store
            .read::<BackupPlan>(backup, BackupEntry::Plan)
            .await
        {
            RecordRead::Good(plan) if is_for(&plan, record) => return Ok(Some(backup)),
            // It may be this one.
            RecordRead::Unread(why) => return Err(format!("backup {backup} is not read: {why}")),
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
async fn outcome(backup_store: &BackupStore, backup: BackupId) -> Option<Result<String, String>> {
    match backup_store
        .read::<Tombstone>(backup, BackupEntry::Tombstone)
        .await
    {
        RecordRead::Good(tombstone) => {
            return Some(Err(format!(
                "backup {backup} is given up: {}",
                tombstone.why
            )));
        }
        RecordRead::Refused(why) => return Some(Err(why.to_string())),
        RecordRead::Unread(_) => return None,
        RecordRead::Absent => {}
    }
    match backup_store
        .read::<BackupManifest>(backup, BackupEntry::Manifest)
        .await
    {
        RecordRead::Good(manifest) => Some(verdict(&manifest)),
        RecordRead::Refused(why) => Some(Err(why.to_string())),
        RecordRead::Absent | RecordRead::Unread(_) => None,
    }
}

/// A backup that lacks something is not what was asked for.
fn verdict(manifest: &BackupManifest) -> Result<String, String> {
    let all = &manifest.collections;
    let files = all.iter().flat_map(|there| &there.files);
    let bytes: u64 = files.map(|file| file.bytes).sum();
    let line = format!(
        "{}  {} collections, {bytes} bytes",
        manifest.backup,
        all.len()
    );
    let lacks = lacks(manifest);
    match lacks.is_empty() {
        true => Ok(line),
        false => Err(format!("{line}; not complete: {}", lacks.join("; "))),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::sample;
    use super::*;

    #[test]
    fn a_backup_that_lacks_a_collection_is_no_success() {
        let mut manifest = sample::manifest();
        let why = verdict(&manifest).unwrap_err();
        assert!(why.contains("not complete: collection-0000: "), "{why}");
        for there in &mut manifest.collections {
            there.complete = true;
        }
        let line = verdict(&manifest).unwrap();
        assert!(line.ends_with("1 collections, 1000 bytes"), "{line}");
    }
}
