//! Fits the entries of a fold to the vectors that its collection has at the end.
//!
//! Qdrant replays every entry under those final settings. It would refuse an acknowledged write whose vector was later
//! replaced by another kind, and apply a refused write after removing the name that it was refused for. So a fold first
//! gives the segments their final vectors, and then has only writes that are valid with them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use planner::records::backup::vectors::VectorDefinitions;
use serde_json::json;

use super::entry::{CREATE_VECTOR, DELETE_VECTOR, encode, retain_vectors, vector_change};

pub(super) struct VectorFilter {
    in_base: VectorDefinitions,
    at_end: VectorDefinitions,
    /// The number of the last entry that deletes each vector. Only a second pass knows of those that lie ahead.
    deletions: BTreeMap<String, u64>,
    is_second_pass: bool,
    /// The vectors that may have existed when the current entry was logged.
    existing: BTreeSet<String>,
    entry_number: u64,
}

impl VectorFilter {
    pub(super) fn new(in_base: VectorDefinitions, at_end: VectorDefinitions) -> Self {
        Self {
            existing: in_base.keys().cloned().collect(),
            in_base,
            at_end,
            deletions: BTreeMap::new(),
            is_second_pass: false,
            entry_number: 0,
        }
    }

    /// The filter to go through the entries again with, if this pass has met a deletion that it did not know of.
    pub(super) fn second_pass(self) -> Option<Self> {
        (!self.is_second_pass && !self.deletions.is_empty()).then(|| Self {
            deletions: self.deletions,
            is_second_pass: true,
            ..Self::new(self.in_base, self.at_end)
        })
    }

    /// The entries that come first. They also create the vectors that Qdrant adds by itself, because it adds other ones
    /// if this fold becomes the base of a later one.
    pub(super) fn first_entries(&self) -> Result<Vec<Vec<u8>>> {
        let mut entries = Vec::new();
        let defined = self.in_base.keys().chain(self.at_end.keys());
        for name in BTreeSet::from_iter(defined.chain(self.deletions.keys())) {
            let (in_base, at_end) = (self.in_base.get(name), self.at_end.get(name));
            let is_unchanged = in_base == at_end || (in_base.is_none() && name.is_empty());
            if !is_unchanged || self.deletions.contains_key(name) {
                entries.push(json!({DELETE_VECTOR: {"vector_name": name}}));
                entries.extend(
                    at_end.map(|it| json!({CREATE_VECTOR: {"vector_name": name, "config": it.0}})),
                );
            }
        }
        entries.iter().map(encode).collect()
    }

    /// Notes the vectors that the collection had around the next entries. `None` stands for the final ones.
    pub(super) fn enter_section(&mut self, vectors: Option<&VectorDefinitions>) {
        self.existing
            .extend(vectors.unwrap_or(&self.at_end).keys().cloned());
    }

    /// What becomes of the next entry.
    pub(super) fn apply<'e>(&mut self, entry: &'e [u8]) -> Option<Cow<'e, [u8]>> {
        self.entry_number += 1;
        if let Some((operation, name)) = vector_change(entry) {
            if operation == CREATE_VECTOR {
                self.existing.insert(name.to_owned());
            } else {
                self.existing.remove(name);
                let last = self.deletions.entry(name.to_owned()).or_default();
                *last = self.entry_number.max(*last);
            }
            return None;
        }
        let (mut was_refused, mut is_changed) = (false, false);
        let copy = retain_vectors(entry, &mut |name| {
            // A replay can begin before its base and repeat a part, so a vector that is deleted later has existed.
            let is_deleted_later = self.deletions.get(name) > Some(&self.entry_number);
            was_refused |= !is_deleted_later && !self.existing.contains(name);
            let is_kept = !is_deleted_later && self.at_end.contains_key(name);
            is_changed |= !is_kept;
            is_kept
        });
        match copy {
            Ok(_) if was_refused => None,
            Ok(copy) if is_changed => Some(Cow::Owned(copy)),
            // Qdrant judges an entry of an unknown form.
            Ok(_) | Err(_) => Some(Cow::Borrowed(entry)),
        }
    }
}

#[cfg(test)]
mod tests {
    use planner::records::backup::vectors::VectorDefinition;
    use serde_json::Value;

    use super::*;

    fn vectors(sizes: &[(&str, u64)]) -> VectorDefinitions {
        let one = |(name, size): &(&str, u64)| {
            (
                (*name).to_owned(),
                VectorDefinition(json!({"dense": {"size": size}})),
            )
        };
        sizes.iter().map(one).collect()
    }

    fn create(name: &str, size: u64) -> Value {
        json!({CREATE_VECTOR: {"vector_name": name, "config": {"dense": {"size": size}}}})
    }

    fn delete(name: &str) -> Value {
        json!({DELETE_VECTOR: {"vector_name": name}})
    }

    /// Every form of write that names vectors. Its payloads and filters look like vectors.
    fn writes(names: &[&str]) -> Vec<Value> {
        let decoy = json!({"vector": {"b": [1]}, "points": [{"vectors": {"b": [1]}}]});
        let named = Value::from_iter(names.iter().map(|name| (*name, json!([1, 2]))));
        let raw = Value::from_iter(names.iter().map(|name| json!([name, "bytes"])));
        let list = json!({"points": [{"id": 1, "vector": named, "payload": decoy}]});
        vec![
            json!({"upsert_points": list}),
            json!({"upsert_points": {"batch": {"ids": [1], "vectors": named, "payloads": [decoy]}}}),
            json!({"upsert_points_conditional": {"points_op": list, "condition": decoy}}),
            json!({"upsert_points_raw": [{"id": 1, "vectors": raw}]}),
            json!({"sync_points": list}),
            json!({"sync_points_raw": {"points": [{"id": 1, "vectors": raw}]}}),
            json!({"update_vectors": list}),
            json!({"delete_vectors": [{"points": [1]}, names]}),
            json!({"delete_vectors_by_filter": [decoy, names]}),
        ]
    }

    #[track_caller]
    fn check(
        base: &[(&str, u64)],
        end: &[(&str, u64)],
        log: &[Vec<Value>],
        expected: &[Vec<Value>],
    ) {
        let encoded =
            |all: &[Vec<Value>]| Vec::from_iter(all.concat().iter().map(|it| encode(it).unwrap()));
        let (mut next, mut result) = (
            Some(VectorFilter::new(vectors(base), vectors(end))),
            Vec::new(),
        );
        while let Some(mut filter) = next {
            result = filter.first_entries().unwrap();
            result.extend(
                encoded(log)
                    .iter()
                    .filter_map(|it| Some(filter.apply(it)?.into_owned())),
            );
            next = filter.second_pass();
        }
        assert_eq!(result, encoded(expected));
    }

    #[test]
    fn a_write_that_was_refused_for_a_name_stays_refused() {
        let (a, both) = (writes(&["a"]), writes(&["a", "b"]));
        check(&[("a", 2)], &[("a", 2)], &[both.clone(), a.clone()], &[a]);
        let log = [writes(&["b"]), vec![create("b", 2)], both.clone()];
        let expected = [vec![delete("b"), create("b", 2)], both.clone()];
        check(&[("a", 2)], &[("a", 2), ("b", 2)], &log, &expected);
        let log = [vec![delete("b")], both];
        check(
            &[("a", 2), ("b", 2)],
            &[("a", 2)],
            &log,
            &[vec![delete("b")]],
        );
    }

    #[test]
    fn a_write_keeps_its_point_and_loses_only_a_vector_that_was_deleted_later() {
        let (both, again) = (writes(&["a", "b"]), vec![delete("b"), create("b", 3)]);
        let log = [both.clone(), again.clone(), both.clone()];
        let expected = [again, writes(&["a"]), both.clone()];
        for size_in_base in [2, 3] {
            check(
                &[("a", 2), ("b", size_in_base)],
                &[("a", 2), ("b", 3)],
                &log,
                &expected,
            );
        }
        // The description is ahead of the entries.
        check(
            &[("a", 2), ("b", 2)],
            &[("a", 2)],
            &[both],
            &[vec![delete("b")], writes(&["a"])],
        );
    }

    #[test]
    fn a_part_that_is_replayed_twice_has_its_writes_twice() {
        let part = [writes(&["a", "b"]), vec![delete("b")]].concat();
        check(
            &[("a", 2)],
            &[("a", 2)],
            &[part.clone(), part],
            &[vec![delete("b")], writes(&["a"]), writes(&["a"])],
        );
    }

    #[test]
    fn other_entries_pass_unchanged() {
        let log = [vec![
            json!({"upsert_points": {"points": [{"id": 1, "vector": [[1], [2]]}]}}),
            json!({"set_payload": {"payload": {"vector": {"b": [1]}}, "points": [1]}}),
            json!("no operation"),
        ]];
        check(&[("", 1)], &[("", 1)], &log, &log);
    }
}
