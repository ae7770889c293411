//! Finds data in the cluster that disaster recovery did not create.

use planner::names::CollectionName;
use planner::records::RestoreProgress;
use qdrant_api::Client;

/// Returns a collection that has points and is not part of the restore in `record`.
///
/// # Errors
/// The collections cannot be listed, or none is known to have points and one cannot be counted.
pub(super) async fn find_data_outside_restore(
    client: &Client,
    record: &RestoreProgress,
) -> Result<Option<CollectionName>, qdrant_api::Error> {
    let mut uncounted = None;
    for name in client.collections().await? {
        let name = CollectionName(name);
        if record.collections.contains_key(&name) {
            continue;
        }
        match client.count(&name.0, true, None).await {
            Ok(0) => {}
            Ok(_) => return Ok(Some(name)),
            Err(error) => uncounted = Some(error),
        }
    }
    uncounted.map_or(Ok(None), Err)
}
