//! Decides when to remove a killed task's heartbeat record from `members/` in the store.
//!
//! A record indicates that its task may be alive and hold data, so the loss rules (R7, R8) depend on it. Only the
//! controller removes one, and only if a write committed in the same iteration, the task is no longer a peer, and it
//! has been unreachable for several loss timeouts. A task that resumes later recreates its record with its next
//! heartbeat. Records cannot be kept forever, because store listings have a length limit.
//!
//! The controller first stops the task through ECS, in case it is only frozen or partitioned. With the templates'
//! unlimited health check grace period, ECS would never replace it.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::destruction::Refused;
use crate::ids::{PeerId, TaskId};
use crate::names::ShardRef;
use crate::observation::{Probe, Store};
use crate::observed::Observed;
use crate::records::{ClusterIdentity, HeartbeatRecord};

/// A dead task's heartbeat record is kept for this many loss timeouts after its last heartbeat.
pub const RETENTION_IN_LOSS_TIMEOUTS: u32 = 4;

/// Tracks how long each heartbeat record has been unchanged, on the controller's monotonic clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatAgeTracker {
    own: Option<u64>,
    others: BTreeMap<TaskId, (HeartbeatRecord, Duration)>,
}

impl HeartbeatAgeTracker {
    /// Records one read of the store. `step` is the time since the previous read; `None` for the first, or after a gap.
    /// `own` is this task's heartbeat as read back. If that has not advanced, the read is stale and all timers reset.
    pub fn observe(&mut self, step: Option<Duration>, store: &Observed<Store>, own: Option<u64>) {
        let moved = own.is_some() && own != self.own;
        let (Observed::Known(store), Some(step), true) = (store, step, moved) else {
            self.others.clear();
            self.own = own;
            return;
        };
        let before = core::mem::take(&mut self.others);
        let counted = store.heartbeat_records.iter().map(|(task, member)| {
            let still = match before.get(task) {
                Some((same, still)) if same == member => still.saturating_add(step),
                _ => Duration::ZERO,
            };
            (task.clone(), (member.clone(), still))
        });
        self.others = counted.collect();
        self.own = own;
    }

    /// Returns up to `few` heartbeat records that have been unchanged for at least `min_age`, oldest first.
    pub fn oldest_unchanged_records(
        &self,
        min_age: Duration,
        few: usize,
    ) -> Vec<(TaskId, HeartbeatRecord, Duration)> {
        let still = self.others.iter().filter(|(_, (_, for_))| *for_ >= min_age);
        let mut still: Vec<_> = still
            .map(|(task, (member, for_))| (task.clone(), member.clone(), *for_))
            .collect();
        still.sort_by(|one, other| other.2.cmp(&one.2).then_with(|| one.0.cmp(&other.0)));
        still.truncate(few);
        still
    }
}

/// Fresh observations of a task that is about to be stopped or to have its record removed.
#[derive(Clone, Copy, Debug)]
pub struct DeadTaskEvidence<'a> {
    /// The task's heartbeat record that was observed to stay unchanged.
    pub heartbeat_record: &'a HeartbeatRecord,
    pub unchanged_for: Duration,
    /// A fresh read of the store.
    pub store: &'a Observed<Store>,
    /// The cluster identity in the local cluster metadata.
    pub cluster_identity: &'a Observed<Option<ClusterIdentity>>,
    /// The peers in the local Raft configuration, known only while this node is the leader.
    pub raft_peers: &'a Observed<BTreeSet<PeerId>>,
    /// Whether a probe write committed in this iteration.
    pub can_commit: &'a Observed<bool>,
    /// The result of probing the task's address.
    pub probe: &'a Probe,
}

/// Checks that the heartbeat record of `task` may be removed from the store.
pub fn may_remove_record(
    loss_timeout: Duration,
    task: &TaskId,
    seen: DeadTaskEvidence<'_>,
) -> Result<(), Refused> {
    is_gone(
        loss_timeout.saturating_mul(RETENTION_IN_LOSS_TIMEOUTS),
        task,
        seen,
    )
}

/// Checks that the task may be stopped through ECS, which deletes its disk. `losses` are the shards recorded as lost.
pub fn may_stop_task(
    loss_timeout: Duration,
    task: &TaskId,
    seen: DeadTaskEvidence<'_>,
    losses: &Observed<BTreeSet<ShardRef>>,
) -> Result<(), Refused> {
    is_gone(loss_timeout, task, seen)?;
    let ours = seen.cluster_identity.known().and_then(Option::as_ref);
    let ours = ours.map(|identity| &identity.generation);
    let generation = seen.heartbeat_record.generation.as_ref();
    let why = if seen.heartbeat_record.has_quarantined_data {
        "it holds quarantined data"
    } else if generation.is_some() && generation != ours {
        "it belongs to an earlier generation, and may hold writes that are missing from the current one"
    } else if !losses.known().is_some_and(BTreeSet::is_empty) {
        "it may hold the only replica of a lost shard"
    } else {
        return Ok(());
    };
    Err(Refused(why.to_owned()))
}

/// Checks that the task has been unreachable for `silence` and is no longer a peer of this cluster.
fn is_gone(silence: Duration, task: &TaskId, seen: DeadTaskEvidence<'_>) -> Result<(), Refused> {
    fn known<'a, T>(what: &str, seen: &'a Observed<T>) -> Result<&'a T, Refused> {
        match seen {
            Observed::Known(seen) => Ok(seen),
            Observed::Unknown(why) => Err(Refused(format!("{what}: unknown ({why})"))),
        }
    }
    let refuse = |why: String| Err(Refused(why));
    if !*known("whether Raft is committing entries", seen.can_commit)? {
        return refuse("Raft is not committing entries".to_owned());
    }
    let Some(cluster_identity) = known("the current generation", seen.cluster_identity)? else {
        return refuse("the cluster metadata holds no cluster identity".to_owned());
    };
    let store = known("the store", seen.store)?;
    if store.identity.as_ref().map(|identity| &identity.store_id)
        != Some(&cluster_identity.store_id)
    {
        return refuse("the store does not belong to this cluster".to_owned());
    }
    if store
        .current_cluster_identity()
        .map(|formed| &formed.generation)
        != Some(&cluster_identity.generation)
    {
        return refuse("the store's highest formed generation is not this node's".to_owned());
    }
    match store.heartbeat_records.get(task) {
        Some(record) if record == seen.heartbeat_record => {}
        Some(_) => return refuse("it has written a new heartbeat".to_owned()),
        None => return refuse("its record has already been removed".to_owned()),
    }
    let newer = |number: u64| number > cluster_identity.generation.number;
    if seen
        .heartbeat_record
        .generation
        .as_ref()
        .is_some_and(|g| newer(g.number))
    {
        return refuse("it belongs to a newer generation".to_owned());
    }
    if seen.unchanged_for < silence {
        return refuse("it has not been unreachable for long enough".to_owned());
    }
    let listed = known("the list of Raft peers", seen.raft_peers)?;
    if let Some(peer) = seen
        .heartbeat_record
        .peer_id
        .filter(|peer| listed.contains(peer))
    {
        return refuse(format!("it is still peer {peer}"));
    }
    match seen.probe {
        Probe::Unreachable => Ok(()),
        Probe::Reported { report, .. } if report.task == *task => {
            refuse("it is reachable".to_owned())
        }
        Probe::Reported { .. } => Ok(()),
        Probe::Inconclusive(why) | Probe::Frozen(why) => refuse(format!(
            "an unidentified server responds at its address: {why}"
        )),
        Probe::FailedLocally(why) => refuse(format!("its address could not be probed: {why}")),
    }
}
