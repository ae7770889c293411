//! Records which collection or Raft entry Qdrant is working on, and skips the entries that an operator has set aside.
//!
//! The record is a file, because a process that runs out of memory or stack cannot log anything.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use raft::eraftpb::{Entry, EntryType};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::content_manager::consensus_ops::ConsensusOperations;
use crate::content_manager::errors::{StorageError, StorageResult};

const IN_PROGRESS: &str = "in_progress.json";
const SKIPPED: &str = "skipped_entries.json";

#[derive(Deserialize, PartialEq)]
struct EntryId {
    index: u64,
    term: u64,
}

struct Files {
    in_progress: PathBuf,
    skipped: Vec<EntryId>,
}

static FILES: OnceLock<Files> = OnceLock::new();

/// Reads the entries to skip, and removes the record of the previous process.
pub(crate) fn open(storage: &Path) -> StorageResult<()> {
    let skipped = match fs_err::read(storage.join(SKIPPED)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        bytes => serde_json::from_slice(&bytes?)?,
    };
    FILES.get_or_init(|| Files { in_progress: storage.join(IN_PROGRESS), skipped });
    record(None);
    Ok(())
}

/// A failure is only logged, so that a collection can still be deleted from a full disk.
fn record(work: Option<Value>) {
    let Some(Files { in_progress, .. }) = FILES.get() else {
        return;
    };
    let written = match work {
        Some(work) => fs_err::write(in_progress, work.to_string()),
        None => fs_err::remove_file(in_progress),
    };
    if let Some(error) = written.err().filter(|error| error.kind() != ErrorKind::NotFound) {
        log::warn!("Cannot record the work in progress: {error}");
    }
}

pub(crate) fn loading(collection: &str) {
    record(Some(json!({"collection": collection})));
}

pub(crate) fn loaded() {
    record(None);
}

/// The name of a change to collections, and the collection. Other entries change only the Raft state.
fn describe(entry: &Entry) -> Option<(String, Option<Value>)> {
    let Ok(ConsensusOperations::CollectionMeta(operation)) = entry.try_into() else {
        return None;
    };
    let Ok(Value::Object(operation)) = serde_json::to_value(operation) else {
        return Some(("unknown".to_owned(), None));
    };
    let (name, arguments) = operation.into_iter().next()?;
    let collection = [&arguments["collection_name"], &arguments[0], &arguments].into_iter().find(|it| it.is_string());
    Some((name, collection.cloned()))
}

/// Runs `apply`. The record stays after a service error, because that stops consensus.
pub(crate) fn applying(entry: &Entry, apply: impl FnOnce() -> StorageResult<bool>) -> StorageResult<bool> {
    let Some((operation, collection)) = describe(entry) else {
        return apply();
    };
    let entry = json!({"index": entry.index, "term": entry.term, "operation": operation});
    record(Some(json!({"collection": collection, "entry": entry})));
    let result = apply();
    if !matches!(result, Err(StorageError::ServiceError { .. })) {
        record(None);
    }
    result
}

/// Empties a skipped entry as it is read from the log, so that the peers that join later never receive its content.
pub(crate) fn unless_skipped(mut entry: Entry) -> Entry {
    let id = EntryId { index: entry.index, term: entry.term };
    if entry.get_entry_type() == EntryType::EntryNormal && FILES.get().is_some_and(|files| files.skipped.contains(&id)) {
        entry.data.clear();
    }
    entry
}
