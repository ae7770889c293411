//! `entrypoint backup list`, `prune` and `verify`. These commands only read the store and need no running task. The
//! controller evaluates retention again before it deletes anything.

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

use super::output::{out, outln};
use super::{EX_UNAVAILABLE, FAILURE, backup_table};
use crate::backup::catalog::BackupCatalog;
use crate::backup::check_files::{Checked, check};
use crate::backup::{BackupStore, retention_settings};
use crate::config::Config;
use crate::store::records::StoreRecords;
use crate::store::{self, DirectoryStore, Store, StoreHandle};

/// A backup and its retention decision. Scripts rely on the serialized names and values.
#[derive(Serialize)]
struct Judged {
    #[serde(rename = "set")]
    backup: BackupId,
    state: String,
    kept: bool,
    verdict: &'static str,
    why: String,
    #[serde(skip)]
    row: backup_table::Row,
}

/// Prints every backup with its retention decision.
pub(crate) async fn list(config: &Config, json: bool) -> Result<()> {
    print(&judged(config).await?, json);
    Ok(())
}

fn print(backups: &[Judged], json: bool) {
    match json {
        true => outln!("{:#}", json!(backups)),
        false => out!(
            "{}",
            backup_table::render(backups.iter().map(|one| one.row.clone()))
        ),
    }
}

/// Like [`list`], but prints only the backups that retention will delete.
pub(crate) async fn prune(config: &Config, json: bool) -> Result<()> {
    let mut backups = judged(config).await?;
    backups.retain(|one| !one.kept);
    match backups.is_empty() && !json {
        true => outln!("Nothing to delete: all backups are retained"),
        false => print(&backups, json),
    }
    Ok(())
}

/// Reads all backups and applies the retention policy to them.
async fn judged(config: &Config) -> Result<Vec<Judged>> {
    let settings = retention_settings(config)
        .context("backups and retention are disabled: ENTRYPOINT_BACKUP_INTERVAL is off")?;
    let (backup_store, ours) = open(config).await?;
    let catalog = BackupCatalog::read(&backup_store, &ours, "").await?;
    let verdicts = decide_retention(&settings, catalog.seen(), catalog.is_failing());
    let judged = catalog.seen().iter().map(|backup| {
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
            row: backup_table::row(backup, verdict),
        }
    });
    Ok(judged.collect())
}

/// The `state` field of the JSON output.
fn state(backup: &KnownBackup) -> String {
    if backup.tombstoned {
        return "given up".to_owned();
    }
    match &backup.state {
        BackupState::Made(contents) => {
            let complete = contents
                .collections
                .values()
                .filter(|collection| collection.complete)
                .count();
            format!("{complete}/{} complete", contents.collections.len())
        }
        BackupState::Unfinished { .. } => "unfinished".to_owned(),
        BackupState::Bare => "empty".to_owned(),
        BackupState::Foreign(_) => "not ours".to_owned(),
        BackupState::Unread(_) => "not read".to_owned(),
    }
}

/// Verifies one backup or all backups, either in the configured store or in the copy of a store at `copy`. Returns the
/// exit code.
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
            bail!("backup {backup} not found in {}", backup_store.describe());
        }
    };
    let mut all = Vec::new();
    for backup in backups {
        let one = verified(&backup_store, backup).await;
        if !json {
            print_verified(&one);
        }
        all.push(one);
    }
    if json {
        outln!("{:#}", json!(all));
    }
    let wrong = all.iter().any(|one| !one.files.wrong.is_empty());
    let unread = all.iter().any(|one| !one.files.unread.is_empty());
    // Fail if no backup was checked, so that a missing or empty directory does not count as a successful verification.
    if all.iter().all(|one| one.skipped.is_some()) {
        bail!(
            "no finished backup found in {}, so nothing was checked: the path must be the directory that contains `sets`",
            backup_store.describe()
        );
    }
    Ok(match (wrong, unread) {
        (true, _) => FAILURE,
        (false, true) => EX_UNAVAILABLE,
        (false, false) => 0,
    })
}

/// The result of verifying one backup.
#[derive(Serialize)]
struct Verified {
    #[serde(rename = "set")]
    backup: BackupId,
    /// Why the backup was not verified. Scripts rely on these strings.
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
                    .filter(|collection| !collection.complete);
                found.incomplete = incomplete.map(|collection| collection.name).collect();
            }
        },
    }
    found
}

fn print_verified(one: &Verified) {
    let (backup, found) = (one.backup, &one.files);
    if let Some(why) = one.skipped {
        return outln!("{backup}  skipped: the backup {why}");
    }
    for name in &one.incomplete {
        outln!("{backup}  collection {name} is incomplete");
    }
    for why in &found.wrong {
        outln!("{backup}  FAILED: {why}");
    }
    for why in &found.unread {
        outln!("{backup}  unreadable: {why}");
    }
    outln!(
        "{backup}  {} files verified, {} bytes",
        found.good,
        found.bytes
    );
}

/// Opens the store and reads its ID, which distinguishes this cluster's backups from foreign ones.
pub(crate) async fn open(config: &Config) -> Result<(BackupStore, StoreId)> {
    let store = store::open(&config.store, &config.aws)?;
    let records = StoreHandle::new(Arc::clone(&store) as Arc<dyn Store>, config.store_timeout);
    let id = StoreRecords::new(records, TaskId::from("command line"))
        .store_id()
        .await?;
    let id = id.context("no cluster has initialized this store yet")?;
    Ok((BackupStore::of(config, store), id))
}
