//! Refuses a change that Qdrant would apply in part and then refuse, before it is proposed to Raft.

use std::collections::HashMap;
use std::time::Duration;

use super::TableOfContent;
use crate::content_manager::collection_meta_ops::{AliasOperations, CollectionMetaOperations, UpdateCollectionOperation};
use crate::content_manager::collections_ops::Checker as _;
use crate::content_manager::consensus_manager::ConsensusStateRef;
use crate::content_manager::consensus_ops::ConsensusOperations;
use crate::content_manager::errors::{StorageError, StorageResult};

impl TableOfContent {
    /// Returns the error that the change would get. This node may be behind, so it catches up before it refuses.
    pub(crate) async fn check_whole(
        &self,
        change: &CollectionMetaOperations,
        consensus: Option<&ConsensusStateRef>,
        timeout: Option<Duration>,
    ) -> StorageResult<()> {
        if self.try_out(change).await.is_ok() {
            return Ok(());
        }
        if let Some(consensus) = consensus {
            // Identical proposals share their response.
            let nothing = CollectionMetaOperations::Nop { token: uuid::Uuid::new_v4().as_u128() as usize };
            consensus.propose_consensus_op_with_await(ConsensusOperations::CollectionMeta(Box::new(nothing)), timeout).await?;
        }
        self.try_out(change).await
    }

    async fn try_out(&self, change: &CollectionMetaOperations) -> StorageResult<()> {
        match change {
            CollectionMetaOperations::ChangeAliases(change) => self.try_aliases(&change.actions).await,
            CollectionMetaOperations::UpdateCollection(change) => self.try_settings(change).await,
            _ => Ok(()),
        }
    }

    async fn try_aliases(&self, actions: &[AliasOperations]) -> StorageResult<()> {
        let collections = self.collections.read().await;
        let stored = self.alias_persistence.read().await;
        // Whether each alias that an earlier action names exists after it.
        let mut exists = HashMap::new();
        for action in actions {
            let new_name = match action {
                AliasOperations::CreateAlias(action) => {
                    collections.validate_collection_exists(&action.create_alias.collection_name)?;
                    &action.create_alias.alias_name
                }
                AliasOperations::RenameAlias(action) => {
                    let old_name = &action.rename_alias.old_alias_name;
                    if !exists.insert(old_name, false).unwrap_or_else(|| stored.get(old_name).is_some()) {
                        return Err(StorageError::not_found(format!("Alias {old_name} does not exists!")));
                    }
                    &action.rename_alias.new_alias_name
                }
                AliasOperations::DeleteAlias(action) => {
                    exists.insert(&action.delete_alias.alias_name, false);
                    continue;
                }
            };
            collections.validate_collection_not_exists(new_name)?;
            exists.insert(new_name, true);
        }
        Ok(())
    }

    async fn try_settings(&self, change: &UpdateCollectionOperation) -> StorageResult<()> {
        let (dense, sparse) = (&change.update_collection.vectors, &change.update_collection.sparse_vectors);
        if dense.is_none() && sparse.is_none() {
            return Ok(());
        }
        let collection = self.get_collection_unchecked(&change.collection_name).await?;
        let params = collection.state().await.config.params;
        dense.iter().try_for_each(|dense| dense.check_vector_names(&params))?;
        Ok(sparse.iter().try_for_each(|sparse| sparse.check_vector_names(&params))?)
    }
}
