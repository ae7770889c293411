//! Finds the last state of a deleted collection in the log.

use super::history::History;
use crate::names::CollectionName;
use crate::records::write_log::{Millis, second};
use crate::time::Utc;

impl History {
    /// Whether a collection has this name or alias at the end of the log.
    pub fn lists(&self, name: &CollectionName) -> bool {
        self.listing()
            .is_some_and(|(listing, _)| listing.collections.values().any(|it| it.is_named(name)))
    }

    /// The last second at which every task listed the deleted collection that had this name or alias last, and its uuid.
    pub fn last_listed(&self, name: &CollectionName) -> Option<(Utc, String)> {
        let removals = self.listings().filter_map(|listing| {
            listing
                .last_change_of(name)
                .filter(|(_, it)| !listing.collections.contains_key(&it.uuid))
        });
        let removals: Vec<_> = removals.collect();
        let uuid = &removals.iter().max_by_key(|(at, _)| *at)?.1.uuid;
        let first = removals
            .iter()
            .filter(|(_, it)| it.uuid == *uuid)
            .map(|(at, _)| *at)
            .min()?;
        Some((second(first.checked_sub(1)?), uuid.clone()))
    }

    /// Dates all writes to a collection to before the time of this history. The last ones before its deletion are in
    /// the same poll as that, so no time has both them and the collection.
    pub fn keep_last_writes(&mut self, uuid: &str) {
        let latest: Millis = self.until.saturating_sub(1);
        let shards = self.shards.iter_mut().filter(|((of, _), _)| of == uuid);
        let streams = shards.flat_map(|(_, shard)| shard.streams.values_mut());
        for section in streams.flat_map(|stream| &mut stream.sections) {
            (section.after, section.ended) = (section.after.min(latest), section.ended.min(latest));
        }
    }
}
