//! Keeps clients away from what the entrypoint is restoring: from all collections during disaster recovery, and from the
//! names that a restore record lists as `closed`.
//!
//! A closed name is never reported as missing and only the restore can create it, because applications create the
//! collections that they miss. It takes no writes or changes, and no reads while its collection is only partly loaded.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use api::grpc::raft_position;
use collection::callers::{self, Caller};
use collection::collection::Collection;
use collection::operations::CollectionUpdateOperations;
use collection::operations::shard_selector_internal::ShardSelectorInternal;
use collection::shards::shard::ShardId;
use collection::verdicts;
use segment::types::Payload;
use serde_json::Value;
use tokio::sync::watch;

use crate::content_manager::collection_meta_ops::{AliasOperations, CollectionMetaOperations};
use crate::content_manager::errors::StorageError;
use crate::content_manager::toc::TableOfContent;
use crate::rbac::CollectionPass;

const RECOVERY_KEY: &str = "entrypoint.restore";
/// Also the field of a collection's metadata that holds the token of the manual restore that is loading it.
const JOB_KEY: &str = "entrypoint.restore_job";

/// Set on a node that starts during a disaster recovery, which can serve clients before it has the record.
const EXPECTS_RECOVERY_VARIABLE: &str = "QDRANT_EXPECTS_RECOVERY";

/// How long a request waits for a closed name to open. An alias takes the place of a collection within this time.
const WAIT: Duration = Duration::from_secs(2);

/// The records are cached here, because the cluster metadata is locked while the Raft state is written to disk.
static RECORDS: LazyLock<watch::Sender<Records>> = LazyLock::new(|| {
    watch::Sender::new(Records {
        awaits_record: std::env::var_os(EXPECTS_RECOVERY_VARIABLE).is_some(),
        ..Records::default()
    })
});

#[derive(Default)]
struct Records {
    awaits_record: bool,
    is_recovering: bool,
    closed_by_recovery: Vec<String>,
    closed_by_job: Vec<String>,
    job_token: Option<Value>,
    /// The Raft index at which a job that keeps names last changed its closed ones. Its undo backup follows that.
    final_since: Option<u64>,
}

impl Records {
    fn closes(&self, name: &str) -> bool {
        let mut names = self.closed_by_recovery.iter().chain(&self.closed_by_job);
        names.any(|closed| closed == name)
    }
}

/// Updates the records from the complete cluster metadata.
pub fn read_all(keys: &HashMap<String, Value>) {
    for key in [RECOVERY_KEY, JOB_KEY] {
        read(key, keys.get(key).unwrap_or(&Value::Null));
    }
}

/// Updates the records from one changed metadata key.
pub fn read(key: &str, value: &Value) {
    let closed = || -> Vec<String> {
        let names = value.get("closed").and_then(Value::as_array);
        let names = names.into_iter().flatten().filter_map(Value::as_str);
        names.map(str::to_owned).collect()
    };
    match key {
        RECOVERY_KEY => RECORDS.send_modify(|records| {
            records.awaits_record &= value.is_null();
            let is_unfinished = value.get("finished").and_then(Value::as_bool) == Some(false);
            records.is_recovering = records.awaits_record || is_unfinished;
            records.closed_by_recovery = closed();
        }),
        JOB_KEY => RECORDS.send_modify(|records| {
            let closed = closed();
            let since = records.final_since.filter(|_| records.closed_by_job == closed);
            let keeps_names = value.get("keeps_names").and_then(Value::as_bool) == Some(true);
            records.final_since = keeps_names.then(|| since.unwrap_or_else(raft_position::applying));
            records.closed_by_job = closed;
            records.job_token = value.get("token").cloned();
        }),
        _ => {}
    }
}

fn is_closed(name: &str) -> bool {
    RECORDS.borrow().closes(name)
}

fn has_job_token(metadata: Option<&Payload>) -> bool {
    let token = metadata.and_then(|metadata| metadata.0.get(JOB_KEY));
    token.is_some() && token == RECORDS.borrow().job_token.as_ref()
}

/// Returns when the name is open, or after [`WAIT`].
async fn wait_until_open(name: &str) {
    let mut records = RECORDS.subscribe();
    let opened = async { records.wait_for(|it| !it.closes(name)).await.is_ok() };
    let _ = tokio::time::timeout(WAIT, opened).await;
}

fn being_restored(what: &str) -> StorageError {
    StorageError::ShardUnavailable {
        description: format!("{what} is being restored from a backup; try again later"),
    }
}

fn closed(name: &str) -> StorageError {
    being_restored(&format!("collection `{name}`"))
}

/// Rejects every request of a client during disaster recovery.
pub fn admit_client() -> Result<(), StorageError> {
    if RECORDS.borrow().is_recovering {
        return Err(being_restored("the cluster"));
    }
    Ok(())
}

/// Runs `look_up`, and runs it again later if the name is closed and missing, or a client finds it partly loaded.
pub async fn find<F>(name: &str, look_up: impl Fn() -> F) -> Result<Arc<Collection>, StorageError>
where
    F: Future<Output = Result<Arc<Collection>, StorageError>>,
{
    let look_up = || async {
        let collection = look_up().await?;
        if callers::is(Caller::Client) {
            admit_read(&collection).await?;
        }
        Ok(collection)
    };
    // The name can open between a failed look-up and a later check.
    let was_closed = is_closed(name);
    let found = look_up().await;
    if found.is_ok() || !(was_closed || is_closed(name)) {
        return found;
    }
    wait_until_open(name).await;
    let is_still_closed = is_closed(name);
    match look_up().await {
        Err(_) if is_still_closed => Err(closed(name)),
        found => found,
    }
}

/// Returns the collection that takes a client's write. Payload index operations always pass, because the restore
/// itself creates indexes.
pub async fn for_write(
    toc: &TableOfContent,
    pass: &CollectionPass<'_>,
    collection: Arc<Collection>,
    operation: &CollectionUpdateOperations,
) -> Result<Arc<Collection>, StorageError> {
    if is_index_operation(operation) {
        return Ok(collection);
    }
    if !is_closed(collection.name()) {
        return Ok(collection);
    }
    // The restore may be about to delete this collection, which waits for every reference to it.
    let name = collection.name().to_owned();
    drop(collection);
    wait_until_open(&name).await;
    let collection = toc.get_collection(pass).await?;
    if is_closed(collection.name()) {
        return Err(closed(collection.name()));
    }
    Ok(collection)
}

fn is_index_operation(operation: &CollectionUpdateOperations) -> bool {
    matches!(operation, CollectionUpdateOperations::FieldIndexOperation(_))
}

/// A write that has been admitted, and that the undo backup may lack if the name is closed before it ends.
pub enum Admitted {
    Index,
    FromClient,
    FromPeer(ShardId),
}

impl Admitted {
    pub fn new(operation: &CollectionUpdateOperations, shards: &ShardSelectorInternal) -> Self {
        match shards {
            _ if is_index_operation(operation) => Self::Index,
            ShardSelectorInternal::ShardId(shard) => Self::FromPeer(*shard),
            _ => Self::FromClient,
        }
    }

    /// Withholds the acknowledgement if the name is closed by now. A peer that does not know that yet must catch up, and
    /// then withholds its own. The write stays applied, so that the replicas remain equal.
    pub fn confirm(self, name: &str) -> Result<(), StorageError> {
        let records = RECORDS.borrow();
        let Some(since) = records.final_since.filter(|_| records.closes(name)) else {
            return Ok(());
        };
        match self {
            Self::FromClient => Err(closed(name)),
            Self::FromPeer(shard) if raft_position::sender().applied.is_some_and(|it| it < since) => {
                Err(verdicts::refusal(since, name, shard).into())
            }
            Self::FromPeer(_) | Self::Index => Ok(()),
        }
    }
}

/// Rejects a read of a closed collection that is only partly loaded.
pub async fn admit_read(collection: &Collection) -> Result<(), StorageError> {
    if !is_closed(collection.name()) {
        return Ok(());
    }
    let config = collection.state().await.config;
    if has_job_token(config.metadata.as_ref()) {
        return Err(closed(collection.name()));
    }
    Ok(())
}

/// A change of collections or aliases that has been admitted, with the names that must be open for it.
pub struct AdmittedChange(Vec<String>);

impl AdmittedChange {
    /// Withholds the acknowledgement if a name was closed before the change was applied, because the restore can undo it.
    pub fn confirm(&self) -> Result<(), StorageError> {
        self.0.iter().find(|name| is_closed(name)).map_or(Ok(()), |name| Err(closed(name)))
    }
}

/// Rejects the creation of a closed name, except by the restore, and every other change that a client makes to one.
pub fn admit_change(operation: &CollectionMetaOperations) -> Result<AdmittedChange, StorageError> {
    if let CollectionMetaOperations::CreateCollection(create) = operation
        && is_closed(&create.collection_name)
        && !has_job_token(create.create_collection.metadata.as_ref())
    {
        return Err(closed(&create.collection_name));
    }
    let names = changed_names(operation).into_iter().filter(|_| callers::is(Caller::Client));
    let admitted = AdmittedChange(names.cloned().collect());
    admitted.confirm()?;
    Ok(admitted)
}

/// The existing names that an operation changes, and the aliases that it creates. A move of a replica changes no name.
fn changed_names(operation: &CollectionMetaOperations) -> Vec<&String> {
    match operation {
        CollectionMetaOperations::UpdateCollection(change) => vec![&change.collection_name],
        CollectionMetaOperations::DeleteCollection(change) => vec![&change.0],
        CollectionMetaOperations::CreateShardKey(change) => vec![&change.collection_name],
        CollectionMetaOperations::DropShardKey(change) => vec![&change.collection_name],
        CollectionMetaOperations::CreatePayloadIndex(change) => vec![&change.collection_name],
        CollectionMetaOperations::DropPayloadIndex(change) => vec![&change.collection_name],
        CollectionMetaOperations::CreateNamedVector(change) => vec![&change.collection_name],
        CollectionMetaOperations::DeleteNamedVector(change) => vec![&change.collection_name],
        CollectionMetaOperations::ChangeAliases(changes) => changes.actions.iter().flat_map(names_in).collect(),
        _ => Vec::new(),
    }
}

fn names_in(action: &AliasOperations) -> Vec<&String> {
    match action {
        AliasOperations::CreateAlias(action) => vec![&action.create_alias.alias_name, &action.create_alias.collection_name],
        AliasOperations::DeleteAlias(action) => vec![&action.delete_alias.alias_name],
        AliasOperations::RenameAlias(action) => vec![&action.rename_alias.old_alias_name, &action.rename_alias.new_alias_name],
    }
}
