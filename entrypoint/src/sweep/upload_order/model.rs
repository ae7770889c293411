//! What uploads do one after the other, as the manual says. It shares no code with the planner.

use std::collections::{BTreeMap, BTreeSet};

pub(super) const TENANTS: &str = "tenants";
/// It always exists, so that the alias has a second collection to point to.
pub(super) const SPARE: &str = "spare";
pub(super) const ALIAS: &str = "current";

/// The snapshot of a collection with one shard and one point for each key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct File {
    /// Also the value of its points, its setting, and the field of its index.
    pub name: &'static str,
    pub keys: &'static [&'static str],
    /// The keys whose shards it holds.
    pub held: &'static [&'static str],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    Unset,
    Snapshot,
    Replica,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Collection {
    /// The value of each key's point, if it has one.
    pub tenants: BTreeMap<String, Option<String>>,
    pub setting: String,
    pub indexes: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct State {
    pub collections: BTreeMap<String, Collection>,
    /// The collection of [`ALIAS`].
    pub alias: Option<String>,
}

/// What a client does to [`TENANTS`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Create,
    Delete,
    AddKey(&'static str),
    DeleteKey(&'static str),
    Write(&'static str),
    Configure,
    Index,
    PointAliasTo(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Restored,
    Cancelled,
    /// The result of its cancellation is unknown, or it may be the retry of a request whose answer was lost.
    Either,
}

#[derive(Debug)]
pub(super) struct Upload {
    pub collection: String,
    pub file: &'static File,
    pub priority: Priority,
    pub fate: Fate,
}

/// A change that Qdrant has acknowledged.
#[derive(Debug)]
pub(super) struct Acknowledged {
    pub change: Change,
    /// Tells its effect from that of any other change.
    pub value: String,
    /// How many uploads had ended before it.
    pub ended: usize,
    /// How many had been accepted. It may come before or after each of those that had not ended.
    pub accepted: usize,
}

impl State {
    fn after_upload(mut self, upload: &Upload) -> Self {
        let file = upload.file;
        let entry = self.collections.entry(upload.collection.clone());
        let collection = entry.or_insert_with(|| Collection {
            setting: file.name.to_owned(),
            ..Collection::default()
        });
        let before = collection.tenants.clone();
        if upload.priority == Priority::Unset {
            collection.tenants.clear();
        }
        for key in file.keys {
            let is_kept = upload.priority == Priority::Replica && before.contains_key(*key);
            let tenant = collection.tenants.entry((*key).to_owned()).or_default();
            if file.held.contains(key) && !is_kept {
                *tenant = Some(file.name.to_owned());
            }
        }
        if upload.priority != Priority::Replica || collection.tenants != before {
            collection.indexes.insert(file.name.to_owned());
        }
        self
    }

    /// `None` if Qdrant would not have acknowledged the change in this state.
    fn after_change(mut self, acknowledged: &Acknowledged) -> Option<Self> {
        let value = acknowledged.value.clone();
        let live = self.collections.get_mut(TENANTS);
        match acknowledged.change {
            Change::Create if live.is_some() => return None,
            Change::Create => {
                let created = Collection {
                    setting: value,
                    ..Collection::default()
                };
                self.collections.insert(TENANTS.to_owned(), created);
            }
            Change::Delete => {
                self.collections.remove(TENANTS)?;
                self.alias.take_if(|name| name == TENANTS);
            }
            Change::AddKey(key) => {
                if live?.tenants.insert(key.to_owned(), None).is_some() {
                    return None;
                }
            }
            Change::DeleteKey(key) => drop(live?.tenants.remove(key)),
            Change::Write(key) => *live?.tenants.get_mut(key)? = Some(value),
            Change::Configure => live?.setting = value,
            Change::Index => drop(live?.indexes.insert(value)),
            Change::PointAliasTo(name) => {
                self.collections.get(name)?;
                self.alias = Some(name.to_owned());
            }
        }
        Some(self)
    }
}

/// Every state in which the uploads can end, in their order, with each change at one of its possible places.
pub(super) fn possible_ends(
    start: State,
    uploads: &[Upload],
    changes: &[Acknowledged],
) -> BTreeSet<State> {
    // Each state has the number of the uploads that it includes.
    let advanced = |mut states: BTreeSet<(usize, State)>, at_least: usize, at_most: usize| {
        for (nth, upload) in uploads.iter().enumerate().take(at_most) {
            for (_, state) in states.clone().into_iter().filter(|(done, _)| *done == nth) {
                if upload.fate != Fate::Restored {
                    states.insert((nth + 1, state.clone()));
                }
                if upload.fate != Fate::Cancelled {
                    states.insert((nth + 1, state.after_upload(upload)));
                }
            }
        }
        states
            .into_iter()
            .filter(move |(done, _)| *done >= at_least)
    };
    let mut states = BTreeSet::from([(0, start)]);
    for change in changes {
        states = advanced(states, change.ended, change.accepted)
            .filter_map(|(done, state)| Some((done, state.after_change(change)?)))
            .collect();
    }
    let ends = advanced(states, uploads.len(), uploads.len());
    ends.map(|(_, state)| state).collect()
}
