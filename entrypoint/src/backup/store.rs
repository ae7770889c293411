//! Async access to the backups in the store. Calls run one at a time, each with a deadline.
//!
//! Shard files use separate thread pools ([`super::file`]), so that a record never waits behind gigabytes of data.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ::repository::{Pruned, Repository};
use planner::backup::folder::RecordRead;
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::RunningUpload;
use planner::records::backup::ids::{BackupId, CollectionDirectoryIndex};
use planner::records::backup::layout::{self, BackupFolderEntry};
use planner::records::backup::read::{Record, read};
use planner::records::backup::refusal::{RecordFault, RejectedRecord};
use planner::records::backup::{ManifestSnapshotEntry, Pin};
use serde::Serialize;
use tokio::sync::watch;

use super::file::{FileReader, FileWriter, Opener, WriteDestination};
use super::increment::LocalShard;
use super::repository::BackupRepository;
use super::{BackupStoreError, FileError, key, record_blobs};
use crate::config::Config;
use crate::config::Password;
use crate::log::error_chain;
use crate::platform::priority;
use crate::store::StoreHandle;
use crate::store::blocking::{Call, Job, Pool};
use crate::store::records::StoreRecords;
use crate::store::restic::FOLDER;
use crate::store::{
    Cipher, CreateOutcome, HungCall, Key, Op, Prefix, Store, StoreError, remove_unfinished_blobs,
};

/// The maximum number of files in one backup that [`BackupStore::list_backup_files`] lists in memory.
const MAX_INSIDE: usize = 64 * 1024;

/// The maximum number of concurrent record reads when their order does not matter.
pub(super) const MAX_CONCURRENT_READS: usize = 16;
/// A fold reads up to 27,000 small objects. At 30 ms each, this is just below the rate that S3 allows for one prefix.
pub(super) const MAX_CONCURRENT_LOG_READS: usize = 160;

/// The maximum number of concurrent file reads. Each takes a thread and about 1 MiB of memory, and more concurrency
/// does not speed up a node's recovery.
const READ: usize = 4;

/// The timeout for an operation on the whole repository, which reads its index and about a hundred restic snapshots.
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(120);

/// The timeout for one step of writing or reading a shard in the repository: writing, syncing and reading back an
/// 8 MiB pack, or reading the index.
const PACK: Duration = Duration::from_secs(120);

/// A cheaply cloneable handle to the backups. Every call has a timeout.
///
/// Calls run one at a time, in order. While one hangs, all others fail immediately with an error that names it and its
/// duration. Dropping a future does not cancel the call: a write that has started continues.
#[derive(Clone)]
pub struct BackupStore {
    shared: Arc<Shared>,
    /// The nice value of the threads that write files.
    niceness: i32,
    /// Whether reads run concurrently and may overtake writes.
    unordered: bool,
    /// Whether files are read for a restore.
    restores: bool,
    served: Arc<Served>,
    upload: Arc<watch::Sender<Option<RunningUpload>>>,
}

#[derive(Default)]
struct Served {
    bytes: AtomicU64,
    failures: AtomicU64,
}

struct Shared {
    place: String,
    call_timeout: Duration,
    /// How long reading or writing a shard file may go without progress.
    files: Duration,
    store: Arc<dyn Store>,
    records: Pool,
    many_records: Pool,
    written: Pool,
    /// An upload must not hold up an undo backup, for which clients wait.
    imported: Pool,
    read: Pool,
    /// A restore must not wait behind a verification or a download, which can take hours.
    restored: Pool,
    restic: Arc<BackupRepository>,
    /// The thread pool for operations on the whole restic repository.
    snapshots: Pool,
    /// The thread pool for checking all packs. A check continues after its timeout and must not delay a running backup.
    mending: Pool,
    pruning: Pool,
    write_log: Pool,
}

pub(super) struct UploadReport<'a>(&'a BackupStore);

impl Drop for UploadReport<'_> {
    fn drop(&mut self) {
        self.0.upload.send_replace(None);
    }
}

/// The contents of a backup's directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupFiles {
    /// The files that belong to the backup, with their sizes in bytes, sorted.
    pub own_files: Vec<(BackupFolderEntry, u64)>,
    /// The paths of unrecognized files. They are never deleted, so they keep the directory from being removed.
    pub unrecognized_paths: Vec<String>,
    /// Whether the listing is complete rather than cut off at a limit.
    pub is_listing_complete: bool,
}

impl BackupStore {
    /// The cluster's records in the same store.
    pub(crate) fn cluster_records(&self) -> StoreRecords {
        let store = StoreHandle::new(Arc::clone(&self.shared.store), self.shared.call_timeout);
        StoreRecords::new(store, "restore".into())
    }

    /// Opens the backups in `store` with the configured passwords and timeout.
    pub fn from_config(config: &Config, store: Arc<dyn Store>) -> Self {
        let password = config.backup_password.as_ref().map(Password::expose);
        let previous = config
            .backup_password_previous
            .as_ref()
            .map(Password::expose);
        let restic =
            BackupRepository::new(Arc::clone(&store), password.unwrap_or(::repository::OPEN));
        Self::with_repository(
            store,
            config.store_timeout,
            restic.with_previous_password(previous),
        )
    }

    /// `call_timeout` is the timeout of each call. A file transfer is aborted after making no progress for that long,
    /// or for the store's own file timeout if that is longer.
    pub fn new(store: Arc<dyn Store>, call_timeout: Duration, password: &str) -> Self {
        let restic = BackupRepository::new(Arc::clone(&store), password);
        Self::with_repository(store, call_timeout, restic)
    }

    /// Opens the backups in another cluster's `store`, using the default password or one of `passwords`. The new handle
    /// shares only the counters of served files with `self`.
    pub(crate) fn of_other_cluster(&self, store: Arc<dyn Store>, passwords: &[Password]) -> Self {
        let passwords = passwords.iter().map(|it| it.expose().to_owned()).collect();
        let restic = BackupRepository::new(Arc::clone(&store), ::repository::OPEN)
            .with_fallback_passwords(passwords);
        Self {
            served: Arc::clone(&self.served),
            ..Self::with_repository(store, self.shared.call_timeout, restic)
        }
    }

    fn with_repository(
        store: Arc<dyn Store>,
        call_timeout: Duration,
        restic: BackupRepository,
    ) -> Self {
        let shared = Shared {
            place: store.describe(),
            call_timeout,
            files: call_timeout.max(store.blob_timeout()),
            restic: Arc::new(restic),
            store,
            records: Pool::with_permanent_thread("backup-records"),
            many_records: Pool::new("backup-catalog", MAX_CONCURRENT_READS),
            written: Pool::new("backup-write", 1),
            imported: Pool::new("upload-write", 1),
            read: Pool::new("backup-read", READ),
            restored: Pool::new("restore-read", READ),
            snapshots: Pool::new("snapshots", 1),
            mending: Pool::new("mending", 1),
            pruning: Pool::new("prune", 1),
            write_log: Pool::new("write-log-read", MAX_CONCURRENT_LOG_READS),
        };
        Self {
            shared: Arc::new(shared),
            niceness: priority::BACKGROUND,
            unordered: false,
            restores: false,
            served: Arc::default(),
            upload: Arc::default(),
        }
    }

    /// A handle that writes files at normal CPU priority, for a backup taken while Qdrant is closed to clients.
    #[must_use]
    pub fn at_normal_cpu_priority(&self) -> Self {
        Self {
            niceness: priority::NORMAL,
            ..self.clone()
        }
    }

    /// A handle that reads files on the threads of restores.
    pub(crate) fn for_restores(&self) -> Self {
        Self {
            restores: true,
            ..self.clone()
        }
    }

    /// A handle for reading thousands of records, [`MAX_CONCURRENT_READS`] at a time.
    pub(super) fn with_concurrent_reads(&self) -> Self {
        Self {
            unordered: true,
            ..self.clone()
        }
    }

    /// Encrypts other data with the key of the backups, so that the backup password protects it too.
    pub(crate) fn cipher(&self) -> Arc<dyn Cipher> {
        self.shared.restic.clone()
    }

    /// The store's location, for messages.
    #[must_use]
    pub fn describe_location(&self) -> &str {
        &self.shared.place
    }

    /// The calls and file transfers that have exceeded their timeout and are still running.
    #[must_use]
    pub fn hung_calls(&self) -> Vec<HungCall> {
        let Shared {
            records,
            many_records,
            written,
            read,
            restored,
            ..
        } = self.shared.as_ref();
        [records, many_records, written, read, restored]
            .into_iter()
            .flat_map(Pool::hung_calls)
            .collect()
    }

    /// Whether a read or write of a backup record has exceeded its timeout and is still running.
    pub(super) fn has_hung_call(&self) -> bool {
        !self.shared.records.hung_calls().is_empty()
    }

    /// Lists the directories whose name is a backup id. Only their records show whether they are valid backups.
    ///
    /// # Errors
    /// A store error: [`StoreError::Timeout`] on timeout, or [`StoreError::EarlierCallHung`] while an earlier call hangs.
    pub async fn list_backup_ids(&self) -> Result<BTreeSet<BackupId>, StoreError> {
        let prefix = Prefix::new(layout::BACKUPS_FOLDER)?;
        let names = self.call_store(Op::List, prefix.as_str().to_owned(), move |s| {
            s.folders(&prefix)
        });
        let names = names.await?;
        Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// Reads one record of a backup. The result distinguishes invalid, absent and unreadable records, because an
    /// unreadable one is no evidence about the backup.
    pub async fn read_record<R: Record>(
        &self,
        backup: BackupId,
        entry: BackupFolderEntry,
    ) -> RecordRead<R> {
        let (folder, path) = (backup.to_string(), entry.path());
        match self.load(backup, entry).await {
            Ok(None) => RecordRead::Absent,
            Ok(Some(bytes)) => match read(&folder, &path, &bytes) {
                Ok(record) => RecordRead::Valid(record),
                Err(refusal) => RecordRead::Invalid(refusal),
            },
            Err(StoreError::TooLarge { size, .. }) => RecordRead::Invalid(RejectedRecord {
                folder,
                path,
                fault: RecordFault::TooLarge(size),
            }),
            Err(error) => RecordRead::Unreadable(error_chain(&error)),
        }
    }

    async fn load(
        &self,
        backup: BackupId,
        entry: BackupFolderEntry,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let key = key(backup, entry)?;
        self.call_store(Op::Read, key.as_str().to_owned(), move |store| {
            record_blobs::load(store, &key)
        })
        .await
    }

    /// Creates a record unless its key exists. Among writers of different bytes, exactly one gets [`CreateOutcome::OursStored`]. A
    /// writer of identical bytes gets it too, so a retry after a lost response is safe.
    ///
    /// # Errors
    /// If [`BackupStoreError::may_have_succeeded`], the write may have taken effect or still may, and the caller should retry.
    /// Otherwise nothing was written.
    pub async fn create_record<R: Record + Serialize>(
        &self,
        record: &R,
    ) -> Result<CreateOutcome, BackupStoreError> {
        let (key, bytes) = encode(record)?;
        let created = self.call_store(Op::Create, key.as_str().to_owned(), move |store| {
            record_blobs::create(store, &key, &bytes)
        });
        Ok(created.await?)
    }

    /// Replaces a backup's pin in one step, so that retention never finds the backup without one.
    pub(super) async fn replace_pin(&self, pin: &Pin) -> Result<(), BackupStoreError> {
        let (key, bytes) = encode(pin)?;
        let put = self.call_store(Op::Put, key.as_str().to_owned(), move |store| {
            store.put(&key, &bytes)
        });
        Ok(put.await?)
    }

    /// Lists the verification records of a backup.
    pub(super) async fn verifications(
        &self,
        backup: BackupId,
    ) -> Result<Vec<BackupFolderEntry>, StoreError> {
        let folder = layout::backup_folder(backup);
        let prefix = Prefix::new(format!("{folder}/{}", layout::VERIFICATIONS_FOLDER))?;
        let keys = self
            .call_store(Op::List, prefix.as_str().to_owned(), move |s| {
                s.list(&prefix)
            })
            .await?;
        let entries = keys.iter().filter_map(|key| path_in_backup(&folder, key));
        let entries = entries.filter_map(BackupFolderEntry::from_path);
        Ok(entries
            .filter(|e| matches!(e, BackupFolderEntry::Verification(..)))
            .collect())
    }

    /// Lists a backup's directory recursively, without the temporary files of interrupted writes.
    ///
    /// # Errors
    /// [`BackupStoreError::TooManyFilesToList`] instead of a partial listing; otherwise as [`BackupStore::list_backup_ids`].
    pub async fn list_backup_files(
        &self,
        backup: BackupId,
    ) -> Result<BackupFiles, BackupStoreError> {
        let inside = self.list_backup_files_up_to(backup, MAX_INSIDE).await?;
        match inside.is_listing_complete {
            true => Ok(inside),
            false => Err(BackupStoreError::TooManyFilesToList {
                path: layout::backup_folder(backup),
                limit: MAX_INSIDE,
            }),
        }
    }

    /// Like [`BackupStore::list_backup_files`], but stops after `most` entries. Listing many thousands of files can exceed the
    /// timeout of a store call.
    ///
    /// # Errors
    /// As [`BackupStore::list_backup_ids`].
    pub async fn list_backup_files_up_to(
        &self,
        backup: BackupId,
        most: usize,
    ) -> Result<BackupFiles, StoreError> {
        let folder = layout::backup_folder(backup);
        let prefix = Prefix::new(&folder)?;
        let inside = self.call_store(Op::List, prefix.as_str().to_owned(), move |store| {
            let mut inside = BackupFiles {
                is_listing_complete: true,
                ..BackupFiles::default()
            };
            store.blobs(&prefix, &mut |listed| {
                let Some(path) = path_in_backup(&folder, &listed.key) else {
                    return ControlFlow::Continue(());
                };
                if inside.own_files.len() + inside.unrecognized_paths.len() >= most {
                    inside.is_listing_complete = false;
                    return ControlFlow::Break(());
                }
                match BackupFolderEntry::from_path(path) {
                    Some(entry) => inside.own_files.push((entry, listed.size)),
                    None => inside.unrecognized_paths.push(path.to_owned()),
                }
                ControlFlow::Continue(())
            })?;
            Ok(inside)
        });
        let mut inside = inside.await?;
        inside.own_files.sort();
        inside.unrecognized_paths.sort();
        Ok(inside)
    }

    /// Removes one entry of a backup, and any directories that this leaves empty. Returns `false` if the entry did not
    /// exist. The planner decides what may be removed, and in which order.
    ///
    /// # Errors
    /// As [`BackupStore::create_record`].
    pub async fn remove_entry(
        &self,
        backup: BackupId,
        entry: BackupFolderEntry,
    ) -> Result<bool, StoreError> {
        let key = key(backup, entry)?;
        self.call_store(Op::Remove, key.as_str().to_owned(), move |store| {
            store.remove_blob(&key)
        })
        .await
    }

    /// Removes the temporary files of interrupted writes from a backup, if none was modified within `older`. Returns
    /// how many remain. The planner decides for which backups this is safe.
    ///
    /// # Errors
    /// As [`BackupStore::create_record`].
    pub async fn remove_stale_temp_files(
        &self,
        backup: BackupId,
        older: Duration,
    ) -> Result<usize, StoreError> {
        let prefix = Prefix::new(layout::backup_folder(backup))?;
        self.call_store(Op::Remove, prefix.as_str().to_owned(), move |store| {
            remove_unfinished_blobs(store, &prefix, older)
        })
        .await
    }

    /// Removes a backup's empty directories. A concurrent writer would have to recreate its directory, so use this only
    /// for backups that are being deleted and for directories that never became a backup.
    ///
    /// # Errors
    /// As [`BackupStore::create_record`].
    pub async fn remove_empty_folders(&self, backup: BackupId) -> Result<(), StoreError> {
        let prefix = Prefix::new(layout::backup_folder(backup))?;
        let folded = self.call_store(Op::Remove, prefix.as_str().to_owned(), move |store| {
            for folder in store.folders(&prefix)? {
                store.prune(&Prefix::new(prefix.join(&folder)?.as_str())?);
            }
            store.prune(&prefix);
            Ok(())
        });
        folded.await
    }

    /// Starts writing one peer's replica of a shard into the repository. Files are written one at a time, and the call
    /// waits up to the file timeout for its turn.
    ///
    /// # Errors
    /// [`FileError::EarlierFileHangs`] immediately while an earlier file's thread hangs; [`FileError::TooManyOpenFiles`];
    /// [`FileError::TimedOut`]; or a store error.
    pub async fn begin_shard_upload(
        &self,
        backup: BackupId,
        index: CollectionDirectoryIndex,
        shard: ShardId,
        peer: PeerId,
        local: LocalShard,
    ) -> Result<FileWriter, FileError> {
        let key = key(backup, BackupFolderEntry::ShardFile(index, shard, peer))
            .map_err(StoreError::from)?;
        let target = WriteDestination::Repository(Arc::clone(&self.shared.restic), local);
        self.begin_write(&self.shared.written, target, key).await
    }

    /// Starts writing a shard of a client's snapshot into the repository. `name` appears in errors.
    ///
    /// # Errors
    /// As [`BackupStore::begin_shard_upload`].
    pub(super) async fn begin_shard_import(&self, name: Key) -> Result<FileWriter, FileError> {
        let target = WriteDestination::Import(Arc::clone(&self.shared.restic));
        self.begin_write(&self.shared.imported, target, name).await
    }

    async fn begin_write(
        &self,
        pool: &Pool,
        target: WriteDestination,
        name: Key,
    ) -> Result<FileWriter, FileError> {
        let longest = PACK.max(self.shared.files);
        let call = Call::new(Op::WriteBlob, name.as_str(), longest).with_queue_timeout(longest);
        FileWriter::begin(pool, call, target, name, self.niceness).await
    }

    /// Opens a file from this backup's manifest, in the backup's directory or in the repository. Returns `None` if it
    /// does not exist. Concurrent reads are limited, and the call waits up to `longest` for a slot. The caller must
    /// check that the backup is valid.
    ///
    /// # Errors
    /// [`FileError::EarlierFileHangs`] immediately while all reader threads hang; [`FileError::TooManyOpenFiles`]; [`FileError::TimedOut`];
    /// or a store error.
    pub async fn open_shard_file(
        &self,
        backup: BackupId,
        index: CollectionDirectoryIndex,
        file: &ManifestSnapshotEntry,
        longest: Duration,
    ) -> Result<Option<FileReader>, FileError> {
        self.open_skipping_verified_chunks(backup, index, file, longest, None)
            .await
    }

    /// Like [`BackupStore::open_shard_file`], but skips repository data that this task verified no more than `within` ago.
    pub(super) async fn open_skipping_verified_chunks(
        &self,
        backup: BackupId,
        index: CollectionDirectoryIndex,
        file: &ManifestSnapshotEntry,
        longest: Duration,
        within: Option<Duration>,
    ) -> Result<Option<FileReader>, FileError> {
        let entry = BackupFolderEntry::ShardFile(index, file.shard, file.source_peer);
        let key = key(backup, entry).map_err(StoreError::from)?;
        let Shared {
            store,
            read,
            restored,
            files,
            restic,
            ..
        } = self.shared.as_ref();
        let (store, restic) = (Arc::clone(store), Arc::clone(restic));
        let (tree, size) = (file.restic_tree_id, file.bytes);
        let source: Opener = Box::new(move |key| match (tree, within) {
            (None, _) => store.blob(key),
            (Some(tree), None) => restic.open_shard(tree),
            (Some(tree), Some(within)) => {
                restic.open_reader_with(|repository| repository.read_unverified(tree, size, within))
            }
        });
        let files = tree.map_or(*files, |_| PACK.max(*files));
        let call = Call::new(Op::Read, key.as_str(), files).with_queue_timeout(longest);
        let pool = if self.restores { restored } else { read };
        FileReader::begin(pool, call, source, key).await
    }

    /// Runs an operation on the whole repository, with a longer timeout.
    pub(crate) async fn run_on_repository<T: Send + 'static>(
        &self,
        op: Op,
        work: impl FnOnce(&BackupRepository) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let call_timeout = self.shared.files.max(REPOSITORY_TIMEOUT);
        let call = Call::new(op, FOLDER, call_timeout);
        let restic = Arc::clone(&self.shared.restic);
        self.shared
            .snapshots
            .write(call, move || work(&restic))
            .await
    }

    /// Runs one of the many calls that reading, folding or deleting the write log takes.
    pub(super) async fn run_on_log<T: Send + 'static>(
        &self,
        op: Op,
        work: impl FnOnce(&Self) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let call = Call::new(op, "log", self.shared.files.max(PACK));
        let this = self.clone();
        self.shared.write_log.read(call, move || work(&this)).await
    }

    /// The store itself, whose calls block.
    pub(super) fn blocking(&self) -> &dyn Store {
        self.shared.store.as_ref()
    }

    /// Opens or creates the repository. It blocks.
    pub(super) fn open_repository(&self) -> Result<Arc<Repository>, StoreError> {
        self.shared.restic.open_or_create()
    }

    /// Opens the repository if it exists. It blocks.
    pub(super) fn existing_repository(&self) -> Result<Option<Arc<Repository>>, StoreError> {
        self.shared.restic.open_if_exists()
    }

    /// Checks the repository for missing and corrupt files, with `call_timeout` as the timeout, and returns their
    /// names.
    pub(super) async fn missing_or_corrupt_files(
        &self,
        call_timeout: Duration,
    ) -> Result<Vec<String>, StoreError> {
        let call = Call::new(Op::WriteBlob, FOLDER, call_timeout);
        let restic = Arc::clone(&self.shared.restic);
        self.shared
            .mending
            .write(call, move || restic.find_damage())
            .await
    }

    /// During a password change, writes the repository's key file for the new password if it does not exist yet.
    pub(super) async fn add_password(&self) -> Result<(), StoreError> {
        let restic = Arc::clone(&self.shared.restic);
        if !restic.is_password_change_pending() {
            return Ok(());
        }
        let call = Call::new(Op::WriteBlob, FOLDER, REPOSITORY_TIMEOUT);
        self.shared
            .mending
            .write(call, move || restic.add_password())
            .await
    }

    /// The number of bytes of backup files that this task has served to Qdrant for restores.
    pub(crate) fn bytes_served(&self) -> u64 {
        self.served.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn add_bytes_served(&self, bytes: usize) {
        self.served.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// How often this task could not read a backup file that Qdrant had asked for.
    pub(crate) fn files_not_served(&self) -> u64 {
        self.served.failures.load(Ordering::Relaxed)
    }

    pub(crate) fn add_file_not_served(&self) {
        self.served.failures.fetch_add(1, Ordering::Relaxed);
    }

    /// The shard that this task is reading for a backup.
    pub(crate) fn running_upload(&self) -> Option<RunningUpload> {
        self.upload.borrow().clone()
    }

    /// Makes this the [`Self::running_upload`] until the result is dropped.
    pub(super) fn report_upload(&self, upload: RunningUpload) -> UploadReport<'_> {
        self.upload.send_replace(Some(upload));
        UploadReport(self)
    }

    /// How many bytes this task has read from Qdrant and added to the restic repository for backups.
    pub(crate) fn upload_byte_counts(&self) -> crate::runtime::status::BackupBytes {
        *self.shared.restic.byte_counters()
    }

    /// Starts pruning the repository in the background, because it may take minutes or hang with the store.
    pub(super) async fn begin_prune(&self) -> Result<Job<Result<Pruned, StoreError>>, StoreError> {
        let restic = Arc::clone(&self.shared.restic);
        let call = Call::new(Op::Remove, FOLDER, Duration::MAX).with_queue_timeout(Duration::ZERO);
        let begun = self.shared.pruning.start(&call, move |_| {
            priority::set_thread_niceness(priority::BACKGROUND);
            restic.prune()
        });
        begun.await.map_err(|why| call.not_started_error(why))
    }

    pub(super) async fn call_store<T: Send + 'static>(
        &self,
        op: Op,
        path: String,
        work: impl FnOnce(&dyn Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (store, call) = (
            Arc::clone(&self.shared.store),
            Call::new(op, &path, self.shared.call_timeout),
        );
        let work = move || work(&*store);
        match op {
            Op::Read | Op::List if self.unordered => {
                self.shared.many_records.read(call, work).await
            }
            Op::Open | Op::Read | Op::List => self.shared.records.read(call, work).await,
            Op::Create | Op::Put | Op::Remove | Op::WriteBlob | Op::PublishBlob => {
                self.shared.records.write(call, work).await
            }
        }
    }
}

fn encode<R: Record + Serialize>(record: &R) -> Result<(Key, Vec<u8>), BackupStoreError> {
    let (backup, path) = (record.backup(), record.place());
    let key =
        Key::new(format!("{}/{path}", layout::backup_folder(backup))).map_err(StoreError::from)?;
    let bytes = serde_json::to_vec(record).map_err(|source| BackupStoreError::Encode {
        path: key.to_string(),
        source,
    })?;
    // Validate first: records are immutable, and an invalid one makes a complete backup unusable.
    read::<R>(&backup.to_string(), &path, &bytes).map_err(BackupStoreError::InvalidRecord)?;
    Ok((key, bytes))
}

/// The path of `key` relative to a backup's directory.
fn path_in_backup<'a>(folder: &str, key: &'a Key) -> Option<&'a str> {
    key.as_str().strip_prefix(folder)?.strip_prefix('/')
}
