//! An operator's decision during disaster recovery: use another backup, or accept the loss.
//!
//! The decision has its own key in Qdrant's cluster metadata, so a request never overwrites the restore record, which
//! only the controller writes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::backup::catalog::CatalogedBackup;
use crate::ids::GenerationId;
use crate::names::CollectionName;
use crate::obstacle::Obstacle;
use crate::records::backup::ids::BackupId;
use crate::records::{CollectionProgress, RestoreProgress};
use crate::time::Utc;

/// The key of [`OperatorRestoreDecision`] in Qdrant's cluster metadata.
pub const DECISION_METADATA_KEY: &str = "entrypoint.restore_wish";

/// An operator's decision, as stored in the cluster metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorRestoreDecision {
    pub format: u32,
    /// The decision applies only to the restore into this generation.
    pub generation: GenerationId,
    #[serde(rename = "by")]
    pub decided_by: String,
    /// The time of the request, by the clock of the task that received it.
    #[serde(rename = "at")]
    pub decided_at: Utc,
    #[serde(rename = "what")]
    pub choice: RestoreChoice,
    /// The collections that are lost as a result of this decision, as reported to the operator.
    #[serde(default)]
    #[serde(rename = "lost")]
    pub collections_accepted_as_lost: BTreeSet<CollectionName>,
}

/// The choices that an operator has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreChoice {
    /// Restore this backup, overriding the automatic choice.
    #[serde(rename = "use")]
    UseBackup(BackupId),
    /// Accept the loss of the unrestored collections and serve the rest.
    AcceptLoss,
}

/// How a decision changes the running restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecisionEffect {
    /// The decision is already applied, or is for another restore.
    NoChange,
    /// Switch to this backup.
    UseBackup(BackupId),
    /// Delete the unrestored collections and finish the restore.
    AcceptLoss,
    /// The decision cannot be applied for this reason.
    CannotApply(&'static str),
}

/// Determines how a decision changes the restore in `record`.
pub fn effect_of_decision(
    record: &RestoreProgress,
    decision: &OperatorRestoreDecision,
) -> DecisionEffect {
    if decision.generation != record.generation || record.finished {
        return DecisionEffect::NoChange;
    }
    match decision.choice {
        RestoreChoice::AcceptLoss if record.loss_accepted_by.is_some() => DecisionEffect::NoChange,
        RestoreChoice::AcceptLoss => DecisionEffect::AcceptLoss,
        RestoreChoice::UseBackup(backup) if record.backup == Some(backup) => {
            DecisionEffect::NoChange
        }
        RestoreChoice::UseBackup(backup) if record.abandoned_backups.contains(&backup) => {
            DecisionEffect::CannotApply(
                "that backup is corrupt: choose another one with --backup, or use --accept-loss",
            )
        }
        RestoreChoice::UseBackup(backup)
            if record.corrupt_collections.iter().any(|(of, name)| {
                *of == backup && !decision.collections_accepted_as_lost.contains(name)
            }) =>
        {
            DecisionEffect::CannotApply(
                "a collection in that backup is corrupt: repeat the request to restore the backup without it, or choose another backup",
            )
        }
        RestoreChoice::UseBackup(backup) => DecisionEffect::UseBackup(backup),
    }
}

/// Checks that accepting the loss gives up only collections that were reported to the operator. A restored collection
/// can become pending again after the request.
///
/// # Errors
/// The message names the other collections.
pub fn check_no_unreported_loss(
    record: &RestoreProgress,
    decision: &OperatorRestoreDecision,
) -> Result<(), Obstacle> {
    let unlisted: Vec<_> = record
        .collections
        .iter()
        .filter(|(_, at)| !matches!(at, CollectionProgress::Done { .. }))
        .filter(|(name, _)| !decision.collections_accepted_as_lost.contains(name))
        .map(|(name, _)| name.to_string())
        .collect();
    match unlisted.is_empty() {
        true => Ok(()),
        false => Err(format!(
            "it would also lose {}, which it did not list: repeat the request to accept that loss too",
            unlisted.join(", ")
        )
        .into()),
    }
}

/// Whether a backup is chosen or a collection is restored. The loss can then always be accepted, so that a restore that
/// cannot finish has a way out.
pub fn has_restore_begun(record: &RestoreProgress) -> bool {
    let mut all = record.collections.values();
    record.backup.is_some() || all.any(|at| matches!(at, CollectionProgress::Done { .. }))
}

/// Checks that the loss may be accepted in a cluster that has no data of its own. It may not while a backup is intact,
/// unless [`has_restore_begun`].
///
/// # Errors
/// The message names the command that restores the newest intact backup.
pub fn may_start_empty(
    record: &RestoreProgress,
    backups: &[CatalogedBackup],
) -> Result<(), Obstacle> {
    let intact = backups.iter().filter(|backup| {
        !backup.tombstoned
            && !record.abandoned_backups.contains(&backup.id)
            && has_intact(record, backup)
    });
    match intact.map(|backup| backup.id).max() {
        Some(id) if !has_restore_begun(record) => Err(format!(
            "--accept-loss would start an empty cluster, but backup {id} has intact collections: run `entrypoint \
             restore --backup {id}`"
        )
        .into()),
        _ => Ok(()),
    }
}

/// Whether `backup` covers all collections, and at least one of them is complete and not known to be corrupt.
fn has_intact(record: &RestoreProgress, backup: &CatalogedBackup) -> bool {
    let full = backup
        .contents()
        .filter(|contents| contents.covers_all_collections);
    let mut collections = full.into_iter().flat_map(|contents| &contents.collections);
    collections.any(|(name, listed)| {
        listed.is_restorable()
            && !record
                .corrupt_collections
                .contains(&(backup.id, name.clone()))
    })
}

/// Returns the restore progress after operator `by` accepts the loss. Unrestored collections are marked for deletion.
pub fn with_loss_accepted(record: &RestoreProgress, by: &str) -> RestoreProgress {
    let mut record = record.clone();
    for at in record.collections.values_mut() {
        if !matches!(at, CollectionProgress::Done { .. }) {
            *at = CollectionProgress::Failed(format!("loss accepted by {by}"));
        }
    }
    record.loss_accepted_by = Some(by.to_owned());
    record
}

/// Returns the restore progress with its choice of backup cleared, ready to start from another backup.
pub fn without_chosen_backup(record: &RestoreProgress) -> RestoreProgress {
    RestoreProgress {
        backup: None,
        fallback_backups: Default::default(),
        loss_accepted_by: None,
        ..record.clone()
    }
}
