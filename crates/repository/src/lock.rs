//! A permanent, non-exclusive restic lock. It blocks `restic prune`, `forget` and other commands that need an exclusive
//! lock, because they would delete the packs of running backups.

use super::key::hash;
use super::{Error, Repository};

/// restic never considers this lock stale: its timestamp is in the future, and its hostname matches no real host.
const LOCK: &str = r#"{"time":"2200-01-01T00:00:00Z","exclusive":false,"hostname":"the Qdrant cluster (do not unlock)","username":"entrypoint","pid":1}"#;

impl Repository {
    /// Writes the lock. Encryption is deterministic, so all tasks produce the same single file.
    pub(crate) fn ensure_lock(&self) -> Result<(), Error> {
        let sealed = self.key.seal_deterministically(LOCK.as_bytes());
        Ok(self.files.ensure_lock(hash(&sealed), &sealed)?)
    }
}
