//! Reads and writes the cluster's records in the store. Knows the layout and decides nothing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use planner::ids::{GenerationId, StoreId, TaskId};
use planner::observation::{Generation, ReadCleanShutdown, Store};
use planner::observed::Observed;
use planner::records::backup::layout;
use planner::records::{
    Claim, ClaimOutcome, CleanShutdown, ClusterIdentity, FORMAT, Lease, MemberRecord, StoreIdentity,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::authority::Authority;
use crate::store::{BadKey, Created, Key, Prefix, StoreError, StoreHandle, Write};

const IDENTITY: &str = "identity.json";
const END: &str = "end.json";
/// Who signs the certificates that tasks make.
const AUTHORITY: &str = "authority.secret";
/// One look asks many questions, each with the store's deadline; all together get so many of them.
const LOOK_DEADLINES: u32 = 4;

/// Why a record could not be written or read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreRecordError {
    /// The store did not do it.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A name that no key can have.
    #[error(transparent)]
    Key(#[from] BadKey),
    /// The write has not been answered and may still land.
    #[error("writing {0} has not been answered yet; its outcome will be read")]
    Pending(String),
    /// The store lists a record and says that it is not there.
    #[error(
        "{0} is listed and cannot be read: S3 does so for some minutes after versioning was switched on, and nothing is decided meanwhile"
    )]
    Unseen(String),
    /// A record that this version cannot understand.
    #[error(
        "{key} {why}; nothing is decided from this store until it is repaired or removed by hand"
    )]
    Record {
        /// The record.
        key: String,
        /// What is wrong with it.
        why: String,
    },
    /// A record of ours could not be written as JSON.
    #[error("writing {0} as JSON")]
    Encode(String, #[source] serde_json::Error),
}

/// How much of the store a round needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Everything, members and leases included.
    Full,
    /// The generations: enough for a member in a settled cluster.
    Generations,
}

/// What is known of the newest complete backup.
enum Newest {
    /// Its folder.
    Set(String),
    /// There are too many folders to say which it is.
    Unlisted,
}

/// The records of one store, as one task sees and writes them.
pub(crate) struct StoreRecords {
    store: StoreHandle,
    task: TaskId,
    heartbeat: u64,
    written: Option<(MemberRecord, Instant)>,
    /// How long the last heartbeat took to be written.
    took: Option<Duration>,
    /// Write-once records that were read: they do not change while they are listed, but for a store
    /// that was emptied and written again, whose identity is another.
    fixed: BTreeMap<Key, Vec<u8>>,
    /// Who signs for the tasks that live.
    authority: Option<Authority>,
}

impl StoreRecords {
    /// The records in `store`, for `task`.
    pub(crate) fn new(store: StoreHandle, task: TaskId) -> Self {
        Self {
            store,
            task,
            heartbeat: 0,
            written: None,
            took: None,
            fixed: BTreeMap::new(),
            authority: None,
        }
    }

    /// Where the store is, for people.
    pub(crate) fn place(&self) -> &str {
        self.store.describe()
    }

    /// The same records for another loop of this task, which writes no heartbeat.
    pub(crate) fn beside(&self) -> Self {
        Self::new(self.store.clone(), self.task.clone())
    }

    /// Reads the store. Any part that cannot be read makes the whole unknown, with the reason; so
    /// does a store that answers each question and takes too long for all of them.
    pub(crate) async fn look(&mut self, depth: Depth) -> Observed<Store> {
        self.bounded(depth).await.0
    }

    /// Reads the whole store, and the heartbeat in our own record.
    pub(crate) async fn census(&mut self) -> (Observed<Store>, Option<u64>) {
        self.bounded(Depth::Full).await
    }

    /// The store's own name; `None` while it belongs to no cluster.
    pub(crate) async fn store_id(&mut self) -> Result<Option<StoreId>, StoreRecordError> {
        let identity = self.record::<StoreIdentity>(&Key::new(IDENTITY)?).await?;
        Ok(identity.map(|identity| identity.store_id))
    }

    async fn bounded(&mut self, depth: Depth) -> (Observed<Store>, Option<u64>) {
        let limit = self.store.deadline() * LOOK_DEADLINES;
        let unknown = |why| (Observed::Unknown(why), None);
        match tokio::time::timeout(limit, self.read(depth)).await {
            Ok(Ok((store, own))) => (Observed::Known(store), own),
            Ok(Err(error)) => unknown(crate::log::chain(&error)),
            Err(_) => unknown(format!("it was not read through within {limit:?}")),
        }
    }

    async fn read(&mut self, depth: Depth) -> Result<(Store, Option<u64>), StoreRecordError> {
        let identity = self.record::<StoreIdentity>(&Key::new(IDENTITY)?).await?;
        let mut generations = BTreeMap::new();
        let mut unseen = Vec::new();
        let folder = Prefix::new("generations")?;
        let listed = self.store.list(&folder).await?;
        self.fixed.retain(|key, _| listed.contains(key));
        for key in &listed {
            let Some(number) = number_of(key, "claim.json") else {
                continue;
            };
            let Some(claim) = self.fixed_record::<Claim>(key).await? else {
                unseen.push(key.clone());
                continue;
            };
            let at = |name: &str| generation_key(number, name);
            let outcome_key = at("outcome.json")?;
            let outcome = self.fixed_record::<ClaimOutcome>(&outcome_key).await?;
            if outcome.is_none() && listed.contains(&outcome_key) {
                unseen.push(outcome_key);
            }
            let lease = match outcome {
                None if depth == Depth::Full => self.record::<Lease>(&at("lease.json")?).await?,
                _ => None,
            };
            let lease = lease
                .filter(|lease| lease.token == claim.token)
                .map(|lease| lease.heartbeat);
            generations.insert(
                number,
                Generation {
                    claim,
                    lease,
                    outcome,
                },
            );
        }
        self.are_gone(&unseen).await?;
        let mut members = BTreeMap::new();
        let (mut backups, mut newest) = (None, None);
        if depth == Depth::Full {
            let folder = Prefix::new("members")?;
            let mut unseen = Vec::new();
            for key in self.store.list(&folder).await? {
                let Some(task) = key.name().strip_suffix(".json") else {
                    continue;
                };
                match self.record::<MemberRecord>(&key).await? {
                    Some(member) => {
                        members.insert(TaskId::from(task), member);
                    }
                    None => unseen.push(key),
                }
            }
            self.are_gone(&unseen).await?;
            newest = self.newest_set().await?;
            backups = Some(newest.is_some());
        }
        let own = members.remove(&self.task).map(|member| member.heartbeat);
        let mut store = Store {
            identity,
            generations,
            members,
            own_heartbeat_seen: own == Some(self.heartbeat) && self.heartbeat > 0,
            backups,
            ended: None,
        };
        if depth == Depth::Full {
            store.ended = self.ended(&store, newest.as_ref()).await?;
        }
        Ok((store, own))
    }

    /// What was listed and could not be read must have been removed in between. A record that is there counts as
    /// unknown, never as missing.
    async fn are_gone(&self, unseen: &[Key]) -> Result<(), StoreRecordError> {
        for key in unseen {
            if self.store.shows(key).await? {
                return Err(StoreRecordError::Unseen(key.to_string()));
            }
        }
        Ok(())
    }

    /// The clean-shutdown record of the highest formed generation. `newest` is the newest complete
    /// backup.
    async fn ended(
        &self,
        store: &Store,
        newest: Option<&Newest>,
    ) -> Result<Option<ReadCleanShutdown>, StoreRecordError> {
        let Some(formed) = store.formed() else {
            return Ok(None);
        };
        let key = generation_key(formed.generation.number, END)?;
        let Some(end) = self.record::<CleanShutdown>(&key).await? else {
            return Ok(None);
        };
        let name = end.backup.to_string();
        let mut is_newest = matches!(newest, Some(Newest::Set(newest)) if *newest == name);
        if is_newest {
            let tombstone = format!("{}/{name}/{}", layout::SETS, layout::TOMBSTONE);
            is_newest = self.store.read(&Key::new(tombstone)?).await?.is_none();
        }
        Ok(Some(ReadCleanShutdown { end, is_newest }))
    }

    /// The newest complete backup: one look at their folders, and mostly one at the newest.
    async fn newest_set(&self) -> Result<Option<Newest>, StoreRecordError> {
        let folders = match self.store.folders(&Prefix::new(layout::SETS)?).await {
            Ok(folders) => folders,
            // Too many to list is many.
            Err(StoreError::TooMany { .. }) => return Ok(Some(Newest::Unlisted)),
            Err(error) => return Err(error.into()),
        };
        for folder in folders.iter().rev() {
            let manifest = format!("{}/{folder}/{}", layout::SETS, layout::MANIFEST);
            match self.store.read(&Key::new(manifest)?).await {
                Ok(None) => {}
                // What it says is of no interest here, and it may be larger than the cluster's records.
                Ok(Some(_)) | Err(StoreError::TooLarge { .. }) => {
                    return Ok(Some(Newest::Set(folder.clone())));
                }
                Err(error) => return Err(error.into()),
            }
        }
        // An empty cluster would be founded beside the backups of a lost one.
        let manifests = folders
            .iter()
            .map(|folder| Key::new(format!("{}/{folder}/{}", layout::SETS, layout::MANIFEST)));
        self.are_gone(&manifests.collect::<Result<Vec<_>, _>>()?)
            .await?;
        Ok(None)
    }

    async fn fixed_record<T: DeserializeOwned>(
        &mut self,
        key: &Key,
    ) -> Result<Option<T>, StoreRecordError> {
        if let Some(bytes) = self.fixed.get(key) {
            return parse(key, bytes).map(Some);
        }
        let Some(bytes) = self.store.read(key).await? else {
            return Ok(None);
        };
        let record = parse(key, &bytes)?;
        self.fixed.insert(key.clone(), bytes);
        Ok(Some(record))
    }

    async fn record<T: DeserializeOwned>(&self, key: &Key) -> Result<Option<T>, StoreRecordError> {
        self.store
            .read(key)
            .await?
            .map(|bytes| parse(key, &bytes))
            .transpose()
    }

    /// Writes our member record when it says something new or `every` has passed.
    pub(crate) async fn heartbeat(
        &mut self,
        mut member: MemberRecord,
        every: Duration,
    ) -> Result<(), StoreRecordError> {
        if let Some((last, at)) = &self.written {
            member.heartbeat = last.heartbeat;
            if member == *last && at.elapsed() < every {
                return Ok(());
            }
        }
        member.heartbeat = self.heartbeat + 1;
        let key = member_key(&self.task)?;
        // The count moves even when the answer is lost: a heartbeat that was not read back is not
        // seen.
        self.heartbeat = member.heartbeat;
        let began = Instant::now();
        self.put(&key, &member).await?;
        self.took = Some(began.elapsed());
        self.written = Some((member, Instant::now()));
        Ok(())
    }

    /// How long the last heartbeat took to be written.
    pub(crate) fn heartbeat_took(&self) -> Option<Duration> {
        self.took
    }

    /// Removes our member record: this task ends and says so.
    pub(crate) async fn remove_own_record(&mut self) -> Result<(), StoreRecordError> {
        self.remove(&self.task).await
    }

    /// Removes the member record of a task that is no more. Whether it may be is the planner's.
    pub(crate) async fn forget(&mut self, task: &TaskId) -> Result<(), StoreRecordError> {
        self.remove(task).await
    }

    async fn remove(&self, task: &TaskId) -> Result<(), StoreRecordError> {
        match self.store.remove(&member_key(task)?).await? {
            Write::Written(_) => Ok(()),
            Write::Pending(pending) => Err(StoreRecordError::Pending(pending.path().to_owned())),
        }
    }

    /// Renews the lease of our claim.
    pub(crate) async fn renew(
        &mut self,
        generation: &GenerationId,
        heartbeat: u64,
    ) -> Result<(), StoreRecordError> {
        let lease = Lease {
            format: FORMAT,
            token: generation.token.clone(),
            heartbeat,
        };
        self.put(&generation_key(generation.number, "lease.json")?, &lease)
            .await
    }

    /// Makes sure that the store has an identity and returns the one that it has.
    pub(crate) async fn identify(
        &mut self,
        service: &str,
        stack: Option<&str>,
        store_id: StoreId,
    ) -> Result<StoreIdentity, StoreRecordError> {
        let key = Key::new(IDENTITY)?;
        let ours = StoreIdentity {
            format: FORMAT,
            store_id,
            service: service.to_owned(),
            stack: stack.map(str::to_owned),
        };
        Ok(self.create(&key, &ours).await?.unwrap_or(ours))
    }

    /// Who signs the certificates of all tasks: `ours`, when there is nobody yet.
    pub(crate) async fn authority(
        &mut self,
        ours: &Authority,
    ) -> Result<Authority, StoreRecordError> {
        let there = self.create(&Key::new(AUTHORITY)?, ours).await?;
        let there = there.unwrap_or_else(|| ours.clone());
        self.authority = Some(there.clone());
        Ok(there)
    }

    /// Gives it back to a store that lost it: newcomers would sign for themselves, and not be trusted.
    pub(crate) async fn renew_authority(&mut self) -> Result<(), StoreRecordError> {
        match self.authority.clone() {
            Some(ours) => self.put(&Key::new(AUTHORITY)?, &ours).await,
            None => Ok(()),
        }
    }

    /// Creates the claim to generation `number`; returns the one that is there when it is not this.
    pub(crate) async fn claim(
        &mut self,
        number: u64,
        claim: &Claim,
    ) -> Result<Option<Claim>, StoreRecordError> {
        self.create(&generation_key(number, "claim.json")?, claim)
            .await
    }

    /// This task, as claims name it.
    pub(crate) fn task(&self) -> &TaskId {
        &self.task
    }

    /// Creates *formed*; returns what is there when it is something else.
    pub(crate) async fn form(
        &mut self,
        formed: &ClusterIdentity,
    ) -> Result<Option<ClaimOutcome>, StoreRecordError> {
        let outcome = ClaimOutcome::Formed(ClusterIdentity {
            complete: false,
            ..formed.clone()
        });
        self.create(
            &generation_key(formed.generation.number, "outcome.json")?,
            &outcome,
        )
        .await
    }

    /// Creates the clean-shutdown record of our generation; returns what is there when it is
    /// something else.
    pub(crate) async fn end(
        &mut self,
        end: &CleanShutdown,
    ) -> Result<Option<CleanShutdown>, StoreRecordError> {
        self.create(&generation_key(end.generation.number, END)?, end)
            .await
    }

    /// Creates *abandoned*; returns what is there when it is something else.
    pub(crate) async fn abandon(
        &mut self,
        number: u64,
        why: &str,
    ) -> Result<Option<ClaimOutcome>, StoreRecordError> {
        let outcome = ClaimOutcome::Abandoned {
            format: FORMAT,
            by: self.task.clone(),
            why: why.to_owned(),
        };
        self.create(&generation_key(number, "outcome.json")?, &outcome)
            .await
    }

    /// Exclusive creation: `None` when ours is there now, else what is there.
    async fn create<T>(&mut self, key: &Key, record: &T) -> Result<Option<T>, StoreRecordError>
    where
        T: Serialize + DeserializeOwned,
    {
        match self.store.create(key, encode(key, record)?).await? {
            Write::Written(Created::Ours) => Ok(None),
            Write::Written(Created::Exists(bytes)) => parse(key, &bytes).map(Some),
            Write::Pending(pending) => Err(StoreRecordError::Pending(pending.path().to_owned())),
        }
    }

    async fn put<T: Serialize>(&mut self, key: &Key, record: &T) -> Result<(), StoreRecordError> {
        match self.store.put(key, encode(key, record)?).await? {
            Write::Written(()) => Ok(()),
            Write::Pending(pending) => Err(StoreRecordError::Pending(pending.path().to_owned())),
        }
    }
}

fn generation_key(number: u64, name: &str) -> Result<Key, BadKey> {
    Key::new(format!("generations/{number:06}/{name}"))
}

fn member_key(task: &TaskId) -> Result<Key, BadKey> {
    Key::new(format!("members/{task}.json"))
}

/// The generation number of `generations/000012/<name>`.
fn number_of(key: &Key, name: &str) -> Option<u64> {
    let rest = key.as_str().strip_prefix("generations/")?;
    let (number, file) = rest.split_once('/')?;
    (file == name).then(|| number.parse().ok()).flatten()
}

fn encode<T: Serialize>(key: &Key, record: &T) -> Result<Vec<u8>, StoreRecordError> {
    serde_json::to_vec_pretty(record)
        .map_err(|source| StoreRecordError::Encode(key.as_str().to_owned(), source))
}

/// Reads a record; its format is looked at first, because a newer one may look quite different.
fn parse<T: DeserializeOwned>(key: &Key, bytes: &[u8]) -> Result<T, StoreRecordError> {
    let wrong = |why: String| StoreRecordError::Record {
        key: key.as_str().to_owned(),
        why,
    };
    let value: serde_json::Value = serde_json::from_slice(bytes)
        .map_err(|error| wrong(format!("is damaged or cut off ({error})")))?;
    match format_of(&value) {
        Some(format) if format > u64::from(FORMAT) => {
            return Err(wrong(format!(
                "has format {format}, written by a newer version; this one reads up to {FORMAT}"
            )));
        }
        Some(_) => {}
        None => return Err(wrong("has no format number".to_owned())),
    }
    serde_json::from_value(value)
        .map_err(|error| wrong(format!("is not what it should be ({error})")))
}

/// The `format` of a record, which an outcome carries one level down.
fn format_of(value: &serde_json::Value) -> Option<u64> {
    let object = value.as_object()?;
    object
        .get("format")
        .or_else(|| object.values().find_map(|inner| inner.get("format")))?
        .as_u64()
}

#[cfg(test)]
#[path = "records_tests.rs"]
mod tests;
