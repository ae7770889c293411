//! Measures how long copies have not been Active, transfers have not moved, and copies have been on
//! unlisted peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use qdrant_api::CollectionParams;

use super::unchanged_cluster::UnchangedCluster;

type CopyKey = (CollectionName, ShardId, PeerId);
type TransferKey = (CollectionName, ShardId, PeerId, PeerId);

/// The clocks as they stood after one survey; at first all at zero.
#[derive(Clone, Debug, Default)]
pub(crate) struct Clocks {
    unwell: BTreeMap<CopyKey, Duration>,
    stalled: BTreeMap<TransferKey, (String, Duration)>,
    unlisted: BTreeMap<PeerId, Duration>,
    params: BTreeMap<CollectionName, CollectionParams>,
    /// What that survey found, when it holds on.
    pub still: UnchangedCluster,
}

/// The clocks while a survey goes on, `step` after the one before. What it does not name is
/// forgotten; a survey that fails leaves the old ones as they were.
#[derive(Debug)]
pub(crate) struct Running<'a> {
    before: &'a Clocks,
    step: Duration,
    now: Clocks,
    /// The collections whose parameters are those of an earlier survey.
    pub remembered: BTreeSet<CollectionName>,
}

impl Clocks {
    /// Lets them run for one survey.
    pub(crate) fn run(&self, step: Duration) -> Running<'_> {
        Running {
            before: self,
            step,
            now: Clocks::default(),
            remembered: BTreeSet::new(),
        }
    }
}

impl Running<'_> {
    /// For how long this copy has not been Active.
    pub(crate) fn unwell(&mut self, key: CopyKey, active: bool) -> Duration {
        if active {
            return Duration::ZERO;
        }
        let before = self.before.unwell.get(&key);
        let lasted = before.map_or(Duration::ZERO, |before| before.saturating_add(self.step));
        self.now.unwell.insert(key, lasted);
        lasted
    }

    /// For how long this transfer has made no progress. Qdrant tells it to source and target only;
    /// where it says nothing, nothing is known, and nothing counts as stalled.
    pub(crate) fn stalled(&mut self, key: TransferKey, comment: Option<&str>) -> Duration {
        let Some(done) = comment.and_then(progress) else {
            return Duration::ZERO;
        };
        let lasted = match self.before.stalled.get(&key) {
            Some((before, lasted)) if before == done => lasted.saturating_add(self.step),
            _ => Duration::ZERO,
        };
        self.now.stalled.insert(key, (done.to_owned(), lasted));
        lasted
    }

    /// For how long this peer has been named without being in the address book.
    pub(crate) fn unlisted(&mut self, peer: PeerId) -> Duration {
        let before = self.before.unlisted.get(&peer);
        let lasted = before.map_or(Duration::ZERO, |before| before.saturating_add(self.step));
        self.now.unlisted.insert(peer, lasted);
        lasted
    }

    /// The parameters of a collection, as they are now or, where Qdrant does not say, as they were
    /// when it last did. It answers one question of this kind at a time, and one for metrics can take
    /// long while segments are being optimized.
    pub(crate) fn params<E>(
        &mut self,
        name: &CollectionName,
        now: Result<CollectionParams, E>,
    ) -> Result<CollectionParams, E> {
        let params = now.or_else(|error| self.remember(name).ok_or(error))?;
        self.told(name, params);
        Ok(params)
    }

    pub(crate) fn told(&mut self, name: &CollectionName, params: CollectionParams) {
        self.now.params.insert(name.clone(), params);
    }

    pub(crate) fn knows(&self, name: &CollectionName) -> bool {
        self.before.params.contains_key(name)
    }

    /// Goes on with the parameters that a collection had, and notes that they are not fresh.
    pub(crate) fn remember(&mut self, name: &CollectionName) -> Option<CollectionParams> {
        let before = *self.before.params.get(name)?;
        self.remembered.insert(name.clone());
        self.now.params.insert(name.clone(), before);
        Some(before)
    }

    /// Nothing was asked, since nothing has changed: what lasted goes on.
    pub(crate) fn go_on(&mut self) {
        self.now.clone_from(self.before);
        let unwell = self.now.unwell.values_mut();
        let stalled = self.now.stalled.values_mut().map(|(_, lasted)| lasted);
        for lasted in unwell.chain(stalled) {
            *lasted = lasted.saturating_add(self.step);
        }
        self.now.unlisted.clear();
    }

    /// The clocks after this survey.
    pub(crate) fn end(self) -> Clocks {
        self.now
    }
}

/// The part of a comment that moves with the data: `Transferring records (120/5000), started 3s ago`
/// says `120/5000`. The times beside it always move.
fn progress(comment: &str) -> Option<&str> {
    let inside = comment.split_once('(')?.1.split_once(')')?.0;
    inside.contains('/').then_some(inside)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn copy() -> CopyKey {
        (CollectionName::from("c"), ShardId(0), PeerId(1))
    }

    fn transfer() -> TransferKey {
        let (name, shard, from) = copy();
        (name, shard, from, PeerId(2))
    }

    #[test]
    fn what_lasts_is_counted_and_what_changes_starts_over() {
        let mut clocks = Clocks::default();
        for expected in 0..3 {
            let mut running = clocks.run(SECOND);
            assert_eq!(running.unwell(copy(), false), SECOND * expected);
            let says = format!("Transferring (5/9), started {expected}s ago");
            assert_eq!(running.stalled(transfer(), Some(&says)), SECOND * expected);
            clocks = running.end();
        }
        let mut running = clocks.run(SECOND);
        assert_eq!(running.unwell(copy(), true), Duration::ZERO);
        assert_eq!(
            running.stalled(transfer(), Some("Transferring (6/9), started 3s ago")),
            Duration::ZERO
        );
        clocks = running.end();
        assert_eq!(clocks.run(SECOND).unwell(copy(), false), Duration::ZERO);
    }

    #[test]
    fn parameters_are_kept_while_their_collection_is_asked_for() {
        let name = CollectionName::from("c");
        let three = CollectionParams {
            shard_number: 2,
            replication_factor: 3,
            write_consistency_factor: 2,
        };
        let mut clocks = Clocks::default();
        assert_eq!(clocks.run(SECOND).params(&name, Err("hangs")), Err("hangs"));
        for said in [Ok(three), Err("hangs"), Err("hangs")] {
            let mut running = clocks.run(SECOND);
            assert_eq!(running.params(&name, said), Ok(three));
            assert_eq!(running.remembered.contains(&name), said.is_err());
            clocks = running.end();
        }
        // A survey in which it did not exist.
        clocks = clocks.run(SECOND).end();
        assert_eq!(clocks.run(SECOND).params(&name, Err("hangs")), Err("hangs"));
    }

    #[test]
    fn a_transfer_that_says_nothing_is_never_stalled() {
        let mut clocks = Clocks::default();
        for comment in [None, Some("Recovering"), Some("in (some) words")] {
            for _ in 0..3 {
                let mut running = clocks.run(SECOND);
                assert_eq!(running.stalled(transfer(), comment), Duration::ZERO);
                clocks = running.end();
            }
        }
    }

    #[test]
    fn a_survey_that_fails_loses_no_time() {
        let clocks = Clocks::default();
        let mut running = clocks.run(SECOND);
        running.unwell(copy(), false);
        let clocks = running.end();
        drop(clocks.run(SECOND));
        assert_eq!(clocks.run(SECOND * 2).unwell(copy(), false), SECOND * 2);
    }
}
