//! Holds shards that the entrypoint has had downloaded ahead of their restore, so that loading one only moves its files.

use std::collections::HashMap;
use std::sync::LazyLock;

use parking_lot::Mutex;
use shard::snapshots::snapshot_data::SnapshotData;
use url::Url;

use super::receive::compare;
use crate::content_manager::errors::{StorageError, StorageResult};
use crate::content_manager::snapshots::download::download_snapshot;
use crate::content_manager::toc::TableOfContent;

/// Their files are in the temporary directory, which a restart clears.
static DOWNLOADS: LazyLock<Mutex<HashMap<Url, SnapshotData>>> = LazyLock::new(Mutex::default);

pub async fn add(toc: &TableOfContent, client: &reqwest::Client, location: Url, checksum: Option<&str>) -> StorageResult<()> {
    let temporary = toc.optional_temp_or_storage_temp_path()?;
    let download = download_snapshot(client, location.clone(), &temporary, toc.snapshots_path(), checksum.is_some()).await?;
    compare(download.hash.unwrap_or_default(), checksum)?;
    let SnapshotData::Unpacked(directory) = download.snapshot else {
        return Err(StorageError::bad_input("The location must be an HTTP URL"));
    };
    let keep = move || {
        common::fs::bulk_sync_dir(directory.path())?;
        let former = DOWNLOADS.lock().insert(location, SnapshotData::Unpacked(directory));
        drop(former);
        Ok(())
    };
    tokio::task::spawn_blocking(keep).await?
}

pub fn take(location: &Url) -> Option<SnapshotData> {
    DOWNLOADS.lock().remove(location)
}

pub async fn discard_all() -> StorageResult<()> {
    let all = std::mem::take(&mut *DOWNLOADS.lock());
    Ok(tokio::task::spawn_blocking(move || drop(all)).await?)
}
