//! A point, and what a write does to it. No write looks at any other point.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::filter::Filter;
use super::request::{Edit, Mode, Selector, Write};
use super::vector::Vector;

/// An id from [`FIRST_UUID`] on is sent as a UUID.
pub(crate) type Id = u64;
pub(crate) const FIRST_UUID: Id = 1_000_000_000;

pub(crate) type Payload = Map<String, Value>;
pub(crate) type Vectors = BTreeMap<String, Vector>;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Point {
    pub vectors: Vectors,
    pub payload: Payload,
}

impl Write {
    /// Changes the point with this id; `None` is a point that does not exist.
    pub(crate) fn apply(&self, id: Id, stored: &mut Option<Point>) {
        let meets = |condition: &Option<Filter>, point: &Point| {
            (condition.as_ref()).is_none_or(|filter| filter.matches(id, point))
        };
        match (self, stored.as_mut()) {
            (
                Self::Upsert {
                    points,
                    mode,
                    condition,
                },
                old,
            ) => {
                let allowed = match old {
                    None => *mode != Mode::UpdateOnly,
                    Some(old) => *mode != Mode::InsertOnly && meets(condition, old),
                };
                let newest = points.iter().rfind(|(other, _)| *other == id);
                if let Some((_, new)) = newest.filter(|_| allowed) {
                    *stored = Some(new.clone());
                }
            }
            (Self::UpdateVectors { points, condition }, Some(point)) if meets(condition, point) => {
                for (_, vectors) in points.iter().filter(|(other, _)| *other == id) {
                    point.vectors.extend(vectors.clone());
                }
            }
            (Self::Edit(selector, edit), Some(point)) if selector.selects(id, point) => {
                match edit {
                    Edit::Delete => *stored = None,
                    Edit::DeleteVectors(names) => {
                        point.vectors.retain(|name, _| !names.contains(name))
                    }
                    Edit::SetPayload(fields, key) => {
                        set(&mut point.payload, fields, key.as_deref())
                    }
                    Edit::OverwritePayload(payload) => point.payload.clone_from(payload),
                    Edit::DeletePayload(keys) => {
                        keys.iter().for_each(|key| remove(&mut point.payload, key));
                    }
                    Edit::ClearPayload => point.payload.clear(),
                }
            }
            (Self::UpdateVectors { .. } | Self::Edit(..), _) => {}
        }
    }

    /// The points that must exist, or else the write is answered with 404.
    pub(crate) fn required_ids(&self) -> Vec<Id> {
        match self {
            Self::Upsert { .. } | Self::Edit(_, Edit::Delete) => Vec::new(),
            Self::UpdateVectors { .. } | Self::Edit(..) => self.ids().unwrap_or_default(),
        }
    }
}

impl Selector {
    fn selects(&self, id: Id, point: &Point) -> bool {
        match self {
            Self::Ids(ids) => ids.contains(&id),
            Self::Filter(filter) => filter.matches(id, point),
        }
    }
}

/// Merges fields into a payload, or into its object at `key`. A null removes its field.
fn set(payload: &mut Payload, fields: &Payload, key: Option<&str>) {
    if let Some(key) = key {
        let mut inner = match payload.remove(key) {
            Some(Value::Object(inner)) => inner,
            _ => Payload::new(),
        };
        set(&mut inner, fields, None);
        payload.insert(key.into(), inner.into());
        return;
    }
    for (name, value) in fields {
        match value {
            Value::Null => payload.remove(name),
            value => payload.insert(name.clone(), value.clone()),
        };
    }
}

fn remove(payload: &mut Payload, key: &str) {
    match key.split_once('.') {
        None => drop(payload.remove(key)),
        Some((first, rest)) => {
            if let Some(Value::Object(inner)) = payload.get_mut(first) {
                remove(inner, rest);
            }
        }
    }
}
