//! Derives the tolerances and the rate limits for comparing and repairing points from a collection's configuration.

use std::time::Duration;

use serde_json::Value;

use super::digest::VectorTolerances;

/// The tolerance for cosine vectors. Qdrant normalizes them again, with CPU-dependent instructions, when it moves a
/// point to another segment or streams it to another replica.
const COSINE: f64 = 1e-5;
/// The tolerance for float16 cosine vectors, which are also rounded again, by up to 2^-10 in each component.
const COSINE_FLOAT16: f64 = 2e-3;
/// The tolerance for turbo4 vectors, which can differ by their quantization error after being decoded and re-encoded.
const TURBO4: f64 = 0.2;
/// The share of strict mode's `read_rate_limit` that the comparison may use.
const RATE_SHARE: f64 = 0.05;
/// A repair uses at most the inverse of this of strict mode's `write_rate_limit`, which counts points.
const WRITE_DIVISOR: u32 = 4;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TolerancesAndRateLimits {
    pub tolerances: VectorTolerances,
    /// The minimum time between two page reads of one shard.
    pub min_read_interval: Duration,
    /// How many ids a client's read may name in its filter, and get back.
    pub max_ids_per_read: usize,
    pub max_points_per_write: usize,
    /// The minimum time for each point that is written.
    write_gap: Duration,
}

impl TolerancesAndRateLimits {
    /// `config` is the collection's configuration, as returned by `GET /collections/{name}`.
    pub(crate) fn from_collection_config(config: &Value) -> Self {
        let vectors = config.pointer("/params/vectors");
        let unnamed = vectors.filter(|vectors| vectors.get("size").is_some_and(Value::is_number));
        let named = vectors
            .filter(|_| unnamed.is_none())
            .and_then(Value::as_object);
        let named = named
            .into_iter()
            .flatten()
            .map(|(name, params)| (name.as_str(), params));
        let vectors = named.chain(unnamed.map(|params| ("", params)));
        let tolerances =
            vectors.filter_map(|(name, params)| Some((name.to_owned(), tolerance(params)?)));
        let strict = config.get("strict_mode_config");
        let strict = strict.filter(|strict| strict.get("enabled") == Some(&Value::Bool(true)));
        let limit = |name| {
            let limit = strict?.get(name)?.as_u64()?;
            u32::try_from(limit.max(1)).ok()
        };
        let writes = limit("write_rate_limit").map(|limit| limit.div_ceil(WRITE_DIVISOR));
        // Qdrant always rejects a write that is larger than a minute's limit. A tenth of ours keeps the pauses short.
        let batches = [
            writes.map(|it| it.div_ceil(10)),
            limit("upsert_max_batchsize"),
        ];
        let batch = batches.into_iter().flatten().min();
        let reads = [limit("max_query_limit"), limit("condition_max_size")];
        let ids = reads.into_iter().flatten().min();
        let gap = |per_minute| Duration::from_secs_f64(60.0 / (f64::from(per_minute) * RATE_SHARE));
        Self {
            tolerances: tolerances.collect(),
            min_read_interval: limit("read_rate_limit").map_or(Duration::ZERO, gap),
            max_ids_per_read: ids.map_or(usize::MAX, |ids| ids as usize),
            max_points_per_write: batch.map_or(usize::MAX, |batch| batch as usize),
            write_gap: writes.map_or(Duration::ZERO, |writes| Duration::from_secs(60) / writes),
        }
    }

    /// The pause after a write of `count` points.
    pub(crate) fn write_pause(&self, count: usize) -> Duration {
        (self.write_gap).saturating_mul(u32::try_from(count).unwrap_or(u32::MAX))
    }
}

fn tolerance(params: &Value) -> Option<f64> {
    let text = |name| params.get(name).and_then(Value::as_str);
    match (text("distance"), text("datatype")) {
        (_, Some("turbo4")) => Some(TURBO4),
        (_, Some("uint8")) => None,
        (Some("Cosine"), Some("float16")) => Some(COSINE_FLOAT16),
        (Some("Cosine"), _) => Some(COSINE),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_vectors_that_qdrant_re_encodes_have_a_tolerance() {
        let of = |vectors| {
            TolerancesAndRateLimits::from_collection_config(
                &json!({"params": {"vectors": vectors}}),
            )
            .tolerances
        };
        assert_eq!(
            of(json!({"size": 4, "distance": "Cosine"})),
            [(String::new(), COSINE)].into()
        );
        let named = json!({
            "size": {"size": 4, "distance": "Cosine", "datatype": "float16"},
            "euclid": {"size": 4, "distance": "Euclid", "datatype": "float16"},
            "turbo": {"size": 4, "distance": "Dot", "datatype": "turbo4"},
        });
        let expected = [
            ("size".to_owned(), COSINE_FLOAT16),
            ("turbo".to_owned(), TURBO4),
        ];
        assert_eq!(of(named), expected.into());
    }

    #[test]
    fn a_repair_fits_the_batch_size_and_the_write_rate_of_strict_mode() {
        for (batch, rate, expected) in [
            (Some(64), None, (64, 0)),
            (Some(64), Some(1200), (30, 6)),
            (None, Some(1), (1, 60)),
            (None, None, (usize::MAX, 0)),
        ] {
            let strict =
                json!({"enabled": true, "upsert_max_batchsize": batch, "write_rate_limit": rate});
            let rules = TolerancesAndRateLimits::from_collection_config(
                &json!({"strict_mode_config": strict}),
            );
            let pause = rules.write_pause(rules.max_points_per_write).as_secs();
            assert_eq!((rules.max_points_per_write, pause), expected);
        }
    }

    #[test]
    fn strict_mode_bounds_the_rate_of_pages_while_it_is_enabled() {
        for (enabled, expected) in [(true, 2), (false, 0)] {
            let strict = json!({"enabled": enabled, "read_rate_limit": 600});
            let rules = TolerancesAndRateLimits::from_collection_config(
                &json!({"strict_mode_config": strict}),
            );
            assert_eq!(rules.min_read_interval.as_secs(), expected);
        }
    }
}
