//! Finds the last state of a deleted collection in the log.

use super::history::{Deletion, History};
use super::listing::{Listing, LoggedCollection};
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
        let (time, listed) = self.last_state(name)?;
        Some((second(time), listed.uuid.clone()))
    }

    fn last_state(&self, name: &CollectionName) -> Option<(Millis, &LoggedCollection)> {
        let removals = self.listings().filter_map(|listing| {
            listing
                .last_change_of(|it| it.is_named(name))
                .filter(|(_, it)| !listing.collections.contains_key(&it.uuid))
        });
        let removals: Vec<_> = removals.collect();
        let uuid = &removals.iter().max_by_key(|(at, _)| *at)?.1.uuid;
        let of_it = removals.iter().filter(|(_, it)| it.uuid == *uuid);
        let (first, listed) = of_it.min_by_key(|(at, _)| *at)?;
        Some((first.checked_sub(1)?, listed))
    }

    /// The last deleted collection that had this name or alias, whichever has it now, and when it was last listed.
    pub(super) fn former_holder(
        &self,
        name: &CollectionName,
    ) -> Option<(Millis, &LoggedCollection)> {
        let changes = self
            .listings()
            .filter_map(|listing| listing.last_change_of_deleted(|it| it.is_named(name)));
        let (_, holder) = changes.max_by_key(|(at, _)| *at)?;
        let removals = self
            .listings()
            .filter_map(|listing| listing.last_change_of_deleted(|it| it.uuid == holder.uuid));
        let (first, listed) = removals.min_by_key(|(at, _)| *at)?;
        Some((first.checked_sub(1)?, listed))
    }

    /// The collections whose names are free because a restore that has not ended may have deleted them, each with the
    /// last time at which it was listed. Nothing has taken their place, so a recovery brings them back.
    pub(super) fn deleted_by_unfinished_restore<'a>(
        &'a self,
        newest: &'a Listing,
    ) -> impl Iterator<Item = (Millis, &'a LoggedCollection)> {
        let is_undone = move |(name, deletion): &(&CollectionName, &Deletion)| {
            self.until == Millis::MAX
                && newest.is_restoring
                && deletion.may_be_by_restore
                && deletion.at > newest.last_without_restore
                && !newest.collections.values().any(|it| it.is_named(name))
        };
        let names = self
            .deletions
            .iter()
            .filter(is_undone)
            .map(|(name, _)| name);
        names.filter_map(|name| self.former_holder(name).filter(|(_, it)| it.name == *name))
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
