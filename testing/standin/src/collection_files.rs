//! The files in which Qdrant keeps collections, replica states and aliases (upstream collection/config.rs,
//! shards/replica_set/mod.rs, content_manager/alias_mapping.rs). The stand-in only writes them.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use serde_json::json;

use crate::disk::{Disk, replace};
use crate::model::{Collection, Model};

/// What the files say.
#[derive(Debug, Default)]
pub(crate) struct CollectionFiles {
    collections: BTreeMap<String, Collection>,
    aliases: Option<BTreeMap<String, String>>,
}

fn unless_gone(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|why| match why.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(why),
    })
}

fn write(path: &Path, content: &serde_json::Value) -> io::Result<()> {
    let bytes = content.to_string().into_bytes();
    if fs::read(path).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    replace(path, &bytes)
}

impl CollectionFiles {
    /// Makes the next [`CollectionFiles::save`] write the collection, because its directory has been deleted.
    pub(crate) fn forget(&mut self, name: &str) {
        self.collections.remove(name);
    }

    pub(crate) fn save(&mut self, root: &Path, model: &Model, me: u64) -> io::Result<()> {
        for (name, _) in
            (self.collections).extract_if(.., |name, _| !model.collections.contains_key(name))
        {
            unless_gone(fs::remove_file(
                Disk::collection_path(root, &name).join("config.json"),
            ))?;
        }
        for (name, collection) in &model.collections {
            let before = self.collections.get(name);
            if before == Some(collection) {
                continue;
            }
            let ids = before.into_iter().flat_map(|it| it.shards.keys());
            for id in ids.filter(|id| !collection.shards.contains_key(id)) {
                unless_gone(fs::remove_dir_all(Disk::shard_path(root, name, *id)))?;
            }
            for (id, peers) in &collection.shards {
                let state = json!({"is_local": peers.contains_key(&me), "this_peer_id": me, "peers": peers});
                write(
                    &Disk::shard_path(root, name, *id).join("replica_state.json"),
                    &state,
                )?;
            }
            let mut keys: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for (id, key) in &collection.keys {
                keys.entry(key).or_default().push(id);
            }
            let keys = keys
                .iter()
                .map(|(key, ids)| json!({"key": key, "shard_ids": ids}));
            let directory = Disk::collection_path(root, name);
            write(&directory.join("shard_key_mapping.json"), &keys.collect())?;
            write(
                &directory.join("payload_index.json"),
                &json!({"schema": collection.indexes}),
            )?;
            write(
                &directory.join("config.json"),
                &collection.config_with_uuid(),
            )?;
            self.collections.insert(name.clone(), collection.clone());
        }
        if self.aliases.as_ref() != Some(&model.aliases) {
            write(&root.join("aliases/data.json"), &json!(model.aliases))?;
            self.aliases = Some(model.aliases.clone());
        }
        Ok(())
    }
}
