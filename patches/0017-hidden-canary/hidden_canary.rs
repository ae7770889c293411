//! Hides the entrypoint's temporary canary collections from the list of collections.

use api::rest::models::CollectionsResponse;
use storage::content_manager::errors::StorageError;
use storage::dispatcher::Dispatcher;

const PREFIX: &str = "entrypoint-canary-";
const RECORD: &str = "entrypoint.canary";

/// Removes the canary collections from `list`. Their names are read from the cluster metadata after listing, because
/// each name is recorded there before its collection is created.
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
