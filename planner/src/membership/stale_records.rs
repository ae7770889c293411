//! Decides when the record of a killed task is removed from `members/` in the store.
//!
//! A record says that its task may live and may hold data, so it is evidence for the rules of
//! silence (R7, R8) and nobody removes it lightly: only the controller does, whose Qdrant committed
//! a write in this very round, and only when the task has been silent for several times as long as
//! those rules ask for and is no peer any more. From then on it counts as what it is: silent. A
//! task that wakes after all writes its record again with its next heartbeat.
//!
//! The records cannot stay for ever, because a list of the store has a limited length.
//!
//! Before that the task itself is stopped, in case it is only frozen or cut off: with the templates' endless
//! grace period ECS would never replace it.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::destruction::Refused;
use crate::ids::{PeerId, TaskId};
use crate::names::ShardRef;
use crate::observation::{Probe, Store};
use crate::observed::Observed;
use crate::records::{ClusterIdentity, MemberRecord};

/// A record stays for so many loss time-outs after its last heartbeat.
pub const PATIENCE: u32 = 4;

/// For how long each record's heartbeat has not moved, by the controller's own monotonic clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatWatch {
    own: Option<u64>,
    others: BTreeMap<TaskId, (MemberRecord, Duration)>,
}

impl HeartbeatWatch {
    /// Takes in one read of the store, `step` after the last one; `None` when there was none, or a
    /// gap. `own` is our own heartbeat as read back: while it does not move, the store shows the
    /// past, and nobody's silence is known.
    pub fn observe(&mut self, step: Option<Duration>, store: &Observed<Store>, own: Option<u64>) {
        let moved = own.is_some() && own != self.own;
        let (Observed::Known(store), Some(step), true) = (store, step, moved) else {
            self.others.clear();
            self.own = own;
            return;
        };
        let before = core::mem::take(&mut self.others);
        let counted = store.members.iter().map(|(task, member)| {
            let still = match before.get(task) {
                Some((same, still)) if same == member => still.saturating_add(step),
                _ => Duration::ZERO,
            };
            (task.clone(), (member.clone(), still))
        });
        self.others = counted.collect();
        self.own = own;
    }

    /// The records that have not moved for so long, longest first, at most `few`.
    pub fn still_for(
        &self,
        patience: Duration,
        few: usize,
    ) -> Vec<(TaskId, MemberRecord, Duration)> {
        let still = self
            .others
            .iter()
            .filter(|(_, (_, for_))| *for_ >= patience);
        let mut still: Vec<_> = still
            .map(|(task, (member, for_))| (task.clone(), member.clone(), *for_))
            .collect();
        still.sort_by(|one, other| other.2.cmp(&one.2).then_with(|| one.0.cmp(&other.0)));
        still.truncate(few);
        still
    }
}

/// What was read just now of the task whose record is to go.
#[derive(Clone, Copy, Debug)]
pub struct RemovalEvidence<'a> {
    /// Its record as it was counted.
    pub record: &'a MemberRecord,
    /// For how long that has not changed.
    pub still: Duration,
    /// The store, read again.
    pub store: &'a Observed<Store>,
    /// The cluster identity in our Qdrant's key map.
    pub cluster_identity: &'a Observed<Option<ClusterIdentity>>,
    /// The peers that our Qdrant lists, while it leads.
    pub listed: &'a Observed<BTreeSet<PeerId>>,
    /// A probe write of this round committed.
    pub commits: &'a Observed<bool>,
    /// Who answers at its address.
    pub there: &'a Probe,
}

/// May this task's record be removed, as things are *now*?
pub fn may_remove_record(
    loss_timeout: Duration,
    task: &TaskId,
    seen: RemovalEvidence<'_>,
) -> Result<(), Refused> {
    is_gone(loss_timeout.saturating_mul(PATIENCE), task, seen)
}

/// May ECS be told to stop this task, which deletes its disk? `losses` are the shards that are recorded as lost.
pub fn may_stop_task(
    loss_timeout: Duration,
    task: &TaskId,
    seen: RemovalEvidence<'_>,
    losses: &Observed<BTreeSet<ShardRef>>,
) -> Result<(), Refused> {
    is_gone(loss_timeout, task, seen)?;
    let ours = seen.cluster_identity.known().and_then(Option::as_ref);
    let ours = ours.map(|identity| &identity.generation);
    let generation = seen.record.generation.as_ref();
    let why = if seen.record.quarantined {
        "it holds quarantined data"
    } else if generation.is_some() && generation != ours {
        "it belongs to an earlier generation, and may hold writes that this one lacks"
    } else if !losses.known().is_some_and(BTreeSet::is_empty) {
        "it may hold the only replica of a lost shard"
    } else {
        return Ok(());
    };
    Err(Refused(why.to_owned()))
}

/// Whether the task has been unreachable for `silence`, and is no peer of our cluster.
fn is_gone(silence: Duration, task: &TaskId, seen: RemovalEvidence<'_>) -> Result<(), Refused> {
    fn known<'a, T>(what: &str, seen: &'a Observed<T>) -> Result<&'a T, Refused> {
        match seen {
            Observed::Known(seen) => Ok(seen),
            Observed::Unknown(why) => Err(Refused(format!("{what}: unknown ({why})"))),
        }
    }
    let refuse = |why: String| Err(Refused(why));
    if !*known("whether consensus commits", seen.commits)? {
        return refuse("consensus does not commit".to_owned());
    }
    let Some(cluster_identity) = known("our generation", seen.cluster_identity)? else {
        return refuse("our key map proves no generation".to_owned());
    };
    let store = known("the store", seen.store)?;
    if store.identity.as_ref().map(|identity| &identity.store_id)
        != Some(&cluster_identity.store_id)
    {
        return refuse("the store is not our cluster's".to_owned());
    }
    if store.formed().map(|formed| &formed.generation) != Some(&cluster_identity.generation) {
        return refuse("the store's highest formed generation is not ours".to_owned());
    }
    match store.members.get(task) {
        Some(record) if record == seen.record => {}
        Some(_) => return refuse("it has beaten again".to_owned()),
        None => return refuse("its record is gone already".to_owned()),
    }
    let newer = |number: u64| number > cluster_identity.generation.number;
    if seen
        .record
        .generation
        .as_ref()
        .is_some_and(|g| newer(g.number))
    {
        return refuse("it belongs to a newer generation".to_owned());
    }
    if seen.still < silence {
        return refuse("it has not been silent for long enough".to_owned());
    }
    let listed = known("the peers of our Qdrant", seen.listed)?;
    if let Some(peer) = seen.record.peer_id.filter(|peer| listed.contains(peer)) {
        return refuse(format!("it is still peer {peer}"));
    }
    match seen.there {
        Probe::Silent => Ok(()),
        Probe::Task { report, .. } if report.task == *task => refuse("it answers".to_owned()),
        Probe::Task { .. } => Ok(()),
        Probe::Opaque(why) => refuse(format!("somebody is alive at its address: {why}")),
        Probe::Unasked(why) => refuse(format!("its address could not be asked: {why}")),
    }
}
