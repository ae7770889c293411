//! Chooses the entries that bring one shard from a base to the newest state that the log has.
//!
//! Replicas log the writes to each point in the same order, and a write has the same clock tag on all of them. So a
//! replay can go on in another stream wherever the clocks show that nothing lies in between. Replaying too much is
//! harmless, but ending before the base was taken would change points back.

use core::cmp::Reverse;

use super::history::{LoggedPoll, Replacement, ShardHistory, Stream, StreamState};
use crate::records::backup::ManifestSnapshotEntry;
use crate::records::write_log::{IDLE, Millis, Origin, Ticks, millis};

/// A write that an Active replica lacks after this time was never acknowledged.
const SETTLED: Millis = 120_000;
/// How far a stream may end before a time, and still count as reaching it.
pub(crate) const POLL_SLACK: Millis = 2_500;

/// What a replay starts from.
#[derive(Clone, Copy, Debug)]
pub enum Base<'a> {
    /// A backup of this shard.
    Backup(&'a ManifestSnapshotEntry),
    /// What a replica held when its stream began: nothing, or this file.
    Origin(Origin, Option<&'a ManifestSnapshotEntry>),
}

impl<'a> Base<'a> {
    pub fn file(self) -> Option<&'a ManifestSnapshotEntry> {
        match self {
            Self::Backup(file) => Some(file),
            Self::Origin(_, file) => file,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Chain<'a> {
    pub base: Base<'a>,
    pub sections: Vec<&'a LoggedPoll>,
    /// The result has every write that was acknowledged by this time.
    pub reached: Millis,
    /// Its last stream is open, and that of an Active replica.
    pub is_live: bool,
    /// All Active replicas had stopped, so it has every write.
    pub is_final: bool,
}

/// A stream up to the target time.
struct StreamPrefix<'a> {
    stream: &'a Stream,
    sections: &'a [LoggedPoll],
    end: Ticks,
    reached: Millis,
    is_active: bool,
}

/// A prefix that a replay can get to: from which section on, and after which other prefix.
#[derive(Clone, Copy)]
struct ReplayStart {
    prefix: usize,
    from: usize,
    after: Option<usize>,
}

impl StreamPrefix<'_> {
    /// The section at which a replay can begin on a state that has the writes of `cover`. Returns `None` if writes lie
    /// between that state and the stream's start.
    ///
    /// An unacknowledged write can stay on one replica, whose clock is then ahead for good. It is ignored once `cover`
    /// has a write that came [`SETTLED`] later, by this stream's own clock.
    fn entry(&self, cover: &Ticks) -> Option<usize> {
        let start = &self.stream.start;
        let mut uncovered_at = (!cover.covers(start)).then_some(self.stream.known_since);
        let mut entry = uncovered_at.is_none().then_some(0);
        for (at, section) in self.sections.iter().enumerate() {
            if !cover.covers(&section.ticks) {
                uncovered_at = Some(section.ended);
            } else if !section.ticks.is_empty()
                && uncovered_at.is_none_or(|time| section.after >= time.saturating_add(SETTLED))
            {
                (uncovered_at, entry) = (None, Some(at + 1));
            }
        }
        entry
    }

    /// Whether `cover` has the writes of the first `count` sections.
    fn is_covered_up_to(&self, count: usize, cover: &Ticks) -> bool {
        self.entry(cover).is_some_and(|entry| {
            let rest = self.sections.get(entry..count).unwrap_or_default();
            rest.iter().all(|section| section.ticks.is_empty())
        })
    }

    fn is_within(&self, other: &Self) -> bool {
        self.is_covered_up_to(self.sections.len(), &other.end)
    }

    fn spans(&self, until: Millis) -> bool {
        self.is_active && self.reached.saturating_add(POLL_SLACK) >= until
    }

    fn progress(&self) -> u128 {
        self.end.0.values().copied().map(u128::from).sum()
    }
}

impl Stream {
    /// The time after which a replacement is not the one that began this stream. Each task sees it in its own poll.
    fn origin_time(&self) -> Millis {
        self.began.saturating_add(POLL_SLACK)
    }

    /// The writes that a backup of this stream's replica certainly has.
    fn ticks_in(&self, file: &ManifestSnapshotEntry) -> Ticks {
        let before = (self.sections).partition_point(|it| it.ended <= millis(file.started));
        ticks_after(self, self.sections.split_at(before).0)
    }
}

fn ticks_after(stream: &Stream, sections: &[LoggedPoll]) -> Ticks {
    let mut ticks = stream.start.clone();
    sections.iter().for_each(|it| ticks.merge(&it.ticks));
    ticks
}

impl ShardHistory {
    /// The stream of the replica from which `file` was taken, if it was being shipped then.
    pub(super) fn source_of(&self, file: &ManifestSnapshotEntry) -> Option<&Stream> {
        let started = millis(file.started);
        let own = (self.streams.values())
            .filter(|it| it.task == file.source_task && it.known_since <= started);
        own.max_by_key(|it| it.known_since)
            .filter(|it| it.state == StreamState::Open || it.reached >= started)
    }

    fn prefix<'a>(&self, stream: &'a Stream, until: Millis) -> StreamPrefix<'a> {
        let count = stream.sections.partition_point(|it| it.ended <= until);
        let (sections, later) = stream.sections.split_at(count);
        let reached = later.first().map_or(stream.reached, |it| it.after);
        let left = self.left(stream, until);
        let unseen = self.unseen.iter().filter(|it| it.0 > stream.position);
        let limits = unseen.map(|it| it.1).chain(left).chain([until]);
        StreamPrefix {
            stream,
            sections,
            end: ticks_after(stream, sections),
            reached: limits.fold(reached, Millis::min),
            is_active: left.is_none(),
        }
    }

    /// The time after which a stream's replica ceased to be Active. One that is cut off ships on, and believes that it
    /// is Active. Only Raft's order tells.
    fn left(&self, stream: &Stream, until: Millis) -> Option<Millis> {
        let views = || self.views.iter().filter(|it| it.ended <= until);
        let with_it = views().filter(|it| it.peers.contains(&stream.peer));
        let last_seen = with_it.map(|it| it.position).max();
        let without = views().filter(|it| Some(it.position) > last_seen);
        without.map(|it| it.after).min()
    }

    /// The replacements of the shard's points. One that may have been a transfer was one if another replica has stayed
    /// Active, because loading a snapshot removes the others.
    fn replaced(&self) -> impl Iterator<Item = &Replacement> {
        let outlasts = |stream: &Stream, it: &Replacement| {
            let ended = (stream.state == StreamState::Ended).then_some(stream.reached);
            let mut ends = ended.into_iter().chain(self.left(stream, Millis::MAX));
            stream.known_since <= it.after
                && stream.reached >= it.at.saturating_add(POLL_SLACK)
                && ends.all(|end| end >= it.at.saturating_add(SETTLED))
        };
        (self.replacements.iter()).filter(move |it| {
            !(it.may_be_transfer && self.streams.values().any(|stream| outlasts(stream, it)))
        })
    }

    /// Whether `ticks` has writes that most replicas logged after `until`, so that a slow clock has dated it.
    fn is_later(&self, ticks: &Ticks, until: Millis) -> bool {
        let known = self.streams.values().filter(|it| it.known_since <= until);
        let votes = known.filter(|it| it.reached > until).filter_map(|stream| {
            let mut sections = stream.sections.iter();
            match sections.find(|it| it.after >= until && !it.ticks.is_empty()) {
                Some(next) => Some(ticks.covers(&next.ticks)),
                // A replica that is cut off logs nothing either.
                None => self.left(stream, until).is_none().then_some(false),
            }
        });
        let (later, others): (Vec<_>, Vec<_>) = votes.partition(|it| *it);
        later.len() > others.len()
    }

    /// The time that a backup reaches by itself, or `None` if it has writes after `until`. Its source's clock may be wrong.
    pub(super) fn time_of(&self, file: &ManifestSnapshotEntry, until: Millis) -> Option<Millis> {
        let started = millis(file.started);
        let Some(own) = self.source_of(file) else {
            return Some(started);
        };
        let left = self.left(own, Millis::MAX).unwrap_or(started);
        (!self.is_later(&own.ticks_in(file), until)).then_some(started.min(left))
    }

    /// The time up to which an Active replica that is still being shipped has its writes in the log.
    pub(super) fn live_until(&self) -> Option<Millis> {
        let open = (self.streams.values()).filter(|it| it.state == StreamState::Open);
        let prefixes = open.map(|it| self.prefix(it, Millis::MAX));
        prefixes
            .filter(|it| it.is_active)
            .map(|it| it.reached)
            .max()
    }

    /// Whether the replica may have logged more than its stream has. A task that starts again begins another stream.
    fn has_ended(&self, stream: &Stream) -> bool {
        let is_successor =
            |it: &Stream| it.peer == stream.peer && it.known_since > stream.known_since;
        stream.state == StreamState::Ended || self.streams.values().any(is_successor)
    }

    /// Whether a lack of writes explains why a replay that has `reached` that time does not get to `end`: an Active
    /// replica's task has reported nothing since, and did not have to.
    pub(super) fn is_idle(&self, reached: Millis, end: Millis) -> bool {
        self.streams.values().any(|stream| {
            !self.has_ended(stream)
                && stream.reached <= reached.saturating_add(POLL_SLACK)
                && end <= stream.reached.saturating_add(IDLE + POLL_SLACK)
                && self.left(stream, end).is_none()
        })
    }

    /// The furthest replay on `base` that has no write after `until`.
    pub(super) fn chain<'a>(&'a self, base: Base<'a>, until: Millis) -> Option<Chain<'a>> {
        let replaced: Vec<_> = self.replaced().collect();
        let from = |own: &'a Stream, since: Millis| {
            // The log says nothing about the points that a snapshot brought.
            let next = replaced.iter().filter(|it| it.at > since);
            let until = next.fold(until, |until, it| until.min(it.after));
            let follows_one = replaced.iter().any(|it| it.at <= since);
            let prefixes: Vec<_> = (self.streams.values())
                .filter(|it| it.known_since <= until)
                .filter(|it| !follows_one || it.reached >= since || core::ptr::eq(*it, own))
                .map(|it| self.prefix(it, until))
                .filter(|it| !self.is_later(&it.end, until))
                .collect();
            let replay = |prefixes: &[&StreamPrefix<'a>]| self.replay(base, own, prefixes, until);
            replay(&without_slow_clocks(&prefixes, until))
                .or_else(|| replay(&prefixes.iter().collect::<Vec<_>>()))
        };
        match base {
            Base::Backup(file) => from(self.source_of(file)?, millis(file.started)),
            Base::Origin(origin, _) => {
                let own = self.streams.values().filter(|it| it.origin == Some(origin));
                own.filter(|it| self.is_sound(it, &replaced, until))
                    .filter_map(|it| from(it, it.origin_time()))
                    .max_by_key(|it| (it.is_live, it.reached))
            }
        }
    }

    /// Whether a stream's origin is that of the shard. A collection is empty before a snapshot is loaded into it, and
    /// the task that loads it may not have seen it empty.
    fn is_sound(&self, stream: &Stream, replaced: &[&Replacement], until: Millis) -> bool {
        let is_replaced = replaced
            .iter()
            .any(|it| it.at > stream.origin_time() && it.after < until);
        let has_writes = !ticks_after(stream, &stream.sections).is_empty();
        let mut others = self.streams.values().filter(|it| it.known_since <= until);
        stream.origin != Some(Origin::Empty)
            || has_writes
            || (!is_replaced && others.all(|it| it.origin == stream.origin))
    }

    fn replay<'a>(
        &self,
        base: Base<'a>,
        own: &'a Stream,
        prefixes: &[&StreamPrefix<'a>],
        until: Millis,
    ) -> Option<Chain<'a>> {
        let hops = hops(base, own, prefixes);
        let (source, left) = (self.prefix(own, Millis::MAX), self.left(own, Millis::MAX));
        let passes_base = |prefix: &StreamPrefix<'_>| match base {
            Base::Origin(..) => true,
            Base::Backup(file) => {
                let ended = millis(file.ended) + 1000;
                let maybe_in_base = own.sections.partition_point(|it| it.after < ended);
                let in_time = own.sections.partition_point(|it| it.ended <= until);
                // The source's clock is compared with another only if its log has a gap.
                let has_passed = own.reached >= ended
                    || own.state == StreamState::Stopped
                    || left.is_some_and(|left| prefix.reached >= left.saturating_add(POLL_SLACK))
                    || (self.has_ended(own) && prefix.reached >= ended);
                has_passed && source.is_covered_up_to(maybe_in_base.min(in_time), &prefix.end)
            }
        };
        let reachable = hops
            .iter()
            .filter_map(|hop| Some((hop, *prefixes.get(hop.prefix)?)));
        let candidates: Vec<_> = reachable.filter(|(_, it)| passes_base(it)).collect();
        let (hop, last) = *candidates.iter().max_by_key(|(hop, it)| {
            let mut others = candidates.iter();
            let is_behind = others.any(|(_, other)| it.is_within(other) && !other.is_within(it));
            (!is_behind, it.is_active, it.reached, Reverse(hop.after))
        })?;
        let path = core::iter::successors(Some(hop), |hop| hops.get(hop.after?));
        let mut sections = Vec::new();
        for hop in path.collect::<Vec<_>>().into_iter().rev() {
            sections.extend(prefixes.get(hop.prefix)?.sections.get(hop.from..)?);
        }
        // A replica that is no longer Active may have had everything that the Active ones have.
        let equals = prefixes
            .iter()
            .filter(|it| it.is_active && it.is_within(last));
        let heir = equals.max_by_key(|it| it.reached);
        let ends = |it: &StreamPrefix<'_>, state| it.is_active && it.stream.state == state;
        let last = heir
            .filter(|it| !ends(last, StreamState::Open) && it.reached > last.reached)
            .map_or(last, |it| *it);
        let has_stopped = |peer| {
            let own = prefixes.iter().filter(|it| it.stream.peer == peer);
            let newest = own.max_by_key(|it| it.stream.known_since);
            newest.is_some_and(|it| {
                ends(it, StreamState::Stopped) && it.stream.known_since <= last.reached
            })
        };
        let view = self.views.iter().max_by_key(|it| it.position);
        let is_uncut = until == Millis::MAX;
        Some(Chain {
            base,
            sections,
            // The furthest replica may have a slow clock.
            reached: heir.map_or(last.reached, |it| it.reached.max(last.reached)),
            is_live: is_uncut && ends(last, StreamState::Open),
            is_final: is_uncut
                && ends(last, StreamState::Stopped)
                && view.is_some_and(|it| it.peers.iter().copied().all(has_stopped)),
        })
    }
}

/// Drops the prefixes that have come further by `until` than most, because their task's clock may be slow.
fn without_slow_clocks<'a, 'b>(
    prefixes: &'b [StreamPrefix<'a>],
    until: Millis,
) -> Vec<&'b StreamPrefix<'a>> {
    let spanning = prefixes.iter().filter(|it| it.spans(until));
    let mut progress: Vec<_> = spanning.map(StreamPrefix::progress).collect();
    progress.sort_unstable();
    let median = progress.get(progress.len().saturating_sub(1) / 2);
    let is_in_time = |it: &&StreamPrefix<'_>| median.is_none_or(|median| it.progress() <= *median);
    prefixes.iter().filter(is_in_time).collect()
}

/// Every prefix that a replay on `base` can get to, by the fewest hops. `own` is the stream that the base belongs to.
fn hops(base: Base<'_>, own: &Stream, prefixes: &[&StreamPrefix<'_>]) -> Vec<ReplayStart> {
    let reach = |hops: &mut Vec<ReplayStart>, cover: &Ticks, after| {
        for (prefix, it) in prefixes.iter().enumerate() {
            if !hops.iter().any(|hop| hop.prefix == prefix) {
                hops.extend(it.entry(cover).map(|from| ReplayStart {
                    prefix,
                    from,
                    after,
                }));
            }
        }
    };
    let mut hops = Vec::new();
    match base {
        Base::Backup(file) => reach(&mut hops, &own.ticks_in(file), None),
        Base::Origin(..) => {
            let prefix = prefixes.iter().position(|it| core::ptr::eq(it.stream, own));
            let (from, after) = (0, None);
            hops.extend(prefix.map(|prefix| ReplayStart {
                prefix,
                from,
                after,
            }));
        }
    }
    let mut next = 0;
    while let Some(prefix) = hops.get(next).and_then(|hop| prefixes.get(hop.prefix)) {
        reach(&mut hops, &prefix.end, Some(next));
        next += 1;
    }
    hops
}
