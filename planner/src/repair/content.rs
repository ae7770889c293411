//! Decides whether the replicas of a shard hold the same points, and how a difference is repaired.
//!
//! * A point *differs* only if [`STABLE_READS`] reads in a row show the same differing values, and between
//!   them every replica applied all writes that any of them had received ([`Candidates`]). A replica that has
//!   merely applied a recent write before the others is therefore never outvoted.
//! * The value that more than half of the replicas hold wins the [`vote`] on a point.
//! * The votes on all points give the [`Verdict`].

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::PeerId;
use crate::repair::missing_writes::{ComparedReplicas, IncompleteReplicas, MissingData, Ticks};

/// The number of consecutive reads that must show the same difference.
pub const STABLE_READS: u32 = 3;
/// If a replica differs from the majority on at most this many points, they are overwritten one by one. A transfer
/// would copy the whole shard, including any point that became corrupt on the source after the scan read it.
pub const FEW_POINTS: u64 = 1000;
/// The tolerance for payload floats, in units in the last place (ULPs). Qdrant stores payloads as JSON and does not
/// parse floats exactly, so each rewrite of a segment can change a float slightly.
const FLOAT_DRIFT: u64 = 64;
/// An alarm lists at most this many points that have no majority value.
const NAMED_UNDECIDED: usize = 20;
/// The maximum number of outvoted points that an alarm lists for each replica.
const NAMED_OUTVOTED: usize = 3;

/// A digest of one point on one replica. It is part of the wire format between tasks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PointDigest {
    /// A hash of everything that Qdrant preserves exactly, including the id.
    pub hash: u64,
    /// The bit patterns of the floats in the payload, which are compared with a tolerance.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub floats: Vec<u64>,
    /// Sketches of the vectors that Qdrant may re-encode, which are compared with a tolerance.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sketches: Vec<Sketch>,
}

/// Random projections of a vector. The root mean square of the difference between two sketches estimates the
/// distance between their vectors.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sketch {
    /// Sums of the vector's components, each with its own fixed sequence of signs.
    pub projections: [f64; 8],
    /// The largest distance between two vectors that Qdrant's re-encoding can explain.
    pub tolerance: f64,
}

impl PointDigest {
    /// Whether both digests describe the same point, apart from Qdrant's own rounding.
    pub fn matches(&self, other: &Self) -> bool {
        let mut floats = self.floats.iter().zip(&other.floats);
        let mut sketches = self.sketches.iter().zip(&other.sketches);
        // The hash covers how many floats and sketches there are, so equal hashes imply equal lengths.
        self.hash == other.hash
            && floats.all(|(ours, theirs)| ours.abs_diff(*theirs) <= FLOAT_DRIFT)
            && sketches.all(|(ours, theirs)| ours.matches(theirs))
    }
}

impl Sketch {
    fn matches(&self, other: &Self) -> bool {
        let pairs = self.projections.iter().zip(&other.projections);
        let squares: f64 = pairs.map(|(ours, theirs)| (ours - theirs).powi(2)).sum();
        (squares / self.projections.len() as f64).sqrt() <= self.tolerance.max(other.tolerance)
    }
}

/// The digests of one point on every replica; `None` where the point is absent.
pub type Values = BTreeMap<PeerId, Option<PointDigest>>;

/// The peers whose replica has a different value for the point than `value`.
fn dissenters(values: &Values, value: Option<&PointDigest>) -> BTreeSet<PeerId> {
    let differs = |other: &Option<PointDigest>| match (value, other) {
        (Some(value), Some(other)) => !value.matches(other),
        (value, other) => value.is_some() != other.is_some(),
    };
    let differing = values.iter().filter(|(_, other)| differs(other));
    differing.map(|(peer, _)| *peer).collect()
}

/// Whether all replicas hold the same value for a point.
pub fn agree(values: &Values) -> bool {
    let mut all = values.values();
    all.any(|value| dissenters(values, value.as_ref()).is_empty())
}

/// The result of a vote on one point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Majority {
    /// A peer whose replica holds the majority's value and is not marked as incomplete.
    pub source: PeerId,
    /// The replicas that hold another value.
    pub outvoted: BTreeSet<PeerId>,
}

/// The majority value of one point, if any. Replicas marked as incomplete cannot form a majority by themselves,
/// because one may have been transferred from the other.
pub fn vote(values: &Values, marks: &IncompleteReplicas) -> Option<Majority> {
    let unmarked = values.iter().filter(|(peer, _)| !marks.contains_key(peer));
    let mut options = unmarked.map(|(peer, value)| Majority {
        source: *peer,
        outvoted: dissenters(values, value.as_ref()),
    });
    options.find(|option| option.outvoted.len() * 2 < values.len())
}

/// Whether the clock ticks in `now` show that every replica has received all writes that any replica had in `before`.
pub fn caught_up(before: &BTreeMap<PeerId, Ticks>, now: &BTreeMap<PeerId, Ticks>) -> bool {
    let mut received = before.values().flatten();
    before.keys().eq(now.keys())
        && received.all(|(clock, tick)| {
            now.values()
                .all(|ticks| ticks.get(clock).unwrap_or(&0) >= tick)
        })
}

/// Points that differed in one read and are being re-read to confirm the difference.
#[derive(Clone, Debug)]
pub struct Candidates<Id> {
    points: BTreeMap<Id, Candidate>,
}

#[derive(Clone, Debug)]
struct Candidate {
    values: Values,
    /// The number of consecutive reads that returned `values`, with no write pending between them.
    reads: u32,
    changed: bool,
}

/// The outcome of re-reading some points.
#[derive(Clone, Debug, PartialEq)]
pub struct Confirmed<Id> {
    /// The points that differ.
    pub differing: BTreeMap<Id, Values>,
    /// The points that clients updated too often to tell whether the replicas agree on them.
    pub changing: BTreeSet<Id>,
}

impl<Id: Ord> Candidates<Id> {
    /// Starts with the points that differ in a first read.
    pub fn new(differing: BTreeMap<Id, Values>) -> Self {
        let first = |(id, values)| {
            (
                id,
                Candidate {
                    values,
                    reads: 1,
                    changed: false,
                },
            )
        };
        Self {
            points: differing.into_iter().map(first).collect(),
        }
    }

    /// The first and the last point id to read again; `None` when no further read is needed.
    pub fn open_range(&self) -> Option<(&Id, &Id)> {
        let open = self.points.values().any(|point| point.reads < STABLE_READS);
        let mut ids = self.points.keys().filter(|_| open);
        let first = ids.next()?;
        Some((first, ids.next_back().unwrap_or(first)))
    }

    /// Records the points that differ in another read of [`Self::open_range`]. `drained` means that, since the previous
    /// read, every replica has applied all earlier writes, and that `prevent_unoptimized` is not hiding any points.
    pub fn reread(&mut self, mut differing: BTreeMap<Id, Values>, drained: bool) {
        self.points.retain(|id, point| {
            let Some(values) = differing.remove(id) else {
                return false;
            };
            let same = values == point.values;
            point.reads = if same && drained { point.reads + 1 } else { 1 };
            point.changed |= !same;
            point.values = values;
            true
        });
    }

    /// Whether two reads in a row show the same difference, with no write pending between them. That makes the
    /// remaining reads urgent, but does not yet justify a repair.
    pub fn any_persists(&self) -> bool {
        self.points.values().any(|point| point.reads > 1)
    }

    /// Classifies the points as differing or changing; `None` if a pending write may still explain a difference.
    pub fn finish(self) -> Option<Confirmed<Id>> {
        let (mut differing, mut changing) = (BTreeMap::new(), BTreeSet::new());
        for (id, point) in self.points {
            if point.reads >= STABLE_READS {
                differing.insert(id, point.values);
            } else if point.changed {
                changing.insert(id);
            } else {
                return None;
            }
        }
        Some(Confirmed {
            differing,
            changing,
        })
    }
}

/// A bounded-size summary of a set of points.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Points {
    count: u64,
    named: Vec<String>,
    /// A checksum of the points and their values, which shows whether a later scan found the same difference.
    checksum: u64,
}

impl Points {
    fn add(&mut self, id: &str, hash: u64, most_named: usize) {
        self.count += 1;
        self.checksum = self.checksum.wrapping_add(hash);
        if self.named.len() < most_named {
            self.named.push(id.to_owned());
        }
    }
}

/// The vote results for all points on which a shard's replicas differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tally {
    replicas: BTreeSet<PeerId>,
    marks: IncompleteReplicas,
    outvoted: BTreeMap<PeerId, Points>,
    undecided: Points,
    changing: usize,
    /// Whether a replica was marked as missing writes after the scan had started, which invalidates the scan.
    outdated: bool,
}

/// For each replica scheduled for replacement, a checksum of the points on which it was outvoted.
pub type Replaced = BTreeMap<PeerId, u64>;

/// What to do about a shard after all of its points were compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All replicas hold the same points.
    Equal,
    /// No point differs, but some were written too often to compare, or writes were missed during the scan.
    Inconclusive,
    /// Many points differ, and another replica has the majority value for all of them. The given replicas are replaced
    /// by shard transfers.
    Replace(Replaced),
    /// Few points differ, or a transfer would destroy a value that was not outvoted. This replica's outvoted
    /// points are overwritten one by one.
    Rewrite(PeerId),
    /// Points differ, but the vote does not justify an automatic repair, so only an alarm is raised.
    Alarm,
}

impl Tally {
    /// Creates an empty tally. `marks` lists the replicas that are currently marked as incomplete, and `at_scan` those
    /// that were marked when the scan of all points began.
    pub fn new(
        replicas: BTreeSet<PeerId>,
        marks: IncompleteReplicas,
        at_scan: &IncompleteReplicas,
    ) -> Self {
        let new = |(peer, mark)| mark == &MissingData::Writes && at_scan.get(peer) != Some(mark);
        let outdated = marks.iter().any(new);
        Self {
            replicas,
            marks,
            outvoted: BTreeMap::new(),
            undecided: Points::default(),
            changing: 0,
            outdated,
        }
    }

    /// Counts the votes on more points. `name` formats a point id for display.
    pub fn add<Id>(&mut self, points: &Confirmed<Id>, name: impl Fn(&Id) -> String) {
        self.changing += points.changing.len();
        for (id, values) in &points.differing {
            let id = name(id);
            let Some(majority) = vote(values, &self.marks) else {
                self.undecided.add(&id, 0, NAMED_UNDECIDED);
                continue;
            };
            let hash = |peer| Some(values.get(peer)?.as_ref()?.hash);
            for peer in &majority.outvoted {
                let hash = hash(&majority.source).or(hash(peer)).unwrap_or_default();
                self.outvoted
                    .entry(*peer)
                    .or_default()
                    .add(&id, hash, NAMED_OUTVOTED);
            }
        }
    }

    /// Whether any point differs.
    pub fn differs(&self) -> bool {
        !self.outvoted.is_empty() || self.undecided.count > 0
    }

    /// Decides the repair. `replaced` lists the replicas already replaced since all replicas were last identical.
    pub fn verdict(&self, replaced: &Replaced) -> Verdict {
        if !self.differs() {
            return if self.changing == 0 && !self.outdated {
                Verdict::Equal
            } else {
                Verdict::Inconclusive
            };
        }
        // Missed writes take precedence over the vote: the minority may be the only holder of an acknowledged write.
        if self.marks.values().any(|mark| *mark == MissingData::Writes) {
            return Verdict::Alarm;
        }
        let few = self
            .outvoted
            .values()
            .all(|points| points.count <= FEW_POINTS);
        if few || self.undecided.count > 0 || self.outvoted.len() == self.replicas.len() {
            // Finish an interrupted rewrite before marking another replica.
            let order = |(peer, points): &(&PeerId, &Points)| {
                (!self.marks.contains_key(peer), points.count)
            };
            let first = self.outvoted.iter().min_by_key(order);
            return first.map_or(Verdict::Alarm, |(peer, _)| Verdict::Rewrite(*peer));
        }
        // If an earlier transfer did not fix these same points, another would not either, so do not loop.
        let futile = |(peer, points): (&PeerId, &Points)| {
            replaced.get(peer) == Some(&points.checksum)
                && self.marks.get(peer) != Some(&MissingData::Points)
        };
        if self.outvoted.iter().any(futile) {
            return Verdict::Alarm;
        }
        let outvoted = self.outvoted.iter();
        Verdict::Replace(
            outvoted
                .map(|(peer, points)| (*peer, points.checksum))
                .collect(),
        )
    }

    /// The replicas to mark as incomplete or verified in the cluster metadata, given the comparison result `verdict`.
    pub fn marks(&self, verdict: &Verdict) -> ComparedReplicas {
        let replicas = self.replicas.iter().copied();
        match verdict {
            Verdict::Equal => replicas.map(|peer| (peer, None)).collect(),
            Verdict::Replace(outvoted) => {
                let mark = |peer| outvoted.contains_key(&peer).then_some(MissingData::Points);
                replicas.map(|peer| (peer, mark(peer))).collect()
            }
            Verdict::Rewrite(peer) => [(*peer, Some(MissingData::Unclear))].into(),
            Verdict::Inconclusive | Verdict::Alarm => ComparedReplicas::new(),
        }
    }
}

impl fmt::Display for Points {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.count == 1 { "point" } else { "points" };
        let more = if self.count > self.named.len() as u64 {
            ", …"
        } else {
            ""
        };
        write!(f, "{} {noun} ({}{more})", self.count, self.named.join(", "))
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let undecided =
            (self.undecided.count > 0).then(|| format!("no majority on {}", self.undecided));
        let outvoted = self.outvoted.iter();
        let outvoted = outvoted
            .map(|(peer, points)| format!("peer {peer} disagrees with the majority on {points}"));
        f.write_str(
            &undecided
                .into_iter()
                .chain(outvoted)
                .collect::<Vec<_>>()
                .join("; "),
        )
    }
}
