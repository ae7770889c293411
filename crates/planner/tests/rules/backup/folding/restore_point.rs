//! A total loss returns at least the latest restore point that the cluster has shown, and all that an intact log has.

use std::collections::BTreeMap;

use planner::backup::catalog::{BackupContents, BackupState, CatalogedBackup, newest_full_backup};
use planner::backup::scheduler::newest_complete;
use planner::backup::write_log::chain::Chain;
use planner::backup::write_log::fold::{Folded, Sources};
use planner::backup::write_log::history::History;
use planner::backup::write_log::upkeep::window;
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{ManifestCollection, ManifestSnapshotEntry};
use planner::records::write_log::{Millis, millis};
use planner::restore::choose::choose_after_total_loss;
use planner::restore::disaster_recovery::initial_progress;
use planner::restore::fold::fold_order;
use planner::time::Utc;

use super::cluster::Cluster;
use crate::backup::sample::{self, generation};

const RUNS: u64 = 400;
const STEPS: usize = 14;

/// The number of writes in each shard. A collection that has been deleted since has none.
type Recovered = BTreeMap<CollectionName, Vec<usize>>;

impl Cluster {
    fn catalog(&self) -> Vec<CatalogedBackup> {
        let cataloged = self.backups.iter().map(|manifest| CatalogedBackup {
            state: BackupState::Finished(BackupContents::from_manifest(manifest, &[], "1.19.0")),
            ..sample::seen_at(manifest.backup, &[])
        });
        cataloged.collect()
    }

    /// Reads as much of the store as the product does.
    fn read(&self, reference: Option<BackupId>, mut history: History) -> (Sources, History) {
        let (start, bases) = window(&self.catalog(), reference, Utc::MAX);
        for (session, number, header) in &self.objects {
            if header.polls[0].began >= millis(start) {
                history.add(session, *number, 0, header.clone());
            }
        }
        let backups = self.backups.iter().rev();
        let backups = backups.filter(|manifest| bases.contains(&manifest.backup));
        let sources = Sources {
            backups: backups.cloned().collect(),
            reference,
            ..Sources::default()
        };
        (sources, history)
    }

    fn shown_restore_point(&self) -> Millis {
        let catalog = self.catalog();
        let reference = newest_full_backup(&catalog).map(|(id, _)| id);
        let (sources, history) = self.read(reference, History::coarse(60_000));
        let logged = reference.and(sources.plan(&history));
        let backed_up = newest_complete(&catalog).map(|id| millis(id.time()));
        logged.map(|fold| fold.reached).max(backed_up).unwrap_or(0)
    }

    fn writes_in(&self, name: &CollectionName, file: &ManifestSnapshotEntry) -> usize {
        let is_live = (self.collections.get(name)).is_some_and(|live| live.created == file.bytes);
        usize::from(is_live) * file.points_after_snapshot.points as usize
    }

    fn load(&self, entry: &ManifestCollection) -> Vec<usize> {
        let files = entry.files.iter();
        files
            .map(|file| self.writes_in(&entry.name, file))
            .collect()
    }

    fn replay(&self, name: &CollectionName, chain: &Chain<'_>) -> usize {
        let base = (chain.base.file()).map_or(0, |file| self.writes_in(name, file));
        let blocks = chain.sections.iter().map(|section| section.location.block);
        blocks.fold(base, |writes, block| {
            assert!(block.sum as usize <= writes, "the replay skips writes");
            block.offset as usize
        })
    }

    fn recover(&self) -> Recovered {
        let (catalog, record) = (self.catalog(), initial_progress(generation(2)));
        let (chosen, fallbacks) = choose_after_total_loss(&catalog, &record);
        let mut skipped = chosen.skipped_newer_backups.iter();
        let may_go_on = skipped.all(|(_, why)| why.allows_automatic_fallback());
        let mut recovered = Recovered::new();
        for manifest in self.backups.iter().filter(|_| may_go_on) {
            for entry in manifest.collections.iter().filter(|own| own.has_all_shards) {
                if fallbacks.get(&entry.name).copied().or(chosen.backup) == Some(manifest.backup) {
                    recovered.insert(entry.name.clone(), self.load(entry));
                }
            }
        }
        let Some(order) = fold_order(&catalog, &record, Some(&generation(1))) else {
            return recovered;
        };
        let (sources, history) = self.read(order.reference, History::new(None));
        let Some(fold) = sources.plan(&history) else {
            return recovered;
        };
        let of_fold = fold.collections.into_iter().filter_map(|(name, folded)| {
            let shards = match folded {
                Folded::FromLog(listed, chains)
                    if self.collections.get(name)?.uuid == listed.uuid =>
                {
                    let chains = chains.values();
                    chains.map(|chain| self.replay(name, chain)).collect()
                }
                Folded::FromLog(..) => return None,
                Folded::Unchanged(entry) if entry.has_all_shards => self.load(&entry),
                Folded::Unchanged(_) => recovered.remove(name)?,
            };
            Some((name.clone(), shards))
        });
        of_fold.collect()
    }

    /// What a total loss would now do wrong.
    fn fault(&self, shown: Millis) -> Option<&'static str> {
        let recovered = self.recover();
        for (name, collection) in &self.collections {
            for (index, shard) in collection.shards.iter().enumerate() {
                let writes = recovered.get(name).map(|shards| shards[index]);
                let promised = shard.writes.partition_point(|time| *time < shown);
                if collection.created + 5000 < shown && writes < Some(promised) {
                    return Some("less returns than was shown");
                }
                if !self.is_log_refused && writes < shard.logged {
                    return Some("less returns than the log has");
                }
            }
        }
        None
    }
}

#[test]
fn a_total_loss_returns_what_was_shown_and_what_the_log_has() {
    // The shortest run with each fault, by the step that ends it.
    let mut faults = BTreeMap::new();
    for seed in 0..RUNS {
        let (mut cluster, mut steps, mut shown) = (Cluster::new(seed), Vec::new(), 0);
        for _ in 0..STEPS {
            let step = cluster.draw();
            cluster.play(step);
            steps.push(step);
            shown = shown.max(cluster.shown_restore_point());
            if let Some(fault) = cluster.fault(shown) {
                let last = format!("{step:?}").replace(|letter: char| !letter.is_alphabetic(), "");
                let run = (steps.len(), format!("seed {seed}: {steps:?}"));
                let shortest = faults.entry((fault, last)).or_insert_with(|| run.clone());
                *shortest = run.min(shortest.clone());
                break;
            }
        }
    }
    let runs = faults
        .iter()
        .map(|((fault, _), (_, run))| format!("{fault}: {run}"));
    assert!(faults.is_empty(), "{:#?}", Vec::from_iter(runs));
}
