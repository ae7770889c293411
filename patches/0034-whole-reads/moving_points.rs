//! Lets a read find a point that a write moves to another segment meanwhile.
//!
//! A write moves a point only into an appendable segment, and a read visits those last. That is enough while the list of
//! segments stays the same. But a snapshot or an optimization changes it, and the read has released its lock by then.

use std::hash::Hash;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ahash::AHashMap;
use parking_lot::RwLock;
use segment::common::operation_error::{OperationError, OperationResult};
use segment::entry::entry_point::SegmentEntry;

use crate::locked_segment::LockedSegment;
use crate::segment_holder::SegmentHolder;
use crate::segment_holder::locked::LockedSegmentHolder;

/// A read ends even if the list changes during each of its rounds.
const MAX_ROUNDS: usize = 8;

/// Identifies a segment. A strong reference would delay the deletion of its files.
type Identity = Weak<RwLock<dyn SegmentEntry>>;

/// The segments to read, in rounds. The caller finishes each round before it takes the next.
///
/// The first round has all segments. Another follows if the list has changed, with those that can have gained a point.
pub struct Rounds {
    holder: LockedSegmentHolder,
    first: Option<Vec<LockedSegment>>,
    listed: Listed,
    taken: usize,
}

#[derive(Default)]
struct Listed {
    closed: Vec<Identity>,
    appendable: Vec<Identity>,
}

impl Rounds {
    pub fn new(holder: &LockedSegmentHolder, timeout: Option<Duration>) -> OperationResult<Self> {
        let segments = match timeout {
            Some(timeout) => holder.try_read_for(timeout).ok_or_else(|| OperationError::timeout(timeout, "list segments"))?,
            None => holder.read(),
        };
        let mut listed = Listed::default();
        let first = listed.update(&segments);
        Ok(Self { holder: holder.clone(), first, listed, taken: 0 })
    }

    /// Collects what `read` finds, until it has `wanted` points or no round is left.
    pub fn look_up<Id: Eq + Hash, Point>(
        self,
        wanted: usize,
        mut read: impl FnMut(Vec<LockedSegment>) -> OperationResult<AHashMap<Id, Point>>,
    ) -> OperationResult<AHashMap<Id, Point>> {
        let mut found = AHashMap::new();
        for round in self {
            let earlier = std::mem::replace(&mut found, read(round)?);
            found.extend(earlier);
            if found.len() >= wanted {
                break;
            }
        }
        Ok(found)
    }
}

impl Iterator for Rounds {
    type Item = Vec<LockedSegment>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.taken == MAX_ROUNDS {
            return None;
        }
        self.taken += 1;
        self.first.take().or_else(|| self.listed.update(&self.holder.read()))
    }
}

impl Listed {
    /// Takes over the current list. If that has a new segment, returns those that can have gained a point since the last.
    fn update(&mut self, segments: &SegmentHolder) -> Option<Vec<LockedSegment>> {
        let (mut closed, appendable) = segments.split_segments();
        let current = Self { closed: closed.iter().map(identity).collect(), appendable: appendable.iter().map(identity).collect() };
        let before = std::mem::replace(self, current);
        closed.retain(|segment| !is_among(segment, &before.closed));
        if closed.is_empty() && appendable.iter().all(|segment| is_among(segment, &before.appendable)) {
            return None;
        }
        closed.extend(appendable);
        Some(closed)
    }
}

fn identity(segment: &LockedSegment) -> Identity {
    match segment {
        LockedSegment::Original(segment) => Arc::downgrade(segment) as _,
        LockedSegment::Proxy(proxy) => Arc::downgrade(proxy) as _,
    }
}

fn is_among(segment: &LockedSegment, others: &[Identity]) -> bool {
    others.iter().any(|other| std::ptr::addr_eq(other.as_ptr(), segment.get()))
}
