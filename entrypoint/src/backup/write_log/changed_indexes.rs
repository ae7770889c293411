//! Ends a fold with the payload indexes that its collection has at the end.
//!
//! The change of an index has no clock tag, so a replay that goes on in another stream can miss it. Qdrant keeps an index
//! that a segment has and the collection lacks, and the next backup would make it the collection's again.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use qdrant_api::PayloadIndex;
use serde::Deserialize;
use serde_json::{Value, json};

use super::entry::{CREATE_INDEX, DELETE_INDEX, changed_index, encode};

/// A collection's indexes by their fields, as its description has them.
type Indexes = BTreeMap<String, Value>;

pub(super) struct ChangedIndexes<'a> {
    at_end: &'a Indexes,
    fields: BTreeSet<String>,
}

impl<'a> ChangedIndexes<'a> {
    /// `in_base` is `None` for a shard that begins empty.
    pub(super) fn between(in_base: Option<&Indexes>, at_end: &'a Indexes) -> Self {
        let all = in_base.into_iter().chain([at_end]).flat_map(Indexes::keys);
        let changed =
            all.filter(|field| in_base.and_then(|it| it.get(*field)) != at_end.get(*field));
        Self {
            at_end,
            fields: changed.cloned().collect(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// Notes an entry that is replayed. The change that has undone it may be missing.
    pub(super) fn note(&mut self, entry: &[u8]) {
        self.fields.extend(changed_index(entry).map(str::to_owned));
    }

    /// The entries that come last. Qdrant does nothing for an index that is already as they say.
    pub(super) fn last_entries(&self) -> Result<Vec<Vec<u8>>> {
        let entry = |field: &String| match self.at_end.get(field) {
            None => encode(&json!({DELETE_INDEX: field})),
            Some(index) => {
                let index = PayloadIndex::deserialize(index)
                    .with_context(|| format!("cannot read the settings of the index {field}"))?;
                let creation = json!({"field_name": field, "field_schema": index.schema()});
                encode(&json!({CREATE_INDEX: creation}))
            }
        };
        self.fields.iter().map(entry).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each state of the index `k`: as a description has it, and the entry that brings it about.
    fn states() -> [(Indexes, Vec<u8>); 3] {
        let tenant = json!({"type": "keyword", "is_tenant": true});
        let create = |schema| json!({"create_index": {"field_name": "k", "field_schema": schema}});
        [
            (None, json!({"delete_index": "k"})),
            (
                Some(json!({"data_type": "keyword"})),
                create(json!("keyword")),
            ),
            (
                Some(json!({"data_type": "keyword", "params": tenant})),
                create(tenant),
            ),
        ]
        .map(|(index, entry)| {
            let mut indexes = Indexes::from([("same".into(), json!({"data_type": "text"}))]);
            indexes.extend(index.map(|it| ("k".into(), it)));
            (indexes, encode(&entry).unwrap())
        })
    }

    #[test]
    fn an_index_ends_as_described_whichever_changes_are_missing() {
        let write = encode(&json!({"set_payload": {"payload": {"delete_index": "same"}}})).unwrap();
        for (in_base, _) in &states() {
            for (at_end, last) in &states() {
                let mut changed = ChangedIndexes::between(Some(in_base), at_end);
                changed.note(&write);
                let expected = Vec::from_iter((in_base != at_end).then(|| last.clone()));
                assert_eq!(changed.last_entries().unwrap(), expected);
                assert_eq!(changed.is_empty(), in_base == at_end);
                for (_, replayed) in &states() {
                    let mut changed = ChangedIndexes::between(Some(in_base), at_end);
                    changed.note(replayed);
                    assert_eq!(changed.last_entries().unwrap(), [last.as_slice()]);
                }
            }
        }
    }
}
