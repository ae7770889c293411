//! Everything but the points: collections with their vectors, indexes, shard keys and settings, and aliases.

use std::collections::BTreeMap;

use serde_json::Value;

use super::point::Vectors;
use super::request::{
    AliasAction, Change, Edit, Index, Keys, NewCollection, Request, Settings, VectorConfig, Write,
};
use crate::world::points::rest::Target;

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Schema {
    pub collections: BTreeMap<String, Collection>,
    /// The collection of each alias.
    pub aliases: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Collection {
    pub vectors: BTreeMap<String, VectorConfig>,
    pub indexes: BTreeMap<String, Index>,
    /// The number of shards of each shard key. Without custom sharding, the only key is `None`.
    pub shards: BTreeMap<Option<String>, u32>,
    /// The settings that requests have named, by a path such as `hnsw_config/m`.
    pub settings: BTreeMap<String, Value>,
}

impl Schema {
    /// The collection that a name or alias means.
    pub(crate) fn resolve<'n>(&'n self, name: &'n str) -> &'n str {
        self.aliases.get(name).map_or(name, String::as_str)
    }

    /// The same, if that collection exists.
    pub(crate) fn collection_named<'n>(&'n self, name: &'n str) -> Option<&'n str> {
        Some(self.resolve(name)).filter(|it| self.collections.contains_key(*it))
    }

    /// The schema after a request, or `None` if the request is invalid.
    pub(crate) fn after(&self, request: &Request) -> Option<Self> {
        let mut next = self.clone();
        match request {
            Request::CreateCollection(name, new) => {
                valid(!self.collections.contains_key(self.resolve(name)))?;
                next.collections.insert(name.clone(), Collection::new(new));
            }
            Request::DeleteCollection(name) => {
                next.collections.remove(name);
                next.aliases.retain(|_, collection| collection != name);
            }
            Request::Aliases(actions) => {
                actions.iter().try_for_each(|action| next.alias(action))?;
            }
            Request::Change(name, change) => {
                let collection = next.collections.get_mut(self.resolve(name))?;
                collection.change(change)?;
            }
        }
        Some(next)
    }

    fn alias(&mut self, action: &AliasAction) -> Option<()> {
        let (alias, collection) = match action {
            AliasAction::Create { alias, collection } => (alias, collection.clone()),
            AliasAction::Rename { alias, to } => (to, self.aliases.remove(alias)?),
            AliasAction::Delete(alias) => {
                self.aliases.remove(alias);
                return Some(());
            }
        };
        valid(self.collections.contains_key(&collection) && !self.collections.contains_key(alias))?;
        self.aliases.insert(alias.clone(), collection);
        Some(())
    }

    /// Where a write to these shard keys goes.
    pub(crate) fn route(&self, name: &str, keys: Option<&Keys>) -> Vec<Target> {
        let name = self.resolve(name);
        let keys = route(self.collections.get(name), keys).into_iter();
        let target = |key| Target {
            collection: name.into(),
            key,
        };
        keys.map(target).collect()
    }

    /// Every collection without custom sharding, and every shard key.
    pub(crate) fn targets(&self) -> impl Iterator<Item = Target> {
        self.collections.iter().flat_map(|(name, collection)| {
            collection.shards.keys().map(|key| Target {
                collection: name.clone(),
                key: key.clone(),
            })
        })
    }
}

impl Collection {
    fn new(new: &NewCollection) -> Self {
        let shards = (!new.custom_sharding).then_some((None, new.shards));
        let mut collection = Self {
            vectors: new.vectors.clone(),
            indexes: BTreeMap::new(),
            shards: shards.into_iter().collect(),
            settings: BTreeMap::new(),
        };
        collection.set("", &new.settings);
        collection
    }

    pub(crate) fn has_custom_sharding(&self) -> bool {
        !self.shards.contains_key(&None)
    }

    fn shards_of(&self, key: &str) -> Option<u32> {
        self.shards.get(&Some(key.to_owned())).copied()
    }

    fn change(&mut self, change: &Change) -> Option<()> {
        match change {
            Change::Settings(settings) => {
                let vectors = settings.get("vectors").and_then(Value::as_object);
                let dense = |name| matches!(self.vectors.get(name), Some(VectorConfig::Dense(_)));
                valid(vectors.is_none_or(|vectors| vectors.keys().all(dense)))?;
                self.set("", settings);
            }
            Change::CreateIndex(key, index) => {
                drop(self.indexes.insert(key.clone(), index.clone()))
            }
            Change::DeleteIndex(key) => drop(self.indexes.remove(key)),
            Change::CreateVector(name, config) => {
                valid(self.vectors.entry(name.clone()).or_insert(*config) == config)?;
            }
            Change::DeleteVector(name) => {
                self.vectors.remove(name);
                let prefix = format!("vectors/{name}/");
                self.settings.retain(|path, _| !path.starts_with(&prefix));
            }
            Change::CreateKey(key, shards) => {
                valid(self.has_custom_sharding() && self.shards_of(key).is_none())?;
                self.shards.insert(Some(key.clone()), *shards);
            }
            Change::DeleteKey(key) => {
                self.shards.remove(&Some(key.clone()))?;
            }
            Change::Promote(promotion) => {
                valid(self.shards_of(&promotion.from) == Some(1))?;
                valid(promotion.during.iter().all(|write| self.accepts(write)))?;
                self.change(&Change::CreateKey(promotion.to.clone(), 1))?;
            }
            Change::Points(points) => {
                let keys = route(Some(self), points.keys.as_ref());
                valid(keys.iter().all(|key| self.shards.contains_key(key)))?;
                valid(points.writes.iter().all(|write| self.accepts(write)))?;
            }
        }
        Some(())
    }

    /// Whether the collection has each vector that the write names, of that kind and size.
    fn accepts(&self, write: &Write) -> bool {
        let fit = |vectors: &Vectors| {
            (vectors.iter())
                .all(|(name, vector)| self.vectors.get(name).is_some_and(|to| vector.fits(to)))
        };
        match write {
            Write::Upsert { points, .. } => points.iter().all(|(_, point)| fit(&point.vectors)),
            Write::UpdateVectors { points, .. } => points.iter().all(|(_, vectors)| fit(vectors)),
            Write::Edit(_, Edit::DeleteVectors(names)) => {
                names.iter().all(|name| self.vectors.contains_key(name))
            }
            Write::Edit(..) => true,
        }
    }

    /// Merges settings. A quantization replaces the previous one as a whole.
    fn set(&mut self, prefix: &str, settings: &Settings) {
        for (name, value) in settings {
            let path = format!("{prefix}{name}");
            match value.as_object().filter(|_| name != "quantization_config") {
                Some(inner) => self.set(&format!("{path}/"), inner),
                None => drop(self.settings.insert(path, value.clone())),
            }
        }
    }
}

fn route(collection: Option<&Collection>, keys: Option<&Keys>) -> Vec<Option<String>> {
    match keys {
        None => vec![None],
        Some(Keys::One(key)) => vec![Some(key.clone())],
        Some(Keys::Each(keys)) => keys.iter().cloned().map(Some).collect(),
        Some(Keys::WithFallback { target, fallback }) => {
            let exists =
                collection.is_some_and(|collection| collection.shards_of(target).is_some());
            vec![Some(if exists { target } else { fallback }.clone())]
        }
    }
}

fn valid(condition: bool) -> Option<()> {
    condition.then_some(())
}
