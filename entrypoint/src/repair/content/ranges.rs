//! Tracks, in bounded memory, the id ranges of a shard in which the replicas may differ.

use qdrant_api::PointId;

/// The maximum number of id ranges. Beyond it the last range is extended, and then also covers identical pages.
const MAX_RANGES: usize = 4096;

/// The ids from `from` up to, but not including, `until`. `None` is the start or the end of the shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct IdRange {
    pub from: Option<PointId>,
    pub until: Option<PointId>,
}

impl IdRange {
    /// Splits the id range at the end of a page. Returns the part that the page covers, and the rest.
    pub(crate) fn split(&self, next: Option<PointId>) -> (Self, Option<Self>) {
        let inside = |next: &PointId| self.until.as_ref().is_none_or(|until| next < until);
        match next.filter(inside) {
            None => (self.clone(), None),
            next => (
                Self {
                    from: self.from.clone(),
                    until: next.clone(),
                },
                Some(Self {
                    from: next,
                    until: self.until.clone(),
                }),
            ),
        }
    }
}

/// Appends an id range that lies after all of `ranges`, merging it with the last range where possible.
pub(super) fn push(ranges: &mut Vec<IdRange>, range: IdRange) {
    let full = ranges.len() >= MAX_RANGES;
    match ranges.last_mut() {
        Some(last) if full || last.until == range.from => last.until = range.until,
        _ => ranges.push(range),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(from: u64, until: u64) -> IdRange {
        IdRange {
            from: Some(from.into()),
            until: Some(until.into()),
        }
    }

    #[test]
    fn a_page_covers_a_range_up_to_its_end() {
        assert_eq!(
            range(1, 9).split(Some(5.into())),
            (range(1, 5), Some(range(5, 9)))
        );
        for next in [Some(9.into()), Some(PointId::Uuid("0".into())), None] {
            assert_eq!(range(1, 9).split(next), (range(1, 9), None));
        }
    }

    #[test]
    fn ranges_are_merged_and_bounded_but_never_lost() {
        let mut ranges = Vec::new();
        push(&mut ranges, range(0, 1));
        push(&mut ranges, range(1, 2));
        assert_eq!(ranges, [range(0, 2)]);
        (1..10_000).for_each(|at| push(&mut ranges, range(at * 10, at * 10 + 1)));
        assert_eq!(ranges.len(), MAX_RANGES);
        assert_eq!(ranges.last(), Some(&range(40_950, 99_991)));
    }
}
