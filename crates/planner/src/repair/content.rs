//! Decides whether the replicas of a shard hold the same points, and how a difference is repaired.
//!
//! * A point *differs* only if [`READS_TO_CONFIRM_DIFFERENCE`] reads in a row show the same differing values, and between
//!   them every replica applied all writes that any of them had received ([`SuspectedDifferences`]). A replica that has
//!   merely applied a recent write before the others is therefore never outvoted.
//! * A value wins the [`vote`] on a point if more than half of the replicas hold it, and those are independent
//!   [`witness_groups`].
//! * Outvoted points are overwritten one by one. An Active replica is never replaced by a transfer, which would also
//!   destroy the values on which it is right.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cluster::lineage::ReplicaCopyLineage;
use crate::cluster::missing_writes::MissingData;
use crate::cluster::view::ClusterView;
use crate::ids::PeerId;
use crate::names::ShardRef;

/// The number of consecutive reads that must show the same difference.
pub const READS_TO_CONFIRM_DIFFERENCE: u32 = 3;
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
    #[serde(rename = "floats")]
    pub payload_float_bits: Vec<u64>,
    /// Sketches of the vectors that Qdrant may re-encode, which are compared with a tolerance.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "sketches")]
    pub vector_sketches: Vec<VectorSketch>,
}

/// Random projections of a vector. The root mean square of the difference between two sketches estimates the
/// distance between their vectors.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VectorSketch {
    /// Sums of the vector's components, each with its own fixed sequence of signs.
    pub projections: [f64; 8],
    /// The largest distance between two vectors that Qdrant's re-encoding can explain.
    pub tolerance: f64,
}

impl PointDigest {
    /// Whether both digests describe the same point, apart from Qdrant's own rounding.
    pub fn matches(&self, other: &Self) -> bool {
        let mut floats = self
            .payload_float_bits
            .iter()
            .zip(&other.payload_float_bits);
        let mut sketches = self.vector_sketches.iter().zip(&other.vector_sketches);
        // The hash covers how many floats and sketches there are, so equal hashes imply equal lengths.
        self.hash == other.hash
            && floats.all(|(ours, theirs)| ours.abs_diff(*theirs) <= FLOAT_DRIFT)
            && sketches.all(|(ours, theirs)| ours.matches(theirs))
    }
}

impl VectorSketch {
    fn matches(&self, other: &Self) -> bool {
        let pairs = self.projections.iter().zip(&other.projections);
        let squares: f64 = pairs.map(|(ours, theirs)| (ours - theirs).powi(2)).sum();
        (squares / self.projections.len() as f64).sqrt() <= self.tolerance.max(other.tolerance)
    }
}

/// The digests of one point on every replica; `None` where the point is absent.
pub type PointDigestsByReplica = BTreeMap<PeerId, Option<PointDigest>>;

/// Whether two replicas hold the same value for a point. `None` is an absent point.
pub fn same_value(one: Option<&PointDigest>, other: Option<&PointDigest>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one.matches(other),
        (one, other) => one.is_some() == other.is_some(),
    }
}

/// The peers whose replica has a different value for the point than `value`.
fn dissenters(values: &PointDigestsByReplica, value: Option<&PointDigest>) -> BTreeSet<PeerId> {
    let differing = (values.iter()).filter(|(_, other)| !same_value(value, other.as_ref()));
    differing.map(|(peer, _)| *peer).collect()
}

/// Whether all replicas hold the same value for a point.
pub fn all_replicas_agree(values: &PointDigestsByReplica) -> bool {
    let mut all = values.values();
    all.any(|value| dissenters(values, value.as_ref()).is_empty())
}

/// The result of a vote on one point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Majority {
    /// A peer whose replica holds the majority's value.
    pub source_peer: PeerId,
    /// The replicas that hold another value.
    pub outvoted: BTreeSet<PeerId>,
}

/// The majority value of one point, if any.
pub fn vote(values: &PointDigestsByReplica, witnesses: &ReplicaCopyLineage) -> Option<Majority> {
    let mut options = values.iter().map(|(peer, value)| Majority {
        source_peer: *peer,
        outvoted: dissenters(values, value.as_ref()),
    });
    options.find(|option| {
        let holders = values.keys().filter(|peer| !option.outvoted.contains(peer));
        option.outvoted.len() * 2 < values.len()
            && witnesses.are_independent(&holders.copied().collect())
    })
}

/// The replicas of a shard that count as one witness in a [`vote`]: those copied from each other, and those that have
/// missed writes.
pub fn witness_groups(view: &ClusterView, shard: &ShardRef) -> ReplicaCopyLineage {
    let mut lineage = view
        .service
        .lineages
        .get(shard)
        .cloned()
        .unwrap_or_default();
    let replicas = || view.shard(shard).into_iter().flat_map(|it| &it.replicas);
    // A copy inherits these marks, so they may show a copy that no lineage records.
    let marked =
        replicas().filter(|(_, it)| it.missing_data > Some(MissingData::OutvotedOnSomePoints));
    let marked = marked.map(|(peer, _)| *peer).collect();
    lineage.copied_groups.insert(marked);
    lineage.retain_replicas(&replicas().map(|(peer, _)| *peer).collect());
    lineage
}

/// One replica for each distinct value that the replicas hold for a point.
pub fn one_holder_of_each_value(values: &PointDigestsByReplica) -> impl Iterator<Item = PeerId> {
    values.iter().filter_map(|(peer, value)| {
        let mut earlier = values.range(..peer);
        let is_new = !earlier.any(|(_, other)| same_value(value.as_ref(), other.as_ref()));
        (value.is_some() && is_new).then_some(*peer)
    })
}

/// Points that differed in one read and are being re-read to confirm the difference.
#[derive(Clone, Debug)]
pub struct SuspectedDifferences<Id> {
    points: BTreeMap<Id, Candidate>,
}

#[derive(Clone, Debug)]
struct Candidate {
    values: PointDigestsByReplica,
    /// The number of consecutive reads that returned `values`, with no write pending between them.
    reads: u32,
}

/// The outcome of re-reading some points.
#[derive(Clone, Debug, PartialEq)]
pub struct RereadOutcome<Id> {
    pub differing_points: BTreeMap<Id, PointDigestsByReplica>,
    /// The points for which writes or unoptimized segments make it impossible to tell whether the replicas agree.
    pub inconclusive_points: BTreeSet<Id>,
}

impl<Id: Ord> SuspectedDifferences<Id> {
    /// Starts with the points that differ in a first read.
    pub fn new(differing: BTreeMap<Id, PointDigestsByReplica>) -> Self {
        let first = |(id, values)| (id, Candidate { values, reads: 1 });
        Self {
            points: differing.into_iter().map(first).collect(),
        }
    }

    /// The points to read again, in order. Empty when no further read is needed.
    pub fn points_to_reread(&self) -> Vec<&Id> {
        let open = self
            .points
            .values()
            .any(|point| point.reads < READS_TO_CONFIRM_DIFFERENCE);
        self.points.keys().filter(|_| open).collect()
    }

    /// Records the points that differ in another read of [`Self::points_to_reread`]. `drained` means that, since the previous
    /// read, every replica has applied all earlier writes, and that `prevent_unoptimized` is not hiding any points.
    pub fn record_reread(
        &mut self,
        mut differing: BTreeMap<Id, PointDigestsByReplica>,
        drained: bool,
    ) {
        self.points.retain(|id, point| {
            let Some(values) = differing.remove(id) else {
                return false;
            };
            let same = values == point.values;
            point.reads = if same && drained { point.reads + 1 } else { 1 };
            point.values = values;
            true
        });
    }

    /// Whether two reads in a row show the same difference, with no write pending between them. That makes the
    /// remaining reads urgent, but does not yet justify a repair.
    pub fn any_persists(&self) -> bool {
        self.points.values().any(|point| point.reads > 1)
    }

    /// Classifies the points as differing or changing.
    pub fn finish(self) -> RereadOutcome<Id> {
        let (mut differing_points, mut inconclusive_points) = (BTreeMap::new(), BTreeSet::new());
        for (id, point) in self.points {
            if point.reads >= READS_TO_CONFIRM_DIFFERENCE {
                differing_points.insert(id, point.values);
            } else {
                inconclusive_points.insert(id);
            }
        }
        RereadOutcome {
            differing_points,
            inconclusive_points,
        }
    }
}

/// A bounded-size summary of a set of points.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Points {
    count: u64,
    named: Vec<String>,
}

impl Points {
    fn add(&mut self, count: u64, ids: &[String], most_named: usize) {
        self.count += count;
        let capacity = most_named.saturating_sub(self.named.len());
        self.named.extend(ids.iter().take(capacity).cloned());
    }
}

/// The results of the votes on points that differ, for the alarm.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PointVoteTally {
    outvoted: BTreeMap<PeerId, Points>,
    undecided: Points,
}

impl PointVoteTally {
    /// Counts the result of the vote on one point.
    pub fn add(&mut self, id: String, majority: Option<&Majority>) {
        let id = [id];
        let Some(majority) = majority else {
            return self.undecided.add(1, &id, NAMED_UNDECIDED);
        };
        for peer in &majority.outvoted {
            let points = self.outvoted.entry(*peer).or_default();
            points.add(1, &id, NAMED_OUTVOTED);
        }
    }

    /// Adds the results for other points.
    pub fn merge(&mut self, other: &Self) {
        let Points { count, named } = &other.undecided;
        self.undecided.add(*count, named, NAMED_UNDECIDED);
        for (peer, Points { count, named }) in &other.outvoted {
            let points = self.outvoted.entry(*peer).or_default();
            points.add(*count, named, NAMED_OUTVOTED);
        }
    }

    pub fn any_point_differs(&self) -> bool {
        !self.outvoted.is_empty() || self.undecided.count > 0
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

impl fmt::Display for PointVoteTally {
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
