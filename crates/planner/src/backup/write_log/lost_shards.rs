//! Chooses the newest state that the store has of each lost shard of a live collection: the end of its own log, a backup
//! of that very collection, or nothing at all if the shard is new.

use std::collections::{BTreeMap, BTreeSet};

use super::chain::{Base, Chain};
use super::creation::{Creation, Evidence};
use super::fold::Sources;
use super::history::History;
use super::listing::LoggedCollection;
use super::moment::BETWEEN_POLLS;
use crate::names::{CollectionName, ShardId};
use crate::records::backup::ids::BackupId;
use crate::records::backup::{ManifestCollection, ManifestSnapshotEntry, Sharding};
use crate::records::write_log::{Millis, Origin, millis};
use crate::records::{LostShards, ShardSource};

/// What the store has of a collection's lost shards.
#[derive(Debug)]
pub struct StoredShards<'a> {
    pub listed: Option<&'a LoggedCollection>,
    pub backed_up: Option<&'a ManifestCollection>,
    /// It lacks the shards that may have had points of which the store has no usable state.
    pub newest: BTreeMap<ShardId, ShardState<'a>>,
}

#[derive(Debug)]
pub enum ShardState<'a> {
    Logged(&'a LoggedCollection, Chain<'a>),
    BackedUp(&'a ManifestSnapshotEntry),
}

impl ShardState<'_> {
    /// It has every write that was acknowledged by this time.
    pub fn reached(&self) -> Millis {
        match self {
            Self::Logged(_, chain) => chain.reached,
            Self::BackedUp(file) => millis(file.started),
        }
    }
}

impl Sources {
    /// The backups `with_its_uuid` are of this very collection, also without a log that says so.
    pub fn lost_shards<'a>(
        &'a self,
        history: &'a History,
        (name, lost): (&CollectionName, &LostShards),
        with_its_uuid: &BTreeSet<BackupId>,
    ) -> StoredShards<'a> {
        let listed = (history.listing()).and_then(|(it, _)| it.collections.get(&lost.uuid));
        let logged = listed.into_iter().flat_map(|listed| {
            let chains = self.shard_by_shard(history, listed).into_iter();
            chains.filter_map(move |(shard, chain)| {
                let chain = match lost.source {
                    ShardSource::BackupAlone => chain.without_log()?,
                    _ => chain,
                };
                Some((shard, ShardState::Logged(listed, chain)))
            })
        });
        let mut newest = BTreeMap::from_iter(logged);
        let backed_up = self.backup_of(name, lost.source, with_its_uuid);
        for file in backed_up.into_iter().flat_map(|it| &it.files) {
            let known = newest.get(&file.shard).map(ShardState::reached);
            if file.restic_tree_id.is_some() && known < Some(millis(file.started)) {
                newest.insert(file.shard, ShardState::BackedUp(file));
            }
        }
        newest.retain(|shard, _| lost.shards.contains(shard));
        StoredShards {
            listed,
            backed_up,
            newest,
        }
    }

    /// With shard keys there is none, because only the log can tell that a shard's id has not gone to another key since.
    fn backup_of(
        &self,
        name: &CollectionName,
        source: ShardSource,
        with_its_uuid: &BTreeSet<BackupId>,
    ) -> Option<&ManifestCollection> {
        let own = (self.backups.iter()).filter(|it| with_its_uuid.contains(&it.backup));
        let usable = own.flat_map(|it| &it.collections).filter(|entry| {
            let sharding = entry.description.as_ref().map(|it| it.sharding);
            entry.name == *name && entry.has_all_shards && sharding == Some(Sharding::Auto)
        });
        match source {
            ShardSource::EarlierBackupAndLog => usable.take(2).last(),
            ShardSource::BackupAndLog | ShardSource::BackupAlone => usable.take(1).last(),
        }
    }

    /// Each shard of a collection as far as its own log goes. That of a lost shard ends before the others'. One that was
    /// lost before anything of it was shipped is empty.
    pub fn shard_by_shard<'a>(
        &'a self,
        history: &'a History,
        listed: &LoggedCollection,
    ) -> BTreeMap<ShardId, Chain<'a>> {
        let mut chains = self.chains(history, listed, history.until, &mut false);
        for shard in listed.shards.keys() {
            let Some(creation) = history.creation_of(listed, *shard) else {
                continue;
            };
            // What ends earlier is of a deleted key with the same id.
            let is_of_it = |reached: Millis| {
                matches!(creation.evidence, Evidence::None)
                    || reached.saturating_add(BETWEEN_POLLS) >= creation.listed_at
            };
            if chains.get(shard).is_some_and(|it| is_of_it(it.reached)) {
                continue;
            }
            chains.remove(shard);
            let log = history.shards.get(&(listed.uuid.clone(), *shard));
            let mut streams = log.into_iter().flat_map(|it| it.streams.values());
            if !streams.any(|it| is_of_it(it.known_since))
                && let Some(time) = self.empty_until(&listed.name, creation)
            {
                chains.insert(*shard, Chain::empty(time));
            }
        }
        chains
    }

    /// A time by which a new shard had no points. Returns `None` if a backup may have some, or may have filled it.
    fn empty_until(&self, name: &CollectionName, creation: Creation) -> Option<Millis> {
        let is_backed_up_since = |time| {
            let mut later = self.backups.iter().filter(|it| millis(it.started) >= time);
            later.any(|backup| backup.collections.iter().any(|it| it.name == *name))
        };
        match creation.evidence {
            _ if creation.may_be_by_restore => None,
            Evidence::PollBefore(time) => Some(time),
            // The write log may have been off in between.
            Evidence::SessionBefore(time) => (!is_backed_up_since(time)).then_some(time),
            Evidence::None if is_backed_up_since(0) => None,
            Evidence::None => Some(self.reference().map_or(0, |it| millis(it.started))),
        }
    }
}

impl Chain<'_> {
    fn empty(reached: Millis) -> Self {
        Self {
            base: Base::Origin(Origin::Empty, None),
            sections: Vec::new(),
            reached,
            is_live: false,
            is_final: false,
        }
    }

    /// Its backup alone, if it has one.
    fn without_log(self) -> Option<Self> {
        let base = self.base.file()?;
        Some(Self {
            sections: Vec::new(),
            reached: millis(base.started),
            ..self
        })
    }
}
