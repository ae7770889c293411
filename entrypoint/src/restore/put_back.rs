//! The steps of a manual restore that give a live collection the points that only its temporary one has.
//! `planner::restore::put_back` describes them.

use std::collections::BTreeSet;
use std::time::Duration;

use planner::names::CollectionName;
use planner::records::{Operation, PutBack, PutBackPass, RestoreJob, RestoreJobState};
use planner::restore::job::with_job_state;
use planner::restore::put_back::{check_is_whole, may_put_back};
use planner::restore::wait_reason::WaitReason;
use qdrant_api::{Client, PointId, ShardKey, UpdateStatus, WholePoint};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::APPLY_SECS;
use super::driver::Restore;
use super::job::Deletion;
use super::outcome::{StepError, StepResult, collection_creation_error, qdrant_error, transient};
use crate::backup::sample_points::{id_in, id_out};
use crate::events;
use crate::repair::content::read_with_shrinking_limit;
use crate::repair::content::rules::TolerancesAndRateLimits;
use crate::runtime::operation_records;

/// After this time, a step records its position. A pause takes effect then.
const SLICE: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(70);
const IDS_PER_PAGE: usize = 1000;
/// A quarter of what Qdrant accepts in one request by default.
const BYTES_PER_WRITE: usize = 8 << 20;

/// The two collections, as one step finds them.
struct Scan<'a> {
    restore: &'a Restore<'a, RestoreJob>,
    client: Client,
    temporary: &'a CollectionName,
    live: CollectionName,
    /// The temporary collection's shard keys in their order, or `[None]` if it has none.
    keys: Vec<Option<ShardKey>>,
    live_keys: Vec<ShardKey>,
    live_vectors: BTreeSet<String>,
    limits: TolerancesAndRateLimits,
}

impl Restore<'_, RestoreJob> {
    /// Continues the current pass for a while, and records how far it has come.
    pub(super) async fn put_points_back(&self, before: PutBack) -> StepResult<()> {
        if let Some(after) = self.after_damage().await? {
            return self.write_record(&after).await;
        }
        let view = self.context.read_cluster(&self.store_and_generation);
        if let Err(why) = check_is_whole(&before, &view.await?) {
            return self.abort(why.to_string()).await;
        }
        self.context.publish_loaded_bytes(None);
        let mut progress = before.clone();
        match self.scan_a_slice(&mut progress).await {
            Err(StepError::NoCapacity(why) | StepError::CollectionConfigRejected(why)) => {
                self.abort(why).await
            }
            Err(error) if progress == before => Err(error),
            // If the error lasts, the next step reports it. Under a rate limit, every step may end with one.
            Ok(()) | Err(_) => {
                let put_back = Some(progress);
                let after = RestoreJob {
                    put_back,
                    ..self.record.clone()
                };
                self.write_record(&after).await
            }
        }
    }

    async fn scan_a_slice(&self, progress: &mut PutBack) -> StepResult<()> {
        let (began, pass) = (Instant::now(), progress.pass);
        self.ensure_may_put_back(&progress.into).await?;
        let scan = Scan::begin(self, &progress.into).await?;
        while progress.pass == pass && began.elapsed() < SLICE {
            self.context.publish_activity(&progress.to_string());
            match scan.keys.get(progress.position.keys) {
                Some(key) => scan.next_page(key.as_ref(), progress, began).await?,
                None => *progress = progress.after_pass(),
            }
        }
        Ok(())
    }

    async fn ensure_may_put_back(&self, live: &CollectionName) -> StepResult<()> {
        let uuid = self.identity(live).await?.and_then(|it| it.uuid);
        may_put_back(&self.record, uuid.as_deref())
            .map_err(|why| StepError::CollectionConfigRejected(why.to_string()))?;
        self.ensure_same_term_and_record().await
    }

    pub(super) async fn end_put_back(&self) -> StepResult<()> {
        for name in self.record.collections.keys() {
            if let Deletion::Foreign(kept) = self.delete_own(name).await? {
                tracing::warn!(event = events::RESTORE_WAITS, "{kept}");
            }
        }
        // The result comes first, because a job that has ended no longer has the count.
        let result = Operation::from(&RestoreJob {
            state: RestoreJobState::Finished,
            ..self.record.clone()
        });
        let outcome = result.outcome.clone();
        self.ensure_same_term_and_record().await?;
        let recorded = operation_records::write(&self.context.client, result).await;
        recorded.map_err(|error| transient(&error))?;
        let by = &self.record.requested_by;
        tracing::info!(event = events::RESTORE_DONE, by, "{outcome}");
        self.write_record(&with_job_state(&self.record, RestoreJobState::Finished))
            .await
    }
}

impl<'a> Scan<'a> {
    async fn begin(
        restore: &'a Restore<'a, RestoreJob>,
        live: &CollectionName,
    ) -> StepResult<Self> {
        let client = restore.context.client.with_timeout(CALL_TIMEOUT);
        let temporary = restore.record.collections.keys().next().ok_or_else(|| {
            StepError::CollectionConfigRejected("the restore has no collection".to_owned())
        })?;
        let keys_of = async |name: &CollectionName| {
            let keys = client.shard_keys(&name.0).await;
            keys.map_err(|error| qdrant_error(name, &error))
        };
        let (keys, live_keys) = (keys_of(temporary).await?, keys_of(live).await?);
        if keys.is_some() != live_keys.is_some() {
            return Err(StepError::CollectionConfigRejected(format!(
                "{live} has another sharding method than it had then: restore it under another name with --as"
            )));
        }
        let mut keys = keys.map_or(vec![None], |it| it.into_iter().map(Some).collect());
        keys.sort();
        let described = client.describe_collection(&live.0).await;
        let config = described
            .map_err(|error| qdrant_error(live, &error))?
            .config;
        Ok(Self {
            restore,
            client,
            temporary,
            live: live.clone(),
            keys,
            live_keys: live_keys.unwrap_or_default(),
            live_vectors: vector_names(&config),
            limits: TolerancesAndRateLimits::from_collection_config(&config),
        })
    }

    /// Counts or inserts the missing points among the next ids of `key`. `progress` is true also after an error.
    async fn next_page(
        &self,
        key: Option<&ShardKey>,
        progress: &mut PutBack,
        began: Instant,
    ) -> StepResult<()> {
        let (position, is_writing) = (
            &mut progress.position,
            progress.pass == PutBackPass::Writing,
        );
        let offset = position.id.as_ref().map(id_out);
        let limit = IDS_PER_PAGE.min(self.limits.max_ids_per_read);
        let page = (self.client).scroll_ids(&self.temporary.0, key, offset.as_ref(), limit);
        let page = (page.await).map_err(|error| qdrant_error(self.temporary, &error))?;
        let ids = Vec::from_iter(page.points.into_iter().map(|it| it.id));
        let missing = self.missing_among(key, &ids, is_writing).await?;
        let mut unwritten = missing.as_slice();
        while let Some(next) = unwritten.first().filter(|_| is_writing) {
            if unwritten.len() < missing.len() && began.elapsed() >= SLICE {
                position.points += ids.iter().take_while(|id| *id != next).count() as u64;
                position.id = Some(id_in(next));
                return Ok(());
            }
            unwritten = unwritten
                .split_at(self.insert_some(key, unwritten).await?)
                .1;
        }
        progress.missing += if is_writing { 0 } else { missing.len() as u64 };
        position.points += ids.len() as u64;
        position.keys += usize::from(page.next_page_offset.is_none());
        position.id = page.next_page_offset.as_ref().map(id_in);
        sleep(self.limits.min_read_interval).await;
        Ok(())
    }

    /// A shard key that has been deleted lacks all its points. With `is_writing`, it is created again.
    async fn missing_among(
        &self,
        key: Option<&ShardKey>,
        ids: &[PointId],
        is_writing: bool,
    ) -> StepResult<Vec<PointId>> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(key) = key.filter(|it| !self.live_keys.contains(it)) {
            if !is_writing {
                return Ok(ids.to_vec());
            }
            self.create_key(key).await?;
        }
        let existing = self.client.existing_ids(&self.live.0, key, ids).await;
        let existing = existing.map_err(|error| qdrant_error(&self.live, &error))?;
        let existing = BTreeSet::from_iter(&existing);
        let missing = ids.iter().filter(|id| !existing.contains(id));
        Ok(missing.cloned().collect())
    }

    /// Does nothing if the key exists by now.
    async fn create_key(&self, key: &ShardKey) -> StepResult<()> {
        let failed = |error| qdrant_error(&self.live, &error);
        let keys = self.client.shard_keys(&self.live.0).await.map_err(failed)?;
        if keys.is_some_and(|it| it.contains(key)) {
            return Ok(());
        }
        let cluster = self.client.collection_cluster(&self.temporary.0).await;
        let keys = cluster.map_err(failed)?.shard_keys();
        let shards = keys.values().filter(|it| *it == key).count() as u32;
        self.restore.ensure_may_put_back(&self.live).await?;
        let created = (self.client).create_shard_key(&self.live.0, key, shards, APPLY_SECS);
        created.await.map_err(failed)
    }

    /// Inserts as many of the first points as one request may hold, and returns their number.
    async fn insert_some(&self, key: Option<&ShardKey>, ids: &[PointId]) -> StepResult<usize> {
        let read =
            |count| (self.client).whole_points(&self.temporary.0, key, ids.split_at(count).0);
        let most = ids.len().min(self.limits.max_points_per_write);
        let read = read_with_shrinking_limit(most, read).await;
        let (count, mut points) = read.map_err(|error| qdrant_error(self.temporary, &error))?;
        if points.len() != count {
            let why = format!("{} has changed while it was read", self.temporary);
            return Err(StepError::StateChangedConcurrently(why));
        }
        for vectors in points.iter_mut().filter_map(|it| it.vector.as_object_mut()) {
            vectors.retain(|name, _| self.live_vectors.contains(name));
        }
        for batch in within_request_size(&points) {
            self.restore.ensure_may_put_back(&self.live).await?;
            let inserted = self.client.insert_whole_points(&self.live.0, key, &batch);
            let inserted =
                (inserted.await).map_err(|error| collection_creation_error(&self.live, &error))?;
            if inserted.status != UpdateStatus::Completed {
                let why = format!("{} has not applied the points in time", self.live);
                return Err(WaitReason::CallFailed(why).into());
            }
            sleep(self.limits.write_pause(batch.len())).await;
        }
        Ok(count)
    }
}

/// The names of a collection's dense and sparse vectors. The unnamed one has the empty name.
fn vector_names(config: &Value) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for kind in ["/params/vectors", "/params/sparse_vectors"] {
        match config.pointer(kind).and_then(Value::as_object) {
            Some(one) if one.get("size").is_some_and(Value::is_number) => {
                names.insert(String::new());
            }
            named => names.extend(named.into_iter().flat_map(|it| it.keys().cloned())),
        }
    }
    names
}

/// A point that is too large for [`BYTES_PER_WRITE`] goes alone.
fn within_request_size(points: &[WholePoint]) -> Vec<Vec<&WholePoint>> {
    let (mut batches, mut room): (Vec<Vec<_>>, _) = (Vec::new(), 0);
    for point in points {
        let bytes = serde_json::json!([point.vector, point.payload])
            .to_string()
            .len();
        match batches.last_mut().filter(|_| bytes <= room) {
            Some(batch) => batch.push(point),
            None => {
                batches.push(vec![point]);
                room = BYTES_PER_WRITE;
            }
        }
        room = room.saturating_sub(bytes);
    }
    batches
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_vector_may_be_unnamed_or_be_named_size() {
        let names = |params| Vec::from_iter(vector_names(&json!({ "params": params })));
        let unnamed =
            json!({"vectors": {"size": 4, "distance": "Dot"}, "sparse_vectors": {"words": {}}});
        assert_eq!(names(unnamed), ["", "words"]);
        assert_eq!(names(json!({"vectors": {"size": {"size": 4}}})), ["size"]);
    }

    #[test]
    fn large_points_are_written_in_several_requests() {
        let point = |mebibytes: usize| {
            let point = json!({"id": 1, "payload": {"text": "x".repeat(mebibytes << 20)}});
            serde_json::from_value(point).unwrap()
        };
        let points: [WholePoint; 5] = [3, 3, 3, 9, 0].map(point);
        let sizes = within_request_size(&points).into_iter().map(|it| it.len());
        assert_eq!(Vec::from_iter(sizes), [2, 1, 1, 1]);
    }
}
