//! Records a round of loads, orders them, and waits for their ends.

use std::collections::BTreeMap;

use anyhow::Context as _;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::names::ShardRef;
use planner::records::RestoreJob;
use planner::records::backup::{BackupManifest, ManifestCollection, ManifestSnapshotEntry};
use planner::restore::lost_shard_rounds::OpenLoss;
use planner::restore::lost_shards::{ShardToLoad, choose_targets, may_order_loads, with_losses};
use planner::restore::replicas::SnapshotLoadState;
use planner::restore::wait_reason::WaitReason;
use qdrant_api::ClusterInfo;
use tokio::sync::Semaphore;

use super::step::CALLS_AT_ONCE;
use crate::restore::driver::Restore;
use crate::restore::loader::{BackupFile, LoadReplicaCommand};
use crate::restore::outcome::StepResult;
use crate::restore::retry::retry_briefly;
use crate::restore::serve_file;

/// A task's limit of concurrent file reads.
const LOADS_PER_PEER: usize = 4;

pub(super) struct CollectionToLoad<'a> {
    pub open: &'a OpenLoss,
    pub fold: BackupManifest,
    /// With only the files of vacant shards.
    pub entry: ManifestCollection,
}

impl<'a> CollectionToLoad<'a> {
    /// Returns `None` if the fold has none of the vacant shards.
    pub(super) fn new(open: &'a OpenLoss, fold: BackupManifest) -> Option<Self> {
        let mut entry = fold.collections.first()?.clone();
        entry
            .files
            .retain(|it| open.loss.lost.shards.contains(&it.shard));
        (!entry.files.is_empty()).then_some(Self { open, fold, entry })
    }

    fn shard_of(&self, file: &ManifestSnapshotEntry) -> ShardRef {
        ShardRef {
            collection: self.entry.name.clone(),
            shard: file.shard,
        }
    }
}

impl Restore<'_, RestoreJob> {
    pub(super) async fn load_round(
        &self,
        view: &ClusterView,
        collections: &[CollectionToLoad<'_>],
    ) -> StepResult<()> {
        let files = Vec::from_iter(
            collections
                .iter()
                .flat_map(|it| it.entry.files.iter().map(move |file| (it, file))),
        );
        let shards = files.iter().map(|(collection, file)| ShardToLoad {
            shard: collection.shard_of(file),
            bytes: file.bytes,
            failures: collection.open.failures(file.shard),
        });
        let targets = choose_targets(view, shards)?;
        self.pin_lost_writes(collections).await?;
        let changed = collections
            .iter()
            .map(|it| (it.entry.name.clone(), it.open.with_next_round()));
        let round = &with_losses(&self.record, changed);
        self.write_record(round).await?;
        let info = &retry_briefly(|| self.ensure_no_loads(view, collections)).await?;
        let slots = &BTreeMap::from_iter(
            targets
                .values()
                .map(|peer| (*peer, Semaphore::new(LOADS_PER_PEER))),
        );
        let mut loads = Vec::new();
        for (collection, file) in files {
            let peer = targets.get(&collection.shard_of(file));
            let (peer, slots) = peer
                .and_then(|it| slots.get_key_value(it))
                .context("a shard has no target")?;
            loads.push(async move {
                let _slot = slots
                    .acquire()
                    .await
                    .context("a peer takes no more loads")?;
                self.load((round, info), collection, file, *peer).await
            });
        }
        futures::future::join_all(loads).await.into_iter().collect()
    }

    /// Asks again whether a peer is loading, now that the round is recorded.
    async fn ensure_no_loads(
        &self,
        view: &ClusterView,
        collections: &[CollectionToLoad<'_>],
    ) -> StepResult<ClusterInfo> {
        let checks = Vec::from_iter(collections.iter().map(|it| async move {
            let lost = &it.open.loss.lost;
            let reports = self.context.replica_load_states(view, &lost.uuid).await?;
            StepResult::Ok(may_order_loads(view, reports, &lost.shards)?)
        }));
        stream::iter(checks)
            .buffered(CALLS_AT_ONCE)
            .try_collect::<()>()
            .await?;
        self.context.cluster_info().await
    }

    async fn load(
        &self,
        (round, info): (&RestoreJob, &ClusterInfo),
        collection: &CollectionToLoad<'_>,
        file: &ManifestSnapshotEntry,
        peer: PeerId,
    ) -> StepResult<()> {
        let (loss, entry) = (&collection.open.loss, &collection.entry);
        let order = LoadReplicaCommand {
            controller_term: self.record_at_step_start.term,
            collection: entry.name.clone(),
            shard: file.shard,
            file: BackupFile {
                url_path: serve_file::url_path(
                    loss.backup,
                    entry.directory_index,
                    file.shard,
                    file.source_peer,
                ),
                sha256: None,
                bytes: file.bytes,
            },
            lost_in: Some(round.clone()),
        };
        let loaded = self
            .context
            .load_through_holder(info, peer, &loss.lost.uuid, &order);
        let why = match loaded.await {
            Ok(SnapshotLoadState::Loaded | SnapshotLoadState::Running) => return Ok(()),
            Ok(SnapshotLoadState::Failed(why) | SnapshotLoadState::Unknown(why)) => why,
            Err(error) => error.into_message(),
        };
        Err(WaitReason::LoadFailed {
            name: entry.name.clone(),
            shard: file.shard,
            peer,
            why,
        }
        .into())
    }
}
