//! The backup that an operator chooses while `ENTRYPOINT_RESTORE=wait` keeps the tasks from forming a cluster. It is
//! stored with the lost generation, because there is no cluster metadata yet.

use planner::ids::GenerationId;
use planner::records::FORMAT;
use planner::restore::decision::OperatorRestoreDecision;
use serde::{Deserialize, Serialize};

use super::{Newest, ReadScope, StoreRecordError, StoreRecords, generation_key};
use crate::store::{BadKey, Key};

#[derive(Serialize, Deserialize)]
struct ChoiceRecord {
    format: u32,
    decision: OperatorRestoreDecision,
    /// The newest backup at the time. A later one shows that the generation was not lost after all, and voids the choice.
    newest: Option<String>,
}

/// The key of the choice after the loss of this generation, or of all generation records.
pub(super) fn key(lost: Option<&GenerationId>) -> Result<Key, BadKey> {
    generation_key(lost.map_or(0, |it| it.number), "choice.json")
}

impl StoreRecords {
    async fn newest_backup_name(&self) -> Result<Option<String>, StoreRecordError> {
        Ok(match self.newest_backup().await? {
            Some(Newest::Backup(name)) => Some(name),
            Some(Newest::Unlisted) | None => None,
        })
    }

    /// Stores the choice for the highest formed generation, in place of an earlier one.
    pub(crate) async fn record_restore_choice(
        &mut self,
        decision: OperatorRestoreDecision,
    ) -> Result<(), StoreRecordError> {
        let (store, _) = self.read(ReadScope::IdentityAndGenerations).await?;
        let key = key(store.current_cluster_identity().map(|it| &it.generation))?;
        let record = ChoiceRecord {
            format: FORMAT,
            decision,
            newest: self.newest_backup_name().await?,
        };
        self.put(&key, &record).await
    }

    /// The choice after the loss of this generation, unless it is void.
    pub(crate) async fn restore_choice(
        &self,
        lost: Option<&GenerationId>,
    ) -> Result<Option<OperatorRestoreDecision>, StoreRecordError> {
        let key = key(lost)?;
        let Some(record) = self.record::<ChoiceRecord>(&key).await? else {
            return self.ensure_deleted(&[key]).await.map(|()| None);
        };
        let is_current = record.newest == self.newest_backup_name().await?;
        Ok(is_current.then_some(record.decision))
    }
}
