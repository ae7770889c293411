//! Records which writes were sent and acknowledged, and checks what readers find against that record.

use std::collections::{BTreeMap, VecDeque};

/// Every nth write overwrites an existing point with its next version.
const OVERWRITE: u64 = 8;
/// Every nth write overwrites an existing point when [`Ledger::turnover`] is set.
const TURNOVER: u64 = 2;

/// A write of one version of one point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Write {
    pub id: u64,
    /// The point's version, counting from 1.
    pub version: u64,
}

impl Write {
    /// Whether this write is a delete. Every third write to a point with an even id is one.
    pub(crate) fn deletes(self) -> bool {
        self.id.is_multiple_of(2) && self.version.is_multiple_of(3)
    }

    /// The version that a read returns after this write; `None` after a delete.
    fn leaves(self) -> Option<u64> {
        (self.version > 0 && !self.deletes()).then_some(self.version)
    }
}

/// How a point differs from what was acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wrong {
    /// The point is missing.
    Lost,
    /// The point has an outdated version.
    Stale,
    /// The point was deleted but still exists.
    Resurrected,
    /// The point has a version that was never written.
    Foreign,
}

/// The write history of one collection.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The newest version of each point that was ever sent.
    sent: BTreeMap<u64, u64>,
    /// The newest version of each point that was acknowledged.
    acknowledged: BTreeMap<u64, u64>,
    /// Points that are safe to overwrite, because no earlier write to them is still in flight.
    settled: VecDeque<u64>,
    begun: u64,
    /// Whether points are frequently overwritten, deleted and recreated.
    pub turnover: bool,
}

impl Ledger {
    /// Chooses and records the next write: usually a new point with the next id, sometimes an overwrite.
    pub(crate) fn begin(&mut self) -> Write {
        self.begun += 1;
        let every = if self.turnover { TURNOVER } else { OVERWRITE };
        let again = match self.begun.is_multiple_of(every) {
            true => self.settled.pop_front(),
            false => None,
        };
        let id = again.unwrap_or_else(|| self.sent.last_key_value().map_or(1, |(id, _)| id + 1));
        let version = self.sent.get(&id).map_or(1, |version| version + 1);
        self.sent.insert(id, version);
        Write { id, version }
    }

    /// Records that a write was acknowledged. `at_once` means that the first attempt succeeded. Otherwise an unanswered
    /// attempt may still be applied later, so the point must not be overwritten.
    pub(crate) fn acknowledge(&mut self, write: Write, at_once: bool) {
        self.acknowledged.insert(write.id, write.version);
        let next = Write {
            version: write.version + 1,
            ..write
        };
        match (at_once, self.turnover && next.deletes()) {
            (false, _) => {}
            (true, false) => self.settled.push_back(write.id),
            // The point's next write is a delete. Put the point at the front of the queue, so that it does not wait
            // behind all the overwrites.
            (true, true) => self.settled.push_front(write.id),
        }
    }

    /// Picks an existing point and excludes it from future overwrites.
    pub(crate) fn reserve(&mut self) -> Option<Write> {
        let there = |id: &u64| !self.write(*id).deletes();
        let at = self.settled.iter().rposition(there)?;
        self.settled.remove(at).map(|id| self.write(id))
    }

    /// The newest acknowledged write of a point; version 0 when there is none.
    fn write(&self, id: u64) -> Write {
        let version = self.acknowledged.get(&id).copied().unwrap_or(0);
        Write { id, version }
    }

    /// How many points were acknowledged.
    pub(crate) fn len(&self) -> usize {
        self.acknowledged.len()
    }

    /// The acknowledged version of each point.
    pub(crate) fn acknowledged(&self) -> BTreeMap<u64, u64> {
        self.acknowledged.clone()
    }

    /// Resets the expected point versions to `then` after a total loss. Later writes may or may not have survived, and
    /// no existing point is overwritten again.
    pub(crate) fn fall_back(&mut self, then: BTreeMap<u64, u64>) {
        self.acknowledged = then;
        self.settled.clear();
    }

    /// The ledger for a copy of the collection that has at least the acknowledged versions in `then`. Later writes may
    /// or may not exist in the copy.
    pub(crate) fn copied(&self, then: BTreeMap<u64, u64>) -> Self {
        Self {
            sent: self.sent.clone(),
            acknowledged: then,
            ..Self::default()
        }
    }

    /// Number of writes that are not yet acknowledged.
    pub(crate) fn open(&self) -> usize {
        let open = |(id, sent): &(&u64, &u64)| self.acknowledged.get(id) != Some(sent);
        self.sent.iter().filter(open).count()
    }

    /// The first acknowledged point at or after position `place`, wrapping around, with its version.
    pub(crate) fn pick(&self, place: u64) -> Option<Write> {
        let last = *self.acknowledged.last_key_value()?.0;
        let from = place % (last + 1);
        let (id, version) = self.acknowledged.range(from..).next()?;
        let (id, version) = (*id, *version);
        Some(Write { id, version })
    }

    /// Whether `found` is a valid read result once the write `after` has been acknowledged.
    pub(crate) fn permits(&self, after: Write, found: Option<u64>) -> bool {
        let newest = self.sent.get(&after.id).copied().unwrap_or(0);
        let mut may = (after.version..=newest).map(|version| Write { version, ..after });
        may.any(|write| write.leaves() == found)
    }

    /// Classifies the version found for a point; `None` if it is valid.
    pub(crate) fn judge(&self, id: u64, found: Option<u64>) -> Option<Wrong> {
        let promised = self.write(id);
        if self.permits(promised, found) {
            return None;
        }
        let newest = self.sent.get(&id).copied().unwrap_or(0);
        Some(match found {
            None => Wrong::Lost,
            Some(version) if version > newest => Wrong::Foreign,
            Some(_) if promised.deletes() => Wrong::Resurrected,
            Some(_) => Wrong::Stale,
        })
    }

    /// Compares the found points (id and version) with the acknowledged writes.
    pub(crate) fn compare(&self, found: &BTreeMap<u64, u64>) -> Difference {
        let ids = self.acknowledged.keys().chain(found.keys());
        let wrong = ids.filter_map(|id| Some((*id, self.judge(*id, found.get(id).copied())?)));
        Difference {
            wrong: wrong.collect(),
            of: self.len(),
        }
    }

    /// Excludes points that are already known to be wrong from future checks.
    pub(crate) fn forget(&mut self, known: &Difference) {
        for id in known.wrong.keys() {
            self.acknowledged.remove(id);
            self.settled.retain(|settled| settled != id);
        }
    }
}

/// The points that differ from what was acknowledged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Difference {
    /// How each point differs, by id.
    pub wrong: BTreeMap<u64, Wrong>,
    /// Total number of acknowledged points.
    pub of: usize,
}

impl Difference {
    /// Whether there are no differences.
    pub(crate) fn is_none(&self) -> bool {
        self.wrong.is_empty()
    }

    /// Number of points with this kind of difference.
    pub(crate) fn count(&self, what: Wrong) -> usize {
        self.wrong.values().filter(|wrong| **wrong == what).count()
    }
}

impl std::fmt::Display for Difference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "of {} acknowledged points", self.of)?;
        let all = [
            Wrong::Lost,
            Wrong::Stale,
            Wrong::Resurrected,
            Wrong::Foreign,
        ];
        for (at, what) in all.into_iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            let name = format!("{what:?}").to_lowercase();
            write!(f, "{comma} {} {name}", self.count(what))?;
            let ids = self.wrong.iter().filter(|(_, wrong)| **wrong == what);
            let ids: Vec<String> = ids.take(5).map(|(id, _)| id.to_string()).collect();
            if !ids.is_empty() {
                write!(f, " ({})", ids.join(" "))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A ledger with this many acknowledged writes.
    fn ledger(writes: u64) -> Ledger {
        let mut ledger = Ledger::default();
        for _ in 0..writes {
            let write = ledger.begin();
            ledger.acknowledge(write, true);
        }
        ledger
    }

    #[test]
    fn a_lost_point_and_an_old_version_are_named() {
        let ledger = ledger(8);
        // The eighth write was the second version of the first point.
        let mut found: BTreeMap<u64, u64> = (1..=7).map(|id| (id, 1)).collect();
        found.insert(1, 2);
        assert!(ledger.compare(&found).is_none());
        found.insert(1, 1);
        found.remove(&3);
        found.insert(99, 1);
        let text = ledger.compare(&found).to_string();
        let expected =
            "of 7 acknowledged points 1 lost (3), 1 stale (1), 0 resurrected, 1 foreign (99)";
        assert_eq!(text, expected);
    }

    #[test]
    fn writes_after_the_recovery_point_are_optional() {
        let mut ledger = ledger(7);
        let then = ledger.acknowledged();
        for _ in 0..2 {
            let write = ledger.begin();
            ledger.acknowledge(write, true);
        }
        ledger.fall_back(then);
        let mut found: BTreeMap<u64, u64> = (1..=7).map(|id| (id, 1)).collect();
        assert!(ledger.compare(&found).is_none());
        // The eighth write was the second version of the first point.
        found.insert(1, 2);
        found.insert(8, 1);
        assert!(ledger.compare(&found).is_none());
        found.remove(&2);
        assert_eq!(ledger.compare(&found).wrong, [(2, Wrong::Lost)].into());
        // Points whose version is uncertain are never overwritten.
        let ids: Vec<u64> = (0..16).map(|_| ledger.begin().id).collect();
        assert!(ids.iter().all(|id| *id > 8), "{ids:?}");
    }

    #[test]
    fn an_unacknowledged_write_is_optional() {
        let mut ledger = ledger(2);
        let open = ledger.begin();
        assert_eq!((open.id, ledger.open()), (3, 1));
        let without: BTreeMap<u64, u64> = [(1, 1), (2, 1)].into();
        let mut with = without.clone();
        with.insert(3, 1);
        assert!(ledger.compare(&without).is_none());
        assert!(ledger.compare(&with).is_none());
    }

    #[test]
    fn a_resurrected_point_is_detected() {
        let mut ledger = Ledger {
            turnover: true,
            ..Ledger::default()
        };
        let deletion = (0..20).find_map(|_| {
            let write = ledger.begin();
            ledger.acknowledge(write, true);
            write.deletes().then_some(write)
        });
        let Write { id, version } = deletion.unwrap();
        assert_eq!(version, 3);
        assert_eq!(ledger.judge(id, None), None);
        assert_eq!(ledger.judge(id, Some(2)), Some(Wrong::Resurrected));
        // A reserved point exists and is never overwritten, so a test may upsert it again.
        assert!(ledger.reserve().is_some_and(|write| !write.deletes()));
        // While the deleted point is being recreated, it may be either absent or at its new version.
        ledger.sent.insert(id, 4);
        assert_eq!(
            (ledger.judge(id, None), ledger.judge(id, Some(4))),
            (None, None)
        );
        assert_eq!(ledger.judge(id, Some(2)), Some(Wrong::Resurrected));
    }

    #[test]
    fn a_point_whose_write_was_repeated_is_never_overwritten() {
        let mut ledger = Ledger::default();
        for _ in 0..20 {
            let write = ledger.begin();
            assert_eq!(write.version, 1);
            ledger.acknowledge(write, false);
        }
        assert_eq!(ledger.len(), 20);
    }

    #[test]
    fn every_acknowledged_point_can_be_picked() {
        let ledger = ledger(5);
        let picked: Vec<u64> = (0..12).filter_map(|at| Some(ledger.pick(at)?.id)).collect();
        assert_eq!(picked, [1, 1, 2, 3, 4, 5, 1, 1, 2, 3, 4, 5]);
        assert_eq!(Ledger::default().pick(3), None);
    }
}
