//! Samples some points of a shard during its backup, and reads the same points again after a test restore.
//!
//! Only hashes of payloads and vectors are stored, so the records reveal nothing about their contents.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use planner::names::ShardId;
use planner::records::backup::ids::Sha256;
use planner::records::backup::{CollectionDescription, ShardKey};
use planner::verify::samples::{
    MAX_SAMPLE_POINTS, MAX_SAMPLE_SEARCHES, SampledPointFingerprint, SampledPointId,
    SampledPointState, SampledPoints, SampledSearch, SearchHit, SimilarityScore,
    VerificationSamples, unchanged_samples,
};
use qdrant_api::{Client, Error, Nearest, PointId, WholePoint};
use serde_json::Value;

use crate::log::error_chain;
use crate::store::sha256;

/// Reads sample points from one local shard.
#[derive(Clone, Debug)]
pub(crate) struct Sampler {
    client: Client,
    collection: String,
    shard: u32,
    key: Option<qdrant_api::ShardKey>,
}

/// The sample points as read before the shard's upload.
pub(crate) struct SampleBeforeUpload {
    ids: Vec<PointId>,
    sampled: SampledPoints,
}

impl Sampler {
    /// `client` must connect to a node that holds a replica of the shard.
    pub(crate) fn new(client: Client, collection: &str, shard: ShardId) -> Self {
        Self {
            client,
            collection: collection.to_owned(),
            shard: shard.0,
            key: None,
        }
    }

    /// Restricts searches to this shard's shard key. With custom sharding, a point id may exist under several keys.
    #[must_use]
    pub(crate) fn with_shard_key(self, description: Option<&CollectionDescription>) -> Self {
        let key = description.and_then(|what| what.shard_keys.get(&ShardId(self.shard)));
        let key = key.map(|key| match key {
            ShardKey::Number(number) => qdrant_api::ShardKey::Number(*number),
            ShardKey::Text(word) => qdrant_api::ShardKey::Keyword(word.clone()),
        });
        Self { key, ..self }
    }

    /// Picks and reads sample points from a shard of about `count` points. A backup is valid without samples, so errors
    /// are only logged.
    pub(crate) async fn sample_before_upload(&self, count: u64) -> Option<SampleBeforeUpload> {
        let result = async {
            let ids = self.pick(count).await?;
            let sampled = self.read(&ids, None).await?;
            Ok(SampleBeforeUpload { ids, sampled })
        };
        self.or_none(result.await)
    }

    /// Reads the sample points again, and returns those that have not changed.
    pub(crate) async fn unchanged_after_upload(
        &self,
        before: Option<SampleBeforeUpload>,
    ) -> Option<VerificationSamples> {
        let before = before?;
        let by: Vec<_> = queries(&before.sampled.searches);
        let after = self.or_none(self.read(&before.ids, Some(&by)).await)?;
        let (points, searches) = unchanged_samples(&before.sampled, &after);
        let sum = sum(&points, &searches)?;
        (!points.is_empty()).then_some(VerificationSamples {
            points,
            searches,
            checksum: sum,
        })
    }

    /// Reads the recorded sample points and repeats their searches.
    pub(crate) async fn resample(
        &self,
        samples: &VerificationSamples,
    ) -> Result<SampledPoints, Error> {
        let ids: Vec<_> = samples
            .points
            .iter()
            .map(|point| id_out(&point.id))
            .collect();
        self.read(&ids, Some(&queries(&samples.searches))).await
    }

    fn or_none<T>(&self, result: Result<T, Error>) -> Option<T> {
        let (collection, shard) = (&self.collection, self.shard);
        let failed = |error: &Error| {
            let why = error_chain(error);
            tracing::debug!("Cannot sample points of shard {shard} of {collection}: {why}");
        };
        result.inspect_err(failed).ok()
    }

    /// Picks point ids from the start of the shard and from three random offsets: one UUID, and two integers up to
    /// `count`, because most integer ids are in that range.
    async fn pick(&self, count: u64) -> Result<Vec<PointId>, Error> {
        let mut ids = Vec::new();
        let number = || PointId::Num(rand::random_range(0..=count));
        let uuid = PointId::Uuid(uuid::Uuid::new_v4().to_string());
        let each = u32::try_from(MAX_SAMPLE_POINTS / 4)
            .ok()
            .and_then(NonZeroU32::new);
        let each = each.unwrap_or(NonZeroU32::MIN);
        for offset in [None, Some(number()), Some(number()), Some(uuid)] {
            let page = self
                .client
                .ids_local(&self.collection, self.shard, offset.as_ref(), each);
            ids.extend(page.await?);
        }
        ids.sort_unstable();
        ids.dedup();
        Ok(ids)
    }

    /// Reads the points and runs `searches`. Each search is a vector name and the point whose vector is the query. If
    /// `searches` is `None`, the dense vectors of the first point are the queries.
    async fn read(
        &self,
        ids: &[PointId],
        searches: Option<&[(String, SampledPointId)]>,
    ) -> Result<SampledPoints, Error> {
        if ids.is_empty() {
            return Ok(SampledPoints::default());
        }
        let retrieved = self
            .client
            .retrieve_local(&self.collection, self.shard, ids)
            .await?;
        let complete: BTreeMap<SampledPointId, WholePoint> = retrieved
            .into_iter()
            .map(|point| (id_in(&point.id), point))
            .collect();
        let searches = match searches {
            Some(searches) => searches.to_vec(),
            None => complete.iter().next().map_or_else(Vec::new, |(id, first)| {
                let names = dense(&first.vector).into_iter();
                names.map(|(name, _)| (name, id.clone())).collect()
            }),
        };
        let mut sampled = SampledPoints {
            points: complete
                .iter()
                .map(|(id, p)| (id.clone(), hashed_point(p)))
                .collect(),
            searches: Vec::new(),
        };
        for (name, query_point) in searches.into_iter().take(MAX_SAMPLE_SEARCHES) {
            let vectors = complete.get(&query_point).map(|point| dense(&point.vector));
            let vector = vectors.and_then(|mut all| all.remove(&name));
            let Some(vector) = vector else { continue };
            let hits = self.search(&name, vector, ids, &mut sampled.points).await?;
            sampled.searches.push(SampledSearch {
                vector_name: name,
                query_point,
                hits,
            });
        }
        Ok(sampled)
    }

    async fn search(
        &self,
        name: &str,
        vector: &Value,
        ids: &[PointId],
        points: &mut BTreeMap<SampledPointId, SampledPointState>,
    ) -> Result<Vec<SearchHit>, Error> {
        let what = Nearest {
            vector,
            using: (!name.is_empty()).then_some(name),
            among: ids,
            key: self.key.as_ref(),
        };
        let mut found = BTreeMap::new();
        for scored in self.client.nearest(&self.collection, &what).await? {
            let id = id_in(&scored.id);
            if let Some(point) = points.get_mut(&id) {
                point.version = Some(scored.version);
            }
            found.insert(id, SimilarityScore(scored.score));
        }
        let found = found.into_iter();
        Ok(found.map(|(id, score)| SearchHit { id, score }).collect())
    }
}

/// Whether the recorded samples still match their checksum.
pub(crate) fn samples_match_checksum(samples: &VerificationSamples) -> bool {
    sum(&samples.points, &samples.searches) == Some(samples.checksum)
}

fn sum(points: &[SampledPointFingerprint], searches: &[SampledSearch]) -> Option<Sha256> {
    // Serializing these types cannot fail.
    let text = serde_json::to_value((points, searches)).ok()?;
    Some(hashed(&text))
}

fn queries(searches: &[SampledSearch]) -> Vec<(String, SampledPointId)> {
    let queries = searches.iter();
    queries
        .map(|search| (search.vector_name.clone(), search.query_point.clone()))
        .collect()
}

fn hashed_point(point: &WholePoint) -> SampledPointState {
    SampledPointState {
        payload_hash: hashed(&point.payload),
        vectors_hash: hashed(&point.vector),
        version: None,
    }
}

/// The dense vectors of a point, by name. Sparse vectors are JSON objects and are skipped.
fn dense(vector: &Value) -> BTreeMap<String, &Value> {
    match vector {
        Value::Array(_) => BTreeMap::from([(String::new(), vector)]),
        Value::Object(named) => {
            let named = named.iter().filter(|(_, vector)| vector.is_array());
            named.map(|(name, vector)| (name.clone(), vector)).collect()
        }
        _ => BTreeMap::new(),
    }
}

/// Hashes a value in a form that does not depend on the order of fields.
fn hashed(value: &Value) -> Sha256 {
    let mut text = String::new();
    canonical(value, &mut text);
    sha256(text.as_bytes())
}

fn canonical(value: &Value, into: &mut String) {
    match value {
        Value::Object(fields) => {
            let fields: BTreeMap<_, _> = fields.iter().collect();
            into.push('{');
            for (name, value) in fields {
                into.push_str(&Value::from(name.as_str()).to_string());
                into.push(':');
                canonical(value, into);
                into.push(',');
            }
            into.push('}');
        }
        Value::Array(values) => {
            into.push('[');
            for value in values {
                canonical(value, into);
                into.push(',');
            }
            into.push(']');
        }
        // Qdrant returns an empty payload as either `null` or `{}`.
        Value::Null => into.push_str("{}"),
        other => into.push_str(&other.to_string()),
    }
}

pub(crate) fn id_in(id: &PointId) -> SampledPointId {
    match id {
        PointId::Num(number) => SampledPointId::Number(*number),
        PointId::Uuid(uuid) => SampledPointId::Uuid(uuid.clone()),
    }
}

pub(crate) fn id_out(id: &SampledPointId) -> PointId {
    match id {
        SampledPointId::Number(number) => PointId::Num(*number),
        SampledPointId::Uuid(uuid) => PointId::Uuid(uuid.clone()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn hash_ignores_field_order_and_the_form_of_an_empty_payload() {
        let read = |text: &str| serde_json::from_str::<Value>(text).unwrap();
        let one = read(r#"{"b": [1, {"d": 2, "c": "null"}], "a": null}"#);
        let other = read(r#"{"a": null, "b": [1, {"c": "null", "d": 2}]}"#);
        assert_eq!(hashed(&one), hashed(&other));
        assert_eq!(hashed(&json!({})), hashed(&Value::Null));
        for (a, b) in [
            (json!([1, 2]), json!([2, 1])),
            (json!({"a": 1}), json!({"a": 2})),
            (json!(["a,b"]), json!(["a", "b"])),
            (json!("null"), json!("{}")),
            (json!([[1], 2]), json!([1, [2]])),
        ] {
            assert_ne!(hashed(&a), hashed(&b), "{a} {b}");
        }
    }

    #[test]
    fn dense_vectors_are_distinguished_from_sparse_ones() {
        let named =
            json!({"a": [0.5], "m": [[1.0], [2.0]], "s": {"indices": [1], "values": [1.0]}});
        assert_eq!(dense(&named).into_keys().collect::<Vec<_>>(), ["a", "m"]);
        assert_eq!(dense(&json!([1.0])).into_keys().collect::<Vec<_>>(), [""]);
        assert!(dense(&Value::Null).is_empty());
    }

    #[test]
    fn modified_samples_fail_the_checksum() {
        let point = |byte| SampledPointFingerprint {
            id: SampledPointId::Number(7),
            payload_hash: Sha256([byte; 32]),
            vectors_hash: Sha256([2; 32]),
        };
        let samples = |byte| VerificationSamples {
            points: vec![point(byte)],
            searches: Vec::new(),
            checksum: sum(&[point(1)], &[]).unwrap(),
        };
        assert!(samples_match_checksum(&samples(1)));
        assert!(!samples_match_checksum(&samples(3)));
    }
}
