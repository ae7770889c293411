//! Leaves the entrypoint's canaries out of the list of collections.

use api::rest::models::CollectionsResponse;
use storage::content_manager::errors::StorageError;
use storage::dispatcher::Dispatcher;

const PREFIX: &str = "entrypoint-canary-";
const RECORD: &str = "entrypoint.canary";

/// The record is read after the list, because a canary is recorded before it is created.
pub async fn hide(
    dispatcher: &Dispatcher,
    list: impl Future<Output = Result<CollectionsResponse, StorageError>>,
) -> Result<CollectionsResponse, StorageError> {
    let mut list = list.await?;
    let is_recorded = |name: &str| {
        dispatcher.consensus_state().is_some_and(|state| {
            let record = state.persistent.read().get_cluster_metadata_key(RECORD);
            record["collections"].as_array().is_some_and(|names| names.iter().any(|one| one == name))
        })
    };
    list.collections.retain(|collection| !(collection.name.starts_with(PREFIX) && is_recorded(&collection.name)));
    Ok(list)
}
