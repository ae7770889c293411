//! Decides when several tasks that end at once can make one final backup, and which of them makes
//! it.
//!
//! Each has had its Qdrant started again where no client reaches it, while its peers still do. Once
//! that is so of all of them, nothing is acknowledged any more. Who leads then makes a backup like
//! any other, but that of the copies that are Active it takes those on the task that was shut last.
//! Until the leader has marked a copy Dead, only the node that acknowledged a write knows that the
//! copy missed it. The copy that was open longest was there for every acknowledged write. With the
//! write fence on every node any Active replica will do ([`closed_for`]).
//!
//! No clean-shutdown record is written, because nobody knows that the others have really ended.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;

use crate::ids::{PeerId, TaskId};
use crate::observation::{Child, Observation, Probe};
use crate::observed::Observed;
use crate::records::NodeReport;
use crate::settings::Settings;
use crate::shutdown::hand_over::{is_out_of_cluster, other_members, short_wait};

/// A peer that nobody answers for is done without after so many moments: one that ends with the others and
/// has had less time than they. So is a member that goes on.
const MOMENTS: u32 = 2;
/// The same while somebody is alive who cannot be read: it may be that peer.
const MOMENTS_IN_DOUBT: u32 = 4;

/// What is remembered between two looks: for how long peers have not been answered for, or went on.
#[derive(Clone, Debug, Default)]
pub struct SharedShutdown {
    silent: BTreeMap<PeerId, Duration>,
    serving: BTreeMap<PeerId, Duration>,
}

/// One whom no client reaches any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedNode {
    /// The task.
    pub task: TaskId,
    /// Where its peers reach it.
    pub uri: String,
    /// For how long no client has, by its own clock.
    pub since: Duration,
    /// It knows of the backup repository.
    pub repository: bool,
    /// Its Qdrant acknowledges a write only once every replica that Raft lists has it (patch 0005).
    pub write_fence: bool,
}

/// For how long each node has been closed, by which the sources of the final backup are ranked. Empty where that does
/// not matter: if every node has the write fence, every Active replica has every acknowledged write, and each shard
/// can keep its usual source.
pub fn closed_for(nodes: &BTreeMap<PeerId, ClosedNode>) -> BTreeMap<PeerId, Duration> {
    let matters = nodes.values().any(|node| !node.write_fence);
    let ranked = nodes.iter().filter(|_| matters);
    ranked.map(|(peer, node)| (*peer, node.since)).collect()
}

/// Who takes part in the final backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Participants {
    /// Those whom no client reaches; ourselves among them.
    pub peers: BTreeMap<PeerId, ClosedNode>,
    /// Peers that are done without: what one of these acknowledges, or has acknowledged alone, may be missing.
    pub absent: BTreeSet<PeerId>,
}

/// What a look came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SharedBackupDecision {
    /// It is ours to make, with these.
    Make(Participants),
    /// Something is missing yet.
    Wait(SharedBackupWaits),
    /// Our peer is out of the cluster: its hand-over was under way, and nothing here is needed any more.
    Out,
    /// This member goes on and serves clients: nothing ends, and nothing is to be made.
    GoesOn(PeerId),
    /// The only other one is dead, and without it we, this peer, can lead nothing: what can be done
    /// is done alone.
    Left(PeerId),
}

/// What is missing.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum SharedBackupWaits {
    /// Our own Qdrant does not answer.
    #[display("our own Qdrant has not answered since")]
    Starts,
    /// Another peer leads, or nobody: whoever does makes the backup.
    #[display("our own Qdrant does not lead")]
    NotOurs,
    /// Clients may still reach this one.
    #[display("clients may still reach peer {_0}")]
    Open(PeerId),
    /// This one does not answer yet.
    #[display("peer {_0} does not answer")]
    Silent(PeerId),
}

impl SharedShutdown {
    /// Takes in one look, `passed` after the one before. `own`: we ourselves, when the others were asked.
    pub fn verdict(
        &mut self,
        settings: &Settings,
        seen: &Observation,
        own: ClosedNode,
        passed: Duration,
    ) -> SharedBackupDecision {
        let us = seen.peer_id();
        if us.is_some_and(|us| is_out_of_cluster(settings, seen, us)) || is_removed(&seen.child) {
            return SharedBackupDecision::Out;
        }
        let others: BTreeMap<PeerId, &NodeReport> = other_members(settings, seen)
            .filter_map(|report| Some((report.peer_id?, report)))
            .collect();
        // Also one that our Qdrant does not list: it may be about to be listed.
        let serves = |report: &&NodeReport| report.details.ready && !report.details.ending;
        let serving = others.iter().filter(|(_, report)| serves(report));
        self.serving = count(&self.serving, serving.map(|(peer, _)| *peer), passed);
        let patience = short_wait(settings) * MOMENTS;
        if let Some((peer, _)) = self.serving.iter().find(|(_, so_far)| **so_far >= patience) {
            return SharedBackupDecision::GoesOn(*peer);
        }
        let Child::Running(Observed::Known(qdrant)) = &seen.child else {
            return SharedBackupDecision::Wait(SharedBackupWaits::Starts);
        };
        let us = qdrant.peer_id;
        let silent = qdrant.peers.iter().copied();
        let silent = silent.filter(|peer| *peer != us && !others.contains_key(peer));
        self.silent = count(&self.silent, silent, passed);
        let doubt = |probe: &Probe| matches!(probe, Probe::Opaque(_) | Probe::Unasked(_));
        let patience = match seen.peers.values().any(doubt) {
            true => short_wait(settings) * MOMENTS_IN_DOUBT,
            false => patience,
        };
        // It has just come, and the load balancer does not know it.
        let is_new = |report: &NodeReport| !report.details.ready && !report.details.ending;
        let mut others_open = others
            .iter()
            .filter(|(_, report)| report.details.shut.is_none() && !is_new(report));
        // Whoever makes the backup.
        if let Some((peer, _)) = others_open.next() {
            return SharedBackupDecision::Wait(SharedBackupWaits::Open(*peer));
        }
        if !qdrant.leads || qdrant.commits == Some(false) {
            // Of two the one that was on its way out took the word of its removal with it. Of more, the others may
            // have decided something that is not known here.
            let of_two = qdrant.peers.len() == 2 && others.is_empty();
            let dead = !self.silent.is_empty() && self.silent.values().all(|s| *s >= patience);
            return match of_two && dead {
                true => SharedBackupDecision::Left(us),
                false => SharedBackupDecision::Wait(SharedBackupWaits::NotOurs),
            };
        }
        let mut peers = BTreeMap::from([(us, own)]);
        let mut absent = BTreeSet::new();
        for (peer, report) in others {
            match report.details.shut {
                None => drop(absent.insert(peer)),
                Some(_) if !report.serves => {
                    return SharedBackupDecision::Wait(SharedBackupWaits::Silent(peer));
                }
                Some(since) => {
                    let shut = ClosedNode {
                        task: report.task.clone(),
                        uri: report.uri.clone(),
                        since: Duration::from_millis(since),
                        repository: report.details.repository,
                        write_fence: report.details.write_fence,
                    };
                    peers.insert(peer, shut);
                }
            }
        }
        if let Some((peer, _)) = self.silent.iter().find(|(_, so_far)| **so_far < patience) {
            return SharedBackupDecision::Wait(SharedBackupWaits::Silent(*peer));
        }
        absent.extend(self.silent.keys());
        SharedBackupDecision::Make(Participants { peers, absent })
    }
}

/// Its own Qdrant has read its removal: it knows nobody else, and has stopped.
fn is_removed(child: &Child) -> bool {
    match child {
        Child::Running(Observed::Known(qdrant)) => {
            qdrant.consensus_stopped && qdrant.peers.iter().all(|peer| *peer == qdrant.peer_id)
        }
        _ => false,
    }
}

/// For how long each of these has been so, without a look in between in which it was not.
fn count(
    before: &BTreeMap<PeerId, Duration>,
    now: impl Iterator<Item = PeerId>,
    passed: Duration,
) -> BTreeMap<PeerId, Duration> {
    let so_far = |peer| {
        before
            .get(&peer)
            .map(|lasted| lasted.saturating_add(passed))
    };
    now.map(|peer| (peer, so_far(peer).unwrap_or_default()))
        .collect()
}
