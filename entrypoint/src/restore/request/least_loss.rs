//! What a request for one collection restores if it names neither a backup nor a time.
//!
//! | The collection | Is restored from |
//! |---|---|
//! | has lost shards | the write log, and only those shards |
//! | has an unreachable shard | the end of the write log |
//! | is deleted | the write log up to its deletion |
//! | is whole, or the log does not cover it | the newest backup |

use std::collections::BTreeSet;
use std::time::Duration;

use planner::backup::catalog::newest_full_backup;
use planner::backup::write_log::upkeep::{HINDSIGHT, reference_for};
use planner::ids::{PeerId, Token};
use planner::names::CollectionName;
use planner::records::write_log::UNSHIPPED;
use planner::records::{Loss, LostShards};
use planner::restore::fold::point_in_time_id;
use planner::restore::lost_shards::{is_vacant, new_job};
use planner::restore::request::ExistingCollections;
use planner::time::Utc;
use qdrant_api::{Cluster, ReplicaState};
use tokio::time::Instant;

use super::{LocalView, PlannedRestore, RequestError, RestoreRequest, RestoreRequests, Source};
use crate::backup::write_log::fold::FoldBuilder;
use crate::clock::now_utc;
use crate::qdrant::metadata;
use crate::restore::PAUSE;
use crate::restore::lost_shards::replica_states;

fn unreadable(why: anyhow::Error) -> RequestError {
    RequestError::StateUnreadable(format!("{why:#}"))
}

/// The requested collection, if the request leaves its source open.
fn with_open_source(request: &RestoreRequest) -> Option<&CollectionName> {
    let is_open =
        request.backup.is_none() && request.until.is_none() && request.source_store_url.is_none();
    request
        .collection
        .as_ref()
        .filter(|_| is_open && !request.put_back)
}

impl RestoreRequests {
    /// The job for the collection's lost shards, if it has any and the store has them all.
    pub(super) async fn plan_lost_shards(
        &self,
        request: &RestoreRequest,
        here: &LocalView,
        existing: &ExistingCollections,
        (token, owner): (&Token, &(String, Utc)),
    ) -> Result<Option<PlannedRestore>, RequestError> {
        let name = with_open_source(request).filter(|_| request.new_name.is_none());
        let Some((name, Some(uuid))) =
            name.and_then(|it| existing.uuids.get_key_value(existing.resolve_alias(it)))
        else {
            return Ok(None);
        };
        let recorded = metadata::LOST_SHARDS.read_or_default(&self.qdrant).await?;
        let mut shards: BTreeSet<_> = recorded
            .iter()
            .filter(|it| it.collection == *name)
            .map(|it| it.shard)
            .collect();
        let cluster = self.qdrant.collection_cluster(&name.0).await?;
        shards.retain(|shard| is_vacant(replica_states(&cluster, *shard).iter()));
        if shards.is_empty() {
            return Ok(None);
        }
        let catalog = self.backups(here).await?;
        if let Some(why) = catalog.first_read_error() {
            return Err(RequestError::StateUnreadable(why));
        }
        let id = point_in_time_id(catalog.backups(), self.backup_interval, owner.1);
        let reference = reference_for(catalog.backups(), name);
        let builder = FoldBuilder::read(&self.backup_store, catalog.backups(), reference, None);
        let Some((id, mut builder)) = id.zip(builder.await.map_err(unreadable)?) else {
            return Ok(None);
        };
        let lost = LostShards::new(uuid.clone(), shards);
        let entry = builder
            .lost_shards(name, &lost, false)
            .await
            .map_err(unreadable)?;
        let has_all = entry.files.len() == lost.shards.len();
        let losses = [(name.clone(), Loss { backup: id, lost })].into();
        let job = new_job(token.clone(), owner.clone(), losses).filter(|_| has_all);
        Ok(job.map(|job| PlannedRestore {
            job,
            collections: vec![entry],
            deleted: None,
        }))
    }

    /// The fold with the last state of a collection that is deleted or not whole, if the log leads there.
    pub(super) async fn last_state(
        &self,
        request: &RestoreRequest,
        here: &LocalView,
        existing: &ExistingCollections,
    ) -> Result<Option<Source>, RequestError> {
        let name = with_open_source(request).filter(|_| self.has_write_log);
        let Some((name, now)) = name.map(|it| existing.resolve_alias(it)).zip(now_utc()) else {
            return Ok(None);
        };
        let moment = match existing.uuids.contains_key(name) {
            true if self.is_whole(name, here).await? => None,
            true if !request.replace_existing && request.new_name.is_none() => {
                return Err(RequestError::Conflict(format!(
                    "a shard of {name} is unavailable, but cannot be restored alone now: `entrypoint plan` says how long its holders are waited for, and --replace would discard the other shards' newer writes"
                )));
            }
            true => Some((now, None)),
            false => self.deletion(name, now, request, here, existing).await?,
        };
        let Some(moment) = moment else {
            return Ok(None);
        };
        match self.source_until(moment, request, here, existing).await {
            Err(RequestError::NotFound(_)) => Ok(None),
            source => Ok(Some(source?).filter(|it| it.until.is_some())),
        }
    }

    /// Whether each shard that has ever served has an Active replica on a peer that responds.
    async fn is_whole(
        &self,
        name: &CollectionName,
        here: &LocalView,
    ) -> Result<bool, RequestError> {
        let Cluster::Enabled(raft) = self.qdrant.cluster().await? else {
            return Ok(true);
        };
        let responds = |peer| {
            raft.peers.contains_key(&peer) && !here.unreachable_peers.contains(&PeerId(peer))
        };
        let mut cluster = self.qdrant.collection_cluster(&name.0).await?;
        cluster.take_promoted();
        let serving = cluster
            .replicas()
            .filter(|it| *it.state == ReplicaState::Active && responds(it.peer_id));
        let served: BTreeSet<_> = serving.map(|it| it.shard_id).collect();
        Ok(cluster
            .shard_count
            .is_none_or(|count| served.len() >= count))
    }

    /// When a collection that is not in the cluster was deleted, if the write log has that.
    pub(crate) async fn time_of_deletion(
        &self,
        name: &CollectionName,
        here: &LocalView,
    ) -> Result<Option<Utc>, RequestError> {
        let Some(now) = now_utc().filter(|_| self.has_write_log) else {
            return Ok(None);
        };
        let request = RestoreRequest {
            collection: Some(name.clone()),
            ..RestoreRequest::default()
        };
        let existing = self.existing().await?;
        let found = self.deletion(name, now, &request, here, &existing).await?;
        Ok(found.and_then(|(time, uuid)| uuid.map(|_| time)))
    }

    /// The last second at which the log has the deleted collection, and its uuid if the log has the deletion too.
    async fn deletion(
        &self,
        name: &CollectionName,
        now: Utc,
        request: &RestoreRequest,
        here: &LocalView,
        existing: &ExistingCollections,
    ) -> Result<Option<(Utc, Option<String>)>, RequestError> {
        let catalog = self.backups(here).await?;
        let (backups, then) = (
            catalog.backups(),
            self.name_in_backups(request, &catalog, existing).await?,
        );
        let then = then.as_ref().unwrap_or(name);
        let newest = newest_full_backup(backups);
        let reference = reference_for(backups, then);
        // Each backup names the first one after a deletion.
        let gone = newest
            .and_then(|(_, it)| it.deleted_collections.get(then).copied())
            .filter(|it| Some(*it) > reference);
        let end = gone.map_or(now, |it| it.time()).plus(HINDSIGHT);
        let since = backups
            .split_at(backups.partition_point(|it| Some(it.id) < reference))
            .1;
        let shipped_by = Instant::now() + Duration::from_millis(UNSHIPPED);
        loop {
            let is_last_try = Instant::now() >= shipped_by;
            let read = FoldBuilder::read(&self.backup_store, since, reference, Some(end)).await;
            let Some(FoldBuilder { history, .. }) = read.map_err(unreadable)? else {
                return Ok(None);
            };
            if !history.lists(name) {
                return Ok(history
                    .last_listed(name)
                    .map(|(time, uuid)| (time, Some(uuid))));
            }
            if is_last_try {
                return Ok(Some((end.min(now), None)));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
