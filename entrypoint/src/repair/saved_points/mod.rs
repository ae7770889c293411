//! Keeps the values that a repair overwrites, and those that have no majority, in the store for a week.
//!
//! An *entry* holds what was saved from one replica for one reason, until the replicas were equal or the day ended:
//!
//! ```text
//! saved-points/20261230-1a2b3c4d/origin.json     the collection, shard, peer, reason and time
//! saved-points/20261230-1a2b3c4d/TIME-COUNT.part  COUNT points as JSON, encrypted like the backups
//! ```

mod put_back;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::ControlFlow;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use jiff::civil::Date;
use planner::ids::{PeerId, StoreId, TaskId};
use planner::names::ShardRef;
use planner::repair::content::PointDigest;
use planner::repair::saved_points::{RETENTION_DAYS, is_expired};
use qdrant_api::{ShardKey, WholePoint};
use serde::{Deserialize, Serialize};

pub(crate) use self::put_back::{Outcome, PutBackError, Request};
use super::content::digest::VectorTolerances;
use crate::store::blocking::{Call, Pool};
use crate::store::records::ensure_not_foreign;
use crate::store::{
    Cipher, Key, Op, Prefix, Store, StoreError, StoreHandle, read_and_checksum,
    remove_unfinished_blobs, sha256,
};

const DIRECTORY: &str = "saved-points";
const ORIGIN: &str = "origin.json";
const DAY: &str = "%Y%m%d";
/// The timeout for one operation, which may have to derive the key, and write one point of any size.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The name of an entry: its date, and a hash of its origin.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct EntryId {
    day: Date,
    hash: u32,
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.day.strftime(DAY), self.hash)
    }
}

impl FromStr for EntryId {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let parsed = text.split_once('-').and_then(|(day, hash)| {
            let day = Date::strptime(DAY, day).ok()?;
            let hash = u32::from_str_radix(hash, 16).ok()?;
            Some(Self { day, hash })
        });
        (parsed.filter(|id| id.to_string() == text))
            .context("expected an ID from `saved-points list`, such as 20261230-1a2b3c4d")
    }
}

impl TryFrom<String> for EntryId {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<Self> {
        text.parse()
    }
}

impl From<EntryId> for String {
    fn from(id: EntryId) -> Self {
        id.to_string()
    }
}

/// Why values were saved.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema,
)]
#[serde(rename_all = "snake_case")]
#[schema(as = SaveReason)]
pub(crate) enum SaveReason {
    /// The majority's values have replaced them.
    Overwritten,
    /// The replicas disagree, and no value has a majority.
    NoMajority,
}

/// Where the points of an entry are from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    #[serde(flatten)]
    pub shard: ShardRef,
    pub shard_key: Option<ShardKey>,
    pub peer: PeerId,
    pub reason: SaveReason,
    /// When the first values were saved. It separates one repair of a replica from the next.
    #[serde(rename = "since")]
    pub first_saved_at: Timestamp,
}

/// The points that were saved together.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedBatch {
    /// What the digests were computed with.
    pub tolerances: VectorTolerances,
    pub points: Vec<SavedPoint>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedPoint {
    pub point: WholePoint,
    /// The point's digest on each replica at that time.
    #[serde(rename = "seen")]
    pub replica_digests: Vec<Option<PointDigest>>,
}

/// The values that were saved from one replica for one reason in one repair.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = SavedPoints)]
pub(crate) struct Entry {
    #[schema(value_type = String, example = "20261230-1a2b3c4d")]
    pub id: EntryId,
    pub collection: String,
    pub shard: u32,
    /// The peer whose replica held the values.
    pub peer: u64,
    pub reason: SaveReason,
    #[serde(rename = "points")]
    pub point_count: u64,
    /// When the first values were saved.
    #[schema(value_type = String, format = DateTime)]
    #[serde(rename = "since")]
    pub first_saved_at: Timestamp,
    /// The last day, in UTC, on which the entry is kept.
    #[schema(value_type = String, format = Date)]
    pub kept_until: Date,
}

/// This task, and the store that its cluster belongs to.
pub(crate) type TaskAndStoreId = (TaskId, Option<StoreId>);

/// The files of an entry with their numbers of points, oldest first.
type Parts = BTreeMap<Key, u64>;

/// The current date in UTC.
pub(crate) fn today() -> Date {
    Timestamp::now()
        .to_zoned_datetime(jiff::tz::TimeZone::UTC)
        .date()
}

/// Reads and writes the saved points in the store.
#[derive(Clone)]
pub(crate) struct SavedPoints {
    store: Arc<dyn Store>,
    records: StoreHandle,
    cipher: Arc<dyn Cipher>,
    pool: Arc<Pool>,
}

impl SavedPoints {
    pub(crate) fn new(store: Arc<dyn Store>, cipher: Arc<dyn Cipher>) -> Self {
        Self {
            records: StoreHandle::new(Arc::clone(&store), TIMEOUT),
            store,
            cipher,
            pool: Arc::new(Pool::new(DIRECTORY, 1)),
        }
    }

    /// Adds `part` to today's entry for `origin`, and returns once it is durable.
    pub(crate) async fn save(
        &self,
        (task, ours): TaskAndStoreId,
        origin: &Origin,
        part: &SavedBatch,
    ) -> Result<EntryId> {
        ensure_not_foreign(&self.records, task, ours).await?;
        let (origin, plain) = (serde_json::to_vec(origin)?, serde_json::to_vec(part)?);
        let [a, b, c, d, ..] = sha256(&origin).0;
        let id = EntryId {
            day: today(),
            hash: u32::from_be_bytes([a, b, c, d]),
        };
        let (time, count) = (Timestamp::now().as_nanosecond(), part.points.len());
        let part_key = key(&id, &format!("{time:020}-{count}.part"))?;
        let (origin_key, cipher) = (key(&id, ORIGIN)?, Arc::clone(&self.cipher));
        self.run(Op::WriteBlob, move |store| {
            let sealed = cipher.seal(&plain)?;
            store.put(&origin_key, &origin)?;
            let mut writer = store.begin(&part_key)?;
            writer.write(&sealed)?;
            writer.finish()
        })
        .await?;
        Ok(id)
    }

    /// All entries, newest first.
    pub(crate) async fn list(&self) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for id in self.ids().await? {
            // An entry without its origin is being written or deleted.
            let Some((origin, parts)) = self.entry(&id).await? else {
                continue;
            };
            entries.push(Entry {
                collection: origin.shard.collection.0,
                shard: origin.shard.shard.0,
                peer: origin.peer.0,
                reason: origin.reason,
                first_saved_at: origin.first_saved_at,
                point_count: parts.values().sum(),
                kept_until: id
                    .day
                    .saturating_add(jiff::Span::new().days(RETENTION_DAYS)),
                id,
            });
        }
        entries.sort_by(|one, other| {
            (other.first_saved_at, &other.id).cmp(&(one.first_saved_at, &one.id))
        });
        Ok(entries)
    }

    /// Deletes the entries that have expired.
    pub(crate) async fn expire(&self, (task, ours): TaskAndStoreId) -> Result<()> {
        let expired = |id: &EntryId| is_expired(id.day.until(today()).ok().map(|it| it.get_days()));
        for id in self.ids().await?.into_iter().filter(expired) {
            ensure_not_foreign(&self.records, task.clone(), ours.clone()).await?;
            let parts = self.parts(&id).await?.into_keys();
            for file in parts.chain([key(&id, ORIGIN)?]) {
                ensure!(expired(&id), "the clock was set back");
                self.run(Op::Remove, move |store| store.remove_blob(&file))
                    .await?;
            }
            let folder = folder(&id)?;
            self.run(Op::Remove, move |store| {
                remove_unfinished_blobs(store, &folder, TIMEOUT).map(|_| store.prune(&folder))
            })
            .await?;
        }
        Ok(())
    }

    async fn ids(&self) -> Result<Vec<EntryId>> {
        let list = |store: &dyn Store| store.folders(&Prefix::new(DIRECTORY)?);
        let folders = self.run(Op::List, list).await?;
        Ok(folders.iter().filter_map(|it| it.parse().ok()).collect())
    }

    async fn entry(&self, id: &EntryId) -> Result<Option<(Origin, Parts)>> {
        let file = key(id, ORIGIN)?;
        let Some(origin) = self.records.read(&file).await? else {
            return Ok(None);
        };
        let origin = serde_json::from_slice(&origin);
        let origin = origin.with_context(|| format!("{file} in the store is invalid"))?;
        Ok(Some((origin, self.parts(id).await?)))
    }

    async fn parts(&self, id: &EntryId) -> Result<Parts> {
        let folder = folder(id)?;
        self.run(Op::List, move |store| {
            let mut parts = Parts::new();
            store.blobs(&folder, &mut |file| {
                let name = file.key.name().strip_suffix(".part");
                let count = name.and_then(|name| name.split_once('-')?.1.parse::<u64>().ok());
                parts.extend(count.map(|count| (file.key, count)));
                ControlFlow::Continue(())
            })?;
            Ok(parts)
        })
        .await
    }

    async fn part(&self, file: &Key) -> Result<SavedBatch> {
        let (key, cipher) = (file.clone(), Arc::clone(&self.cipher));
        let plain = self.run(Op::Read, move |store| {
            let Some(mut reader) = store.blob(&key)? else {
                return Ok(None);
            };
            let mut sealed = Vec::new();
            read_and_checksum(reader.as_mut(), |bytes| {
                sealed.extend_from_slice(bytes);
                Ok::<_, StoreError>(())
            })?;
            cipher.unseal(&sealed)
        });
        let invalid = || format!("{file} in the store is missing or corrupt");
        serde_json::from_slice(&plain.await?.with_context(invalid)?).with_context(invalid)
    }

    async fn run<T: Send + 'static>(
        &self,
        op: Op,
        work: impl FnOnce(&dyn Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T> {
        let (store, call) = (Arc::clone(&self.store), Call::new(op, DIRECTORY, TIMEOUT));
        let work = move || work(&*store);
        Ok(match op {
            Op::Read | Op::List => self.pool.read(call, work).await?,
            _ => self.pool.write(call, work).await?,
        })
    }
}

fn folder(id: &EntryId) -> Result<Prefix> {
    Ok(Prefix::new(format!("{DIRECTORY}/{id}"))?)
}

fn key(id: &EntryId, name: &str) -> Result<Key> {
    Ok(Key::new(format!("{DIRECTORY}/{id}/{name}"))?)
}

#[cfg(test)]
pub(crate) mod tests;
