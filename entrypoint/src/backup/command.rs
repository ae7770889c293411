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
use planner::records::backup::layout::BackupEntry;
use planner::records::backup::{BackupManifest, Tombstone};
use serde::Serialize;
use serde_json::json;

use super::catalog::{Known, look};
use super::check_files::{Checked, check};
use super::{BackupStore, retention_settings};
use crate::cli::EX_CONFIG;
use crate::cli::table;
use crate::config::Config;
use crate::log::chain;
use crate::store::records::StoreRecords;
use crate::store::{self, BlobStore, DirectoryStore, Store, StoreHandle};

/// Something is wrong with a backup.
const WRONG: u8 = 1;
/// The store could not be read.
const UNREAD: u8 = 69;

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

/// Prints every backup with why it is kept, or that it goes. Gives the exit code.
pub async fn list(config: &Config, json: bool) -> u8 {
    print(judged(config).await, json)
}

fn print(backups: Result<Vec<Judged>, String>, json: bool) -> u8 {
    match backups {
        Ok(backups) if json => println!("{:#}", json!(backups)),
        Ok(backups) => print!("{}", shown(&backups, table::width())),
        Err(why) => {
            eprintln!("entrypoint: backup: {why}");
            return UNREAD;
        }
    }
    0
}

fn shown(backups: &[Judged], width: u16) -> String {
    let rows = backups.iter().map(|one| {
        let (backup, state) = (one.backup.to_string(), one.state.clone());
        [backup, state, one.verdict.to_owned(), one.why.clone()]
    });
    table::rows(&["backup", "state", "verdict", "why"], rows, width)
}

/// What would be deleted next, and why: what [`list`] says of those that are not kept. Gives the exit code.
pub async fn prune(config: &Config, dry_run: bool) -> u8 {
    prune_as(config, dry_run, false).await
}

pub(crate) async fn prune_as(config: &Config, dry_run: bool, json: bool) -> u8 {
    if !dry_run {
        eprintln!(
            "entrypoint: backup: the controller's task deletes by itself what is not kept; \
             `backup prune --dry-run` says what that would be"
        );
        return EX_CONFIG;
    }
    let mut going = judged(config).await;
    if let Ok(backups) = &mut going {
        backups.retain(|one| !one.kept);
        if backups.is_empty() && !json {
            println!("nothing: every backup is kept");
            return 0;
        }
    }
    print(going, json)
}

/// Every backup, with whether it is kept.
async fn judged(config: &Config) -> Result<Vec<Judged>, String> {
    let settings = retention_settings(config)
        .ok_or("no backups are made or deleted: ENTRYPOINT_BACKUP_INTERVAL is off".to_owned())?;
    let store = store::open(&config.store, &config.aws).map_err(|error| chain(&error))?;
    let ours = store_id(config, &store).await?;
    let backup_store = BackupStore::of(config, store).map_err(|error| chain(&error))?;
    let there = look(&backup_store, &ours, "", &mut Known::new()).await?;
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
pub async fn checked(config: &Config, copy: Option<PathBuf>, backup: Option<BackupId>) -> u8 {
    checked_as(config, copy, backup, false).await
}

pub(crate) async fn checked_as(
    config: &Config,
    copy: Option<PathBuf>,
    backup: Option<BackupId>,
    json: bool,
) -> u8 {
    let store = match copy {
        Some(copy) => Ok(Arc::new(DirectoryStore::new(copy)) as Arc<dyn BlobStore>),
        None => store::open(&config.store, &config.aws).map_err(|error| chain(&error)),
    };
    let done = match store {
        Ok(store) => backups(config, store, backup, json).await,
        Err(why) => Err(why),
    };
    match done {
        Ok(code) => code,
        Err(why) => {
            eprintln!("entrypoint: backup: {why}");
            UNREAD
        }
    }
}

async fn backups(
    config: &Config,
    store: Arc<dyn BlobStore>,
    only: Option<BackupId>,
    json: bool,
) -> Result<u8, String> {
    let backup_store = BackupStore::of(config, store);
    let backup_store = backup_store.map_err(|error| chain(&error))?;
    let backups = backup_store
        .backups()
        .await
        .map_err(|error| chain(&error))?;
    let backups: Vec<_> = match only {
        None => backups.into_iter().collect(),
        Some(backup) if backups.contains(&backup) => vec![backup],
        Some(backup) => {
            return Err(format!(
                "there is no backup {backup} in {}",
                backup_store.describe()
            ));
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
        return Err(format!(
            "no finished backup is in {}, so nothing was checked: it must be the folder that holds `sets`",
            backup_store.describe()
        ));
    }
    Ok(match (wrong, unread) {
        (true, _) => WRONG,
        (false, true) => UNREAD,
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
    match store
        .read::<Tombstone>(backup, BackupEntry::Tombstone)
        .await
    {
        RecordRead::Good(_) | RecordRead::Refused(_) => found.skipped = Some("is being deleted"),
        RecordRead::Unread(why) => found.files.unread.push(why),
        RecordRead::Absent => match store
            .read::<BackupManifest>(backup, BackupEntry::Manifest)
            .await
        {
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

/// The store's own name: a backup of another one is not ours.
pub(super) async fn store_id(
    config: &Config,
    store: &Arc<dyn BlobStore>,
) -> Result<StoreId, String> {
    let store = StoreHandle::start(Arc::clone(store) as Arc<dyn Store>, config.store_timeout);
    let store = store.map_err(|error| chain(&error))?;
    let mut ledger = StoreRecords::new(store, TaskId::from("a look from outside"));
    let id = ledger.store_id().await.map_err(|error| chain(&error))?;
    id.ok_or_else(|| "the store belongs to no cluster yet".to_owned())
}
