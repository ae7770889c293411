//! The backup repository in the store: a restic repository in `restic/`, beside the backups.
//!
//! It must not know what a shard or a backup is; that is [`super::store`]'s.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ::repository::{Error, Fault, Files, Id, Kind, Patience, Pruned, Reader, Repository, Written};
use planner::records::backup::ids::Sha256;

use super::increment::{Increment, Remembered};
use crate::events;
use crate::log::chain;
use crate::runtime::status::BackupBytes;
use crate::store::{BlobReader, Key, Prefix, Store, StoreError, remove_leftovers};

/// Its folder in the store.
pub(super) const FOLDER: &str = "restic";

/// How much of a file is read at once.
const BUFFER: usize = 256 * 1024;

/// The repository of one store, opened when it is needed. All calls block.
pub struct BackupRepository {
    store: Arc<dyn Store>,
    password: String,
    previous_password: Option<String>,
    /// Tried in order when the other passwords are wrong. They never get a key file.
    fallback_passwords: Vec<String>,
    /// The key file of `password` is known to exist.
    password_added: AtomicBool,
    open: Mutex<Option<Arc<Repository>>>,
    remembered: Mutex<HashMap<PathBuf, Remembered>>,
    bytes: Mutex<BackupBytes>,
}

impl BackupRepository {
    /// `password`: [`repository::OPEN`] where nobody gives one.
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

    /// During a password change, `previous` opens the repository too.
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

    /// The repository; it is made when there is none.
    pub(super) fn open(&self) -> Result<Arc<Repository>, StoreError> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(there) = open.as_ref()
            && there.is_still_there().map_err(translated)?
        {
            return Ok(Arc::clone(there));
        }
        let place = || Arc::new(Place(Arc::clone(&self.store)));
        let previous = self.previous_password.as_deref();
        let mut opened = Repository::open_with_previous(place(), &self.password, previous);
        for password in &self.fallback_passwords {
            if matches!(opened, Err(Error::Password { .. })) {
                opened = Repository::open(place(), password);
            }
        }
        let opened = opened.map_err(translated)?;
        Ok(Arc::clone(open.insert(Arc::new(opened))))
    }

    /// The same; `None` when there is none, and none is made.
    pub(super) fn existing(&self) -> Result<Option<Arc<Repository>>, StoreError> {
        let config = key(Kind::Config, Id([0; 32]))?;
        let index = Prefix::new(format!("{FOLDER}/{}", Kind::Index.folder()))?;
        let mut there = self.store.shows(&config)?;
        if !there {
            // The configuration alone may be lost.
            self.store.blobs(&index, &mut |_| {
                there = true;
                ControlFlow::Break(())
            })?;
        }
        match there {
            true => self.open().map(Some),
            false => Ok(None),
        }
    }

    /// Finds lost and damaged files, so that nothing new relies on them, and names them.
    pub(super) fn mend(&self) -> Result<Vec<String>, StoreError> {
        self.open()?.mend().map_err(translated)
    }

    /// Whether a password change still needs [`Self::add_password`]. It does not block.
    pub(super) fn is_password_pending(&self) -> bool {
        self.previous_password.is_some() && !self.password_added.load(Ordering::Relaxed)
    }

    /// Writes the key file of the new password. Without a repository it stays pending: an old task may create one.
    pub(super) fn add_password(&self) -> Result<(), StoreError> {
        let Some(repository) = self.existing()? else {
            return Ok(());
        };
        for file in repository.mend().map_err(translated)? {
            tracing::warn!(
                event = events::REPOSITORY_MENDED,
                "{file} was lost or damaged"
            );
        }
        self.password_added.store(true, Ordering::Relaxed);
        tracing::info!(
            event = events::REPOSITORY_MENDED,
            "The new password opens the backup repository; ENTRYPOINT_BACKUP_PASSWORD_PREVIOUS can be removed"
        );
        Ok(())
    }

    /// Takes out what no snapshot needs, and what killed writers have left. It may take minutes.
    pub(super) fn prune(&self) -> Result<Pruned, StoreError> {
        let Some(there) = self.existing()? else {
            return Ok(Pruned::default());
        };
        let (now, patience) = (jiff::Timestamp::now(), Patience::default());
        // First, for it makes room; a file that cannot be removed must not stop the prune.
        let young = patience.young.unsigned_abs();
        if let Err(error) = remove_leftovers(self.store.as_ref(), &Prefix::new(FOLDER)?, young) {
            tracing::warn!(event = events::BACKUP_KEPT, "{}", chain(&error));
        }
        match there.prune(now, patience).map_err(translated) {
            Err(error) if error.is_full() => {
                there.prune_in_place(now, patience).map_err(translated)
            }
            pruned => pruned,
        }
    }

    /// Begins to write the shard that Qdrant has in this folder. Unless that ends well, it is read whole next time.
    pub(super) fn begin(&self, folder: &Path) -> Result<Increment, StoreError> {
        let writer = self.open()?.write().map_err(translated)?;
        self.remembered().retain(|_, shard| shard.is_trusted());
        let before = self.remembered().remove(folder);
        Ok(Increment::new(writer, folder.to_owned(), before))
    }

    /// Makes that shard durable, and remembers it.
    pub(super) fn finish(&self, folder: PathBuf, shard: Increment) -> Result<Written, StoreError> {
        self.bytes().read += shard.read();
        let shard = shard.finish().map_err(translated)?;
        let written = shard.written;
        self.remembered().insert(folder, shard);
        self.bytes().added += written.added;
        Ok(written)
    }

    pub(super) fn bytes(&self) -> MutexGuard<'_, BackupBytes> {
        self.bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remembered(&self) -> MutexGuard<'_, HashMap<PathBuf, Remembered>> {
        self.remembered
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a shard by its folder; `None`: there is no repository.
    ///
    /// # Errors
    /// The store's; that something of it is not there or has changed is one of them.
    pub fn shard(&self, tree: Sha256) -> Result<Option<Box<dyn BlobReader>>, StoreError> {
        self.reader(|there| there.read(tree))
    }

    pub(super) fn reader(
        &self,
        open: impl FnOnce(&Arc<Repository>) -> Result<Reader, Error>,
    ) -> Result<Option<Box<dyn BlobReader>>, StoreError> {
        let Some(there) = self.existing()? else {
            return Ok(None);
        };
        Ok(Some(Box::new(RepositoryFile(
            open(&there).map_err(translated)?,
        ))))
    }
}

/// A shard on its way out.
struct RepositoryFile(Reader);

impl BlobReader for RepositoryFile {
    fn size(&self) -> u64 {
        self.0.size()
    }

    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, StoreError> {
        self.0.read(buffer).map_err(translated)
    }
}

/// The store's own error, where it is one.
pub(super) fn translated(error: Error) -> StoreError {
    match error {
        Error::Files(fault) => match fault.downcast::<StoreError>() {
            Ok(ours) => *ours,
            Err(other) => StoreError::Repository(Box::new(Error::Files(other))),
        },
        other => StoreError::Repository(Box::new(other)),
    }
}

fn key(kind: Kind, id: Id) -> Result<Key, StoreError> {
    Ok(Key::new(format!("{FOLDER}/{}", kind.path(id)))?)
}

/// The store as the repository sees it.
struct Place(Arc<dyn Store>);

impl Place {
    fn list_folder(&self, folder: &str) -> Result<Vec<(Id, u64)>, StoreError> {
        let prefix = Prefix::new(format!("{FOLDER}/{folder}"))?;
        let mut found = Vec::new();
        self.0.blobs(&prefix, &mut |listed| {
            // What is not named like one is none.
            found.extend(listed.key.name().parse().ok().map(|id| (id, listed.size)));
            ControlFlow::Continue(())
        })?;
        Ok(found)
    }

    /// Shows `each` all bytes of a file without hashing them; `false`: the file does not exist.
    fn stream(&self, key: &Key, mut each: impl FnMut(&[u8])) -> Result<bool, StoreError> {
        let Some(mut reader) = self.0.blob(key)? else {
            return Ok(false);
        };
        let mut buffer = vec![0; BUFFER];
        loop {
            match reader.read(&mut buffer)? {
                0 => return Ok(true),
                length => each(buffer.get(..length).unwrap_or_default()),
            }
        }
    }

    fn load(&self, key: &Key) -> Result<Option<Vec<u8>>, StoreError> {
        let mut content = Vec::new();
        let exists = self.stream(key, |bytes| content.extend_from_slice(bytes))?;
        Ok(exists.then_some(content))
    }

    /// Writes a file and compares what the store returns with it: whatever is added later refers to it.
    fn create(&self, key: &Key, bytes: &[u8]) -> Result<(), StoreError> {
        let mut writer = self.0.begin(key)?;
        writer.write(bytes)?;
        writer.finish()?;
        let (mut unread, mut found) = (Some(bytes), 0);
        let exists = self.stream(key, |read| {
            unread = unread.and_then(|unread| unread.strip_prefix(read));
            found += read.len() as u64;
        })?;
        let (path, size) = (key.to_string(), bytes.len() as u64);
        match (exists, unread) {
            (false, _) => Err(StoreError::Vanished { path }),
            (true, Some([])) => Ok(()),
            (true, _) => Err(StoreError::Incomplete { path, size, found }),
        }
    }
}

impl Files for Place {
    fn describe(&self) -> String {
        format!("{}/{FOLDER}", self.0.describe().trim_end_matches('/'))
    }

    fn list(&self, kind: Kind) -> Result<Vec<(Id, u64)>, Fault> {
        if kind == Kind::Config {
            let id = Id([0; 32]);
            let config = self.0.blob(&key(kind, id)?)?;
            return Ok(config.map(|there| (id, there.size())).into_iter().collect());
        }
        Ok(self.list_folder(kind.folder())?)
    }

    fn list_pack_folder(&self, first_byte: u8) -> Result<Option<Vec<(Id, u64)>>, Fault> {
        let folder = format!("{}/{first_byte:02x}", Kind::Pack.folder());
        Ok(Some(self.list_folder(&folder)?))
    }

    fn read(&self, kind: Kind, id: Id) -> Result<Option<Vec<u8>>, Fault> {
        Ok(self.load(&key(kind, id)?)?)
    }

    fn piece(&self, pack: Id, offset: u64, length: usize) -> Result<Option<Vec<u8>>, Fault> {
        Ok(self.0.piece(&key(Kind::Pack, pack)?, offset, length)?)
    }

    fn write(&self, kind: Kind, id: Id, bytes: &[u8]) -> Result<(), Fault> {
        let key = key(kind, id)?;
        if kind == Kind::Pack {
            self.0.reserve()?;
        }
        Ok(self.create(&key, bytes)?)
    }

    fn ensure_lock(&self, id: Id, bytes: &[u8]) -> Result<(), Fault> {
        let key = Key::new(format!("{FOLDER}/locks/{id}")).map_err(StoreError::from)?;
        match self.load(&key)? {
            Some(stored) if stored == bytes => return Ok(()),
            Some(_) => {
                self.0.remove_blob(&key)?;
            }
            None => {}
        }
        match self.create(&key, bytes) {
            // Another task has just written the same bytes.
            Err(StoreError::AlreadyThere { .. }) => Ok(()),
            created => Ok(created?),
        }
    }

    fn remove(&self, kind: Kind, id: Id) -> Result<(), Fault> {
        self.0.remove_blob(&key(kind, id)?)?;
        Ok(())
    }
}
