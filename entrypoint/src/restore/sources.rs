//! Opens another cluster's store for a restore, read-only.
//!
//! Only the store's identity and backups are read. Its member and generation records are never read, so no address of
//! the other cluster is contacted.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use planner::records::SourceStore;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, RESTIC_BACKUP_RECORD_FORMAT};
use planner::restore::other_store;
use planner::restore::request::Refusal;
use tokio::time::Instant;

use crate::backup::BackupStore;
use crate::config::{Aws, Config, Password, StoreUrl};
use crate::log::error_chain;
use crate::store::records::{StoreRecordError, StoreRecords};
use crate::store::{self, Op, StoreError, StoreHandle};

/// Another cluster's store is closed after being unused for this long, because its repository index can be large.
const IDLE: Duration = Duration::from_secs(300);

type Cache = Mutex<Option<(OtherClusterStore, Instant)>>;

/// The stores that a restore can read: this cluster's, and one other at a time.
#[derive(Clone)]
pub struct RestoreSources {
    own: BackupStore,
    aws: Arc<Aws>,
    timeout: Duration,
    passwords: Arc<[Password]>,
    /// The currently open store of another cluster, and when it was last used.
    cache: Arc<Cache>,
}

/// Another cluster's store. It refuses every write.
#[derive(Clone)]
pub(super) struct OtherClusterStore {
    url: StoreUrl,
    /// The URL of this cluster's own store.
    own_url: String,
    records: StoreHandle,
    pub(super) backups: BackupStore,
}

impl RestoreSources {
    /// `own` is this cluster's store. Another cluster's store is opened only when a restore needs it.
    pub fn new(config: &Config, own: BackupStore) -> Self {
        let passwords = [&config.restore_password, &config.backup_password];
        Self {
            own,
            aws: Arc::new(config.aws.clone()),
            timeout: config.store_timeout,
            passwords: passwords.into_iter().flatten().cloned().collect(),
            cache: Arc::default(),
        }
    }

    pub(crate) fn own_store(&self) -> &BackupStore {
        &self.own
    }

    /// Opens another cluster's store without any I/O. An invalid `url` is left out of the error, because it may hold
    /// credentials.
    pub(super) fn open_other_store(&self, url: &str) -> Result<OtherClusterStore, Refusal> {
        let url: StoreUrl = url.parse().map_err(|why| {
            Refusal::Invalid(format!(
                "--from is invalid: {why}; give an absolute path or s3://bucket/prefix"
            ))
        })?;
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        let other = match cache.as_ref() {
            Some((cached, _)) if cached.url == url => cached.clone(),
            _ => {
                let store = store::open_read_only(&url, &self.aws)
                    .map_err(|error| Refusal::Conflict(error_chain(&error)))?;
                OtherClusterStore {
                    url,
                    own_url: self.own.describe_location().to_owned(),
                    records: StoreHandle::new(Arc::clone(&store), self.timeout),
                    backups: self.own.of_other_cluster(store, &self.passwords),
                }
            }
        };
        if cache.replace((other.clone(), Instant::now())).is_none() {
            tokio::spawn(close_when_idle(Arc::downgrade(&self.cache)));
        }
        Ok(other)
    }
}

async fn close_when_idle(cache: Weak<Cache>) {
    loop {
        tokio::time::sleep(IDLE).await;
        let Some(cache) = cache.upgrade() else { return };
        let mut cache = cache.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.take_if(|(_, used)| used.elapsed() >= IDLE).is_some() {
            return;
        }
    }
}

impl OtherClusterStore {
    /// Reads the store's ID, which identifies the cluster that it belongs to.
    pub(super) async fn read_store_id(&self) -> Result<SourceStore, Refusal> {
        let mut records = StoreRecords::new(self.records.clone(), "restore".into());
        let cluster = match records.store_id().await {
            Ok(cluster) => cluster,
            Err(StoreRecordError::Store(
                StoreError::NotADirectory { .. } | StoreError::NoBucket { .. },
            )) => None,
            Err(error) => return Err(Refusal::StateUnreadable(error_chain(&error))),
        };
        other_store::validate_source_store(self.backups.describe_location(), cluster, &self.own_url)
    }

    /// The manifest of `backup`, if this task can restore it now. Only [`Refusal::StateUnreadable`] is worth a retry.
    pub(super) async fn manifest(
        &self,
        source: &SourceStore,
        backup: BackupId,
    ) -> Result<BackupManifest, Refusal> {
        // Check the store's identity first, or a missing mount would be reported as a deleted backup.
        self.read_store_id().await?;
        let manifest = self.backups.read_manifest(backup).await;
        let tombstone = self.backups.read_tombstone(backup).await;
        let manifest = other_store::restorable_manifest(source, backup, manifest, tombstone)?;
        if manifest.format == RESTIC_BACKUP_RECORD_FORMAT {
            self.unlock().await?;
        }
        Ok(manifest)
    }

    async fn unlock(&self) -> Result<(), Refusal> {
        let exists = self
            .backups
            .run_on_repository(Op::Read, |restic| Ok(restic.open_if_exists()?.is_some()));
        let why = match exists.await {
            Ok(true) => return Ok(()),
            Ok(false) => {
                "the source store has no backup repository (restic/); use a complete copy of the store"
            }
            Err(error) if error.is_wrong_password() => {
                "no configured password opens the backup repository in the source store; set \
                 ENTRYPOINT_RESTORE_PASSWORD on every task to the source cluster's ENTRYPOINT_BACKUP_PASSWORD"
            }
            Err(error) => return Err(Refusal::StateUnreadable(error_chain(&error))),
        };
        Err(Refusal::Conflict(why.to_owned()))
    }
}
