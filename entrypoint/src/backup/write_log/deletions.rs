//! Lists the deletions of a collection's points. The log has no index of them, so the search reads its blocks backwards,
//! one quarter at a time, until a deadline.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::try_join_all;
use planner::backup::write_log::history::History;
use planner::backup::write_log::search::WriteBatch;
use planner::backup::write_log::upkeep::quarter;
use planner::names::CollectionName;
use planner::records::write_log::{millis, second};
use planner::time::Utc;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};
use utoipa::ToSchema;

use super::entry::{DeletedPoints, deleted_points, tag};
use super::object::entries;
use super::read::{Log, ReadProgress};
use crate::backup::BackupStore;
use crate::backup::store::MAX_CONCURRENT_LOG_READS;

const DAY: Duration = Duration::from_secs(24 * 3600);
const MAX_LISTED: usize = 50;
/// Leaves half of the reads to a restore.
const READS_AT_ONCE: usize = MAX_CONCURRENT_LOG_READS / 2;
/// The content of the blocks that are read together. A larger block is read alone.
const BYTES_AT_ONCE: u64 = 16 << 20;

/// The deletions that were logged in one second.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct PointDeletion {
    #[schema(value_type = String)]
    pub at: Utc,
    /// The `until` of a restore to just before them.
    #[schema(value_type = String)]
    pub restore_to: Utc,
    /// The IDs that they name, whether or not those existed.
    pub points: u64,
    /// Whether a filter has deleted an unknown number besides.
    pub by_filter: bool,
    /// For display. The wording may change.
    pub text: String,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct DeletionList {
    /// Newest first.
    pub deletions: Vec<PointDeletion>,
    /// The list covers the time from `since` to just before `until`.
    #[schema(value_type = String)]
    pub since: Utc,
    #[schema(value_type = String)]
    pub until: Utc,
    /// Whether the search ran out of time. Pass `since` as `until` to continue it.
    pub cut_short: bool,
    /// What the list lacks, in sentences.
    pub notes: Vec<String>,
}

/// Searches the day before `until`, in the collections that had one of these names or aliases.
pub(crate) async fn list(
    store: &BackupStore,
    names: &[CollectionName],
    until: Utc,
    deadline: Instant,
) -> Result<DeletionList> {
    let mut search = Search::new(names, until);
    let cut_short = search.run_until(store, until.minus(DAY), deadline).await?;
    Ok(search.into_list(cut_short))
}

/// How many ids the deletions within `span` name. `None` if the log, or the time until `deadline`, is too short to tell.
pub(crate) async fn count(
    store: &BackupStore,
    names: &[CollectionName],
    span: Range<Utc>,
    deadline: Instant,
) -> Result<Option<u64>> {
    let mut search = Search::new(names, span.end);
    let cut_short = search.run_until(store, span.start, deadline).await?;
    let is_whole = !cut_short && search.gap.is_none() && search.since <= span.start;
    let found = search.found.range(span.start..).map(|(_, it)| it);
    let count: Option<u64> = found.map(|it| (!it.by_filter).then_some(it.points)).sum();
    Ok(count.filter(|_| is_whole))
}

struct Search<'a> {
    names: &'a [CollectionName],
    until: Utc,
    /// Everything from this time on has been read.
    since: Utc,
    found: BTreeMap<Utc, PointDeletion>,
    /// The newest quarter in which a deletion may be unreadable, or has no known time.
    gap: Option<Utc>,
}

impl<'a> Search<'a> {
    fn new(names: &'a [CollectionName], until: Utc) -> Self {
        Self {
            names,
            until,
            since: until,
            found: BTreeMap::new(),
            gap: None,
        }
    }

    /// Searches back to `earliest`, and returns whether the deadline came first.
    async fn run_until(
        &mut self,
        store: &BackupStore,
        earliest: Utc,
        deadline: Instant,
    ) -> Result<bool> {
        tokio::select! {
            biased;
            () = sleep_until(deadline) => Ok(true),
            result = self.run(store, earliest) => result.map(|()| false).context("cannot read the write log"),
        }
    }

    async fn run(&mut self, store: &BackupStore, earliest: Utc) -> Result<()> {
        let Some(log) = Log::open(store).await? else {
            return Ok(());
        };
        let mut quarters = store.quarters().await?;
        quarters.retain(|it| (quarter(earliest)..self.until).contains(it));
        while let Some(start) = quarters.pop() {
            self.read_quarter(&log, start).await?;
            self.since = start;
        }
        Ok(())
    }

    async fn read_quarter(&mut self, log: &Log, start: Utc) -> Result<()> {
        let (mut history, mut progress) = (History::new(None), ReadProgress::default());
        log.read(start..=start, &mut history, &mut progress, READS_AT_ONCE)
            .await?;
        let writes = history.writes_to(self.names, &(millis(start)..millis(self.until)));
        if writes.may_be_incomplete {
            self.gap.get_or_insert(start);
        }
        let mut unread = writes.batches.as_slice();
        while let Some(newest) = unread.first() {
            self.since = self.since.min(second(newest.section.ended + 1000));
            let batches;
            (batches, unread) = unread.split_at(read_together(unread));
            let blocks =
                try_join_all(batches.iter().map(|it| log.block(&it.section.location))).await?;
            for (batch, block) in batches.iter().zip(blocks) {
                if !block.is_some_and(|block| self.add(batch, &block)) {
                    self.gap.get_or_insert(start);
                }
            }
        }
        Ok(())
    }

    /// Returns `false` if the block has deletions whose time is unknown.
    fn add(&mut self, batch: &WriteBatch<'_>, block: &[u8]) -> bool {
        let (mut first_ticks, mut points, mut by_filter) = (BTreeMap::new(), 0_u64, false);
        // Only Qdrant's own cleanups have no tag.
        let deletions = entries(block).filter_map(|it| Some((deleted_points(it)?, tag(it)?)));
        for (deleted, (clock, tick)) in deletions {
            if batch.is_first_to_have(clock, tick) {
                first_ticks.entry(clock).or_insert(tick);
                match deleted {
                    DeletedPoints::Ids(count) => points = points.saturating_add(count),
                    DeletedPoints::Filter => by_filter = true,
                }
            }
        }
        let times = first_ticks
            .iter()
            .filter_map(|(clock, tick)| batch.just_before(*clock, *tick));
        let Some(restore_to) = times.min() else {
            return first_ticks.is_empty();
        };
        let at = second(batch.section.ended);
        let deletion = self.found.entry(at).or_insert(PointDeletion {
            at,
            restore_to,
            points: 0,
            by_filter,
            text: String::new(),
        });
        deletion.restore_to = deletion.restore_to.min(restore_to);
        deletion.points = deletion.points.saturating_add(points);
        deletion.by_filter |= by_filter;
        true
    }

    fn into_list(mut self, cut_short: bool) -> DeletionList {
        let (since, until, mut notes) = (self.since, self.until, Vec::new());
        let mut deletions = Vec::from_iter(self.found.split_off(&since).into_values());
        if deletions.len() > MAX_LISTED {
            notes.push(format!(
                "Only the {MAX_LISTED} largest of {} deletions are listed.",
                deletions.len()
            ));
            deletions.sort_by_key(|it| Reverse((it.by_filter, it.points, it.at)));
            deletions.truncate(MAX_LISTED);
        }
        deletions.sort_by_key(|it| Reverse(it.at));
        for deletion in &mut deletions {
            deletion.text = match (deletion.points, deletion.by_filter) {
                (1, false) => "Deleted 1 point".to_owned(),
                (points, false) => format!("Deleted {points} points"),
                (0, true) => "Deleted points by a filter, count unknown".to_owned(),
                (points, true) => {
                    format!("Deleted points by a filter, count unknown, and {points} by ID")
                }
            };
        }
        notes.extend(self.gap.map(|start| {
            format!("The list may be incomplete: the write log was interrupted, last in the 15 minutes after {start}.")
        }));
        if cut_short {
            notes.push(format!(
                "The search ran out of time, and has not looked before {since}."
            ));
        } else if since == until {
            notes.push(format!(
                "The write log does not cover the time before {since}."
            ));
        } else if since > until.minus(DAY) {
            notes.push(format!(
                "The write log begins within the 15 minutes after {since}."
            ));
        }
        if !deletions.is_empty() {
            let note = "A restore goes to the start of a second, so it can lack what was written in the last second before the deletion.";
            notes.push(note.to_owned());
        }
        DeletionList {
            deletions,
            since,
            until,
            cut_short,
            notes,
        }
    }
}

/// How many of the first batches to read at once.
fn read_together(batches: &[WriteBatch<'_>]) -> usize {
    let mut bytes = 0;
    let fitting = batches.iter().take(READS_AT_ONCE).take_while(|it| {
        bytes += u64::from(it.section.location.block.bytes);
        bytes <= BYTES_AT_ONCE
    });
    fitting.count().max(1)
}
