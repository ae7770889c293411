//! The record of a requested backup or restore in Qdrant's cluster metadata.

use serde::{Deserialize, Serialize};

use super::backup::BackupScope;
use super::backup::ids::BackupId;
use super::{FORMAT, JobCollectionState, RestoreJob, RestoreJobState};
use crate::ids::Token;
use crate::names::CollectionName;
use crate::time::Utc;

/// Begins the key of an [`Operation`], which ends with its id. With a key for each, the late write of a deposed leader
/// cannot remove another operation.
pub const OPERATION_KEY_PREFIX: &str = "entrypoint.operation.";

/// A backup's record is stored from its request on. A restore's is stored at its end: until then it follows from the
/// [`RestoreJob`], which Qdrant and the leader act on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub format: u32,
    /// The token of its request.
    pub id: Token,
    pub kind: OperationKind,
    pub requested_by: String,
    pub requested_at: Utc,
    pub phase: OperationPhase,
    /// When a leader recorded its end.
    pub ended_at: Option<Utc>,
    /// The backup that it makes or restores.
    pub backup: Option<BackupId>,
    /// Its result or the reason for its failure, and until then its progress.
    pub outcome: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationKind {
    Backup(BackupScope),
    /// Holds the names of the restored collections.
    Restore(Vec<CollectionName>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationPhase {
    Waiting,
    Running,
    Finished,
    Failed,
}

impl Operation {
    pub fn has_ended(&self) -> bool {
        matches!(
            self.phase,
            OperationPhase::Finished | OperationPhase::Failed
        )
    }
}

impl From<&RestoreJob> for Operation {
    fn from(job: &RestoreJob) -> Self {
        let states = job.collections.values().map(|collection| &collection.state);
        let done = states.filter(|state| matches!(state, JobCollectionState::Done { .. }));
        let (done, all) = (done.count(), job.collections.len());
        let progress = match &job.put_back {
            Some(put_back) => put_back.to_string(),
            None => format!("{done} of {all} collections are restored"),
        };
        let names = match &job.put_back {
            Some(put_back) => vec![put_back.into.clone()],
            None => job.collections.keys().cloned().collect(),
        };
        let (phase, outcome) = match &job.state {
            RestoreJobState::Running | RestoreJobState::AssigningAliases => {
                (OperationPhase::Running, progress)
            }
            RestoreJobState::RollingBack(why) => (
                OperationPhase::Running,
                format!("Rolling back the restore: {why}"),
            ),
            RestoreJobState::Finished => (OperationPhase::Finished, progress),
            RestoreJobState::Failed(why) => (OperationPhase::Failed, why.clone()),
        };
        Self {
            format: FORMAT,
            id: job.token.clone(),
            kind: OperationKind::Restore(names),
            requested_by: job.requested_by.clone(),
            requested_at: job.requested_at,
            phase,
            ended_at: None,
            backup: Some(job.backup),
            outcome,
        }
    }
}
