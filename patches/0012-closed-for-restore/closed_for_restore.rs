//! Refuses the writes of clients while the entrypoint restores everything.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use collection::operations::CollectionUpdateOperations;
use serde_json::Value;

use crate::content_manager::errors::StorageError;

const RECORD: &str = "entrypoint.restore";

/// Kept apart from the key map, whose lock is held while Raft's state is written to disk.
static CLOSED: AtomicBool = AtomicBool::new(false);

/// Takes note of a whole key map.
pub fn read_all(keys: &HashMap<String, Value>) {
    read(RECORD, keys.get(RECORD).unwrap_or(&Value::Null));
}

/// Takes note of one change of it.
pub fn read(key: &str, value: &Value) {
    if key == RECORD {
        let finished = value.get("finished").and_then(Value::as_bool);
        CLOSED.store(finished == Some(false), Ordering::SeqCst);
    }
}

/// Payload indexes pass: the restore makes them itself.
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
