//! Compares this node's view of the replica states with that of the other members (R10).
//!
//! Raft gives all nodes the same entries, but Qdrant can apply an entry differently on a node that
//! replays the log. That node acknowledges writes without sending them to a replica that it
//! wrongly lists as Dead.

use std::collections::BTreeMap;

use crate::records::{Layout, NodeReport};

/// The result of comparing this node's view of the replica states with the other members' views.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LayoutAgreement {
    /// A majority reports the same replica states as this node.
    Agrees,
    /// A majority reports different replica states at the same commit index.
    Outvoted {
        /// The leader is in that majority, so its Raft snapshot corrects this node.
        by_leader: bool,
    },
    /// Too few members have reported at this commit index.
    Unknown,
}

/// Compares this node's replica states with those that the other members report, in a cluster of `peers`. The leader
/// breaks a tie, but a majority outvotes it: a new node with wrong states can be elected before it is corrected.
pub(crate) fn compare_with_majority(
    own: &Layout,
    leads: bool,
    others: &[&NodeReport],
    peers: usize,
) -> LayoutAgreement {
    let mut votes = BTreeMap::from([(own.digest.as_str(), (1, leads))]);
    for report in others {
        let Some(layout) = &report.details.health.layout else {
            continue;
        };
        // Most Raft entries do not change replica states, so equal states count as agreement at any commit index.
        let comparable = own.commit_index.is_some() && layout.commit_index == own.commit_index;
        if comparable || layout.digest == own.digest {
            let (count, has_leader) = votes.entry(&layout.digest).or_insert((0, false));
            *count += 1;
            *has_leader |= report.is_leader;
        }
    }
    let wins = |(_, (count, has_leader)): &(&str, (usize, bool))| {
        count * 2 > peers || (count * 2 == peers && *has_leader)
    };
    match votes.into_iter().find(wins) {
        Some((digest, _)) if digest == own.digest => LayoutAgreement::Agrees,
        Some((_, (_, by_leader))) => LayoutAgreement::Outvoted { by_leader },
        None => LayoutAgreement::Unknown,
    }
}

/// Whether another member is the leader and last reported replica states that differ from `own`.
pub(crate) fn differs_from_leader(own: Option<&Layout>, others: &[&NodeReport]) -> bool {
    let leaders = others.iter().filter(|report| report.is_leader);
    leaders
        .filter_map(|leader| leader.details.health.layout.as_ref())
        .any(|theirs| own.is_none_or(|own| own.digest != theirs.digest))
}
