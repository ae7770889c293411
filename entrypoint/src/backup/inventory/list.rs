//! Lists all backups with their retention decisions. The controller evaluates retention again before it deletes
//! anything.

use anyhow::Result;
use planner::backup::catalog::{BackupState, CatalogedBackup};
use planner::backup::prune::manual::implied_expiry;
use planner::backup::prune::retention::{RetentionDecision, decide_retention};
use planner::ids::StoreId;
use planner::records::BackupKind;
use planner::records::backup::ids::BackupId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Inventory;
use super::labels::DisplayLabels;
use crate::backup::catalog::BackupCatalog;
use crate::backup::error::RequestRejection;
use crate::backup::{pin, retention_settings};
use crate::config::Config;

/// The response of `GET /v1/catalog`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Catalog)]
pub(crate) struct CatalogResponse {
    /// All backups, oldest first.
    pub backups: Vec<ListedBackup>,
}

/// A backup and its retention decision. Scripts rely on the values of `state` and `verdict`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ListedBackup {
    #[serde(rename = "set")]
    #[schema(value_type = String)]
    pub backup: BackupId,
    pub state: String,
    /// Whether retention keeps the backup.
    #[serde(rename = "kept")]
    pub kept_by_retention: bool,
    #[serde(rename = "verdict")]
    pub retention_verdict: String,
    /// All reasons for the verdict.
    #[serde(rename = "why")]
    pub verdict_reasons: String,
    /// The total size of the files of a finished backup.
    pub bytes: Option<u64>,
    pub pinned: bool,
    /// Whether the backup is finished, is not being deleted, and has an intact collection.
    pub restorable: bool,
    /// Whether it is an undo backup, an upload, or the fold of a restore to a point in time.
    #[serde(default)]
    pub made_by_restore: bool,
    /// Whether it is an uploaded snapshot, whose id says nothing about the time of its data.
    #[serde(default)]
    pub uploaded: bool,
    pub labels: DisplayLabels,
}

impl Inventory {
    /// Fails if backups are disabled, because there is then no retention policy to apply.
    pub(crate) fn ensure_backups_enabled(config: &Config) -> Result<()> {
        retention_settings(config).map(drop).ok_or_else(disabled)
    }

    /// Reads all backups and applies the retention policy to them.
    pub(crate) async fn list(&self, store_id: &StoreId) -> Result<CatalogResponse> {
        let settings = self.retention.as_ref().ok_or_else(disabled)?;
        let catalog = self.catalog(store_id).await?;
        let decisions = decide_retention(
            settings,
            catalog.backups(),
            catalog.is_newest_automatic_unusable(),
        );
        let expiries = self.store.expiries().await?;
        let backups = catalog.backups().iter().map(|backup| {
            let mut listed = listed(backup, decisions.get(&backup.id));
            let implied = implied_expiry(backup.id, backup.contents());
            let expiry = expiries.get(&backup.id).copied().or(implied);
            if let Some(at) = expiry.filter(|_| listed.kept_by_retention) {
                listed.labels.retention += &format!(", expires {at}");
            }
            listed
        });
        Ok(CatalogResponse {
            backups: backups.collect(),
        })
    }

    /// The dry run of unpinning. Returns whether retention would delete the backup, and a message for the operator.
    pub(crate) async fn dry_run_unpin(
        &self,
        store_id: &StoreId,
        backup: BackupId,
    ) -> Result<(bool, String)> {
        let pin = pin::removable_pin(&self.store, store_id, backup).await?;
        if let Some(earlier) = pin.replaced {
            let owner = earlier.pinned_by;
            return Ok((
                false,
                format!("backup {backup} would stay pinned by {owner}"),
            ));
        }
        let Some(settings) = &self.retention else {
            return Ok((
                false,
                format!("backup {backup} would be kept, because retention is disabled"),
            ));
        };
        let catalog = self.catalog(store_id).await?;
        // Retention keeps more while a backup is unreadable, so its decision would not last.
        if let Some(why) = catalog.first_read_error() {
            anyhow::bail!("cannot tell whether retention would delete backup {backup}: {why}");
        }
        let mut backups = catalog.backups().to_vec();
        for known in backups.iter_mut().filter(|known| known.id == backup) {
            known.pinned = false;
        }
        let decisions =
            decide_retention(settings, &backups, catalog.is_newest_automatic_unusable());
        Ok(match decisions.get(&backup) {
            Some(RetentionDecision::Delete { why, .. }) => (
                true,
                format!("retention would delete backup {backup}: {why}"),
            ),
            _ => (
                false,
                format!("retention would keep backup {backup} for now"),
            ),
        })
    }

    async fn catalog(&self, store_id: &StoreId) -> Result<BackupCatalog> {
        let _one_at_a_time = self.listing.lock().await;
        BackupCatalog::read(&self.store, store_id, "").await
    }
}

fn disabled() -> anyhow::Error {
    let why = "backups and retention are disabled: ENTRYPOINT_BACKUP_INTERVAL is off";
    RequestRejection::Conflict(why.to_owned()).into()
}

fn listed(backup: &CatalogedBackup, decision: Option<&RetentionDecision>) -> ListedBackup {
    let (verdict, why) = match decision {
        Some(RetentionDecision::Keep(reasons)) => {
            let reasons: Vec<_> = reasons.iter().map(ToString::to_string).collect();
            ("kept", reasons.join("; "))
        }
        Some(RetentionDecision::Delete { why, now: true }) => ("goes", why.to_string()),
        Some(RetentionDecision::Delete { why, now: false }) => ("goes later", why.to_string()),
        None => ("not looked at", String::new()),
    };
    let contents = backup.contents();
    ListedBackup {
        backup: backup.id,
        state: state(backup),
        kept_by_retention: !matches!(decision, Some(RetentionDecision::Delete { .. })),
        retention_verdict: verdict.to_owned(),
        verdict_reasons: why,
        bytes: contents.map(|contents| contents.bytes),
        pinned: backup.pinned,
        restorable: contents
            .is_some_and(|it| it.collections.values().any(|one| one.is_restorable())),
        made_by_restore: contents.is_some_and(|it| it.kind.is_made_by_a_restore()),
        uploaded: contents.is_some_and(|it| it.kind == BackupKind::Upload),
        labels: DisplayLabels::of(backup, decision),
    }
}

/// The `state` field of the JSON output.
fn state(backup: &CatalogedBackup) -> String {
    if backup.tombstoned {
        return "given up".to_owned();
    }
    match &backup.state {
        BackupState::Finished(contents) => {
            let complete = contents
                .collections
                .values()
                .filter(|collection| collection.has_all_shards)
                .count();
            format!("{complete}/{} complete", contents.collections.len())
        }
        BackupState::Unfinished { .. } => "unfinished".to_owned(),
        BackupState::EmptyDirectory => "empty".to_owned(),
        BackupState::ForeignOrInvalid(_) => "not ours".to_owned(),
        BackupState::Unreadable(_) => "not read".to_owned(),
    }
}
