//! Streams a collection of a backup in the format of Qdrant's collection snapshots: a tar archive with a directory for
//! each shard, and the collection's settings (lib/collection/src/collection/snapshots.rs).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use futures::Stream;
use planner::backup::catalog::BackupContents;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{
    BackupManifest, CollectionDescription, ManifestCollection, ManifestSnapshotEntry,
};
use qdrant_api::PayloadIndex;
use serde_json::json;
use tar::{EntryType, Header};
use tokio::sync::mpsc;

use super::BackupStore;
use super::error::RequestRejection::{Conflict, NotFound};
use crate::events;
use crate::store::StreamDigest;
use archive::write::{BLOCK_BYTES, append, finish};
use archive::{EntryPart, Splitter};

/// The version of Qdrant's `collection` crate, which it checks when it starts from a snapshot.
const STORAGE_VERSION: &str = "0.4.2";
/// How long a download waits for a read slot. A load balancer ends a connection that is idle for a minute.
const SLOT_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a client may pause, while it holds that slot.
const IDLE: Duration = Duration::from_secs(300);

pub(crate) struct Export {
    store: BackupStore,
    backup: BackupId,
    collection: ManifestCollection,
    /// The entries after the shards. They come last, so that Qdrant refuses a file that was cut off.
    ending: Vec<u8>,
}

impl Export {
    /// `name` is the name or an alias that the collection had in the backup.
    pub(crate) fn new(
        store: &BackupStore,
        manifest: &BackupManifest,
        contents: &BackupContents,
        name: &str,
    ) -> Result<Self> {
        let backup = manifest.backup;
        let Some(collection) = manifest.collection_by_name_or_alias(name) else {
            bail!(NotFound(format!(
                "backup {backup} has no collection {name:?}: `entrypoint backup show {backup}` lists its collections"
            )));
        };
        let status = contents.collections.get(&collection.name);
        let description = collection.description.as_ref();
        let Some(description) = description.filter(|_| status.is_some_and(|it| it.is_restorable()))
        else {
            bail!(Conflict(format!(
                "collection {name:?} is incomplete or corrupt in backup {backup}: choose another backup"
            )));
        };
        Ok(Self {
            store: store.clone(),
            backup,
            ending: ending(description)?,
            collection: collection.clone(),
        })
    }

    /// The archive. After an error, the stream ends with it.
    pub(crate) fn into_stream(self) -> impl Stream<Item = Result<Bytes>> {
        let (sender, mut chunks) = mpsc::channel(2);
        tokio::spawn(async move {
            if let Err(why) = self.send(&sender).await {
                let (name, backup) = (&self.collection.name, self.backup);
                tracing::warn!(
                    event = events::BACKUP_NOT_LENT,
                    "The download of {name} from backup {backup} was aborted: {why:#}"
                );
                let _client_has_left = sender.send(Err(why)).await;
            }
        });
        futures::stream::poll_fn(move |context| chunks.poll_recv(context))
    }

    async fn send(&self, sender: &mpsc::Sender<Result<Bytes>>) -> Result<()> {
        for file in &self.collection.files {
            let sent = self.send_shard(file, sender).await;
            sent.with_context(|| format!("shard {}", file.shard))?;
        }
        send(sender, self.ending.clone()).await
    }

    async fn send_shard(
        &self,
        file: &ManifestSnapshotEntry,
        sender: &mpsc::Sender<Result<Bytes>>,
    ) -> Result<()> {
        let index = self.collection.directory_index;
        let reader = self
            .store
            .open_shard_file(self.backup, index, file, SLOT_TIMEOUT);
        let mut reader = reader.await?.context("its file is missing")?;
        let (mut splitter, mut hash) = (Splitter::default(), StreamDigest::default());
        while let Some(chunk) = reader.next_bytes().await? {
            if file.sha256.is_some() {
                hash.add(&chunk);
            }
            let mut output = Vec::with_capacity(chunk.len() + 2 * BLOCK_BYTES);
            splitter.push(&chunk, anyhow::Error::from, |part| {
                match part {
                    EntryPart::Headers { path, bytes, .. } => {
                        rename(&mut output, &format!("{}/{path}", file.shard), bytes)?;
                    }
                    EntryPart::Body(bytes) => output.extend_from_slice(bytes),
                    EntryPart::End => {}
                }
                Ok(())
            })?;
            send(sender, output).await?;
        }
        let hash = hash.finish().sha256;
        ensure!(
            file.matches_size_and_hash(splitter.bytes_received(), hash),
            "its file is corrupt"
        );
        Ok(())
    }
}

async fn send(sender: &mpsc::Sender<Result<Bytes>>, bytes: Vec<u8>) -> Result<()> {
    let sent = sender.send_timeout(Ok(bytes.into()), IDLE).await;
    sent.map_err(|_| anyhow!("the client has stopped reading"))
}

/// Writes an entry's `headers` after a record with its new name, which takes the place of any earlier one.
fn rename(output: &mut Vec<u8>, name: &str, headers: &[u8]) -> Result<()> {
    let first = Header::from_byte_slice(headers.get(..BLOCK_BYTES).context("a header is cut off")?);
    let former_name = match first.entry_type().is_gnu_longname() {
        true => BLOCK_BYTES + usize::try_from(first.entry_size()?)?.next_multiple_of(BLOCK_BYTES),
        false => 0,
    };
    let name = [name.as_bytes(), b"\0"].concat();
    append(output, "@LongLink", EntryType::GNULongName, &name)?;
    output.extend_from_slice(headers.get(former_name..).context("a name is cut off")?);
    Ok(())
}

fn ending(description: &CollectionDescription) -> Result<Vec<u8>> {
    let mut schema = BTreeMap::new();
    for (field, index) in &description.payload_indexes {
        let index: PayloadIndex = serde_json::from_value(index.clone())?;
        schema.insert(field, index.schema());
    }
    let mut keys: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (shard, key) in &description.shard_keys {
        keys.entry(key).or_default().push(shard);
    }
    let keys = keys.iter();
    let keys = keys.map(|(key, shards)| json!({"key": key, "shard_ids": shards}));
    let mut output = Vec::new();
    for (name, data) in [
        ("version.info", STORAGE_VERSION.to_owned()),
        (
            "shard_key_mapping.json",
            json!(Vec::from_iter(keys)).to_string(),
        ),
        ("payload_index.json", json!({"schema": schema}).to_string()),
        ("config.json", description.config.to_string()),
    ] {
        append(&mut output, name, EntryType::Regular, data.as_bytes())?;
    }
    finish(&mut output);
    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_gets_its_new_name_whatever_the_length_of_the_old_one() {
        for old in ["short".to_owned(), "long/".repeat(30) + "name"] {
            let mut shard = tar::Builder::new(Vec::new());
            let mut header = Header::new_gnu();
            header.set_size(0);
            shard.append_data(&mut header, &old, &[][..]).unwrap();
            let mut output = Vec::new();
            rename(&mut output, &format!("7/{old}"), shard.get_ref()).unwrap();
            let mut archive = tar::Archive::new(&output[..]);
            let entries = archive.entries().unwrap();
            let names = entries.map(|entry| entry.unwrap().path().unwrap().display().to_string());
            assert_eq!(Vec::from_iter(names), [format!("7/{old}")]);
        }
    }
}
