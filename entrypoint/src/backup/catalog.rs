//! What is known of all backups in the store. Of large records only what is needed is kept.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::{StreamExt as _, stream};
use planner::backup::catalog::{BackupState, KnownBackup};
use planner::backup::folder::{BackupFolder, RecordRead, known_backup};
use planner::backup::request;
use planner::backup::schedule::ScheduledBackups;
use planner::backup::verify::plan::VerifiableBackup;
use planner::ids::{StoreId, Token};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupOrigin, BackupPlan};

use super::BackupStore;
use super::store::UNORDERED;

/// More backups than retention keeps: a replica of the store has kept deleted ones, and they are read in parallel.
const MANY: usize = 512;

/// A catalog with an unreadable backup is stale after this long. Nothing else would reload it, for no backup is begun
/// before.
const UNREAD: Duration = Duration::from_secs(15);

/// How a backup is, as far as its age depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It has a tombstone.
    Tombstoned,
    /// It has a manifest.
    Made,
    /// It has neither.
    Unfinished,
    /// It is not ours, or could not be read.
    Other,
}

/// Who reads the backups.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub backup_store: &'a BackupStore,
    /// The store's own name: a backup of another store is not ours.
    pub ours: &'a StoreId,
    /// The version of the Qdrant that would restore one.
    pub running: &'a str,
}

/// The backups as they were last read.
#[derive(Debug, Default)]
pub(crate) struct BackupCatalog {
    /// The oldest first.
    seen: Vec<KnownBackup>,
    details: BTreeMap<BackupId, Details>,
    /// Only verification needs the files of each backup, and they cost memory.
    keeps_files: bool,
    /// When all of it was read; `None` once something has changed.
    loaded: Option<Instant>,
    unread_since: Option<Instant>,
}

/// What the planner's [`KnownBackup`] leaves out.
#[derive(Debug)]
struct Details {
    kind: Kind,
    /// Since when this catalog knows it as of that kind.
    since: Instant,
    /// Of a plan of ours.
    origin: Option<BackupOrigin>,
    /// The request that it was made for, whatever became of it.
    asked: Option<Token>,
    unfinished: Option<BackupPlan>,
    verifiable: Option<VerifiableBackup>,
}

fn kind(seen: &KnownBackup) -> Kind {
    match &seen.state {
        _ if seen.tombstoned => Kind::Tombstoned,
        BackupState::Made(_) => Kind::Made,
        BackupState::Unfinished { .. } => Kind::Unfinished,
        BackupState::Bare | BackupState::Foreign(_) | BackupState::Unread(_) => Kind::Other,
    }
}

impl BackupCatalog {
    /// An empty one that can answer [`BackupCatalog::verifiable`].
    pub(crate) fn with_files() -> Self {
        Self {
            keeps_files: true,
            ..Self::default()
        }
    }

    /// Reads every backup once.
    pub(crate) async fn read(
        backup_store: &BackupStore,
        ours: &StoreId,
        running: &str,
    ) -> Result<Self> {
        let mut catalog = Self::default();
        catalog
            .reload(Reader {
                backup_store,
                ours,
                running,
            })
            .await?;
        Ok(catalog)
    }

    /// Reads every backup again. It fails only if they cannot be listed: what is unreadable in one of them is in its
    /// [`KnownBackup`].
    pub(crate) async fn reload(&mut self, reader: Reader<'_>) -> Result<()> {
        let backups = reader.backup_store.backups().await?;
        self.retain(&backups);
        self.load(reader, backups.into_iter().collect()).await;
        self.unread_since = self
            .unread()
            .map(|_| self.unread_since.unwrap_or_else(Instant::now));
        self.mark_fresh();
        Ok(())
    }

    /// Lets it count from now, for a caller whose own work after the reload took long.
    pub(crate) fn mark_fresh(&mut self) {
        self.loaded = Some(Instant::now());
    }

    /// Reads those of `backups`, which are all that there are, that are new or may still get a manifest. A manifest
    /// never changes.
    pub(crate) async fn read_new(&mut self, reader: Reader<'_>, backups: BTreeSet<BackupId>) {
        self.retain(&backups);
        let is_new = |backup: &BackupId| {
            let settled = self.find(*backup).ok().and_then(|at| self.seen.get(at));
            !settled.is_some_and(|seen| {
                seen.tombstoned
                    || matches!(seen.state, BackupState::Made(_) | BackupState::Foreign(_))
            })
        };
        let new = backups.into_iter().filter(is_new).collect();
        self.load(reader, new).await;
    }

    async fn load(&mut self, reader: Reader<'_>, backups: Vec<BackupId>) {
        let (store, at_once) = match backups.len() > MANY {
            true => (reader.backup_store.unordered(), UNORDERED),
            false => (reader.backup_store.clone(), 1),
        };
        let mut folders = stream::iter(backups)
            .map(|backup| store.folder(backup))
            .buffered(at_once);
        while let Some(folder) = folders.next().await {
            self.insert(reader, folder);
        }
    }

    pub(crate) async fn reload_one(&mut self, reader: Reader<'_>, backup: BackupId) {
        self.insert(reader, reader.backup_store.folder(backup).await);
    }

    fn insert(&mut self, reader: Reader<'_>, folder: BackupFolder) {
        let backup = folder.id;
        let mut seen = known_backup(&folder, reader.ours, reader.running);
        let kind = kind(&seen);
        let before = self.state_of(backup).filter(|(was, _)| *was == kind);
        let since = before.map_or_else(Instant::now, |(_, since)| since);
        if let BackupState::Unfinished { age, .. } = &mut seen.state {
            *age = since.elapsed();
        }
        // Only that it is ours and on its way out counts, and there may be tens of thousands.
        if let (true, BackupState::Made(contents)) = (seen.tombstoned, &mut seen.state) {
            contents.collections.clear();
            contents.deleted.clear();
        }
        let plan = match folder.plan {
            RecordRead::Good(plan) => Some(plan),
            RecordRead::Absent | RecordRead::Refused(_) | RecordRead::Unread(_) => None,
        };
        let ours = plan
            .as_ref()
            .filter(|plan| plan.source.cluster == *reader.ours);
        let details = Details {
            kind,
            since,
            asked: ours.and_then(|plan| Some(plan.asked.as_ref()?.token.clone())),
            origin: plan
                .as_ref()
                .filter(|_| kind != Kind::Other)
                .map(|plan| plan.origin),
            unfinished: plan.filter(|_| kind == Kind::Unfinished),
            verifiable: match (folder.manifest, folder.verifications) {
                (RecordRead::Good(manifest), Observed::Known(verifications))
                    if self.keeps_files && seen.contents().is_some() =>
                {
                    Some(VerifiableBackup::of(&manifest, verifications))
                }
                _ => None,
            },
        };
        self.details.insert(backup, details);
        match self.find(backup) {
            Ok(at) => drop(self.seen.splice(at..=at, [seen])),
            Err(at) => self.seen.insert(at, seen),
        }
    }

    fn find(&self, backup: BackupId) -> Result<usize, usize> {
        self.seen.binary_search_by_key(&backup, |seen| seen.id)
    }

    fn retain(&mut self, backups: &BTreeSet<BackupId>) {
        self.seen.retain(|seen| backups.contains(&seen.id));
        self.details.retain(|backup, _| backups.contains(backup));
    }

    /// Something in the store has changed.
    pub(crate) fn invalidate(&mut self) {
        self.loaded = None;
    }

    /// Whether it can be used without a reload.
    pub(crate) fn is_fresh(&self, now: Instant) -> bool {
        let fresh = |at| self.unread_since.is_none() || now.duration_since(at) < UNREAD;
        self.loaded.is_some_and(fresh)
    }

    /// Since when every reload has met an unreadable backup.
    pub(crate) fn unread_since(&self) -> Option<Instant> {
        self.unread_since
    }

    /// How a backup is, and since when this catalog has known it so.
    pub(crate) fn state_of(&self, backup: BackupId) -> Option<(Kind, Instant)> {
        self.details.get(&backup).map(|it| (it.kind, it.since))
    }

    #[cfg(test)]
    pub(super) fn backdate(&mut self, by: Duration) {
        for details in self.details.values_mut() {
            details.since = Instant::now().checked_sub(by).unwrap();
        }
    }

    /// Those that may be verified.
    pub(crate) fn verifiable(&self) -> Vec<VerifiableBackup> {
        self.details
            .values()
            .filter_map(|it| it.verifiable.clone())
            .collect()
    }

    /// What is known of each, the oldest first.
    pub(crate) fn seen(&self) -> &[KnownBackup] {
        &self.seen
    }

    /// A restore reads this backup.
    pub(crate) fn lend(&mut self, backup: BackupId) {
        for seen in self.seen.iter_mut().filter(|seen| seen.id == backup) {
            seen.restoring = true;
        }
    }

    /// A person wants backups of a newer Qdrant to be restored like any other.
    pub(crate) fn take_newer(&mut self) {
        for seen in &mut self.seen {
            if let BackupState::Made(contents) = &mut seen.state {
                contents.newer = None;
            }
        }
    }

    /// The newest backup of everything is not there or not complete: what is kept is kept longer.
    pub(crate) fn is_failing(&self) -> bool {
        let by_hand = |id| {
            self.details
                .get(&id)
                .is_some_and(|it| it.origin == Some(BackupOrigin::Hand))
        };
        let ours = self.seen.iter().filter(|seen| kind(seen) != Kind::Other);
        let mut ours = ours.filter(|seen| !by_hand(seen.id));
        ours.next_back()
            .is_some_and(|newest| !newest.contents().is_some_and(|there| there.is_complete()))
    }

    /// What the clock goes by. Unknown while one of the backups could not be read: it may be the
    /// newest.
    pub(crate) fn taken(&self) -> Observed<ScheduledBackups> {
        if let Some(why) = self.unread() {
            return Observed::Unknown(why);
        }
        let tombstoned = self.seen.iter().filter(|seen| seen.tombstoned);
        Observed::Known(ScheduledBackups {
            newest: self.newest(),
            given_up: tombstoned.map(|seen| seen.id).collect(),
        })
    }

    /// What a request for a requested backup goes by. Unknown while one of the backups could not be
    /// read: it may have been made for it.
    pub(crate) fn asked(&self) -> Observed<request::StoredBackups> {
        if let Some(why) = self.unread() {
            return Observed::Unknown(why);
        }
        Observed::Known(request::StoredBackups {
            latest: self.seen.iter().map(|seen| seen.id).max(),
            asked: self
                .details
                .iter()
                .filter_map(|(id, it)| Some((it.asked.clone()?, *id)))
                .collect(),
        })
    }

    /// The first of what could not be read; for people.
    pub(crate) fn unread(&self) -> Option<String> {
        self.seen.iter().find_map(|seen| match &seen.state {
            BackupState::Unread(why) => Some(format!("backup {}: {why}", seen.id)),
            _ => None,
        })
    }

    /// The newest backup that has no tombstone and is not by hand.
    pub(crate) fn newest(&self) -> Option<BackupId> {
        let counts = |it: &Details| {
            it.kind != Kind::Tombstoned
                && it.origin.is_some_and(|origin| origin != BackupOrigin::Hand)
        };
        self.details
            .iter()
            .rev()
            .find(|(_, it)| counts(it))
            .map(|(id, _)| *id)
    }

    /// The plan of the oldest backup that is neither finished nor given up.
    pub(crate) fn unfinished(&self) -> Option<&BackupPlan> {
        self.details.values().find_map(|it| it.unfinished.as_ref())
    }
}
