//! Reads the headers of the log's objects into a history, and single blocks.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::try_join_all;
use futures::{StreamExt as _, stream};
use planner::backup::write_log::history::{BlockLocation, History};
use planner::backup::write_log::upkeep::QUARTER;
use planner::records::backup::ids::BackupId;
use planner::records::write_log::{FOLDER, ObjectHeader};
use planner::time::Utc;
use repository::Repository;

use super::object::{self, quarter_folder};
use crate::backup::BackupStore;
use crate::clock::now_utc;
use crate::events;
use crate::store::{Key, ListedBlob, Op, Prefix};

/// A quarter is not listed again once it has had nothing new this often since its end.
const QUIET_READS: u8 = 3;
/// This many quarters are listed together, and read without a pause between them.
const QUARTERS_AT_ONCE: usize = 8;
/// Up to this long, each quarter of a range is tried. A listing of all quarters would have to pass the delete markers
/// that the expired ones leave in a versioned bucket, for about as long.
const MAX_UNLISTED_RANGE: Duration = Duration::from_secs(3 * 24 * 3600);

/// The log's store, with the key that opens its objects.
#[derive(Clone)]
pub(super) struct Log {
    pub store: BackupStore,
    pub repository: Arc<Repository>,
}

/// What has been added to a history.
#[derive(Default)]
pub(super) struct ReadProgress {
    /// For each quarter, how often it had nothing new, and the last object of each session.
    quarters: BTreeMap<Utc, (u8, BTreeMap<String, u64>)>,
}

impl BackupStore {
    /// The times at which the log's directories begin, oldest first.
    pub(super) async fn quarters(&self) -> Result<Vec<Utc>> {
        let prefix = Prefix::new(FOLDER)?;
        let names = self.run_on_log(Op::List, move |it| it.blocking().folders(&prefix));
        let names = names.await?.into_iter();
        Ok((names
            .filter_map(|name| name.parse().ok())
            .map(BackupId::time))
        .collect())
    }

    pub(super) async fn objects(&self, quarter: Utc) -> Result<Vec<ListedBlob>> {
        let prefix = quarter_folder(quarter)?;
        let listed = self.run_on_log(Op::List, move |store| {
            let mut all = Vec::new();
            store.blocking().blobs(&prefix, &mut |it| {
                all.push(it);
                ControlFlow::Continue(())
            })?;
            Ok(all)
        });
        Ok(listed.await?)
    }
}

impl Log {
    /// Returns `None` if the store has no repository, and so no log.
    pub(super) async fn open(store: &BackupStore) -> Result<Option<Self>> {
        let repository = store.run_on_log(Op::Open, |it| it.existing_repository());
        Ok(repository.await?.map(|repository| Self {
            store: store.clone(),
            repository,
        }))
    }

    /// Adds the objects of the quarters in `range` that `progress` does not have yet, reading `ahead` at a time.
    pub(super) async fn read(
        &self,
        range: RangeInclusive<Utc>,
        history: &mut History,
        progress: &mut ReadProgress,
        ahead: usize,
    ) -> Result<()> {
        let (start, now) = (
            *range.start(),
            now_utc().context("system time is out of range")?,
        );
        // A task's clock may be ahead.
        let end = now.plus(QUARTER).min(*range.end());
        let mut quarters = if start <= now && end.since(start) <= MAX_UNLISTED_RANGE {
            let all = std::iter::successors(Some(start), |it| Some(it.plus(QUARTER)));
            all.take_while(|it| *it <= end).collect()
        } else {
            self.store.quarters().await?
        };
        quarters.retain(|it| range.contains(it));
        progress.quarters.retain(|it, _| range.contains(it));
        quarters.retain(|it| progress.quarters.entry(*it).or_default().0 < QUIET_READS);
        for quarters in quarters.chunks(QUARTERS_AT_ONCE) {
            let listings = try_join_all(quarters.iter().map(|it| self.store.objects(*it))).await?;
            let mut new = BTreeMap::new();
            for (quarter, listed) in quarters.iter().zip(listings) {
                let (quiet, last) = progress.quarters.entry(*quarter).or_default();
                let before = new.len();
                let named = (listed.into_iter())
                    .filter_map(|it| Some(((*quarter, object::parse_name(&it.key)?), it)));
                new.extend(
                    named.filter(|((_, (session, number)), _)| last.get(session) < Some(number)),
                );
                *quiet = if new.len() == before && quarter.plus(QUARTER) < now {
                    quiet.saturating_add(1)
                } else {
                    0
                };
            }
            let mut headers = stream::iter(new)
                .map(|(name, listed)| async move { (name, self.header(listed).await) })
                .buffered(ahead);
            while let Some(((quarter, (session, number)), header)) = headers.next().await {
                if let Some((body, header)) = header? {
                    history.add(&session, number, body, header);
                }
                let (_, last) = progress.quarters.entry(quarter).or_default();
                last.insert(session, number);
            }
        }
        Ok(())
    }

    /// An object's header and the offset of its blocks, or `None` if it is gone or corrupt.
    pub(super) async fn header(
        &self,
        ListedBlob { key, size }: ListedBlob,
    ) -> Result<Option<(u64, ObjectHeader)>> {
        let (repository, path) = (Arc::clone(&self.repository), key.to_string());
        let header = self.store.run_on_log(Op::Read, move |store| {
            object::read_header(store.blocking(), &repository, &key, size)
        });
        let header = header
            .await
            .with_context(|| format!("cannot read {path}"))?;
        if header.is_none() {
            warn_corrupt(&path);
        }
        Ok(header)
    }

    /// The content of a block, or `None` if it is gone or corrupt.
    pub(super) async fn block(&self, location: &BlockLocation) -> Result<Option<Vec<u8>>> {
        let (repository, key) = (
            Arc::clone(&self.repository),
            Key::new(&location.object.path)?,
        );
        let (body, block) = (location.object.body, location.block);
        let content = self.store.run_on_log(Op::Read, move |store| {
            object::read_block(store.blocking(), &repository, (&key, body), block)
        });
        let content = content.await?;
        if content.is_none() {
            warn_corrupt(&location.object.path);
        }
        Ok(content)
    }
}

fn warn_corrupt(path: &str) {
    tracing::warn!(
        event = events::LOG_WAITS,
        "Object {path} of the write log is corrupt or gone; the logs of other replicas may cover it"
    );
}
