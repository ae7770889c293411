//! The latest changes that operators made through the API. They are kept in the store, so that every task can show
//! them, also while Qdrant has no quorum.
//!
//! Each change is its own file, named by its time, so tasks never overwrite each other's entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use jiff::Timestamp;
use planner::ids::{StoreId, TaskId};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use uuid::Uuid;

use crate::events;
use crate::store::records::ensure_not_foreign;
use crate::store::{Key, Prefix, Store, StoreHandle, WriteState};

const DIRECTORY: &str = "changes";
/// How many changes the store keeps. The task's log has the older ones.
const KEPT: usize = 100;

/// A change that an operator made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = Change)]
pub(crate) struct OperatorChange {
    /// When it was made, by the clock of the task that accepted it.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// The name that the client gave. It is not authenticated.
    #[serde(rename = "owner")]
    pub operator_name: String,
    /// The kind of credential that authenticated the request.
    #[serde(rename = "credential")]
    pub credential_kind: String,
    /// The client's address.
    #[serde(rename = "from")]
    pub client_address: String,
    /// The proxy that reported the client's address, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "via")]
    pub proxy_address: Option<String>,
    /// What was changed.
    #[serde(rename = "what")]
    pub description: String,
}

/// Reads and writes the changes in the store.
#[derive(Clone)]
pub(crate) struct ChangeLog {
    store: StoreHandle,
    /// The files that were already read; they never change. `None` marks an invalid file.
    cache: Arc<Mutex<BTreeMap<Key, Option<OperatorChange>>>>,
}

impl ChangeLog {
    /// Uses its own [`StoreHandle`], so that API requests never delay a heartbeat or a claim.
    pub(crate) fn new(store: Arc<dyn Store>, timeout: Duration) -> Self {
        Self {
            store: StoreHandle::new(store, timeout),
            cache: Arc::default(),
        }
    }

    /// Adds a change, unless the store belongs to another cluster than `store_id`.
    pub(crate) async fn append(
        &self,
        change: &OperatorChange,
        task: TaskId,
        store_id: Option<StoreId>,
    ) -> Result<()> {
        ensure_not_foreign(&self.store, task, store_id).await?;
        let (time, unique) = (change.at.as_nanosecond(), Uuid::new_v4().simple());
        let key = Key::new(format!("{DIRECTORY}/{time:020}-{unique}.json"))?;
        match self.store.put(&key, serde_json::to_vec(change)?).await? {
            WriteState::Written(()) => Ok(()),
            WriteState::Pending(_) => bail!("writing {key} timed out"),
        }
    }

    /// Deletes all but the latest changes.
    pub(crate) async fn prune(&self) -> Result<()> {
        for key in self.keys().await?.iter().rev().skip(KEPT) {
            if let WriteState::Pending(_) = self.store.remove(key).await? {
                bail!("deleting {key} timed out");
            }
        }
        Ok(())
    }

    /// The latest changes, newest first.
    pub(crate) async fn latest(&self) -> Result<Vec<OperatorChange>> {
        let keys = self.keys().await?;
        let mut cache = self.cache.lock().await;
        cache.retain(|key, _| keys.binary_search(key).is_ok());
        let mut changes = Vec::new();
        for key in keys.iter().rev().take(KEPT) {
            // Another task may have pruned the file since it was listed.
            if !cache.contains_key(key)
                && let Some(bytes) = self.store.read(key).await?
            {
                let change = serde_json::from_slice::<OperatorChange>(&bytes).inspect_err(|why| {
                    tracing::warn!(
                        event = events::CHANGE_LOG_FAILED,
                        "Skipping invalid file {key} in the store: {why}"
                    );
                });
                cache.insert(key.clone(), change.ok());
            }
            changes.extend(cache.get(key).cloned().flatten());
        }
        Ok(changes)
    }

    /// Oldest first.
    async fn keys(&self) -> Result<Vec<Key>> {
        Ok(self.store.list(&Prefix::new(DIRECTORY)?).await?)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::store::DirectoryStore;

    fn open(root: &Path) -> ChangeLog {
        ChangeLog::new(Arc::new(DirectoryStore::new(root)), Duration::from_secs(60))
    }

    fn change(second: i64) -> OperatorChange {
        OperatorChange {
            at: Timestamp::from_second(second).unwrap(),
            operator_name: "on call".to_owned(),
            credential_kind: "API key".to_owned(),
            client_address: "127.0.0.1".to_owned(),
            proxy_address: None,
            description: "resumed the controller".to_owned(),
        }
    }

    #[tokio::test]
    async fn all_tasks_show_the_same_latest_changes_and_older_ones_are_deleted() {
        let root = tempfile::tempdir().unwrap();
        let (one, other) = (open(root.path()), open(root.path()));
        assert_eq!(one.latest().await.unwrap(), []);
        for (second, log) in (0..103).zip([&one, &other].into_iter().cycle()) {
            log.append(&change(second), "t".into(), None).await.unwrap();
        }
        let expected: Vec<_> = (3..103).rev().map(change).collect();
        assert_eq!(one.latest().await.unwrap(), expected);
        one.prune().await.unwrap();
        assert_eq!(other.keys().await.unwrap().len(), KEPT);
        assert_eq!(other.latest().await.unwrap(), expected);
    }

    #[tokio::test]
    async fn nothing_is_written_to_the_store_of_another_cluster() {
        let root = tempfile::tempdir().unwrap();
        let identity = r#"{"format":1,"store_id":"a","service":"vectors","stack":null}"#;
        std::fs::write(root.path().join("identity.json"), identity).unwrap();
        let log = open(root.path());
        for (second, store_id, is_written) in [(1, "a", true), (2, "b", false)] {
            let store_id = Some(store_id.into());
            let appended = log.append(&change(second), "t".into(), store_id).await;
            assert_eq!(appended.is_ok(), is_written, "{appended:?}");
        }
        assert_eq!(log.latest().await.unwrap(), [change(1)]);
    }

    #[tokio::test]
    async fn an_invalid_file_does_not_hide_the_other_changes() {
        let root = tempfile::tempdir().unwrap();
        let log = open(root.path());
        log.append(&change(1), "t".into(), None).await.unwrap();
        std::fs::write(root.path().join("changes/9.json"), "{").unwrap();
        assert_eq!(log.latest().await.unwrap(), [change(1)]);
    }
}
