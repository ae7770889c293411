//! The backup repository: a restic repository in the store's `restic/` directory.
//!
//! This module knows nothing about individual backups and their layout; see [`super::store`] for those.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ::repository::{Error, Id, Kind, Patience, Pruned, Reader, Repository, Written};
use planner::records::backup::ids::Sha256;
use store::restic::{FOLDER, StoreFiles, key, to_store_error};

use super::increment::{IncrementalUpload, LocalShard};
use super::shard_memory::ShardMemory;
use crate::events;
use crate::log::error_chain;
use crate::runtime::status::BackupBytes;
use crate::store::{BlobReader, Cipher, Prefix, Store, StoreError, remove_unfinished_blobs};

/// The repository of one store, opened lazily. All calls block.
pub struct BackupRepository {
    store: Arc<dyn Store>,
    password: String,
    previous_password: Option<String>,
    /// Passwords that are tried in order if the other passwords are wrong. No key file is ever written for them.
    fallback_passwords: Vec<String>,
    /// Whether the repository is known to have a key file for `password`.
    password_added: AtomicBool,
    open: Mutex<Option<Arc<Repository>>>,
    remembered: Mutex<HashMap<PathBuf, ShardMemory>>,
    bytes: Mutex<BackupBytes>,
}

impl Cipher for BackupRepository {
    fn seal(&self, plain: &[u8]) -> Result<Vec<u8>, StoreError> {
        Ok(self.open_or_create()?.seal(plain))
    }

    fn unseal(&self, sealed: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.open_if_exists()?.and_then(|it| it.unseal(sealed)))
    }
}

impl BackupRepository {
    /// Pass [`repository::OPEN`] as `password` if none is configured.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, password: &str) -> Self {
        Self {
            store,
            password: password.to_owned(),
            previous_password: None,
            fallback_passwords: Vec::new(),
            password_added: AtomicBool::new(false),
            open: Mutex::default(),
            remembered: Mutex::default(),
            bytes: Mutex::default(),
        }
    }

    /// Also accepts the `previous` password for opening the repository, during a password change.
    pub(super) fn with_previous_password(self, previous: Option<&str>) -> Self {
        Self {
            previous_password: previous.map(str::to_owned),
            ..self
        }
    }

    pub(super) fn with_fallback_passwords(self, fallback_passwords: Vec<String>) -> Self {
        Self {
            fallback_passwords,
            ..self
        }
    }

    /// Opens the repository, creating it if it does not exist.
    pub(super) fn open_or_create(&self) -> Result<Arc<Repository>, StoreError> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(repository) = open.as_ref()
            && repository.is_still_there().map_err(to_store_error)?
        {
            return Ok(Arc::clone(repository));
        }
        let files = || Arc::new(StoreFiles(Arc::clone(&self.store)));
        let previous = self.previous_password.as_deref();
        let mut opened = Repository::open_with_previous(files(), &self.password, previous);
        for password in &self.fallback_passwords {
            if matches!(opened, Err(Error::Password { .. })) {
                opened = Repository::open(files(), password);
            }
        }
        let opened = opened.map_err(to_store_error)?;
        Ok(Arc::clone(open.insert(Arc::new(opened))))
    }

    /// Opens the repository only if it exists.
    pub(crate) fn open_if_exists(&self) -> Result<Option<Arc<Repository>>, StoreError> {
        let config = key(Kind::Config, Id([0; 32]))?;
        let index = Prefix::new(format!("{FOLDER}/{}", Kind::Index.folder()))?;
        let mut exists = self.store.is_listed(&config)?;
        if !exists {
            // A repository that has lost only its config file still has index files.
            self.store.blobs(&index, &mut |_| {
                exists = true;
                ControlFlow::Break(())
            })?;
        }
        match exists {
            true => self.open_or_create().map(Some),
            false => Ok(None),
        }
    }

    /// Finds missing and corrupt files, so that new backups do not depend on them, and returns their names.
    pub(super) fn find_damage(&self) -> Result<Vec<String>, StoreError> {
        self.open_or_create()?.mend().map_err(to_store_error)
    }

    /// Whether a password change still needs [`Self::add_password`]. It does not block.
    pub(super) fn is_password_change_pending(&self) -> bool {
        self.previous_password.is_some() && !self.password_added.load(Ordering::Relaxed)
    }

    /// Writes the key file for the new password. If no repository exists, the change stays pending, because a task with
    /// the old password may still create the repository.
    pub(super) fn add_password(&self) -> Result<(), StoreError> {
        let Some(repository) = self.open_if_exists()? else {
            return Ok(());
        };
        for file in repository.mend().map_err(to_store_error)? {
            tracing::warn!(
                event = events::REPOSITORY_MENDED,
                "Backup repository file {file} was missing or corrupt"
            );
        }
        self.password_added.store(true, Ordering::Relaxed);
        tracing::info!(
            event = events::REPOSITORY_MENDED,
            "The new password opens the backup repository; ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS can be removed"
        );
        Ok(())
    }

    /// Removes data that no restic snapshot references, and leftovers of killed writers. It may take minutes.
    pub(super) fn prune(&self) -> Result<Pruned, StoreError> {
        let Some(repository) = self.open_if_exists()? else {
            return Ok(Pruned::default());
        };
        let (now, grace_period) = (jiff::Timestamp::now(), Patience::default());
        // Remove leftovers first to free space. A file that cannot be removed must not stop the prune.
        let young = grace_period.young.unsigned_abs();
        if let Err(error) =
            remove_unfinished_blobs(self.store.as_ref(), &Prefix::new(FOLDER)?, young)
        {
            tracing::warn!(event = events::BACKUP_KEPT, "{}", error_chain(&error));
        }
        match repository.prune(now, grace_period).map_err(to_store_error) {
            Err(error) if error.is_full() => repository
                .prune_in_place(now, grace_period)
                .map_err(to_store_error),
            pruned => pruned,
        }
    }

    /// Starts storing a shard.
    pub(super) fn begin_shard_upload(
        &self,
        shard: &LocalShard,
    ) -> Result<IncrementalUpload, StoreError> {
        let writer = self.open_or_create()?.write().map_err(to_store_error)?;
        let now = shard.planned_at;
        let (memory, due) = {
            let mut remembered = self.remembered();
            remembered.retain(|_, shard| !shard.is_obsolete(now));
            let memory = remembered.entry(shard.folder.clone());
            let memory = memory.or_insert_with(|| ShardMemory::new(now));
            memory.used_at = now;
            let due = shard.is_scheduled.then(|| memory.take_due_files(now));
            (memory.clone(), due.unwrap_or_default())
        };
        Ok(IncrementalUpload::new(writer, shard, memory, &due))
    }

    /// Makes the shard durable, and remembers its files for the next incremental backup.
    pub(super) fn finish_shard_upload(
        &self,
        shard: IncrementalUpload,
    ) -> Result<Written, StoreError> {
        let folder = shard.shard_dir().to_owned();
        self.byte_counters().read_from_qdrant += shard.bytes_from_qdrant();
        let (memory, written) = shard.finish();
        self.remembered().insert(folder, memory);
        let written = written.map_err(to_store_error)?;
        self.byte_counters().added_to_repository += written.added;
        Ok(written)
    }

    /// Remembers the files that an unfinished upload has stored.
    pub(super) fn abandon_shard_upload(&self, shard: IncrementalUpload) {
        let folder = shard.shard_dir().to_owned();
        self.byte_counters().read_from_qdrant += shard.bytes_from_qdrant();
        let (memory, stored) = shard.abandon();
        if let Err(error) = stored {
            // The upload reports its own failure.
            tracing::debug!(
                "The next backup reads some files of {} again: {}",
                folder.display(),
                error_chain(&error)
            );
        }
        self.remembered().insert(folder, memory);
    }

    pub(super) fn byte_counters(&self) -> MutexGuard<'_, BackupBytes> {
        self.bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remembered(&self) -> MutexGuard<'_, HashMap<PathBuf, ShardMemory>> {
        self.remembered
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a shard by its restic tree. Returns `None` if the repository does not exist.
    ///
    /// # Errors
    /// A store error, which includes missing or corrupt data of the shard.
    pub fn open_shard(&self, tree: Sha256) -> Result<Option<Box<dyn BlobReader>>, StoreError> {
        self.open_reader_with(|repository| repository.read(tree))
    }

    pub(super) fn open_reader_with(
        &self,
        open: impl FnOnce(&Arc<Repository>) -> Result<Reader, Error>,
    ) -> Result<Option<Box<dyn BlobReader>>, StoreError> {
        let Some(repository) = self.open_if_exists()? else {
            return Ok(None);
        };
        Ok(Some(Box::new(RepositoryFile(
            open(&repository).map_err(to_store_error)?,
        ))))
    }
}

/// Reads a shard from the repository as if it were a plain file.
struct RepositoryFile(Reader);

impl BlobReader for RepositoryFile {
    fn size(&self) -> u64 {
        self.0.size()
    }

    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, StoreError> {
        self.0.read(buffer).map_err(to_store_error)
    }
}
