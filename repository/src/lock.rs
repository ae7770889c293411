//! A permanent, non-exclusive restic lock. `restic prune`, `forget` and the other commands that need
//! an exclusive lock refuse to run beside it: they would delete the packs of running backups.

use super::key::hash;
use super::{Error, Repository};

/// It never becomes stale: its time is in the future, and no host has this name.
const LOCK: &str = r#"{"time":"2200-01-01T00:00:00Z","exclusive":false,"hostname":"the Qdrant cluster (do not unlock)","username":"entrypoint","pid":1}"#;

impl Repository {
    /// All tasks compute the same file, so there is only ever one.
    pub(crate) fn ensure_lock(&self) -> Result<(), Error> {
        let sealed = self.key.seal_deterministically(LOCK.as_bytes());
        Ok(self.files.ensure_lock(hash(&sealed), &sealed)?)
    }
}
