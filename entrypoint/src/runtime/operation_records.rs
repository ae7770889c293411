//! Reads and writes the records of requested backups and restores in the cluster metadata. Only the leader writes.

use planner::ids::Token;
use planner::operations::records_to_delete;
use planner::records::{OPERATION_KEY_PREFIX, Operation};
use qdrant_api::Client;

use crate::qdrant::metadata::{MetadataError, TypedKey};

#[derive(Debug, Default)]
pub(crate) struct AllRecords {
    pub readable: Vec<Operation>,
    /// Why this version cannot read each of the others. They hold up no other operation.
    pub unreadable: Vec<String>,
}

fn name(id: &Token) -> String {
    format!("{OPERATION_KEY_PREFIX}{id}")
}

fn key(name: &str) -> TypedKey<'_, Operation> {
    TypedKey::for_operator_request(name)
}

pub(crate) async fn read(client: &Client, id: &Token) -> Result<Option<Operation>, MetadataError> {
    key(&name(id)).read(client).await
}

pub(crate) async fn read_all(client: &Client) -> Result<AllRecords, MetadataError> {
    let mut all = AllRecords::default();
    for name in client.metadata_keys().await.map_err(Box::new)? {
        let Some(id) = name.strip_prefix(OPERATION_KEY_PREFIX) else {
            continue;
        };
        match key(&name).read(client).await {
            Err(invalid @ MetadataError::Invalid { .. }) => {
                all.unreadable.push(invalid.to_string())
            }
            read => all.readable.extend(read?.filter(|it| it.id.0 == id)),
        }
    }
    Ok(all)
}

/// Writes the record. If the operation has ended, notes that time and deletes the records that are no longer kept.
pub(crate) async fn write(client: &Client, mut record: Operation) -> Result<(), MetadataError> {
    if record.has_ended() {
        record.ended_at = crate::clock::now_utc();
    }
    key(&name(&record.id)).write(client, &record).await?;
    if record.has_ended() {
        for old in records_to_delete(read_all(client).await?.readable, &record.id) {
            key(&name(&old.id)).delete(client).await?;
        }
    }
    Ok(())
}
