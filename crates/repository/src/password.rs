//! Changes the repository password in two steps, so that tasks with the old and the new password can run side by side.
//!
//! A task that has both passwords adds a key file for the new password, which lists the key files that it replaces. A
//! task that has only the new password removes the listed files. A key file can only list older key files, so tasks
//! with different passwords never remove the newest key file.

use std::collections::BTreeSet;
use std::sync::PoisonError;

use super::key::{Key, KeyFile, newest, unlock};
use super::{Error, Id, Kind, Repository};

/// The key file for this task's password, and the state of a password change.
pub(crate) struct Credentials {
    /// The key file for this task's password. While `pending` is set, it may still be the previous password's.
    pub(crate) file: KeyFile,
    /// The new and the previous password. Cleared once the new password is known to have a key file.
    pub(crate) pending: Option<(String, String)>,
    /// Whether to keep the previous password's key files, because tasks that use it may still start.
    pub(crate) keeps_previous: bool,
}

impl Repository {
    /// Restores the key files of this task's password and takes the next step of a password change.
    /// Returns the paths of the files that were missing or corrupt.
    pub(crate) fn repair_keys(&self) -> Result<Vec<String>, Error> {
        let credentials = self.credentials.lock();
        let mut credentials = credentials.unwrap_or_else(PoisonError::into_inner);
        if let Some((password, previous)) = &credentials.pending {
            credentials.file = self.add_password(password, previous)?;
            credentials.pending = None;
        }
        let mut repaired = Vec::new();
        for (id, copy) in credentials.file.copies() {
            if self.files.read(Kind::Key, id)?.as_ref() != Some(&copy) {
                repaired.push(self.rewrite(Kind::Key, id, &copy)?);
            }
        }
        // Remove old key files last, after both copies of ours have been verified.
        if !credentials.keeps_previous && !credentials.file.replaces.is_empty() {
            for id in self.list(Kind::Key)? {
                if credentials.file.replaces.contains(&id) {
                    self.files.remove(Kind::Key, id)?;
                }
            }
        }
        Ok(repaired)
    }

    /// Returns a key file for `password` that replaces all key files of `previous`, writing it if it does not exist.
    fn add_password(&self, password: &str, previous: &str) -> Result<KeyFile, Error> {
        let opened_by = |password| -> Result<Vec<KeyFile>, Error> {
            let is_ours = |key: &Key| *key == self.key;
            let opened = unlock(self.files.as_ref(), password, is_ours)?.opened;
            Ok(opened.into_iter().map(|(_, file)| file).collect())
        };
        let (current, old) = (opened_by(password)?, opened_by(previous)?);
        let mut replaces: BTreeSet<Id> = old.iter().flat_map(KeyFile::lineage).collect();
        let is_complete = |file: &&KeyFile| replaces.is_subset(&file.replaces);
        if let Some(file) = newest(current.iter(), |file| file).filter(is_complete) {
            return Ok(file.clone());
        }
        replaces.extend(current.iter().flat_map(KeyFile::lineage));
        let file = KeyFile::new(&self.key, password, replaces)
            .ok_or_else(|| self.damaged("the newly generated key"))?;
        for (id, copy) in file.copies() {
            self.files.write(Kind::Key, id, &copy)?;
        }
        Ok(file)
    }
}
