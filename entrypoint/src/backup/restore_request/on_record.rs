//! Reads requests for restores out of Qdrant's key map.

use std::collections::BTreeSet;

use planner::backup::create::plan::CollectionDescriptions;
use planner::backup::restore::decision::{DECISION_KEY, RestoreDecision};
use planner::backup::restore::deleted_collections;
use planner::ids::GenerationId;
use planner::names::CollectionName;
use planner::observed::Observed;
use planner::records::backup::CollectionDescription;
use planner::records::backup::ids::BackupId;
use planner::records::{FORMAT, JOB_KEY, MARK, RestoreJob};
use qdrant_api::Client;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::log::chain;
use crate::qdrant::read_restore;

/// The job that stands in the key map.
///
/// # Errors
/// What is there is not believed; for people.
pub(in crate::backup) fn believed(value: Option<Value>) -> Result<Option<RestoreJob>, String> {
    record(JOB_KEY, value)
}

/// The job that stands in the key map, whether it is over or not.
///
/// # Errors
/// It could not be read, or is not believed; for people.
async fn job(client: &Client) -> Result<Option<RestoreJob>, String> {
    let value = client.metadata_key(JOB_KEY).await;
    believed(value.map_err(|error| chain(&error))?)
}

/// The collections that a restore by hand is making: they are half there, or carry its mark where its
/// record cannot be read.
pub(in crate::backup) async fn unfinished(
    client: &Client,
    described: &CollectionDescriptions,
) -> BTreeSet<CollectionName> {
    match job(client).await {
        Ok(job) => job
            .iter()
            .flat_map(RestoreJob::unfinished)
            .cloned()
            .collect(),
        Err(_) => {
            let marked = |seen: &Observed<CollectionDescription>| {
                let config = seen.known().map(|description| &description.config);
                config.is_some_and(|config| config["metadata"].get(MARK).is_some())
            };
            let marked = described.iter().filter(|(_, seen)| marked(seen));
            marked.map(|(name, _)| name.clone()).collect()
        }
    }
}

/// The backup that a restore by hand reads.
///
/// # Errors
/// It is not known; for people.
pub(in crate::backup) async fn reading(client: &Client) -> Result<Option<BackupId>, String> {
    let job = job(client).await?;
    Ok(job.filter(|job| !job.is_over()).map(|job| job.backup))
}

/// The collections that ended in this generation though no backup of it says so
/// ([`planner::backup::restore::deleted_collections::accepted`]). None where the key map cannot be
/// read: a later backup says it as well.
pub(in crate::backup) async fn accepted(
    client: &Client,
    generation: &GenerationId,
) -> BTreeSet<CollectionName> {
    let read = async { Ok((read_restore(client).await?, wish(client).await?)) };
    match read.await {
        Ok((restore, wish)) => {
            deleted_collections::accepted(generation, restore.as_ref(), wish.as_ref())
        }
        Err::<_, String>(why) => {
            tracing::debug!("whether a restore says more of what has ended is not known: {why}");
            BTreeSet::new()
        }
    }
}

/// The decision that stands in the key map.
///
/// # Errors
/// It could not be read, or is not believed; for people.
pub(in crate::backup) async fn wish(client: &Client) -> Result<Option<RestoreDecision>, String> {
    let value = client.metadata_key(DECISION_KEY).await;
    record(DECISION_KEY, value.map_err(|error| chain(&error))?)
}

fn record<T: DeserializeOwned>(key: &str, value: Option<Value>) -> Result<Option<T>, String> {
    let Some(value) = value.filter(|value| !value.is_null()) else {
        return Ok(None);
    };
    let refused = |why: String| {
        format!(
            "the key {key} in Qdrant's key map is not read: {why}; delete it, \
             or use a version of the image that reads it"
        )
    };
    // First, so that a newer record is called newer and not broken.
    match value.get("format").and_then(Value::as_u64) {
        Some(format) if format == u64::from(FORMAT) => {}
        Some(format) => return Err(refused(format!("it has format {format}"))),
        None => return Err(refused("it has no format".to_owned())),
    }
    let read = serde_json::from_value(value);
    read.map(Some).map_err(|error| refused(error.to_string()))
}
