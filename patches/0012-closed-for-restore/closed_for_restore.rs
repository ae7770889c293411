//! Rejects client writes while the entrypoint restores the cluster after a total loss.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use collection::operations::CollectionUpdateOperations;
use serde_json::Value;

use crate::content_manager::errors::StorageError;

const RECORD: &str = "entrypoint.restore";

/// Whether a restore is in progress. The flag is cached here because the cluster metadata is locked while the Raft
/// state is written to disk.
static CLOSED: AtomicBool = AtomicBool::new(false);

/// Updates the flag from the complete cluster metadata.
pub fn read_all(keys: &HashMap<String, Value>) {
    read(RECORD, keys.get(RECORD).unwrap_or(&Value::Null));
}

/// Updates the flag from one changed metadata key.
pub fn read(key: &str, value: &Value) {
    if key == RECORD {
        let finished = value.get("finished").and_then(Value::as_bool);
        CLOSED.store(finished == Some(false), Ordering::SeqCst);
    }
}

/// Rejects a write during the restore. Payload index operations pass, because the restore itself creates indexes.
pub fn admit(operation: &CollectionUpdateOperations) -> Result<(), StorageError> {
    let index = matches!(
        operation,
        CollectionUpdateOperations::FieldIndexOperation(_)
    );
    if CLOSED.load(Ordering::SeqCst) && !index {
        return Err(StorageError::ShardUnavailable {
            description: "the cluster is being restored from a backup; try again later".into(),
        });
    }
    Ok(())
}
