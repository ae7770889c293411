//! The requests that only read, independent of their protocol, and the points that they are about.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::filter::{Filter, values};
use super::point::{Id, Point};
use super::request::{Keys, VectorConfig};
use super::schema::Collection;
use super::vector::Vector;
use super::{Model, Points};
use crate::histories::generate::fields;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Read {
    /// A collection or an alias.
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<Keys>,
    /// `majority`, `quorum`, `all` or a number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consistency: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<Filter>,
    pub question: Question,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    /// It takes no filter.
    Retrieve(Vec<Id>),
    /// Reads all pages of this size.
    Scroll(usize),
    Ordered {
        order: Order,
        limit: usize,
        is_query: bool,
    },
    Count,
    Facet {
        key: String,
        limit: usize,
    },
    Nearest {
        search: Search,
        limit: usize,
        offset: usize,
        is_batch: bool,
    },
    Groups {
        search: Search,
        key: String,
        limit: usize,
        size: usize,
        /// The collection that has a point for each group's number.
        lookup: Option<String>,
    },
    /// Fuses all hits of the searches.
    Fusion {
        searches: Vec<(String, Vector)>,
        is_by_rank: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Order {
    pub key: String,
    pub is_descending: bool,
    pub start_from: Option<u64>,
}

/// An exact search.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Search {
    pub using: String,
    pub example: Example,
    /// Whether it takes the routes `search` and `recommend`, which `query` has replaced.
    pub is_legacy: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Example {
    Vector(Vector),
    /// The vector of a point of the same collection, which is then no hit itself.
    Point(Id),
    /// The vector of a point of this other collection.
    Lookup(String, Id),
}

/// What a read is answered from.
pub(crate) struct Subject<'m> {
    pub model: &'m Model,
    name: &'m str,
    pub collection: &'m Collection,
    /// The points of each shard key that is read.
    parts: Vec<&'m Points>,
    filter: Option<&'m Filter>,
}

impl Model {
    /// `None` if the read is invalid in this state, or if Qdrant does not define its answer.
    pub(crate) fn subject<'m>(&'m self, read: &'m Read) -> Option<Subject<'m>> {
        let name = self.schema.collection_named(&read.name)?;
        let collection = self.schema.collections.get(name)?;
        let targets = match &read.keys {
            None => Vec::from_iter(self.schema.targets().filter(|it| it.collection == name)),
            keys => self.schema.route(name, keys.as_ref()),
        };
        let parts = targets.iter().map(|target| self.points.get(target));
        let subject = Subject {
            model: self,
            name,
            collection,
            parts: parts.collect::<Option<_>>()?,
            filter: read.filter.as_ref(),
        };
        subject.defines(&read.question).then_some(subject)
    }

    /// The points of a collection without shard keys.
    pub(crate) fn points_of(&self, collection: &str) -> Option<&Points> {
        self.points.get(&collection.into())
    }
}

impl<'m> Subject<'m> {
    /// The points that pass the filter.
    pub(crate) fn points(&self) -> impl Iterator<Item = (Id, &'m Point)> + use<'m, '_> {
        let points = self.parts.iter().copied().flatten();
        let points = points.map(|(id, point)| (*id, point));
        points.filter(|(id, point)| self.filter.is_none_or(|it| it.matches(*id, point)))
    }

    /// The vector that is searched for, and how it is compared.
    pub(crate) fn query(&self, search: &'m Search) -> Option<(&'m Vector, &'m VectorConfig)> {
        let config = self.collection.vectors.get(&search.using)?;
        let vector = match &search.example {
            Example::Vector(vector) => vector,
            Example::Point(id) => {
                // Qdrant looks for it under every shard key.
                let keys = self
                    .model
                    .points
                    .iter()
                    .filter(|(it, _)| it.collection == self.name);
                let mut found = keys.filter_map(|(_, points)| points.get(id));
                let point = found.next().filter(|_| found.next().is_none())?;
                point.vectors.get(&search.using)?
            }
            Example::Lookup(other, id) => {
                let vectors = &self.model.schema.collections.get(other)?.vectors;
                // Another distance would store another form of the vector.
                vectors.get(&search.using).filter(|it| *it == config)?;
                let point = self.model.points_of(other)?.get(id)?;
                point.vectors.get(&search.using)?
            }
        };
        vector.fits(config).then_some((vector, config))
    }

    fn defines(&self, question: &'m Question) -> bool {
        let is_searchable = |search: &'m Search| {
            let is_own = matches!(&search.example, Example::Lookup(other, _) if other == self.name);
            self.query(search).is_some() && !is_own
        };
        // Of points with the same id under several shard keys, each shard counts its own, and any one is returned.
        let has_unique_ids = self.parts.len() == 1;
        match question {
            Question::Count => true,
            Question::Facet { key, .. } => self.has_index(key, "lookup", &["k", "n", "o.n", "b"]),
            _ if !has_unique_ids => false,
            Question::Retrieve(_) => self.filter.is_none(),
            Question::Scroll(_) => true,
            // Known faults of a single Qdrant, which docs/development/upstream.md lists.
            Question::Ordered {
                order,
                is_query: true,
                ..
            } if self
                .points()
                .any(|(_, it)| values(it, &order.key).len() > 1) =>
            {
                false
            }
            Question::Ordered { order, .. }
                if self
                    .points()
                    .any(|(_, it)| has_a_value_twice(it, &order.key)) =>
            {
                false
            }
            Question::Groups { key, .. }
                if self.points().any(|(_, it)| has_null_in_a_list(it, key)) =>
            {
                false
            }
            Question::Ordered { order, .. } => {
                self.has_index(&order.key, "range", &["n", "o.n", "f"])
            }
            Question::Nearest { search, .. } => is_searchable(search),
            Question::Groups { search, lookup, .. } => {
                // A lookup is sent to the same shard keys.
                let exists = |other: &String| {
                    self.model.points_of(other).is_some() && !self.collection.has_custom_sharding()
                };
                is_searchable(search) && lookup.as_ref().is_none_or(exists)
            }
            Question::Fusion { searches, .. } => searches.iter().all(|(using, vector)| {
                (self.collection.vectors.get(using)).is_some_and(|config| vector.fits(config))
            }),
        }
    }

    /// Whether one of `keys` has an index of its values' type, with this ability.
    fn has_index(&self, key: &str, ability: &str, keys: &[&str]) -> bool {
        let index = self.collection.indexes.get(key);
        index.is_some_and(|index| {
            let is_able = index.params.get(ability) != Some(&Value::Bool(false));
            is_able && keys.contains(&key) && fields::has_kind(key, &index.kind)
        })
    }
}

fn has_null_in_a_list(point: &Point, key: &str) -> bool {
    let list = point.payload.get(key).and_then(Value::as_array);
    list.is_some_and(|list| list.contains(&Value::Null))
}

fn has_a_value_twice(point: &Point, key: &str) -> bool {
    let numbers = values(point, key).iter().filter_map(Value::as_f64);
    let mut seen = BTreeSet::new();
    numbers.map(f64::to_bits).any(|it| !seen.insert(it))
}
