//! The backups in the store for async code. Calls are done one at a time, each with a deadline.
//!
//! Files of shards have a pool of their own ([`super::file`]), for a record must not wait until
//! gigabytes are written.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ::repository::Pruned;
use planner::backup::folder::RecordRead;
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::backup::FileEntry;
use planner::records::backup::ids::{BackupId, CollectionIndex};
use planner::records::backup::layout::{self, BackupEntry};
use planner::records::backup::read::{Record, read};
use planner::records::backup::refusal::{RecordFault, RecordRefusal};
use serde::Serialize;

use super::file::{FileReader, FileWriter, Opener, Target};
use super::repository::{BackupRepository, FOLDER};
use super::{BackupStoreError, FileError, key, record_blobs};
use crate::config::Config;
use crate::config::Secret;
use crate::log::chain;
use crate::platform::priority;
use crate::store::blocking::{Call, Job, Pool};
use crate::store::{Created, Key, Op, Prefix, Store, StoreError, Stuck, remove_leftovers};

/// Most files in one backup that [`BackupStore::entries`] takes into memory.
const MAX_INSIDE: usize = 64 * 1024;

/// Most records that are read at a time where their order does not matter.
pub(super) const UNORDERED: usize = 16;

/// Most files that are read at a time. Each has a thread and about 1 MiB of memory, and a node that
/// recovers more shards at once than these gets none of them sooner.
const READ: usize = 4;

/// How long something may take that is done to the backup repository as a whole: its index is read, and its
/// snapshots, of which there are about a hundred.
const AS_A_WHOLE: Duration = Duration::from_secs(120);

/// The same for one step of a shard on its way into the repository, or out of it: a pack of 8 MiB is written,
/// synced and read back, or the index is read.
const PACK: Duration = Duration::from_secs(120);

/// A cheap-to-clone view of the backups in which every call ends within about its patience.
///
/// Calls are done one at a time, in the order asked; while one hangs, all others are answered at
/// once with what hangs and since when. A future that is dropped early gives up the answer, not
/// the call: a write that had begun goes on.
#[derive(Clone)]
pub struct BackupStore {
    shared: Arc<Shared>,
    /// Of the threads that write files.
    niceness: i32,
    /// Reads are done several at a time, and may overtake writes.
    unordered: bool,
    served: Arc<AtomicU64>,
}

struct Shared {
    place: String,
    patience: Duration,
    /// The same for the files of shards.
    files: Duration,
    store: Arc<dyn Store>,
    records: Pool,
    many_records: Pool,
    written: Pool,
    read: Pool,
    restic: Arc<BackupRepository>,
    /// For what is done to the repository as a whole.
    snapshots: Pool,
    /// For the look at all of its packs, which goes on when it is given up and must not hold up a backup's end.
    mending: Pool,
    pruning: Pool,
}

/// What lies in the folder of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupFiles {
    /// What is ours, with its size in bytes, in ascending order.
    pub ours: Vec<(BackupEntry, u64)>,
    /// The paths in the backup of what is not. It is left alone, and keeps the folder.
    pub foreign: Vec<String>,
    /// That was all.
    pub complete: bool,
}

impl BackupStore {
    /// The backups of this configuration in `store`.
    pub fn of(config: &Config, store: Arc<dyn Store>) -> Self {
        let password = config.backup_password.as_ref().map(Secret::expose);
        let previous = config.backup_password_previous.as_ref().map(Secret::expose);
        let restic =
            BackupRepository::new(Arc::clone(&store), password.unwrap_or(::repository::OPEN));
        Self::with_repository(
            store,
            config.store_timeout,
            restic.with_previous_password(previous),
        )
    }

    /// Every call is answered within about `patience`, and a file is given up when nothing of it has moved for so
    /// long, or for as long as the store wants for files.
    pub fn new(store: Arc<dyn Store>, patience: Duration, password: &str) -> Self {
        let restic = BackupRepository::new(Arc::clone(&store), password);
        Self::with_repository(store, patience, restic)
    }

    /// The backups in another cluster's `store`, which one of `passwords` or the default opens. Only the count of
    /// served bytes is shared with `self`.
    pub(super) fn of_other_cluster(&self, store: Arc<dyn Store>, passwords: &[Secret]) -> Self {
        let passwords = passwords.iter().map(|it| it.expose().to_owned()).collect();
        let restic = BackupRepository::new(Arc::clone(&store), ::repository::OPEN)
            .with_fallback_passwords(passwords);
        Self {
            served: Arc::clone(&self.served),
            ..Self::with_repository(store, self.shared.patience, restic)
        }
    }

    fn with_repository(
        store: Arc<dyn Store>,
        patience: Duration,
        restic: BackupRepository,
    ) -> Self {
        let shared = Shared {
            place: store.describe(),
            patience,
            files: patience.max(store.patience()),
            restic: Arc::new(restic),
            store,
            records: Pool::resident("backup-records"),
            many_records: Pool::new("backup-catalog", UNORDERED),
            written: Pool::new("backup-write", 1),
            read: Pool::new("backup-read", READ),
            snapshots: Pool::new("snapshots", 1),
            mending: Pool::new("mending", 1),
            pruning: Pool::new("prune", 1),
        };
        Self {
            shared: Arc::new(shared),
            niceness: priority::LATER,
            unordered: false,
            served: Arc::default(),
        }
    }

    /// The same, whose files yield to nobody: they are what a Qdrant that has stopped serving waits
    /// for.
    #[must_use]
    pub fn at_once(&self) -> Self {
        Self {
            niceness: priority::ORDINARY,
            ..self.clone()
        }
    }

    /// The same for reading thousands of records, [`UNORDERED`] at a time.
    pub(super) fn unordered(&self) -> Self {
        Self {
            unordered: true,
            ..self.clone()
        }
    }

    /// Where the backups are, for messages.
    #[must_use]
    pub fn describe(&self) -> &str {
        &self.shared.place
    }

    /// What is past its patience now: the call, and the files.
    #[must_use]
    pub fn stuck(&self) -> Vec<Stuck> {
        let Shared {
            records,
            many_records,
            written,
            read,
            ..
        } = self.shared.as_ref();
        [records, many_records, written, read]
            .into_iter()
            .flat_map(Pool::stuck)
            .collect()
    }

    /// Whether a call is past its patience now.
    pub(super) fn hangs(&self) -> bool {
        !self.shared.records.stuck().is_empty()
    }

    /// The folders that are named like a backup. Whether they are backups, their records say.
    ///
    /// # Errors
    /// Those of the store; [`StoreError::NoAnswer`], or [`StoreError::Busy`] when an earlier call
    /// hangs.
    pub async fn backups(&self) -> Result<BTreeSet<BackupId>, StoreError> {
        let prefix = Prefix::new(layout::SETS)?;
        let names = self.ask(Op::List, prefix.as_str().to_owned(), move |s| {
            s.folders(&prefix)
        });
        let names = names.await?;
        Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// Reads one record of a backup. What is not believed, what is not there and what could not be
    /// read are three different things: the last says nothing about the backup.
    pub async fn read<R: Record>(&self, backup: BackupId, entry: BackupEntry) -> RecordRead<R> {
        let (folder, path) = (backup.to_string(), entry.path());
        match self.load(backup, entry).await {
            Ok(None) => RecordRead::Absent,
            Ok(Some(bytes)) => match read(&folder, &path, &bytes) {
                Ok(record) => RecordRead::Good(record),
                Err(refusal) => RecordRead::Refused(refusal),
            },
            Err(StoreError::TooLarge { size, .. }) => RecordRead::Refused(RecordRefusal {
                folder,
                path,
                fault: RecordFault::TooLarge(size),
            }),
            Err(error) => RecordRead::Unread(chain(&error)),
        }
    }

    /// The bytes of a record.
    async fn load(
        &self,
        backup: BackupId,
        entry: BackupEntry,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let key = key(backup, entry)?;
        self.ask(Op::Read, key.as_str().to_owned(), move |store| {
            record_blobs::load(store, &key)
        })
        .await
    }

    /// Creates a record at its place, which it knows itself, if nothing is there. Of any number of
    /// writers exactly one gets [`Created::Ours`]; so does whoever gives exactly the bytes that are
    /// there, so that one whose answer was lost can ask again.
    ///
    /// # Errors
    /// [`BackupStoreError::is_unclear`] tells whether it may have taken effect, or may still: then ask
    /// again. Otherwise nothing was written.
    pub async fn create<R: Record + Serialize>(
        &self,
        record: &R,
    ) -> Result<Created, BackupStoreError> {
        let (backup, path) = (record.backup(), record.place());
        let key = Key::new(format!("{}/{path}", layout::backup_folder(backup)))
            .map_err(StoreError::from)?;
        let bytes = serde_json::to_vec(record).map_err(|source| BackupStoreError::Encode {
            path: key.to_string(),
            source,
        })?;
        // A record that nobody would believe costs a complete backup, and cannot be taken back.
        read::<R>(&backup.to_string(), &path, &bytes).map_err(BackupStoreError::Unbelievable)?;
        let created = self.ask(Op::Create, key.as_str().to_owned(), move |store| {
            record_blobs::create(store, &key, &bytes)
        });
        Ok(created.await?)
    }

    /// The records of the verifications of a backup, as they are named.
    pub(super) async fn verifications(
        &self,
        backup: BackupId,
    ) -> Result<Vec<BackupEntry>, StoreError> {
        let folder = layout::backup_folder(backup);
        let prefix = Prefix::new(format!("{folder}/{}", layout::VERIFICATIONS))?;
        let keys = self
            .ask(Op::List, prefix.as_str().to_owned(), move |s| {
                s.list(&prefix)
            })
            .await?;
        let ours = keys.iter().filter_map(|key| in_set(&folder, key));
        let ours = ours.filter_map(BackupEntry::of);
        Ok(ours
            .filter(|e| matches!(e, BackupEntry::Proof(..)))
            .collect())
    }

    /// What lies in the folder of a backup, at any depth. What writers left in the middle is not
    /// shown.
    ///
    /// # Errors
    /// [`BackupStoreError::TooMany`]; otherwise as [`BackupStore::backups`]. It is complete, or not
    /// given.
    pub async fn entries(&self, backup: BackupId) -> Result<BackupFiles, BackupStoreError> {
        let inside = self.some(backup, MAX_INSIDE).await?;
        match inside.complete {
            true => Ok(inside),
            false => Err(BackupStoreError::TooMany {
                path: layout::backup_folder(backup),
                limit: MAX_INSIDE,
            }),
        }
    }

    /// The same, but no more than so many things: one look at a backup of many thousand files may
    /// take longer than a call to the store may.
    ///
    /// # Errors
    /// As [`BackupStore::backups`].
    pub async fn some(&self, backup: BackupId, most: usize) -> Result<BackupFiles, StoreError> {
        let folder = layout::backup_folder(backup);
        let prefix = Prefix::new(&folder)?;
        let inside = self.ask(Op::List, prefix.as_str().to_owned(), move |store| {
            let mut inside = BackupFiles {
                complete: true,
                ..BackupFiles::default()
            };
            store.blobs(&prefix, &mut |listed| {
                let Some(path) = in_set(&folder, &listed.key) else {
                    return ControlFlow::Continue(());
                };
                if inside.ours.len() + inside.foreign.len() >= most {
                    inside.complete = false;
                    return ControlFlow::Break(());
                }
                match BackupEntry::of(path) {
                    Some(entry) => inside.ours.push((entry, listed.size)),
                    None => inside.foreign.push(path.to_owned()),
                }
                ControlFlow::Continue(())
            })?;
            Ok(inside)
        });
        let mut inside = inside.await?;
        inside.ours.sort();
        inside.foreign.sort();
        Ok(inside)
    }

    /// Removes one thing of a backup, and folders of it that hold nothing more then. Gives `false`
    /// when it was not there. What may be removed, and in which order, is the planner's to say.
    ///
    /// # Errors
    /// As [`BackupStore::create`].
    pub async fn remove(&self, backup: BackupId, entry: BackupEntry) -> Result<bool, StoreError> {
        let key = key(backup, entry)?;
        self.ask(Op::Remove, key.as_str().to_owned(), move |store| {
            store.remove_blob(&key)
        })
        .await
    }

    /// Removes from the folder of a backup what writers left that ended too early, when none of it
    /// was written to for longer than `older`. Gives how many such files are still there. Of which
    /// backups that may be done is the planner's to say.
    ///
    /// # Errors
    /// As [`BackupStore::create`].
    pub async fn clear(&self, backup: BackupId, older: Duration) -> Result<usize, StoreError> {
        let prefix = Prefix::new(layout::backup_folder(backup))?;
        self.ask(Op::Remove, prefix.as_str().to_owned(), move |store| {
            remove_leftovers(store, &prefix, older)
        })
        .await
    }

    /// Removes the folders of a backup in which nothing is. Who makes one just then has to make it
    /// again, so this is for backups that are being deleted, or never were one.
    ///
    /// # Errors
    /// As [`BackupStore::create`].
    pub async fn fold(&self, backup: BackupId) -> Result<(), StoreError> {
        let prefix = Prefix::new(layout::backup_folder(backup))?;
        let folded = self.ask(Op::Remove, prefix.as_str().to_owned(), move |store| {
            for folder in store.folders(&prefix)? {
                store.prune(&Prefix::new(prefix.join(&folder)?.as_str())?);
            }
            store.prune(&prefix);
            Ok(())
        });
        folded.await
    }

    /// Begins the file of one shard of one peer, in its backup, or in the backup repository when
    /// `repository` says where Qdrant has it. One
    /// file at a time: another one is waited for, but no longer than the patience.
    ///
    /// # Errors
    /// [`FileError::AlreadyThere`], so that nobody streams for an hour in vain;
    /// [`FileError::Stuck`] at once while the thread of an earlier file hangs;
    /// [`FileError::Occupied`]; [`FileError::Hangs`]; the store's.
    pub async fn file(
        &self,
        backup: BackupId,
        index: CollectionIndex,
        shard: ShardId,
        peer: PeerId,
        repository: Option<PathBuf>,
    ) -> Result<FileWriter, FileError> {
        let key =
            key(backup, BackupEntry::Payload(index, shard, peer)).map_err(StoreError::from)?;
        let Shared {
            store,
            written,
            files,
            restic,
            ..
        } = self.shared.as_ref();
        let (target, files) = match repository {
            Some(folder) => (
                Target::Repository(Arc::clone(restic), folder),
                PACK.max(*files),
            ),
            None => (Target::File(Arc::clone(store)), *files),
        };
        let call = Call::new(Op::Write, key.as_str(), files).queued_for(files);
        FileWriter::begin(written, call, target, key, self.niceness).await
    }

    /// Opens a file that the manifest of this backup lists, wherever it lies; `None` when the store
    /// says that there is none. So many at a time: another one is waited for, but no longer than
    /// `longest`. Whether the file counts, the backup's records say.
    ///
    /// # Errors
    /// [`FileError::Stuck`] at once while the threads of all others hang; [`FileError::Occupied`];
    /// [`FileError::Hangs`]; the store's.
    pub async fn open(
        &self,
        backup: BackupId,
        index: CollectionIndex,
        file: &FileEntry,
        longest: Duration,
    ) -> Result<Option<FileReader>, FileError> {
        self.open_unverified(backup, index, file, longest, None)
            .await
    }

    /// The same. Of a file in the repository it leaves out what this task has verified `within` so long.
    pub(super) async fn open_unverified(
        &self,
        backup: BackupId,
        index: CollectionIndex,
        file: &FileEntry,
        longest: Duration,
        within: Option<Duration>,
    ) -> Result<Option<FileReader>, FileError> {
        let entry = BackupEntry::Payload(index, file.shard, file.peer);
        let key = key(backup, entry).map_err(StoreError::from)?;
        let Shared {
            store,
            read,
            files,
            restic,
            ..
        } = self.shared.as_ref();
        let (store, restic) = (Arc::clone(store), Arc::clone(restic));
        let (tree, size) = (file.tree, file.bytes);
        let source: Opener = Box::new(move |key| match (tree, within) {
            (None, _) => store.blob(key),
            (Some(tree), None) => restic.shard(tree),
            (Some(tree), Some(within)) => {
                restic.reader(|there| there.read_unverified(tree, size, within))
            }
        });
        let files = tree.map_or(*files, |_| PACK.max(*files));
        let call = Call::new(Op::Read, key.as_str(), files).queued_for(longest);
        FileReader::begin(read, call, source, key).await
    }

    /// Does something with the backup repository as a whole, which may take a while.
    pub(super) async fn repository<T: Send + 'static>(
        &self,
        op: Op,
        work: impl FnOnce(&BackupRepository) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let patience = self.shared.files.max(AS_A_WHOLE);
        let call = Call::new(op, FOLDER, patience);
        let restic = Arc::clone(&self.shared.restic);
        self.shared
            .snapshots
            .write(call, move || work(&restic))
            .await
    }

    /// Looks for its lost files for so long at most; gives those that there were.
    pub(super) async fn lost_files(&self, patience: Duration) -> Result<Vec<String>, StoreError> {
        let call = Call::new(Op::Write, FOLDER, patience);
        let restic = Arc::clone(&self.shared.restic);
        self.shared.mending.write(call, move || restic.mend()).await
    }

    /// During a password change, writes the key file of the new password unless that is done.
    pub(super) async fn add_password(&self) -> Result<(), StoreError> {
        let restic = Arc::clone(&self.shared.restic);
        if !restic.is_password_pending() {
            return Ok(());
        }
        let call = Call::new(Op::Write, FOLDER, AS_A_WHOLE);
        self.shared
            .mending
            .write(call, move || restic.add_password())
            .await
    }

    /// The bytes that this task has served to a Qdrant that restores.
    pub(crate) fn served(&self) -> u64 {
        self.served.load(Ordering::Relaxed)
    }

    pub(super) fn count_served(&self, bytes: usize) {
        self.served.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// What backups into the repository have cost on this task.
    pub(crate) fn bytes(&self) -> crate::runtime::status::BackupBytes {
        *self.shared.restic.bytes()
    }

    /// Begins to prune the repository. It may take minutes, or hang with the store, so nobody waits for it.
    pub(super) async fn begin_prune(&self) -> Result<Job<Result<Pruned, StoreError>>, StoreError> {
        let restic = Arc::clone(&self.shared.restic);
        let call = Call::new(Op::Remove, FOLDER, Duration::MAX).queued_for(Duration::ZERO);
        let begun = self.shared.pruning.start(&call, move |_| {
            priority::lower(priority::LATER);
            restic.prune()
        });
        begun.await.map_err(|why| call.not_begun(why))
    }

    pub(super) async fn ask<T: Send + 'static>(
        &self,
        op: Op,
        path: String,
        work: impl FnOnce(&dyn Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (store, call) = (
            Arc::clone(&self.shared.store),
            Call::new(op, &path, self.shared.patience),
        );
        let work = move || work(&*store);
        match op {
            Op::Read | Op::List if self.unordered => {
                self.shared.many_records.read(call, work).await
            }
            Op::Open | Op::Read | Op::List => self.shared.records.read(call, work).await,
            Op::Create | Op::Put | Op::Remove | Op::Write | Op::Publish => {
                self.shared.records.write(call, work).await
            }
        }
    }
}

/// The path of a key in the folder of a backup.
fn in_set<'a>(folder: &str, key: &'a Key) -> Option<&'a str> {
    key.as_str().strip_prefix(folder)?.strip_prefix('/')
}
