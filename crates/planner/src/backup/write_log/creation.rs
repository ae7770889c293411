//! Tells when a shard began. If its holders were lost before they shipped anything, only the other tasks' listings say
//! that it is new, and that the store has nothing of it.

use std::collections::BTreeSet;

use super::history::{History, RaftPosition};
use super::listing::{FirstSight, Listing, LoggedCollection};
use super::moment::BETWEEN_POLLS;
use crate::names::ShardId;
use crate::records::write_log::Millis;

#[derive(Clone, Copy, Debug)]
pub(super) struct Creation {
    /// When the first poll began that has the shard.
    pub listed_at: Millis,
    pub evidence: Evidence,
    pub may_be_by_restore: bool,
}

/// What shows that the shard did not exist before.
#[derive(Clone, Copy, Debug)]
pub(super) enum Evidence {
    /// The same session's poll at this time.
    PollBefore(Millis),
    /// Other sessions of the same cluster, up to this time. A task begins a new one after a quorum recovery.
    SessionBefore(Millis),
    /// Nothing does. Tasks ship no log before the first collection, nor during a disaster recovery.
    None,
}

impl History {
    /// Returns `None` if the shard is older than all that this history remembers.
    pub(super) fn creation_of(
        &self,
        listed: &LoggedCollection,
        shard: ShardId,
    ) -> Option<Creation> {
        let sights = self
            .listings()
            .filter_map(|it| Some((it, it.first_sight_of(listed, shard)?)));
        let sights = Vec::from_iter(sights);
        let (creation, last_without_it) = seen_by_a_session(&sights)
            .or_else(|| self.seen_between_sessions(listed, shard, &sights))?;
        // A task that catches up sees an old shard begin.
        let earlier = creation.listed_at.saturating_sub(BETWEEN_POLLS);
        let had_it_then = |listing: &Listing| {
            let then = listing.collection_at(&listed.uuid, earlier);
            listing.position_at(earlier) > last_without_it
                && then.is_some_and(|it| it.shares_shard(listed, shard))
        };
        (!self.listings().any(had_it_then)).then_some(creation)
    }

    /// The creation of a shard that each session has had from its first poll, and the last position without it.
    fn seen_between_sessions(
        &self,
        listed: &LoggedCollection,
        shard: ShardId,
        sights: &[(&Listing, FirstSight)],
    ) -> Option<(Creation, RaftPosition)> {
        let without_it = || self.listings().filter(|it| !it.has_shard(listed, shard));
        let furthest = without_it().max_by_key(|it| (it.position, it.reported_until));
        let position = furthest.map(|it| it.position);
        let later = sights.iter().filter(|(_, it)| Some(it.position) > position);
        let (witness, first) = later.min_by_key(|(_, it)| it.at)?;
        let mut creation = Creation {
            listed_at: first.at,
            evidence: Evidence::None,
            may_be_by_restore: first.is_beside_restore,
        };
        let Some(before) = furthest.filter(|it| self.is_continued_by(it, witness)) else {
            return Some((creation, RaftPosition::default()));
        };
        let end = without_it().map(|it| it.reported_until).max()?;
        creation.evidence = Evidence::SessionBefore(end.min(first.at));
        creation.may_be_by_restore |= before.is_restoring;
        Some((creation, before.position))
    }

    /// Whether no disaster recovery lies between two listings. After one, no peer has the id that it had before.
    fn is_continued_by(&self, earlier: &Listing, later: &Listing) -> bool {
        let peers = |of: &Listing| {
            let members = self.listings().filter(|it| it.generation == of.generation);
            BTreeSet::from_iter(members.map(|it| it.peer))
        };
        !peers(earlier).is_disjoint(&peers(later))
    }
}

/// The creation that a session has seen between two of its polls, and the last position without the shard. A task that
/// has died may have seen an earlier shard with the same key.
fn seen_by_a_session(sights: &[(&Listing, FirstSight)]) -> Option<(Creation, RaftPosition)> {
    let seen = || sights.iter().filter_map(|(_, it)| Some((it, it.before?)));
    let last_without_it = seen().map(|(_, (_, position))| position).max()?;
    let latest = seen().filter(|(it, _)| it.position >= last_without_it);
    let (first, (time, position)) = latest.min_by_key(|(it, _)| it.at)?;
    let creation = Creation {
        listed_at: first.at,
        evidence: Evidence::PollBefore(time),
        may_be_by_restore: first.is_beside_restore,
    };
    Some((creation, position))
}
