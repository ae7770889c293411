//! Turns the backup that an operator chose before the cluster formed into a decision for its disaster recovery.

use anyhow::Context;
use planner::records::RestoreProgress;
use planner::restore::decision::OperatorRestoreDecision;

use super::driver::Restore;
use super::outcome::{StepResult, transient};
use crate::qdrant::metadata::{CLUSTER_IDENTITY, OPERATOR_RESTORE_DECISION};

impl Restore<'_, RestoreProgress> {
    /// Returns whether there is such a choice, and no later decision.
    pub(super) async fn adopt_stored_choice(&self) -> StepResult<bool> {
        let client = &self.context.client;
        let decided = OPERATOR_RESTORE_DECISION.read(client).await;
        if decided.map_err(|error| transient(&error))?.is_some() {
            return Ok(false);
        }
        let formed = CLUSTER_IDENTITY.read(client).await;
        let formed = formed.map_err(|error| transient(&error))?;
        let formed = formed.context("the cluster has not formed yet")?;
        let records = self.context.backup_store.cluster_records();
        let choice = records.restore_choice(formed.previous_generation.as_ref());
        let Some(choice) = choice.await.map_err(|error| transient(&error))? else {
            return Ok(false);
        };
        let decision = OperatorRestoreDecision {
            generation: self.record.generation.clone(),
            ..choice
        };
        self.ensure_same_term_and_record().await?;
        let written = OPERATOR_RESTORE_DECISION.write(client, &decision).await;
        written.map(|()| true).map_err(|error| transient(&error))
    }
}
