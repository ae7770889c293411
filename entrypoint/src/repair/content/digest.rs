//! Hashes a page of points from this task's own replica, so that only digests cross the network.
//!
//! Tasks of different versions compare these digests. A change to the hashing needs a new [`ROUTE`].

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use planner::ids::PeerId;
use planner::names::ShardRef;
use planner::repair::content::{PointDigest, VectorSketch};
use qdrant_api::{Client, Error, PointId, WholePoint};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use store::sha256;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::platform::priority;

/// The control port route that serves page digests.
pub(crate) const ROUTE: &str = "/v1/digests";
/// The timeout for reading one page of points.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// The stack of the hashing thread, which recurses into nested payloads.
const STACK: usize = 8 << 20;
pub(super) const MAX_PAGE_POINTS: u32 = 512;

/// The tolerated error, relative to the vector's length, for each named vector that Qdrant may re-encode.
pub(crate) type VectorTolerances = BTreeMap<String, f64>;

/// The body of a request to [`ROUTE`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PageRequest {
    /// The peer that the request is meant for. Another task may have taken over that peer's address.
    #[serde(rename = "peer")]
    pub expected_peer: PeerId,
    #[serde(flatten)]
    pub(super) shard: ShardRef,
    pub(super) offset: Option<PointId>,
    pub(super) limit: NonZeroU32,
    pub(super) tolerances: VectorTolerances,
    #[serde(rename = "detailed")]
    pub(super) with_point_digests: bool,
}

/// The response from [`ROUTE`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PageDigest {
    /// A hash over the digests of all points in the page.
    pub(super) hash: u64,
    #[serde(rename = "count")]
    pub(super) point_count: usize,
    #[serde(rename = "bytes")]
    pub(super) qdrant_response_bytes: usize,
    #[serde(rename = "next")]
    pub(super) next_offset: Option<PointId>,
    #[serde(rename = "points")]
    pub(super) point_digests: Vec<(PointId, PointDigest)>,
}

/// Reads and hashes one page. `client` connects to the internal port of the local Qdrant.
///
/// Decoding and hashing run on a thread that yields to searches, and that does not hold up the reconcile loop.
///
/// # Errors
/// The request to Qdrant failed, or no thread can be started.
pub(crate) async fn read_page_digest(
    client: Client,
    request: PageRequest,
) -> anyhow::Result<PageDigest> {
    let (runtime, (sender, result)) = (Handle::current(), oneshot::channel());
    let thread = std::thread::Builder::new().name("digest".to_owned());
    thread.stack_size(STACK).spawn(move || {
        priority::set_thread_niceness(priority::BACKGROUND);
        // Fails only if the leader has stopped waiting.
        drop(sender.send(runtime.block_on(read_and_hash(&client, &request))));
    })?;
    Ok(result.await??)
}

async fn read_and_hash(client: &Client, request: &PageRequest) -> Result<PageDigest, Error> {
    let client = client.with_timeout(TIMEOUT);
    let (collection, shard) = (&request.shard.collection.0, request.shard.shard.0);
    let read = |limit: usize| {
        let limit = u32::try_from(limit).ok().and_then(NonZeroU32::new);
        let limit = limit.unwrap_or(NonZeroU32::MIN);
        client.scroll_replica_split(collection, shard, request.offset.as_ref(), limit)
    };
    let most = request.limit.get().min(MAX_PAGE_POINTS) as usize;
    let (_, page) = super::read_with_shrinking_limit(most, read).await?;
    let (mut all, mut point_digests) = (Vec::new(), Vec::new());
    for point in &page.points {
        let digest = digest_with(&point.rest, &point.dense, &request.tolerances);
        let projections = digest
            .vector_sketches
            .iter()
            .flat_map(|sketch| sketch.projections);
        let words = [digest.hash]
            .into_iter()
            .chain(digest.payload_float_bits.iter().copied());
        all.extend(
            words
                .chain(projections.map(f64::to_bits))
                .flat_map(u64::to_le_bytes),
        );
        if request.with_point_digests {
            point_digests.push((point.rest.id.clone(), digest));
        }
    }
    Ok(PageDigest {
        hash: hash(&all),
        point_count: page.points.len(),
        qdrant_response_bytes: page.bytes,
        next_offset: page.next_page_offset,
        point_digests,
    })
}

fn hash(bytes: &[u8]) -> u64 {
    let sum = sha256(bytes).0;
    sum.iter()
        .take(8)
        .fold(0, |hash, byte| (hash << 8) | u64::from(*byte))
}

/// How the numbers in a JSON value are hashed.
#[derive(Clone, Copy)]
enum Numbers {
    Payload,
    ExactVector,
    SketchedVector,
}

enum Vector<'a> {
    Json(&'a Value),
    Dense(&'a [f32]),
}

/// An unambiguous encoding of a point that does not depend on the order of keys.
#[derive(Default)]
struct Canonical {
    exact: Vec<u8>,
    floats: Vec<u64>,
    components: Vec<f32>,
}

pub(crate) fn digest(point: &WholePoint, tolerances: &VectorTolerances) -> PointDigest {
    digest_with(point, &BTreeMap::new(), tolerances)
}

/// The digest that the point has if the `dense` vectors are among its own.
fn digest_with(
    point: &WholePoint,
    dense: &BTreeMap<String, Vec<f32>>,
    tolerances: &VectorTolerances,
) -> PointDigest {
    let mut canonical = Canonical::default();
    match &point.id {
        PointId::Num(number) => canonical.word(b'i', *number),
        PointId::Uuid(uuid) => canonical.text(uuid),
    }
    match &point.payload {
        Value::Null => canonical.value(&Value::Object(Map::new()), Numbers::Payload),
        payload => canonical.value(payload, Numbers::Payload),
    }
    let mut vectors: BTreeMap<&str, Vector<'_>> = match &point.vector {
        Value::Null => BTreeMap::new(),
        Value::Object(named) => named
            .iter()
            .map(|(name, vector)| (name.as_str(), Vector::Json(vector)))
            .collect(),
        unnamed => [("", Vector::Json(unnamed))].into(),
    };
    vectors.extend(
        dense
            .iter()
            .map(|(name, floats)| (name.as_str(), Vector::Dense(floats))),
    );
    let mut vector_sketches = Vec::new();
    for (name, vector) in vectors {
        canonical.text(name);
        let tolerance = tolerances.get(name);
        let numbers = tolerance.map_or(Numbers::ExactVector, |_| Numbers::SketchedVector);
        match vector {
            Vector::Json(vector) => canonical.value(vector, numbers),
            Vector::Dense(floats) => {
                canonical.word(b'[', floats.len() as u64);
                canonical.components(floats, numbers);
            }
        }
        let components = std::mem::take(&mut canonical.components);
        vector_sketches.extend(tolerance.map(|tolerance| sketch(&components, *tolerance)));
    }
    PointDigest {
        hash: hash(&canonical.exact),
        payload_float_bits: canonical.floats,
        vector_sketches,
    }
}

impl Canonical {
    fn word(&mut self, tag: u8, word: u64) {
        self.exact.push(tag);
        self.exact.extend(word.to_le_bytes());
    }

    fn text(&mut self, text: &str) {
        self.word(b's', text.len() as u64);
        self.exact.extend(text.as_bytes());
    }

    fn components(&mut self, floats: &[f32], numbers: Numbers) {
        if let Numbers::SketchedVector = numbers {
            return self.components.extend_from_slice(floats);
        }
        for float in floats {
            let [a, b, c, d] = (float + 0.0).to_le_bytes();
            self.exact.extend_from_slice(&[b'v', a, b, c, d]);
        }
    }

    fn value(&mut self, value: &Value, numbers: Numbers) {
        match value {
            Value::Null => self.exact.push(b'n'),
            Value::Bool(flag) => self.word(b'b', u64::from(*flag)),
            Value::String(text) => self.text(text),
            Value::Number(number) => {
                let float = number.as_f64().unwrap_or_default();
                match (numbers, number.as_i64()) {
                    (Numbers::Payload, Some(integer)) => self.word(b'i', integer.cast_unsigned()),
                    // Floats include integers above `i64::MAX`, which other nodes receive as floats.
                    (Numbers::Payload, None) => {
                        self.exact.push(b'f');
                        // Adding zero turns -0.0 into 0.0, which Qdrant treats as the same value.
                        self.floats.push((float + 0.0).to_bits());
                    }
                    _ => self.components(&[float as f32], numbers),
                }
            }
            Value::Array(items) => {
                self.word(b'[', items.len() as u64);
                items.iter().for_each(|item| self.value(item, numbers));
            }
            Value::Object(fields) => {
                self.word(b'{', fields.len() as u64);
                for (key, field) in fields.iter().collect::<BTreeMap<_, _>>() {
                    self.text(key);
                    // The indices of a sparse vector are integers that `f32` cannot hold.
                    let integers = key == "indices";
                    self.value(field, if integers { Numbers::Payload } else { numbers });
                }
            }
        }
    }
}

fn sketch(components: &[f32], relative_tolerance: f64) -> VectorSketch {
    let (mut projections, mut squares) = ([0.0; 8], 0.0);
    let mut state = 0_u64;
    for component in components {
        let component = f64::from(*component);
        // The high bits of Knuth's linear congruential generator give the component's sign in each random projection.
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        // The signs are random, so a branch would be mispredicted half of the time.
        let signed = |bit: u32| f64::from_bits(component.to_bits() ^ ((state >> bit) << 63));
        let [a, b, c, d, e, f, g, h] = projections;
        projections = [
            a + signed(56),
            b + signed(57),
            c + signed(58),
            d + signed(59),
            e + signed(60),
            f + signed(61),
            g + signed(62),
            h + signed(63),
        ];
        squares += component * component;
    }
    VectorSketch {
        projections,
        tolerance: relative_tolerance * f64::sqrt(squares),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn of(payload: Value, vector: Value) -> PointDigest {
        let point = WholePoint {
            id: PointId::Num(1),
            payload,
            vector,
        };
        digest(&point, &[("cosine".to_owned(), 0.002)].into())
    }

    fn wave(phase: f32) -> Vec<f32> {
        (0..768_u16)
            .map(|at| (f32::from(at) * 1.7 + phase).sin() / 19.6)
            .collect()
    }

    #[test]
    fn every_change_that_a_client_can_make_changes_the_digest() {
        let mut one_component = wave(0.0);
        one_component[700] += 0.01;
        let sparse = |index: u32| json!({"s": {"indices": [index], "values": [1.0]}});
        let payloads = [
            json!({}),
            json!({"a": null}),
            json!({"a": 1}),
            json!({"a": 1.0}),
            json!({"a": "1"}),
            json!({"b": 1}),
            json!({"a": [1, 2]}),
            json!({"a": [2, 1]}),
            json!({"a": [[1], 2]}),
            json!({"a": 9_007_199_254_740_992_i64}),
            json!({"a": 9_007_199_254_740_993_i64}),
            json!({"a": 1_798_000_000.001}),
            json!({"a": 1_798_000_000.002}),
        ];
        let vectors = [
            json!([1.0, 2.0]),
            json!([1.0, 2.000_000_2]),
            json!([[1.0, 2.0]]),
            json!({"a": [1.0, 2.0]}),
            json!({"a": [1.0, 2.0], "b": [0.0]}),
            sparse(1 << 30),
            sparse((1 << 30) + 1),
            json!({"cosine": wave(0.0)}),
            json!({"cosine": wave(0.1)}),
            json!({"cosine": one_component}),
            json!({"cosine": [1.0, 0.0]}),
            json!({"cosine": [0.0, 1.0]}),
        ];
        let payloads = payloads.map(|payload| of(payload, Value::Null));
        let vectors = vectors.map(|vector| of(Value::Null, vector));
        let all: Vec<_> = payloads.iter().chain(&vectors).enumerate().collect();
        for (at, one) in &all {
            for (other_at, other) in &all {
                assert_eq!(one.matches(other), at == other_at, "{at} and {other_at}");
            }
        }
    }

    #[test]
    fn re_encoding_by_qdrant_does_not_count_as_a_difference() {
        let parsed = |text| serde_json::from_str::<Value>(text).unwrap();
        for (one, other) in [
            (Value::Null, json!({})),
            (parsed(r#"{"a":1,"b":2}"#), parsed(r#"{"b":2,"a":1}"#)),
            (json!({"a": u64::MAX}), json!({"a": u64::MAX as f64})),
            (json!({"a": 0.3}), json!({"a": 0.1 + 0.2})),
        ] {
            assert!(
                of(one.clone(), Value::Null).matches(&of(other, Value::Null)),
                "{one}"
            );
        }
        // Simulate Qdrant rounding the vector to float16 a second time.
        let rounded = wave(0.0)
            .into_iter()
            .map(|x| f32::from_bits(x.to_bits() & !0x1fff));
        for (one, other) in [
            (json!([1.0]), json!({"": [1]})),
            (Value::Null, json!({})),
            (
                json!({"cosine": wave(0.0)}),
                json!({"cosine": rounded.collect::<Vec<_>>()}),
            ),
        ] {
            assert!(
                of(Value::Null, one.clone()).matches(&of(Value::Null, other)),
                "{one}"
            );
        }
    }

    #[test]
    fn a_vector_has_the_same_digest_as_numbers_and_as_json() {
        let dense = BTreeMap::from(["", "cosine"].map(|name| (name.to_owned(), wave(0.0))));
        let rest = WholePoint {
            id: PointId::Num(1),
            payload: Value::Null,
            vector: json!({"between": [[1.0]]}),
        };
        let whole = json!({"": wave(0.0), "between": [[1.0]], "cosine": wave(0.0)});
        let split = digest_with(&rest, &dense, &[("cosine".to_owned(), 0.002)].into());
        assert_eq!(json!(split), json!(of(Value::Null, whole)));
    }

    /// Tasks of different versions must compute the same digest.
    #[test]
    fn the_digest_is_stable() {
        let digest = of(
            json!({"a": [1, 0.5, "x", true]}),
            json!({"": [1.5], "cosine": [0.75, 0.25]}),
        );
        assert_eq!(digest.hash, 9_910_850_713_428_678_599);
        assert_eq!(digest.payload_float_bits, [0.5_f64.to_bits()]);
        assert_eq!(
            digest.vector_sketches[0].projections,
            [1.0, 0.5, -0.5, 0.5, -1.0, 1.0, 1.0, 1.0]
        );
    }
}
