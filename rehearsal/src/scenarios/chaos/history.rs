//! Records the writes that clients sent, and determines which final values are valid.
//!
//! A write is *superseded* if it was acknowledged before another acknowledged write began. A final value must come from
//! a write that is not superseded. A write that failed or timed out is never superseded: it may take effect at any
//! later time.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::world::points::ledger::Wrong;

/// Identifies one attempt of a write. A retry gets a new stamp.
pub(super) type Stamp = usize;

/// Maximum number of writes that a report shows for one key.
const SHOWN: usize = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Op {
    /// Replaces a point's vector and payload, or creates an object such as a collection.
    Upsert,
    Delete,
    /// Sets one payload field of a point, if it exists.
    SetPayload,
}

#[derive(Debug, Clone, PartialEq)]
enum Outcome {
    Pending,
    Acknowledged(f64),
    Failed(f64, String),
}

#[derive(Debug, Clone)]
struct Write {
    op: Op,
    /// The node that the write was sent to and the request options, for reports.
    route: String,
    began: f64,
    outcome: Outcome,
}

/// The writes that produced a stored point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) upsert: Stamp,
    pub(super) set_payload: Option<Stamp>,
}

/// The write history of a set of keys. Times are in seconds since the start of the run.
#[derive(Debug, Clone, Default)]
pub(super) struct History<K> {
    writes: Vec<Write>,
    by_key: BTreeMap<K, Vec<Stamp>>,
}

impl<K: Ord> History<K> {
    /// Records a write before it is sent.
    pub(super) fn begin(
        &mut self,
        keys: impl IntoIterator<Item = K>,
        op: Op,
        route: String,
        began: f64,
    ) -> Stamp {
        let stamp = self.writes.len();
        self.writes.push(Write {
            op,
            route,
            began,
            outcome: Outcome::Pending,
        });
        for key in keys {
            self.by_key.entry(key).or_default().push(stamp);
        }
        stamp
    }

    /// Records the response to a write.
    pub(super) fn end(&mut self, stamp: Stamp, at: f64, answer: anyhow::Result<()>) {
        if let Some(write) = self.writes.get_mut(stamp) {
            write.outcome = match answer {
                Ok(()) => Outcome::Acknowledged(at),
                Err(why) => Outcome::Failed(at, format!("{why:#}")),
            };
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.by_key.keys()
    }

    /// The newest write of a key.
    pub(super) fn newest(&self, key: &K) -> Option<Stamp> {
        self.by_key.get(key)?.last().copied()
    }

    /// Whether a deletion of the key was ever sent.
    pub(super) fn deletion_sent(&self, key: &K) -> bool {
        self.of(key).any(|(_, write)| write.op == Op::Delete)
    }

    /// The times of the acknowledgements after `since`.
    pub(super) fn acknowledgements(&self, since: f64) -> impl Iterator<Item = f64> {
        let times = self.writes.iter().filter_map(Write::acknowledged);
        times.filter(move |at| *at > since)
    }

    /// The keys with a write that began after `since` and was not acknowledged.
    pub(super) fn unacknowledged(&self, since: f64) -> impl Iterator<Item = &K> {
        self.keys().filter(move |key| {
            self.of(key)
                .any(|(_, write)| write.began > since && write.acknowledged().is_none())
        })
    }

    /// Returns the history that a backup started at `time` must reflect: later writes are optional.
    pub(super) fn cut_off_at(mut self, time: f64) -> Self {
        for write in &mut self.writes {
            if write.acknowledged().is_some_and(|at| at >= time) {
                write.outcome = Outcome::Pending;
            }
        }
        self
    }

    /// Checks the final value of a point against its history.
    pub(super) fn judge(&self, key: &K, found: Option<Version>) -> Option<Wrong> {
        let Some(found) = found else {
            return (!self.may_be_absent(key)).then_some(Wrong::Lost);
        };
        let Some(upsert) = self.find(key, found.upsert, Op::Upsert) else {
            return Some(Wrong::Foreign);
        };
        if self.superseded(key, upsert, &[Op::Delete]) {
            return Some(Wrong::Resurrected);
        }
        if self.superseded(key, upsert, &[Op::Upsert]) {
            return Some(Wrong::Stale);
        }
        let Some(stamp) = found.set_payload else {
            let missed = self.superseded(key, upsert, &[Op::SetPayload]);
            return missed.then_some(Wrong::Stale);
        };
        let Some(set_payload) = self.find(key, stamp, Op::SetPayload) else {
            return Some(Wrong::Foreign);
        };
        let stale = set_payload.precedes(upsert)
            || self.superseded(key, set_payload, &[Op::Upsert, Op::Delete, Op::SetPayload]);
        stale.then_some(Wrong::Stale)
    }

    /// Checks that the existence of an object, such as a collection, is consistent with its history. Unlike a point, an
    /// object does not record which write produced it.
    pub(super) fn judge_existence(&self, key: &K, exists: bool) -> Option<Wrong> {
        match exists {
            true => (!self.may_be_last(key, Op::Upsert, Op::Delete)).then_some(Wrong::Resurrected),
            false => self.judge(key, None),
        }
    }

    /// Formats the newest writes of a key, one per line.
    pub(super) fn describe(&self, key: &K) -> String {
        let omitted = self.of(key).count().saturating_sub(SHOWN);
        let mut text = String::new();
        if omitted > 0 {
            text = format!("\n    ({omitted} earlier writes)");
        }
        for (stamp, write) in self.of(key).skip(omitted) {
            let outcome = match &write.outcome {
                Outcome::Pending => "not answered".to_owned(),
                Outcome::Acknowledged(at) => format!("acknowledged at {at:.3}"),
                Outcome::Failed(at, why) => format!("failed at {at:.3}: {why}"),
            };
            let (op, route, began) = (write.op, &write.route, write.began);
            // Writing to a string cannot fail.
            let _ = write!(
                text,
                "\n    #{stamp} {op:?} via {route}, sent at {began:.3}, {outcome}"
            );
        }
        text
    }

    fn may_be_absent(&self, key: &K) -> bool {
        let created =
            |(_, write): (Stamp, &Write)| write.op == Op::Upsert && write.acknowledged().is_some();
        !self.of(key).any(created) || self.may_be_last(key, Op::Delete, Op::Upsert)
    }

    fn may_be_last(&self, key: &K, op: Op, opposite: Op) -> bool {
        let mut candidates = self.of(key).filter(|(_, write)| write.op == op);
        candidates.any(|(_, write)| !self.superseded(key, write, &[opposite]))
    }

    fn superseded(&self, key: &K, write: &Write, by: &[Op]) -> bool {
        self.of(key).any(|(_, later)| {
            by.contains(&later.op) && later.acknowledged().is_some() && write.precedes(later)
        })
    }

    fn find(&self, key: &K, stamp: Stamp, op: Op) -> Option<&Write> {
        let found = self.of(key).find(|(other, _)| *other == stamp);
        found.map(|(_, write)| write).filter(|write| write.op == op)
    }

    fn of(&self, key: &K) -> impl Iterator<Item = (Stamp, &Write)> {
        let stamps = self.by_key.get(key).into_iter().flatten();
        stamps.filter_map(|stamp| Some((*stamp, self.writes.get(*stamp)?)))
    }
}

impl Write {
    fn acknowledged(&self) -> Option<f64> {
        match self.outcome {
            Outcome::Acknowledged(at) => Some(at),
            Outcome::Pending | Outcome::Failed(..) => None,
        }
    }

    fn precedes(&self, other: &Self) -> bool {
        self.acknowledged().is_some_and(|at| at < other.began)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::Op::{Delete, SetPayload, Upsert};
    use super::Wrong::{Foreign, Lost, Resurrected, Stale};
    use super::*;

    /// Builds a write history for point 1 from (operation, start time, acknowledgement time) tuples.
    pub(in super::super) fn history(writes: &[(Op, u8, Option<u8>)]) -> History<u64> {
        let mut history = History::default();
        for (op, began, acknowledged) in writes {
            let stamp = history.begin([1], *op, "t1".into(), f64::from(*began));
            match acknowledged {
                Some(at) => history.end(stamp, f64::from(*at), Ok(())),
                None => history.end(stamp, f64::from(*began), Err(anyhow::anyhow!("timeout"))),
            }
        }
        history
    }

    fn judge(history: &History<u64>, upsert: Stamp, set_payload: Option<Stamp>) -> Option<Wrong> {
        let version = Version {
            upsert,
            set_payload,
        };
        history.judge(&1, Some(version))
    }

    #[test]
    fn either_concurrent_write_may_win_but_no_earlier_one() {
        let writes = [
            (Upsert, 0, Some(1)),
            (Upsert, 2, Some(5)),
            (Upsert, 3, Some(4)),
        ];
        let history = history(&writes);
        assert_eq!(judge(&history, 0, None), Some(Stale));
        assert_eq!(judge(&history, 1, None), None);
        assert_eq!(judge(&history, 2, None), None);
        assert_eq!(judge(&history, 3, None), Some(Foreign));
        assert_eq!(history.judge(&1, None), Some(Lost));
    }

    #[test]
    fn a_write_without_an_answer_may_take_effect_late_or_never() {
        let history = history(&[(Upsert, 0, None), (Upsert, 2, Some(3)), (Upsert, 4, None)]);
        for stamp in 0..3 {
            assert_eq!(judge(&history, stamp, None), None);
        }
        assert_eq!(history.judge(&1, None), Some(Lost));
        assert_eq!(self::history(&[(Upsert, 0, None)]).judge(&1, None), None);
        let late_delete = self::history(&[(Delete, 0, None), (Upsert, 2, Some(3))]);
        assert_eq!(late_delete.judge(&1, None), None);
    }

    #[test]
    fn an_acknowledged_delete_holds_until_the_next_upsert() {
        let deleted = history(&[(Upsert, 0, Some(1)), (Delete, 2, Some(3))]);
        assert_eq!(deleted.judge(&1, None), None);
        assert_eq!(judge(&deleted, 0, None), Some(Resurrected));
        assert_eq!(deleted.judge_existence(&1, true), Some(Resurrected));
        assert_eq!(deleted.judge_existence(&1, false), None);
        let created = history(&[(Delete, 0, Some(1)), (Upsert, 2, Some(3))]);
        assert_eq!(created.judge(&1, None), Some(Lost));
        assert_eq!(created.judge_existence(&1, false), Some(Lost));
        assert_eq!(created.judge_existence(&1, true), None);
    }

    #[test]
    fn a_payload_change_holds_until_the_next_write() {
        let changed = [
            (Upsert, 0, Some(1)),
            (SetPayload, 2, Some(3)),
            (SetPayload, 4, Some(5)),
        ];
        let changed = history(&changed);
        assert_eq!(judge(&changed, 0, None), Some(Stale));
        assert_eq!(judge(&changed, 0, Some(1)), Some(Stale));
        assert_eq!(judge(&changed, 0, Some(2)), None);
        assert_eq!(judge(&changed, 0, Some(0)), Some(Foreign));
        // An upsert that took effect replaces the payload, even if the upsert was never acknowledged.
        let replaced = history(&[(SetPayload, 0, Some(1)), (Upsert, 2, None)]);
        assert_eq!(judge(&replaced, 1, Some(0)), Some(Stale));
        assert_eq!(judge(&replaced, 1, None), None);
        let concurrent = history(&[(Upsert, 0, Some(3)), (SetPayload, 1, Some(2))]);
        assert_eq!(judge(&concurrent, 0, None), None);
        assert_eq!(judge(&concurrent, 0, Some(1)), None);
    }

    #[test]
    fn only_a_recent_write_without_an_answer_is_unacknowledged() {
        let history = history(&[(Upsert, 2, None), (Upsert, 4, Some(5))]);
        assert_eq!(history.unacknowledged(1.0).count(), 1);
        assert_eq!(history.unacknowledged(3.0).count(), 0);
    }

    #[test]
    fn a_backup_needs_only_the_writes_before_it() {
        let writes = [
            (Upsert, 0, Some(1)),
            (Upsert, 2, Some(3)),
            (Upsert, 5, Some(6)),
        ];
        let backup = history(&writes).cut_off_at(4.0);
        assert_eq!(judge(&backup, 0, None), Some(Stale));
        assert_eq!(judge(&backup, 1, None), None);
        assert_eq!(judge(&backup, 2, None), None);
        assert_eq!(backup.judge(&1, None), Some(Lost));
    }
}
