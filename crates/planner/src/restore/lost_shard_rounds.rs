//! Decides which lost shards a round loads, and when a collection turns to its next source.
//!
//! A source is given up only for its content. But a replay can kill its task, so a round counts against the source from
//! its beginning, and is excused once a loader reports that the fault was its own. Collections with no such mark are
//! loaded together and first. The others are loaded one at a time, so that none takes the blame for another.

use std::collections::BTreeMap;

use super::replicas::{LoadFailure, SnapshotLoadsByShard};
use crate::ids::PeerId;
use crate::names::{CollectionName, ShardId};
use crate::records::backup::ids::BackupId;
use crate::records::{Loss, LostShards, ShardSource};

/// How many rounds may count against a source. They go to different peers, if there are any.
const ROUNDS: u32 = 2;

/// A collection with shards that are still vacant.
#[derive(Clone, Debug)]
pub struct OpenLoss {
    /// As recorded, but with only those shards.
    pub loss: Loss,
    pub reports: BTreeMap<PeerId, SnapshotLoadsByShard>,
}

impl OpenLoss {
    /// The loads of a shard from the present source that have failed.
    pub fn failures(&self, shard: ShardId) -> BTreeMap<PeerId, LoadFailure> {
        let all = self.reports.iter();
        let failures = all.filter_map(|(peer, loads)| Some((*peer, loads.get(&shard)?.failure?)));
        failures
            .filter(|(_, it)| it.backup == self.loss.backup)
            .collect()
    }

    /// How many rounds are excused, also the last one.
    fn excused_rounds(&self) -> u32 {
        let lost = &self.loss.lost;
        let mut failures = lost
            .shards
            .iter()
            .flat_map(|it| self.failures(*it).into_values());
        let is_last_excused = failures.any(|it| it.round == lost.round && !it.is_due_to_content);
        lost.excused_rounds + u32::from(is_last_excused)
    }

    fn counted_rounds(&self) -> u32 {
        self.loss.lost.round.saturating_sub(self.excused_rounds())
    }

    pub fn has_used_up_its_source(&self) -> bool {
        self.counted_rounds() >= ROUNDS
    }

    /// Whether its last source is used up, so that it is left to an operator.
    pub fn is_given_up(&self) -> bool {
        self.has_used_up_its_source() && self.loss.lost.source == ShardSource::BackupAlone
    }

    pub fn with_next_round(&self) -> Loss {
        let mut loss = self.loss.clone();
        (loss.lost.round, loss.lost.excused_rounds) = (loss.lost.round + 1, self.excused_rounds());
        loss
    }
}

/// Returns the loss that folds its next source into `backup`. Without one, it is given up.
pub fn with_next_source(loss: &Loss, backup: BackupId) -> Loss {
    let source = match loss.lost.source {
        ShardSource::BackupAndLog => ShardSource::EarlierBackupAndLog,
        ShardSource::EarlierBackupAndLog => ShardSource::BackupAlone,
        ShardSource::BackupAlone => return given_up(loss),
    };
    let lost = LostShards {
        source,
        ..LostShards::new(loss.lost.uuid.clone(), loss.lost.shards.clone())
    };
    Loss { backup, lost }
}

/// Returns the loss with all its sources used up.
pub fn given_up(loss: &Loss) -> Loss {
    let mut loss = loss.clone();
    (loss.lost.source, loss.lost.excused_rounds) = (ShardSource::BackupAlone, 0);
    // No load of this round is ordered, so none can excuse it.
    loss.lost.round = ROUNDS.max(loss.lost.round + 1);
    loss
}

/// The collections of the next step. There are none if all are given up.
pub fn next_collections(open: &BTreeMap<CollectionName, OpenLoss>) -> Vec<&CollectionName> {
    let is_unmarked = |it: &OpenLoss| {
        it.counted_rounds() == 0 && it.loss.lost.source == ShardSource::BackupAndLog
    };
    let pending = open.iter().filter(|(_, it)| !it.is_given_up());
    let (unmarked, marked): (Vec<_>, Vec<_>) = pending.partition(|(_, it)| is_unmarked(it));
    let next = match unmarked.is_empty() {
        true => Vec::from_iter(marked.into_iter().min_by_key(|(_, it)| it.loss.lost.round)),
        false => unmarked,
    };
    next.into_iter().map(|(name, _)| name).collect()
}
