//! Loads an unpacked shard beside the collections, and writes it again as a backup would.
//!
//! So a file that does not load is refused before anything has changed, and one of any age or format becomes a stream
//! with an empty log, to which the entrypoint can append its write log.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use collection::collection::payload_index_schema::PayloadIndexSchema;
use collection::common::adaptive_handle::AdaptiveSearchHandle;
use collection::config::{CollectionConfigInternal, CollectionParams};
use collection::operations::types::CollectionError;
use collection::shards::local_shard::LocalShard;
use collection::shards::shard_config::ShardConfig;
use collection::shards::shard_trait::ShardOperation as _;
use common::budget::ResourceBudget;
use common::save_on_disk::SaveOnDisk;
use common::tar_ext::BuilderExt;
use segment::segment::Segment;
use segment::types::SnapshotFormat;
use tempfile::TempDir;
use tokio::io::DuplexStream;
use tokio::runtime::Handle;
use tokio::sync::RwLock;
use tokio_util::io::SyncIoBridge;

use crate::content_manager::errors::{StorageError, StorageResult};
use crate::content_manager::toc::TableOfContent;

const REPLICA_STATE: &str = r#"{"is_local":true,"this_peer_id":0,"peers":{"0":"Active"}}"#;

pub struct LoadedShard {
    shard: LocalShard,
    directory: PathBuf,
    scratch: TempDir,
}

impl LoadedShard {
    pub async fn load(
        toc: &TableOfContent,
        (config, indexes): (&CollectionConfigInternal, &PayloadIndexSchema),
        directory: PathBuf,
    ) -> StorageResult<Self> {
        let mut config = config.clone();
        config.optimizer_config.max_optimization_threads = Some(0);
        config.wal_config = toc.storage_config.wal.clone();
        let (params, path) = (config.params.clone(), directory.clone());
        let unpack_segments = move || {
            LocalShard::restore_snapshot(&path)?;
            check_vectors(&params, &path)
        };
        tokio::task::spawn_blocking(unpack_segments).await?.map_err(does_not_load)?;

        let scratch = tempfile::tempdir_in(toc.storage_temp_path()?)?;
        let indexes = SaveOnDisk::new(scratch.path().join("indexes.json"), indexes.clone()).map_err(does_not_load)?;
        let shard = LocalShard::load(
            0,
            format!("upload-{}", uuid::Uuid::new_v4()),
            &directory,
            Arc::new(RwLock::new(config.clone())),
            config.optimizer_config,
            Arc::new(toc.storage_config.to_shared_storage_config(false)),
            Arc::new(indexes),
            false,
            Handle::current(),
            AdaptiveSearchHandle::current(),
            ResourceBudget::new(1, 1),
        );
        let shard = Box::pin(shard).await.map_err(does_not_load)?;
        Ok(Self { shard, directory, scratch })
    }

    pub async fn points(&self) -> usize {
        self.shard.local_shard_info().await.points_count
    }

    /// The replicas need its room, so it is removed as soon as it is written.
    pub async fn write_and_remove(self, target: DuplexStream) -> StorageResult<()> {
        let written = self.write(target).await;
        self.shard.stop_gracefully().await;
        fs_err::tokio::remove_dir_all(&self.directory).await?;
        written
    }

    async fn write(&self, target: DuplexStream) -> StorageResult<()> {
        // The entrypoint refuses a stream whose end is missing.
        let tar = BuilderExt::new_streaming_owned(SyncIoBridge::new(target));
        self.shard.get_snapshot_creator(self.scratch.path(), &tar, SnapshotFormat::Streamable, None, false).await?.await?;
        tar.append_data(REPLICA_STATE.into(), Path::new("replica_state.json")).await?;
        ShardConfig::new_replica_set().save_to_tar(&tar).await?;
        Ok(tar.finish().await?)
    }
}

fn does_not_load(error: impl std::fmt::Display) -> StorageError {
    StorageError::bad_input(format!("Nothing was restored, because a shard of the snapshot does not load: {error}"))
}

/// Qdrant would load a vector that the collection lacks, and drop it at the next optimization.
fn check_vectors(params: &CollectionParams, shard: &Path) -> StorageResult<()> {
    for segment in fs_err::read_dir(LocalShard::segments_path(shard))? {
        let segment = segment?;
        if segment.file_name().to_string_lossy().starts_with('.') {
            continue;
        }
        let config = Segment::load_state(&segment.path()).map_err(CollectionError::from)?.config;
        let dense = config.vector_data.iter().filter(|(name, it)| {
            let own = params.vectors.get_params(name);
            own.is_none_or(|own| (own.size.get() as usize, own.distance) != (it.size, it.distance))
        });
        let sparse = config.sparse_vector_data.keys().filter(|name| params.get_sparse_vector_params_opt(name).is_none());
        if let Some(name) = dense.map(|(name, _)| name).chain(sparse).next() {
            return Err(StorageError::bad_input(format!("the collection cannot hold its vector `{name}`")));
        }
    }
    Ok(())
}
