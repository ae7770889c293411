//! What the store and the surviving replicas must hold after a loss. It follows from the faults that the history has
//! caused, and from nothing that the cluster reports, so no alarm excuses an older state.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use jiff::{SignedDuration, Timestamp};

use super::BACKUP_INTERVAL;
use crate::world::World;

/// How long after its answer a write may still be missing from the store.
pub(super) const USUAL_LOSS: SignedDuration = SignedDuration::from_secs(5);

/// Whether the tasks ship a write log. They do not with backups off.
pub(super) fn has_write_log(world: &World) -> bool {
    !world.setup.env.contains(&(BACKUP_INTERVAL, "off".into()))
}

/// What an ending has left of the data.
#[derive(Debug, Default)]
pub(super) struct Remains {
    /// The collections that have shards, each of which has kept an Active replica.
    pub survived: BTreeSet<String>,
    /// When the oldest object of the log was written that the ending has removed or corrupted.
    pub log_cut_at: Option<Timestamp>,
}

/// A recovery must have every request that was answered before these times.
#[derive(Debug)]
pub(super) struct Held {
    ended: Timestamp,
    survived: BTreeSet<String>,
    pub in_store: Timestamp,
}

impl Held {
    /// During the `outages`, and for [`USUAL_LOSS`] after them, the log may fall behind.
    pub(super) fn new(
        ended: Timestamp,
        remains: Remains,
        outages: &[RangeInclusive<Timestamp>],
    ) -> Self {
        let mut shipped = remains.log_cut_at.map_or(ended, |it| it.min(ended));
        let reaches = |outage: &&RangeInclusive<Timestamp>, time| {
            *outage.start() < time && time < *outage.end() + USUAL_LOSS
        };
        while let Some(outage) = outages.iter().find(|it| reaches(it, shipped)) {
            shipped = *outage.start();
        }
        Self {
            ended,
            survived: remains.survived,
            in_store: shipped - USUAL_LOSS,
        }
    }

    pub(super) fn of(&self, collection: &str) -> Timestamp {
        match self.survived.contains(collection) {
            true => self.ended,
            false => self.in_store,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fault_that_lasts_into_the_loss_excuses_more_than_its_last_seconds() {
        let at = |second| Timestamp::from_second(second).unwrap();
        for (outages, log_cut_at, in_store) in [
            (vec![], None, 95),
            (vec![(80, 90)], None, 95),
            (vec![(80, 97)], None, 75),
            (vec![(60, 78), (80, 97), (20, 30)], None, 55),
            (vec![(80, 90)], Some(70), 65),
            (vec![(80, 90)], Some(92), 75),
        ] {
            let remains = Remains {
                survived: ["kept".to_owned()].into(),
                log_cut_at: log_cut_at.map(at),
            };
            let times = Vec::from_iter(outages.iter().map(|(from, to)| at(*from)..=at(*to)));
            let held = Held::new(at(100), remains, &times);
            assert_eq!(
                [held.of("kept"), held.of("lost")],
                [at(100), at(in_store)],
                "{outages:?}, {log_cut_at:?}"
            );
        }
    }
}
