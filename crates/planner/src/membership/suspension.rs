//! Decides when to suspend Qdrant because its peer may have been removed without its knowledge.
//!
//! Qdrant accepts writes from any client and forwards them to the replicas that it knows (v1.19.0:
//! `replica_set/update.rs`, `update_impl`). A removed peer has an outdated replica set. Two of those replicas can
//! still accept a write, so it is acknowledged although the replacement replica never receives it. Qdrant is therefore
//! suspended after a pause long enough for a removal, or as soon as a majority stops listing this peer. It stays
//! suspended until a majority lists the peer again or fencing (R9) kills it.
//!
//! Qdrant is not killed outright, because a pause alone does not justify reloading all data. The `write-fence` patch
//! is no substitute: it cannot help a node that knows of no other replica, and the official Qdrant lacks it.

use core::time::Duration;

use crate::membership::memory::{MembershipState, advance_capped};
use crate::membership::own_removal::{RaftMembershipReports, raft_membership_reports};
use crate::observation::Observation;
use crate::records::DataLabel;
use crate::settings::Settings;

/// Whether this member's Qdrant must be suspended in this iteration.
pub(crate) fn must_suspend(
    settings: &Settings,
    memory: &mut MembershipState,
    observation: &Observation,
    label: &DataLabel,
) -> bool {
    // A peer that never joined cannot have been removed.
    let Some(us) = observation
        .disk
        .peer_id
        .filter(|_| observation.disk.has_joined_raft)
    else {
        memory.suspected_removal = None;
        return false;
    };
    let listings = raft_membership_reports(settings, observation, label, us);
    if listings.majority_excludes_us() && memory.was_ever_in_raft(observation) {
        memory.suspected_removal.get_or_insert_default();
    }
    let step = memory.timer_step;
    let Some(doubt) = &mut memory.suspected_removal else {
        return false;
    };
    doubt.suspected_for =
        advance_capped(doubt.suspected_for, step, settings.generation_loss_timeout);
    // A node report can be one heartbeat old and predate the removal, so this peer must stay listed for that long.
    doubt.in_raft_for = match lists_us(&listings, observation) {
        true => advance_capped(doubt.in_raft_for, step, settings.heartbeat_interval),
        false => Duration::ZERO,
    };
    // Without a reachable majority, the peer cannot confirm its membership. That indicates a quorum loss, and quorum
    // recovery needs the surviving peers running (R8).
    let unresolvable = listings.without_us_in_raft.is_empty()
        && doubt.suspected_for >= settings.generation_loss_timeout;
    if doubt.in_raft_for >= settings.heartbeat_interval || unresolvable {
        memory.suspected_removal = None;
    }
    memory.suspected_removal.is_some()
}

/// Whether this peer and the members that list it form a majority of their Raft peers, or this is the only voter.
fn lists_us(listings: &RaftMembershipReports<'_>, observation: &Observation) -> bool {
    let is_alone = listings.with_us_in_raft.is_empty()
        && listings.without_us_in_raft.is_empty()
        && observation.disk.voters.len() <= 1;
    listings.majority_includes_us() || is_alone
}
