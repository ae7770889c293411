//! Lists the packs of the repository that any task has found missing or corrupt.

use std::collections::BTreeSet;

use ::repository::Kind;

use crate::backup::BackupStore;
use crate::store::restic::FOLDER;
use crate::store::{Op, Prefix, StoreError};

impl BackupStore {
    /// Lists the files in `restic/doubted/`. If there are too many to list, returns the directory name as the only
    /// entry, so that even a large loss does not stop verification.
    pub(crate) async fn suspect_packs(&self) -> Result<BTreeSet<String>, StoreError> {
        let folder = format!("{FOLDER}/{}", Kind::Doubt.folder());
        let prefix = Prefix::new(&folder)?;
        let listed = self.call_store(Op::List, folder.clone(), move |store| store.list(&prefix));
        match listed.await {
            Ok(keys) => Ok(keys.iter().map(|key| key.name().to_owned()).collect()),
            Err(StoreError::ListingTooLong { .. }) => Ok(BTreeSet::from([folder])),
            Err(error) => Err(error),
        }
    }
}
