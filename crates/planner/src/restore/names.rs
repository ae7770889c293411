//! Names the collections of a manual restore. Qdrant cannot rename a collection, so one that is restored next to the
//! collection that it replaces gets a generated name, and the original name as an alias.

use crate::names::CollectionName;
use crate::records::backup::ids::BackupId;

/// Qdrant's limit for a collection name in characters, which is also the limit for a directory name in bytes.
const LONGEST_NAME: usize = 255;

/// Whether Qdrant can create a collection with this name (lib/common/common/src/validation.rs).
pub(super) fn is_valid(name: &CollectionName) -> bool {
    const FORBIDDEN: [char; 11] = ['<', '>', ':', '"', '/', '\\', '|', '?', '*', '\0', '\u{1F}'];
    let name = name.0.as_str();
    !["", ".", ".."].contains(&name) && name.len() <= LONGEST_NAME && !name.contains(FORBIDDEN)
}

/// The name without the suffix that [`unused_name`] adds.
fn stem(name: &CollectionName) -> &str {
    let restored = name.0.rsplit_once('-').filter(|(_, suffix)| {
        let id = suffix.split_once('_').map_or(*suffix, |(id, _)| id);
        id.parse::<BackupId>().is_ok()
    });
    restored.map_or(name.0.as_str(), |(stem, _)| stem)
}

/// The name that the collection's owner gave it: its own, or the alias that it got from an earlier restore.
pub(super) fn own_name(
    name: &CollectionName,
    has_alias: impl Fn(&CollectionName) -> bool,
) -> CollectionName {
    let stem = CollectionName(stem(name).to_owned());
    match has_alias(&stem) {
        true => stem,
        false => name.clone(),
    }
}

/// Picks an unused name: `<name>-<backup id>`, with a number if that is taken. The name does not grow when a restored
/// collection is restored again.
pub(super) fn unused_name(
    name: &CollectionName,
    backup: BackupId,
    is_taken: impl Fn(&CollectionName) -> bool,
) -> CollectionName {
    let stem = stem(name);
    let mut suffix = format!("-{backup}");
    let mut number = 1_u64;
    loop {
        let end = stem.floor_char_boundary(LONGEST_NAME - suffix.len());
        let candidate = CollectionName(format!("{}{suffix}", stem.get(..end).unwrap_or_default()));
        if !is_taken(&candidate) {
            return candidate;
        }
        number += 1;
        suffix = format!("-{backup}_{number}");
    }
}
