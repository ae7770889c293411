//! Tracks, in bounded memory, the id ranges of a shard in which the replicas may differ.

use qdrant_api::PointId;

/// The maximum number of id ranges. Beyond it a neighboring range is extended, and then also covers identical pages.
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
        match next.filter(|next| self.ends_after(next)) {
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

    pub(crate) fn ends_after(&self, id: &PointId) -> bool {
        self.until.as_ref().is_none_or(|until| id < until)
    }

    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let reaches = |one: &Self, other: &Self| one.until.is_none() || one.until > other.from;
        reaches(self, other) && reaches(other, self)
    }

    /// All ids, in the order in which a comparison that begins at `start` reads them, last first.
    pub(crate) fn wrapping_around_from(start: Option<PointId>) -> Vec<Self> {
        let (before, after) = Self::default().split(start);
        [before].into_iter().chain(after).collect()
    }
}

/// Adds an id range to the sorted, disjoint `ranges`, merging it with those that it touches.
pub(super) fn insert_and_merge(ranges: &mut Vec<IdRange>, mut range: IdRange) {
    let is_before = |one: &IdRange, other: &IdRange| one.until.is_some() && one.until < other.from;
    let mut first = ranges.partition_point(|old| is_before(old, &range));
    let mut end = ranges.partition_point(|old| !is_before(&range, old));
    if first == end && ranges.len() >= MAX_RANGES {
        first = first.saturating_sub(1);
        end = first + 1;
    }
    for old in ranges.drain(first..end) {
        range.from = range.from.min(old.from);
        range.until = (range.until.zip(old.until)).map(|(one, other)| one.max(other));
    }
    ranges.insert(first, range);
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
    fn a_comparison_covers_all_ids_wherever_it_begins() {
        assert_eq!(IdRange::wrapping_around_from(None), [IdRange::default()]);
        let [last, first] = IdRange::wrapping_around_from(Some(5.into()))
            .try_into()
            .unwrap();
        assert_eq!((&first.from, &last.until), (&Some(5.into()), &first.from));
        assert!(!first.overlaps(&last) && first.overlaps(&range(4, 6)));
        let mut all = vec![first];
        insert_and_merge(&mut all, last);
        assert_eq!(all, [IdRange::default()]);
    }

    #[test]
    fn ranges_are_merged_and_bounded_but_never_lost() {
        let mut ranges = Vec::new();
        for (from, until) in [(4, 5), (0, 1), (1, 2), (7, 8), (3, 7)] {
            insert_and_merge(&mut ranges, range(from, until));
        }
        assert_eq!(ranges, [range(0, 2), range(3, 8)]);
        (1..10_000).for_each(|at| insert_and_merge(&mut ranges, range(at * 10, at * 10 + 1)));
        assert_eq!(ranges.len(), MAX_RANGES);
        assert_eq!(ranges.last(), Some(&range(40_940, 99_991)));
    }
}
