//! Reads and writes the records of requested backups and restores in the cluster metadata. Only the leader writes.

use planner::ids::Token;
use planner::operations::records_to_delete;
use planner::records::{OPERATION_KEY_PREFIX, Operation};
use qdrant_api::Client;

use crate::qdrant::metadata::{COMMIT_TIMEOUT, MetadataError, MetadataKey};

const ANY: MetadataKey<Operation> = MetadataKey::for_operator_request("entrypoint.operation.*");

fn key(id: &Token) -> String {
    format!("{OPERATION_KEY_PREFIX}{id}")
}

pub(crate) async fn read(client: &Client, id: &Token) -> Result<Option<Operation>, MetadataError> {
    ANY.parse(client.metadata_key(&key(id)).await.map_err(Box::new)?)
}

/// Leaves out the records that this version cannot read, so that one of them does not hold up all other operations.
pub(crate) async fn read_all(client: &Client) -> Result<Vec<Operation>, MetadataError> {
    let mut all = Vec::new();
    for key in client.metadata_keys().await.map_err(Box::new)? {
        let Some(id) = key.strip_prefix(OPERATION_KEY_PREFIX) else {
            continue;
        };
        match read(client, &Token(id.to_owned())).await {
            Err(MetadataError::Invalid { why, .. }) => tracing::debug!("Ignoring {key}: {why}"),
            read => all.extend(read?.filter(|it| it.id.0 == id)),
        }
    }
    Ok(all)
}

/// Writes the record. If the operation has ended, notes that time and deletes the records that are no longer kept.
pub(crate) async fn write(client: &Client, mut record: Operation) -> Result<(), MetadataError> {
    let client = &client.with_timeout(COMMIT_TIMEOUT);
    if record.has_ended() {
        record.ended_at = crate::clock::now_utc();
    }
    let (name, value) = (key(&record.id), serde_json::to_value(&record)?);
    let written = client.put_metadata_key(&name, &value, true).await;
    written.map_err(Box::new)?;
    if record.has_ended() {
        for old in records_to_delete(read_all(client).await?, &record.id) {
            let deleted = client.delete_metadata_key(&key(&old.id), true).await;
            deleted.map_err(Box::new)?;
        }
    }
    Ok(())
}
