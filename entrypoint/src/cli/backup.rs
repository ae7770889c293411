//! `entrypoint backup …`: lists backups, why each is kept, and whether its files are intact.
//! Reads the store alone, needs no running task and changes nothing. The controller judges anew
//! before it deletes.

use std::path::PathBuf;
use std::sync::Arc;

use planner::backup::catalog::{BackupState, KnownBackup};
use planner::backup::folder::RecordRead;
use planner::backup::prune::retention::{RetentionDecision, decide_retention};
use planner::ids::{StoreId, TaskId};
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use serde::Serialize;
use serde_json::json;

use anyhow::{Context, Result, bail};

use super::{EX_UNAVAILABLE, FAILURE, table};
use crate::backup::catalog::BackupCatalog;
use crate::backup::check_files::{Checked, check};
use crate::backup::{BackupStore, retention_settings};
use crate::config::Config;
use crate::store::records::StoreRecords;
use crate::store::{self, DirectoryStore, Store, StoreHandle};

/// A backup as a person sees it.
#[derive(Serialize)]
struct Judged {
    #[serde(rename = "set")]
    backup: BackupId,
    /// What there is of it.
    state: String,
    kept: bool,
    verdict: &'static str,
    why: String,
}

/// Prints every backup with why it is kept, or that it goes.
pub(crate) async fn list(config: &Config, json: bool) -> Result<()> {
    print(&judged(config).await?, json);
    Ok(())
}

fn print(backups: &[Judged], json: bool) {
    match json {
        true => println!("{:#}", json!(backups)),
        false => print!("{}", shown(backups, table::width())),
    }
}

fn shown(backups: &[Judged], width: u16) -> String {
    let rows = backups.iter().map(|one| {
        let (backup, state) = (one.backup.to_string(), one.state.clone());
        [backup, state, one.verdict.to_owned(), one.why.clone()]
    });
    table::rows(&["backup", "state", "verdict", "why"], rows, width)
}

/// What would be deleted next, and why: what [`list`] says of those that are not kept.
pub(crate) async fn prune(config: &Config, json: bool) -> Result<()> {
    let mut backups = judged(config).await?;
    backups.retain(|one| !one.kept);
    match backups.is_empty() && !json {
        true => println!("nothing: every backup is kept"),
        false => print(&backups, json),
    }
    Ok(())
}

/// Every backup, with whether it is kept.
async fn judged(config: &Config) -> Result<Vec<Judged>> {
    let settings = retention_settings(config)
        .context("no backups are made or deleted: ENTRYPOINT_BACKUP_INTERVAL is off")?;
    let (backup_store, ours) = open(config).await?;
    let there = BackupCatalog::read(&backup_store, &ours, "").await?;
    let verdicts = decide_retention(&settings, there.seen(), there.is_failing());
    let judged = there.seen().iter().map(|backup| {
        let verdict = verdicts.get(&backup.id);
        let (word, why) = match verdict {
            Some(RetentionDecision::Keep(reasons)) => {
                let reasons: Vec<_> = reasons.iter().map(ToString::to_string).collect();
                ("kept", reasons.join("; "))
            }
            Some(RetentionDecision::Delete { why, now: true }) => ("goes", why.to_string()),
            Some(RetentionDecision::Delete { why, now: false }) => ("goes later", why.to_string()),
            None => ("not looked at", String::new()),
        };
        Judged {
            backup: backup.id,
            state: state(backup),
            kept: !matches!(verdict, Some(RetentionDecision::Delete { .. })),
            verdict: word,
            why,
        }
    });
    Ok(judged.collect())
}

fn state(backup: &KnownBackup) -> String {
    if backup.tombstoned {
        return "given up".to_owned();
    }
    match &backup.state {
        BackupState::Made(contents) => {
            let complete = contents
                .collections
                .values()
                .filter(|there| there.complete)
                .count();
            format!("{complete}/{} complete", contents.collections.len())
        }
        BackupState::Unfinished { .. } => "unfinished".to_owned(),
        BackupState::Bare => "empty".to_owned(),
        BackupState::Foreign(_) => "not ours".to_owned(),
        BackupState::Unread(_) => "not read".to_owned(),
    }
}

/// Checks the files of one backup, or of all, in the store of the configuration or in `copy` of
/// one. Gives the exit code.
pub(crate) async fn verify(
    config: &Config,
    copy: Option<PathBuf>,
    only: Option<BackupId>,
    json: bool,
) -> Result<u8> {
    let store: Arc<dyn Store> = match copy {
        Some(copy) => Arc::new(DirectoryStore::new(copy)),
        None => store::open(&config.store, &config.aws)?,
    };
    let backup_store = BackupStore::of(config, store);
    let backups = backup_store.backups().await?;
    let backups: Vec<_> = match only {
        None => backups.into_iter().collect(),
        Some(backup) if backups.contains(&backup) => vec![backup],
        Some(backup) => {
            bail!("there is no backup {backup} in {}", backup_store.describe());
        }
    };
    let mut all = Vec::new();
    for backup in backups {
        let one = verified(&backup_store, backup).await;
        if !json {
            tell(&one);
        }
        all.push(one);
    }
    if json {
        println!("{:#}", json!(all));
    }
    let wrong = all.iter().any(|one| !one.files.wrong.is_empty());
    let unread = all.iter().any(|one| !one.files.unread.is_empty());
    // A folder that is not there looks like one without backups, and says as little.
    if all.iter().all(|one| one.skipped.is_some()) {
        bail!(
            "no finished backup is in {}, so nothing was checked: it must be the folder that holds `sets`",
            backup_store.describe()
        );
    }
    Ok(match (wrong, unread) {
        (true, _) => FAILURE,
        (false, true) => EX_UNAVAILABLE,
        (false, false) => 0,
    })
}

/// What reading one backup came to.
#[derive(Serialize)]
struct Verified {
    #[serde(rename = "set")]
    backup: BackupId,
    /// Why it counts for nothing.
    skipped: Option<&'static str>,
    incomplete: Vec<CollectionName>,
    files: Checked,
}

async fn verified(store: &BackupStore, backup: BackupId) -> Verified {
    let mut found = Verified {
        backup,
        skipped: None,
        incomplete: Vec::new(),
        files: Checked::default(),
    };
    match store.tombstone(backup).await {
        RecordRead::Good(_) | RecordRead::Refused(_) => found.skipped = Some("is being deleted"),
        RecordRead::Unread(why) => found.files.unread.push(why),
        RecordRead::Absent => match store.manifest(backup).await {
            RecordRead::Absent => found.skipped = Some("has no manifest"),
            RecordRead::Refused(why) => found.files.wrong.push(why.to_string()),
            RecordRead::Unread(why) => found.files.unread.push(why),
            RecordRead::Good(manifest) => {
                found.files = check(store, &manifest).await;
                let incomplete = manifest
                    .collections
                    .into_iter()
                    .filter(|there| !there.complete);
                found.incomplete = incomplete.map(|there| there.name).collect();
            }
        },
    }
    found
}

fn tell(one: &Verified) {
    let (backup, found) = (one.backup, &one.files);
    if let Some(why) = one.skipped {
        return println!("{backup}  {why}: it counts for nothing");
    }
    for name in &one.incomplete {
        println!("{backup}  {name} is not complete");
    }
    for why in &found.wrong {
        println!("{backup}  WRONG: {why}");
    }
    for why in &found.unread {
        println!("{backup}  not read: {why}");
    }
    println!("{backup}  {} files good, {} bytes", found.good, found.bytes);
}

/// The backups, and the store's own name: a backup of another store is not ours.
pub(crate) async fn open(config: &Config) -> Result<(BackupStore, StoreId)> {
    let store = store::open(&config.store, &config.aws)?;
    let records = StoreHandle::new(Arc::clone(&store) as Arc<dyn Store>, config.store_timeout);
    let id = StoreRecords::new(records, TaskId::from("a look from outside"))
        .store_id()
        .await?;
    let id = id.context("the store belongs to no cluster yet")?;
    Ok((BackupStore::of(config, store), id))
}
