//! The collections that a backup records as deleted.
//!
//! Each manifest repeats nearly the whole list of the one before, and retention keeps a backup for each entry. Separate
//! copies would therefore need memory in proportion to the square of the number of deleted collections.

use std::collections::BTreeMap;

use crate::names::CollectionName;
use crate::records::backup::ids::BackupId;

/// Each deleted collection with the first backup taken after its deletion. A clone shares its memory with the original.
pub type Deletions = rpds::RedBlackTreeMapSync<CollectionName, BackupId>;

/// Returns a map that equals `own`, and shares the memory of all entries that `similar` has too.
pub fn shared_with(own: &Deletions, similar: &Deletions) -> Deletions {
    let mut shared = similar.clone();
    for name in similar.keys().filter(|name| !own.contains_key(*name)) {
        shared.remove_mut(name);
    }
    for (name, by) in own
        .iter()
        .filter(|(name, by)| similar.get(*name) != Some(*by))
    {
        shared.insert_mut(name.clone(), *by);
    }
    shared
}

/// Converts the list in a manifest.
pub fn from_record(record: &BTreeMap<CollectionName, BackupId>) -> Deletions {
    record
        .iter()
        .map(|(name, by)| (name.clone(), *by))
        .collect()
}
