//! Checks that counts and searches agree with the points that a scroll has found, and the model has accepted.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::content::Replica;
use crate::ecs::task::Task;
use crate::histories::generate::fields;
use crate::histories::model::Points;
use crate::histories::model::filter::Filter;
use crate::histories::model::point::Id;
use crate::histories::model::request::VectorConfig;
use crate::histories::model::schema::Collection;
use crate::histories::model::vector::{Vector, close};
use crate::histories::wire::client::{Client, Error};
use crate::histories::wire::rest;
use crate::verdict::Failure;
use crate::world::points::rest::Target;

const COUNTS: &str = "every index finds the points that match";
const SEARCHES: &str = "an exact search finds every vector";

/// Counts a replica's points without a filter, with each vector, and through each index.
pub(super) async fn count(
    client: &Client,
    task: &Task,
    replica: &Replica,
    collection: &Collection,
) -> Result<Option<Failure>, Error> {
    let (name, shard) = (&replica.target.collection, replica.shard);
    let path = format!("/collections/{name}/shards/{shard}/points/count");
    let of_vectors = collection.vectors.keys().cloned().map(Filter::HasVector);
    let of_indexes = collection
        .indexes
        .keys()
        .flat_map(|key| fields::probes(key, &replica.points));
    for filter in [Filter::All(Vec::new())]
        .into_iter()
        .chain(of_vectors)
        .chain(of_indexes)
    {
        let body = json!({"filter": rest::filter(&filter), "exact": true});
        let points = replica.points.iter();
        let expected = points
            .filter(|(id, point)| filter.matches(**id, point))
            .count();
        let found = match client.post(task, &path, &body).await {
            Ok(result) if result.get("count") == Some(&json!(expected)) => continue,
            Ok(result) => result.to_string(),
            Err(Error::Refused(_, why)) => why,
            Err(error) => return Err(error),
        };
        let detail = format!(
            "{name}/{shard} on {}: {body} gives {found}, not {expected}",
            task.name()
        );
        return Ok(Some(Failure::new(COUNTS, detail)));
    }
    Ok(None)
}

/// Searches each vector through a node, which reads its own replica of each shard that it has.
pub(super) async fn search(
    client: &Client,
    task: &Task,
    target: &Target,
    points: &Points,
    collection: &Collection,
) -> Result<Option<Failure>, Error> {
    let path = format!("/collections/{}/points/query", target.collection);
    for (name, config) in &collection.vectors {
        let query = fields::query(config);
        let body = json!({
            "query": query,
            "using": name,
            "shard_key": target.key,
            "limit": points.len() + 1,
            "params": {"exact": true, "quantization": {"ignore": true}},
        });
        let difference = match client.post(task, &path, &body).await {
            Ok(result) => difference(&result, &scores(points, name, &query, config), config),
            Err(Error::Refused(_, why)) => Some(why),
            Err(error) => return Err(error),
        };
        if let Some(difference) = difference {
            let detail = format!(
                "vector `{name}` of {target} on {}: {difference}",
                task.name()
            );
            return Ok(Some(Failure::new(SEARCHES, detail)));
        }
    }
    Ok(None)
}

fn scores(points: &Points, name: &str, query: &Vector, config: &VectorConfig) -> BTreeMap<Id, f32> {
    let points = points.iter();
    (points.filter_map(|(id, point)| Some((*id, query.score(point.vectors.get(name)?, config)?))))
        .collect()
}

fn difference(
    result: &Value,
    expected: &BTreeMap<Id, f32>,
    config: &VectorConfig,
) -> Option<String> {
    let row = |row| Some((rest::parse_id(row)?, row.get("score")?.as_f64()? as f32));
    let rows = result.get("points").and_then(Value::as_array);
    let Some(found) =
        rows.and_then(|rows| rows.iter().map(row).collect::<Option<BTreeMap<_, _>>>())
    else {
        return Some(format!("invalid answer {result}"));
    };
    // IDF weights come from statistics that lag behind deletions, so only the ids are exact.
    let any_score = *config == VectorConfig::Sparse { idf: true };
    let mut ids = expected.keys().chain(found.keys());
    ids.find_map(|id| match (found.get(id), expected.get(id)) {
        (Some(found), Some(expected)) if any_score || close(*expected, *found) => None,
        (found, expected) => Some(format!(
            "point {id} has the score {found:?}, not {expected:?}"
        )),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histories::model::tests::point;

    #[test]
    fn a_search_must_find_each_vector_with_its_score() {
        let (config, points) = (VectorConfig::dot(1), [(1, point(3))].into());
        let expected = scores(&points, "v", &Vector::Dense(vec![2.0]), &config);
        let hit = |id: Id, score: f32| json!({"id": id, "score": score});
        for (hits, named) in [
            (vec![hit(1, 6.0)], None),
            (
                vec![hit(1, 4.0)],
                Some("point 1 has the score Some(4.0), not Some(6.0)"),
            ),
            (vec![], Some("point 1 has the score None, not Some(6.0)")),
            (
                vec![hit(1, 6.0), hit(2, 0.0)],
                Some("point 2 has the score Some(0.0), not None"),
            ),
        ] {
            let found = difference(&json!({"points": hits}), &expected, &config);
            assert_eq!(found.as_deref(), named);
        }
    }
}
