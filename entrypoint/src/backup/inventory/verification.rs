//! Verifies backups on an operator's request: reads every file and reports the progress. Nothing is recorded.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use planner::backup::folder::RecordRead;
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;

use super::Inventory;
use crate::backup::BackupStore;
use crate::backup::check_files::{FileCheckSummary, check_throttled};
use crate::backup::error::RequestRejection;
use crate::backup::throttle::ReadThrottle;
use crate::backup::write_log::check::check_log;

/// Progress is reported at this interval, which also keeps a load balancer from closing the connection as idle.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// One line of the response of `POST /v1/verifications`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum VerificationStreamLine {
    Progress {
        bytes: u64,
        total: u64,
    },
    Verified(Verified),
    /// Always the last report.
    End {
        result: Verdict,
        line: String,
        /// The objects of the write log, unless only one backup was verified.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        write_log: Option<FileCheckSummary>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    Intact,
    Corrupt,
    Unreadable,
    NothingChecked,
}

/// The result of verifying one backup.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Verified {
    #[serde(rename = "set")]
    pub backup: BackupId,
    /// Why the backup was not verified. Scripts rely on these strings.
    #[serde(rename = "skipped")]
    pub skip_reason: Option<String>,
    #[serde(rename = "incomplete")]
    pub incomplete_collections: Vec<CollectionName>,
    #[serde(rename = "files")]
    pub file_checks: FileCheckSummary,
}

/// A verification that is ready to run. No other can start on this task until it is dropped.
pub(crate) struct PreparedVerification {
    store: BackupStore,
    backups: Vec<BackupId>,
    includes_write_log: bool,
    _exclusive: OwnedMutexGuard<()>,
}

impl Inventory {
    /// Prepares the verification of one backup, or of all and the write log.
    pub(crate) async fn prepare_verification(
        &self,
        only: Option<BackupId>,
    ) -> Result<PreparedVerification> {
        let Ok(exclusive) = Arc::clone(&self.verifying).try_lock_owned() else {
            bail!(RequestRejection::Conflict(
                "this task is already running a verification; retry when it has finished"
                    .to_owned()
            ));
        };
        let backups = self.store.list_backup_ids().await?;
        let backups = match only {
            None => backups.into_iter().collect(),
            Some(backup) if backups.contains(&backup) => vec![backup],
            Some(backup) => bail!(RequestRejection::NotFound(format!(
                "backup {backup} not found in {}",
                self.store.describe_location()
            ))),
        };
        Ok(PreparedVerification {
            store: self.store.clone(),
            backups,
            includes_write_log: only.is_none(),
            _exclusive: exclusive,
        })
    }
}

impl PreparedVerification {
    /// Reads all files. Dropping the future ends the verification.
    pub(crate) async fn run(self, report: impl Fn(VerificationStreamLine)) {
        let (read, total) = (Arc::new(AtomicU64::new(0)), AtomicU64::new(0));
        let mut work = pin!(async {
            total.store(self.total_bytes().await, Ordering::Relaxed);
            self.verify_all(
                ReadThrottle::unlimited_with_counter(Arc::clone(&read)),
                &report,
            )
            .await
        });
        let mut ticks = tokio::time::interval(REPORT_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (result, write_log) = loop {
            tokio::select! {
                result = &mut work => break result,
                _ = ticks.tick() => report(VerificationStreamLine::Progress {
                    bytes: read.load(Ordering::Relaxed),
                    total: total.load(Ordering::Relaxed),
                }),
            }
        };
        let line = match result {
            Verdict::Intact => "all files are intact".to_owned(),
            Verdict::Corrupt => "at least one file is corrupt or missing".to_owned(),
            Verdict::Unreadable => "not all files could be read".to_owned(),
            Verdict::NothingChecked => format!(
                "no finished backup found in {}, so nothing was checked: the path must be the directory that contains `sets`",
                self.store.describe_location()
            ),
        };
        report(VerificationStreamLine::End {
            result,
            line,
            write_log,
        });
    }

    /// An estimate for the progress. An unreadable manifest is reported when its backup is verified.
    async fn total_bytes(&self) -> u64 {
        let mut total = 0_u64;
        for backup in &self.backups {
            if let RecordRead::Valid(manifest) = self.store.read_manifest(*backup).await {
                let files = manifest.collections.iter().flat_map(|it| &it.files);
                total = files.fold(total, |sum, file| sum.saturating_add(file.bytes));
            }
        }
        total
    }

    async fn verify_all(
        &self,
        mut throttle: ReadThrottle,
        report: &impl Fn(VerificationStreamLine),
    ) -> (Verdict, Option<FileCheckSummary>) {
        let (mut checked, mut wrong, mut unreadable) = (false, false, false);
        for backup in &self.backups {
            let one = verified(&self.store, *backup, &mut throttle).await;
            checked |= one.skip_reason.is_none();
            wrong |= !one.file_checks.corrupt.is_empty();
            unreadable |= !one.file_checks.unreadable.is_empty();
            report(VerificationStreamLine::Verified(one));
        }
        let mut write_log = None;
        if self.includes_write_log {
            // The progress counts only the backups, because the log's size is not known ahead.
            let found = check_log(&self.store, None, &mut ReadThrottle::unlimited()).await;
            wrong |= !found.corrupt.is_empty();
            unreadable |= !found.unreadable.is_empty();
            write_log = Some(found);
        }
        let verdict = match (checked, wrong, unreadable) {
            // A missing or empty directory must not count as a successful verification.
            (false, ..) => Verdict::NothingChecked,
            (true, true, _) => Verdict::Corrupt,
            (true, false, true) => Verdict::Unreadable,
            (true, false, false) => Verdict::Intact,
        };
        (verdict, write_log)
    }
}

async fn verified(store: &BackupStore, backup: BackupId, throttle: &mut ReadThrottle) -> Verified {
    let mut found = Verified {
        backup,
        skip_reason: None,
        incomplete_collections: Vec::new(),
        file_checks: FileCheckSummary::default(),
    };
    match store.read_tombstone(backup).await {
        RecordRead::Valid(_) | RecordRead::Invalid(_) => {
            found.skip_reason = Some("is being deleted".to_owned())
        }
        RecordRead::Unreadable(why) => found.file_checks.unreadable.push(why),
        RecordRead::Absent => match store.read_manifest(backup).await {
            RecordRead::Absent => found.skip_reason = Some("has no manifest".to_owned()),
            RecordRead::Invalid(why) => found.file_checks.corrupt.push(why.to_string()),
            RecordRead::Unreadable(why) => found.file_checks.unreadable.push(why),
            RecordRead::Valid(manifest) => {
                found.file_checks = check_throttled(store, &manifest, throttle).await;
                let incomplete = manifest
                    .collections
                    .into_iter()
                    .filter(|collection| !collection.has_all_shards);
                found.incomplete_collections =
                    incomplete.map(|collection| collection.name).collect();
            }
        },
    }
    found
}
