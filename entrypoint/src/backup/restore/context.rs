//! What every step of a restore needs: the cluster, the backups, and the restore's record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use planner::backup::restore::everything::Uuids;
use planner::ids::{GenerationId, StoreId, Token};
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, CollectionEntry, FileEntry};
use planner::release::UNKNOWN;
use planner::repair::cluster_view::ClusterView;
use qdrant_api::{Client, Cluster, ClusterInfo, CollectionIdentity};
use serde::Serialize;
use serde_json::Value;
use tokio::sync::watch as channel;

use super::super::check_files::check;
use super::super::{BackupStore, RestoreSources, cluster_view};
use super::outcome::{Done, Failed, wait};
use crate::config::Secret;
use crate::platform::discovery::Prober;
use crate::qdrant::metadata::MetadataKey;
use crate::qdrant::probe_commit;
use crate::runtime::leader::Leadership;
use crate::runtime::status::Board;

/// Qdrant gives one telemetry at a time, to whoever asks, and one of its metrics waits for up to a minute
/// for a copy that is being loaded (src/actix/api/service_api.rs).
const TELEMETRY: Duration = Duration::from_secs(90);

/// Where restores are done.
#[derive(Clone)]
pub(super) struct RestoreContext {
    /// Asks our own Qdrant.
    pub(super) client: Client,
    pub(super) backup_store: BackupStore,
    pub(super) sources: RestoreSources,
    /// The job for which `backup_store` is another cluster's.
    pub(super) other_store_job: Option<Token>,
    pub(super) board: channel::Sender<Board>,
    pub(super) posts: Leadership,
    /// The port on which every task lends files.
    pub(super) port: u16,
    /// What a task is asked with.
    pub(super) key: Option<Secret>,
    /// Calls the control ports of the tasks.
    pub(super) prober: Prober,
    /// The uuids of half-restored collections that must not be resumed.
    pub(super) unusable: Arc<Mutex<BTreeSet<String>>>,
}

/// The cluster and the generation that we are in.
pub(super) struct Place {
    pub(super) store: StoreId,
    pub(super) generation: GenerationId,
}

/// The record that a step goes by, as it was read from Qdrant's key map.
#[derive(Clone, Debug)]
pub(super) struct Basis {
    pub(super) key: &'static str,
    /// `None`: there is none.
    pub(super) value: Option<Value>,
    /// The Raft term in which it was read. While our Qdrant leads in the same one, nobody else has led since.
    pub(super) term: u64,
}

/// Whether a backup counts.
pub(super) enum Counts {
    /// It does.
    Yes(Box<BackupManifest>),
    /// It never will; for people.
    No(String),
}

async fn info(client: &Client) -> Done<ClusterInfo> {
    match client.cluster().await.map_err(|error| wait(&error))? {
        Cluster::Enabled(info) => Ok(info),
        _ => Err(Failed::Wait("Qdrant is not in cluster mode".to_owned())),
    }
}

impl Basis {
    /// What stands under this key now, as our own Qdrant knows it.
    pub(super) async fn read(client: &Client, key: &'static str) -> Result<Self> {
        // First: what was written later was written in this term or in a later one.
        let term = info(client).await?.raft.term;
        let value = MetadataKey::<Value>::plain(key).read(client).await?;
        Ok(Self { key, value, term })
    }
}

impl RestoreContext {
    pub(super) fn place(&self) -> Result<Place> {
        let (store, generation) = cluster_view::place(&self.board)?;
        Ok(Place { store, generation })
    }

    pub(super) fn mark_unusable(&self, uuid: &str) {
        let mut unusable = self.unusable.lock().unwrap_or_else(PoisonError::into_inner);
        unusable.insert(uuid.to_owned());
    }

    pub(super) fn is_unusable(&self, uuid: &str) -> bool {
        let unusable = self.unusable.lock().unwrap_or_else(PoisonError::into_inner);
        unusable.contains(uuid)
    }

    /// The oldest release among the tasks: every replica is filled with the same file, so all have to open it.
    pub(super) fn oldest_qdrant(&self) -> String {
        let board = self.board.borrow();
        board
            .status
            .oldest_qdrant
            .known()
            .map_or(UNKNOWN, String::as_str)
            .to_owned()
    }

    /// We lead, nobody else has led since, and the record is still what we went by: just before
    /// anything is changed. What a person or another controller has written meanwhile is not
    /// written over.
    pub(super) async fn still(&self, before: &Basis) -> Done<()> {
        self.at_same_word(before, &before.value).await
    }

    async fn at_same_word(&self, before: &Basis, value: &Option<Value>) -> Done<()> {
        let now = info(&self.client).await?;
        if now.raft.term > before.term {
            let why = "there was another election since it was begun";
            return Err(Failed::Overtaken(why.to_owned()));
        }
        if !now.leads_itself() {
            return Err(Failed::Wait("another task's Qdrant leads".to_owned()));
        }
        match Basis::read(&self.client, before.key).await?.value == *value {
            true => Ok(()),
            false => Err(Failed::Overtaken(
                "the record has changed meanwhile".to_owned(),
            )),
        }
    }

    /// Puts the record into Qdrant's key map: a controller that cannot commit cannot restore.
    pub(super) async fn write(&self, before: &Basis, after: &impl Serialize) -> Done<()> {
        let value = serde_json::to_value(after).map_err(|error| wait(&error))?;
        match self.still(before).await {
            // It was written, and the answer was lost.
            Err(Failed::Overtaken(_))
                if self
                    .at_same_word(before, &Some(value.clone()))
                    .await
                    .is_ok() =>
            {
                return Ok(());
            }
            still => still?,
        }
        let written = MetadataKey::plain(before.key)
            .write(&self.client, &value)
            .await;
        written.map_err(|error| wait(&error))
    }

    /// What tells each collection from others of its name. What was committed before is applied here, and a
    /// Qdrant that only believes that it leads does not get so far.
    pub(super) async fn identities(&self) -> Done<BTreeMap<String, CollectionIdentity>> {
        probe_commit(&self.client)
            .await
            .map_err(|error| wait(&error))?;
        let patient = self.client.with_timeout(TELEMETRY);
        let all = patient.collection_identities().await;
        all.map_err(|error| wait(&error))
    }

    /// Their uuids alone.
    pub(super) async fn uuids(&self) -> Done<Uuids> {
        let all = self.identities().await?.into_iter();
        let known = all.filter_map(|(name, there)| Some((CollectionName(name), there.uuid?)));
        Ok(known.collect())
    }

    pub(super) async fn info(&self) -> Done<ClusterInfo> {
        info(&self.client).await
    }

    /// What the cluster is now, in the generation that `place` names.
    pub(super) async fn survey(&self, place: &Place) -> Done<ClusterView> {
        let generation = &place.generation;
        Ok(cluster_view::survey(&self.client, &self.board, &self.posts, generation).await?)
    }

    /// Waits for the next post: what was seen before it says nothing new.
    pub(super) async fn next_post(&self) -> Done<()> {
        let mut posts = self.posts.clone();
        posts.borrow_and_update();
        match posts.changed().await {
            Ok(()) => Ok(()),
            Err(_) => Err(Failed::Wait("the rounds have ended".to_owned())),
        }
    }

    /// The controller has looked since then, and has nothing to do.
    pub(super) fn controller_rests(&self, since: Instant) -> bool {
        let looked = self.board.borrow().status.controller.planned;
        looked.is_some_and(|looked| looked > since) && !self.controller_moves()
    }

    /// The controller's last page has something to do, or there is none.
    pub(super) fn controller_moves(&self) -> bool {
        !self.board.borrow().status.controller.idle
    }

    pub(super) async fn manifest(&self, backup: BackupId) -> Done<BackupManifest> {
        Ok(self.backup_store.expected_manifest(backup).await?)
    }

    /// The manifest of a backup of ours that is not being deleted.
    pub(super) async fn counts(&self, backup: BackupId, ours: &StoreId) -> Done<Counts> {
        if let Some(why) = self.backup_store.deletion(backup).await? {
            return Ok(Counts::No(format!(
                "backup {backup} is being deleted: {why}"
            )));
        }
        let manifest = self.manifest(backup).await?;
        Ok(match manifest.source.cluster == *ours {
            true => Counts::Yes(Box::new(manifest)),
            false => Counts::No(format!("backup {backup} is of another cluster")),
        })
    }

    /// Reads all files of a backup.
    pub(super) async fn verify(&self, manifest: &BackupManifest) -> Done<()> {
        let checked = check(&self.backup_store, manifest).await;
        if let Some(why) = checked.wrong.into_iter().next() {
            // A file that is not there speaks against a backup only where the backup itself is
            // there.
            let _ = self.manifest(manifest.backup).await?;
            return Err(Failed::Set(manifest.backup, why));
        }
        match checked.unread.into_iter().next() {
            Some(why) => Err(Failed::Wait(why)),
            None => Ok(()),
        }
    }

    /// Reads one file of a backup.
    pub(super) async fn verify_file(
        &self,
        manifest: &BackupManifest,
        entry: &CollectionEntry,
        file: &FileEntry,
    ) -> Done<()> {
        let entry = CollectionEntry {
            files: vec![file.clone()],
            ..entry.clone()
        };
        let manifest = BackupManifest {
            collections: vec![entry],
            ..manifest.clone()
        };
        self.verify(&manifest).await
    }

    /// Of each collection, whether it is restored.
    pub(super) fn show_progress(&self, restored: &[bool]) {
        let all = restored.len();
        let done = restored.iter().filter(|done| **done).count();
        self.board
            .send_modify(|board| board.status.restore.progress = Some((done, all)));
    }

    /// What is being done, for people.
    pub(super) fn show(&self, what: &str) {
        self.board.send_if_modified(|board| {
            let changed = board.status.restore.activity != what;
            what.clone_into(&mut board.status.restore.activity);
            changed
        });
    }
}
