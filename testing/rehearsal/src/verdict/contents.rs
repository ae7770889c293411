//! Compares the replicas of a shard point by point.
//!
//! Point counts are not enough: Qdrant's default count is an estimate, and replicas with equal counts may hold
//! different points or different versions of a point.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};

/// The version of each point on one replica, by point id.
pub(crate) type Content = BTreeMap<u64, u64>;

/// Maximum number of differing points that an error lists.
const NAMED: usize = 5;

/// Checks that the replicas, keyed by peer id, are identical.
///
/// # Errors
/// Reports how many points differ and, for the first few, each peer's version.
pub(crate) fn same(shard: &str, copies: &BTreeMap<u64, Content>) -> Result<()> {
    let ids: BTreeSet<u64> = copies.values().flat_map(BTreeMap::keys).copied().collect();
    let versions = |id: &u64| {
        copies
            .values()
            .map(|copy| copy.get(id))
            .collect::<BTreeSet<_>>()
    };
    let differ: Vec<u64> = ids
        .into_iter()
        .filter(|id| versions(id).len() > 1)
        .collect();
    if differ.is_empty() {
        return Ok(());
    }
    let sizes: BTreeMap<u64, usize> = copies.iter().map(|(peer, c)| (*peer, c.len())).collect();
    let mut why = format!(
        "{} points of {shard} differ (point counts: {sizes:?} by peer):",
        differ.len()
    );
    for id in differ.iter().take(NAMED) {
        let seen = copies.iter().map(|(peer, copy)| match copy.get(id) {
            Some(version) => format!("{peer} has version {version}"),
            None => format!("{peer} is missing it"),
        });
        why.push_str(&format!(
            " point {id}: {};",
            seen.collect::<Vec<_>>().join(", ")
        ));
    }
    bail!(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_stale_points_are_reported_with_their_peers() {
        let whole: Content = [(1, 1), (2, 4)].into();
        let mut copies: BTreeMap<u64, Content> = [(7, whole.clone()), (8, whole)].into();
        same("c/0", &copies).unwrap();
        copies.insert(9, [(1, 1), (2, 3)].into());
        let why = same("c/0", &copies).unwrap_err().to_string();
        assert!(why.contains("1 points of c/0 differ"), "{why}");
        let which = "point 2: 7 has version 4, 8 has version 4, 9 has version 3";
        assert!(why.contains(which), "{why}");
        copies.insert(9, [(2, 4)].into());
        let why = same("c/0", &copies).unwrap_err().to_string();
        assert!(why.contains("{7: 2, 8: 2, 9: 1} by peer"), "{why}");
        assert!(why.contains("9 is missing it"), "{why}");
    }
}
