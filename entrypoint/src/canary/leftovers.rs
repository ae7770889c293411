//! Records canary collections in the cluster metadata before they are created, and deletes them after checking the
//! preconditions of `planner::canary`.

use anyhow::{Result, anyhow};
use planner::canary::{CanaryName, KeepCollectionReason, SuspectedCanary, may_delete};
use qdrant_api::Client;

use crate::qdrant::metadata::COMMIT_TIMEOUT;

/// How many canary collection names are kept in the cluster metadata. Earlier names are needed because an abandoned
/// create request may still commit during a later run.
const REMEMBERED: usize = 16;

/// A name that the cluster metadata records as a canary's. It is that of the last run, because Qdrant keeps the metrics
/// of every name until it restarts. After a failure it is new, because that run's requests may still commit.
pub(super) async fn name_for_next_run(client: &Client, failed: u32) -> Result<CanaryName> {
    let client = client.with_timeout(COMMIT_TIMEOUT);
    let mut recorded = client.recorded_canaries().await?;
    let last = recorded.last().and_then(|name| CanaryName::parse(name));
    if let Some(last) = last.filter(|_| failed == 0) {
        return Ok(last);
    }
    let name = CanaryName::new(rand::random());
    recorded.push(name.as_str().to_owned());
    recorded.drain(..recorded.len().saturating_sub(REMEMBERED));
    client.record_canaries(recorded).await?;
    Ok(name)
}

/// Deletes all canary collections.
///
/// # Errors
/// The first deletion that failed.
pub(super) async fn delete_all_canaries(client: &Client) -> Result<()> {
    let mut left = Ok(());
    for name in client.canaries().await? {
        left = left.and(delete_if_canary(client, &name).await);
    }
    left
}

/// Deletes a collection if it is provably a canary. If a user has written to it or aliased it, it is removed from the
/// list of canaries instead, and is backed up and repaired like any other collection from then on.
///
/// # Errors
/// The reason why the collection was not deleted.
pub(super) async fn delete_if_canary(client: &Client, name: &str) -> Result<()> {
    let client = client.with_timeout(COMMIT_TIMEOUT);
    let mut recorded = client.recorded_canaries().await?;
    let aliases = client.aliases().await?;
    let leftover = SuspectedCanary {
        name,
        recorded_canaries: &recorded,
        point_count: Some(client.count(name, true, None).await?),
        has_alias: Some(aliases.iter().any(|alias| alias.collection_name == name)),
    };
    match may_delete(&leftover) {
        Ok(canary) => Ok(client.delete_collection(canary.as_str()).await.map(drop)?),
        Err(why) => {
            if matches!(
                why,
                KeepCollectionReason::MayHaveTooManyPoints | KeepCollectionReason::MayHaveAlias
            ) {
                recorded.retain(|canary| canary != name);
                client.record_canaries(recorded).await?;
            }
            Err(anyhow!("canary collection {name} was not deleted: {why:#}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use planner::canary::CanaryName;

    #[test]
    fn generated_names_are_recognized_as_canaries() {
        let name = CanaryName::new(7);
        assert!(qdrant_api::is_canary(name.as_str()));
        assert!(!qdrant_api::is_canary("entrypoint-canary-of-mine"));
    }
}
