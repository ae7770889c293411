//! The requests that change data or schema, independent of their protocol.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::filter::Filter;
use super::point::{Id, Payload, Point, Vectors};

/// Collection settings, as in the body of `PATCH /collections/NAME`.
pub(crate) type Settings = Map<String, Value>;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    CreateCollection(String, NewCollection),
    DeleteCollection(String),
    Aliases(Vec<AliasAction>),
    /// A change to the collection with this name or alias.
    Change(String, Change),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct NewCollection {
    /// The unnamed vector has the name "".
    pub vectors: BTreeMap<String, VectorConfig>,
    pub shards: u32,
    #[serde(default)]
    pub custom_sharding: bool,
    #[serde(default)]
    pub settings: Settings,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AliasAction {
    Create { alias: String, collection: String },
    Rename { alias: String, to: String },
    Delete(String),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Change {
    Settings(Settings),
    CreateIndex(String, Index),
    DeleteIndex(String),
    CreateVector(String, VectorConfig),
    DeleteVector(String),
    /// A shard key, and its number of shards.
    CreateKey(String, u32),
    DeleteKey(String),
    Promote(Promotion),
    Points(Writes),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Index {
    /// The payload type, such as `keyword`.
    pub kind: String,
    #[serde(default)]
    pub params: Map<String, Value>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum VectorConfig {
    Dense(Dense),
    Sparse { idf: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Dense {
    pub size: usize,
    pub distance: Distance,
    #[serde(default)]
    pub datatype: Datatype,
    #[serde(default)]
    pub multi: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Distance {
    Dot,
    Cosine,
    Euclid,
    Manhattan,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Datatype {
    #[default]
    Float32,
    Float16,
    Uint8,
}

/// Moves a tenant from a shared shard key to a new one. This takes several requests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Promotion {
    pub from: String,
    pub to: String,
    pub tenant: Filter,
    /// Writes that are sent during the move. They concern only the tenant's points, and no point leaves the tenant.
    pub during: Vec<Write>,
}

/// One write, or a batch of several.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Writes {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<Keys>,
    pub wait: bool,
    pub writes: Vec<Write>,
}

/// The shard keys that a write goes to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Keys {
    One(String),
    Each(Vec<String>),
    WithFallback { target: String, fallback: String },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Write {
    Upsert {
        points: Vec<(Id, Point)>,
        #[serde(default)]
        mode: Mode,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        condition: Option<Filter>,
    },
    UpdateVectors {
        points: Vec<(Id, Vectors)>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        condition: Option<Filter>,
    },
    Edit(Selector, Edit),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Mode {
    #[default]
    Upsert,
    InsertOnly,
    UpdateOnly,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Selector {
    Ids(Vec<Id>),
    Filter(Filter),
}

/// What a write does to each point that it selects.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Edit {
    Delete,
    DeleteVectors(Vec<String>),
    /// Merges fields into the payload, or into the object at a key.
    SetPayload(Payload, Option<String>),
    OverwritePayload(Payload),
    DeletePayload(Vec<String>),
    ClearPayload,
}

impl Request {
    /// A request with one write of points.
    pub(crate) fn write(collection: &str, keys: Option<Keys>, wait: bool, write: Write) -> Self {
        let writes = vec![write];
        let change = Change::Points(Writes { keys, wait, writes });
        Self::Change(collection.into(), change)
    }
}

impl Write {
    pub(crate) fn upsert(points: Vec<(Id, Point)>) -> Self {
        Self::Upsert {
            points,
            mode: Mode::Upsert,
            condition: None,
        }
    }

    /// The ids that the write names, or `None` if it selects points by a filter.
    pub(crate) fn ids(&self) -> Option<Vec<Id>> {
        match self {
            Self::Upsert { points, .. } => Some(points.iter().map(|(id, _)| *id).collect()),
            Self::UpdateVectors { points, .. } => Some(points.iter().map(|(id, _)| *id).collect()),
            Self::Edit(Selector::Ids(ids), _) => Some(ids.clone()),
            Self::Edit(Selector::Filter(_), _) => None,
        }
    }
}

impl Index {
    pub(crate) fn of_kind(kind: &str) -> Self {
        Self {
            kind: kind.into(),
            params: Map::new(),
        }
    }
}

impl VectorConfig {
    /// A dense vector of 32-bit numbers, compared by dot product.
    pub(crate) const fn dot(size: usize) -> Self {
        Self::Dense(Dense {
            size,
            distance: Distance::Dot,
            datatype: Datatype::Float32,
            multi: false,
        })
    }
}
