//! Chooses the blocks that hold each write to a collection once, however many replicas have logged it, and dates them.

use core::cmp::Reverse;
use core::ops::Range;
use std::sync::Arc;

use super::history::{History, LoggedPoll, ShardHistory, Stream};
use crate::names::CollectionName;
use crate::records::write_log::{Clock, Millis, Ticks, second};
use crate::time::Utc;

/// The writes to one collection in one quarter of the log.
pub struct Writes<'a> {
    /// Newest first.
    pub batches: Vec<WriteBatch<'a>>,
    /// An object is missing, or a shard's clocks may have begun again.
    pub may_be_incomplete: bool,
}

/// The writes that one poll has read from one replica.
pub struct WriteBatch<'a> {
    pub section: &'a LoggedPoll,
    shard: &'a ShardHistory,
    /// The writes that belong to an older stream or an earlier quarter.
    known: Arc<Ticks>,
    /// A new stream begins with all that its replica's log still has, however old.
    is_backlog: bool,
}

/// Unlike [`Ticks::covers`], this tells tick 0 from an unknown clock.
fn has(ticks: &Ticks, clock: &Clock, tick: &u64) -> bool {
    ticks.0.get(clock) >= Some(tick)
}

impl WriteBatch<'_> {
    /// Whether the write with this tag counts here, and not in another batch.
    pub fn is_first_to_have(&self, clock: Clock, tick: u64) -> bool {
        !has(&self.known, &clock, &tick)
    }

    /// The last second to which a restore lacks this write, whichever replica it follows. `None` if that is unknown.
    pub fn just_before(&self, clock: Clock, tick: u64) -> Option<Utc> {
        if self.is_backlog {
            return None;
        }
        let streams = self.shard.streams.values();
        let first =
            streams.filter_map(|it| it.sections.iter().find(|it| has(&it.ticks, &clock, &tick)));
        let before = first.map(|section| match section.after {
            0 => section.ended.saturating_sub(1),
            // If the poll was late, a backup made meanwhile may have the write.
            after => section.ended.saturating_sub(1).min(after + 999),
        });
        before.min().map(second)
    }
}

impl History {
    /// The writes to the collections that had one of these names or aliases. The history must be that of the quarter
    /// at which `range` starts.
    pub fn writes_to(&self, names: &[CollectionName], range: &Range<Millis>) -> Writes<'_> {
        let mut writes = Writes {
            batches: Vec::new(),
            may_be_incomplete: self.has_unusable_polls_after(0),
        };
        for ((uuid, _), shard) in &self.shards {
            let is_named_at = |time| {
                let mut listed = self
                    .listings()
                    .filter_map(|it| it.collection_at(uuid, time));
                listed.any(|it| names.iter().any(|name| it.is_named(name)))
            };
            let is_named = |it: &Stream| is_named_at(it.known_since) || is_named_at(it.reached);
            if shard.streams.values().any(is_named) {
                writes.may_be_incomplete |= shard.replacements.iter().any(|it| !it.may_be_transfer);
                writes.batches.extend(shard.batches(range));
            }
        }
        writes.batches.sort_by_key(|it| Reverse(it.section.ended));
        writes
    }
}

impl ShardHistory {
    fn batches(&self, range: &Range<Millis>) -> Vec<WriteBatch<'_>> {
        let mut streams: Vec<_> = self.streams.values().collect();
        streams.sort_by_key(|it| (it.began, it.peer));
        let (mut batches, mut seen) = (Vec::new(), Ticks::default());
        for stream in streams.iter().filter(|it| it.began < range.start) {
            seen.merge(&stream.start);
        }
        for stream in streams {
            let known = Arc::new(seen.clone());
            seen.merge(&stream.start);
            for section in stream.sections.iter().filter(|it| it.ended < range.end) {
                seen.merge(&section.ticks);
                if section
                    .ticks
                    .0
                    .iter()
                    .any(|(clock, tick)| !has(&known, clock, tick))
                {
                    batches.push(WriteBatch {
                        section,
                        shard: self,
                        known: Arc::clone(&known),
                        is_backlog: section.after == 0 && stream.began >= range.start,
                    });
                }
            }
        }
        batches
    }
}
