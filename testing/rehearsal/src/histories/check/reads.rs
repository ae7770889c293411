//! Compares the answer to a read with the model.
//!
//! Of hits with equal scores or values, any may make the limit. Scores must be equal but for rounding, with two
//! exceptions, in which only the hits' number and membership count: IDF statistics lag behind deletions, differently on
//! each replica, and a fusion depends on those and on the order of equal hits.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::content::same;
use crate::histories::model::filter::values;
use crate::histories::model::point::{Id, Point};
use crate::histories::model::read::{Example, Order, Question, Search, Subject};
use crate::histories::model::request::{Distance, VectorConfig};
use crate::histories::model::vector::close;
use crate::histories::wire::rest;

/// Fails with the first difference.
pub(crate) fn compare<'m>(
    subject: &Subject<'m>,
    question: &'m Question,
    rows: &[Value],
) -> Result<()> {
    match question {
        Question::Retrieve(ids) => {
            let (stored, mut seen) = (BTreeMap::from_iter(subject.points()), BTreeSet::new());
            let ids = ids.iter().filter(|id| seen.insert(**id));
            let expected = ids.filter_map(|id| Some((*id, *stored.get(id)?)));
            whole_points(subject, &Vec::from_iter(expected), rows)
        }
        Question::Scroll(_) => whole_points(subject, &Vec::from_iter(subject.points()), rows),
        Question::Ordered { order, limit, .. } => ordered(subject, order, *limit, rows),
        Question::Count => {
            // gRPC omits a count of zero.
            let found = rows.first().map_or(Some(0), |it| it.get("count")?.as_u64());
            let expected = subject.points().count() as u64;
            ensure!(
                found == Some(expected),
                "it counts {found:?}, not {expected}"
            );
            Ok(())
        }
        Question::Facet { key, limit } => facet(subject, key, *limit, rows),
        Question::Nearest {
            search,
            limit,
            offset,
            ..
        } => Ranking::of(subject, search)?.is_page(rows, *offset, *limit),
        Question::Groups {
            search,
            key,
            limit,
            size,
            lookup,
        } => {
            groups(&Ranking::of(subject, search)?, key, (*limit, *size), rows)?;
            lookup
                .iter()
                .try_for_each(|other| lookups(subject, other, rows))
        }
        Question::Fusion { searches, .. } => {
            let is_hit = |point: &Point| {
                searches.iter().any(|(using, query)| {
                    let found = point
                        .vectors
                        .get(using)
                        .zip(subject.collection.vectors.get(using));
                    found.is_some_and(|(vector, config)| query.score(vector, config).is_some())
                })
            };
            let hits = subject.points().filter(|(_, point)| is_hit(point));
            let hits = Vec::from_iter(hits.map(|(id, point)| Hit {
                id,
                point,
                score: None,
            }));
            Ranking(hits).is_page(rows, 0, usize::MAX)
        }
    }
}

fn id_of(row: &Value) -> Result<Id> {
    rest::parse_id(row).with_context(|| format!("{row} has no id"))
}

fn has_payload(row: &Value, point: &Point) -> Result<()> {
    let (id, expected) = (id_of(row)?, json!(point.payload));
    let found = row.get("payload").cloned().unwrap_or_default();
    ensure!(
        found == expected,
        "point {id} has the payload {found}, not {expected}"
    );
    Ok(())
}

fn whole_points(subject: &Subject<'_>, expected: &[(Id, &Point)], rows: &[Value]) -> Result<()> {
    let ids = Vec::from_iter(expected.iter().map(|(id, _)| *id));
    let found = rows.iter().map(id_of).collect::<Result<Vec<_>>>()?;
    ensure!(found == ids, "it has the points {found:?}, not {ids:?}");
    for (row, (id, point)) in rows.iter().zip(expected) {
        let found = rest::parse_point(row.clone()).map(|(_, point)| point);
        ensure!(
            same(&subject.collection.vectors, Some(point), found.as_ref()),
            "point {id} is {row}, not {}",
            json!(point)
        );
    }
    Ok(())
}

/// A point appears once for each of its different values.
fn ordered(subject: &Subject<'_>, order: &Order, limit: usize, rows: &[Value]) -> Result<()> {
    let sign = if order.is_descending { -1.0 } else { 1.0 };
    let has_begun =
        |value: &f64| (order.start_from).is_none_or(|it| sign * value >= sign * it as f64);
    let mut expected = Vec::new();
    for (id, point) in subject.points() {
        let numbers = values(point, &order.key).iter().filter_map(Value::as_f64);
        expected.extend(numbers.filter(has_begun).map(|value| (value, id, point)));
    }
    expected.sort_by(|a, b| (sign * a.0).total_cmp(&(sign * b.0)).then(a.1.cmp(&b.1)));
    expected.dedup_by_key(|(value, id, _)| (*value, *id));
    let value_of = |row: &Value| row.get("order_value").and_then(Value::as_f64);
    let found = Vec::from_iter(rows.iter().filter_map(value_of));
    let first = Vec::from_iter(expected.iter().take(limit).map(|(value, ..)| *value));
    ensure!(found == first, "it has the values {found:?}, not {first:?}");
    for row in rows {
        let (id, value) = (id_of(row)?, value_of(row));
        let at = expected
            .iter()
            .position(|it| (Some(it.0), it.1) == (value, id));
        let at =
            at.with_context(|| format!("point {id} is no hit with {value:?}, or is there twice"))?;
        has_payload(row, expected.remove(at).2)?;
    }
    Ok(())
}

fn facet(subject: &Subject<'_>, key: &str, limit: usize, rows: &[Value]) -> Result<()> {
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    for (_, point) in subject.points() {
        let values = values(point, key).iter().filter(|it| !it.is_null());
        for value in BTreeSet::from_iter(values.map(Value::to_string)) {
            *counts.entry(value).or_default() += 1;
        }
    }
    let hit = |row: &Value| Some((row.get("value")?.to_string(), row.get("count")?.as_u64()?));
    let mut found: Vec<_> = rows
        .iter()
        .map(hit)
        .collect::<Option<_>>()
        .context("invalid hit")?;
    // An index lists the values of deleted points until it is rebuilt.
    found.retain(|(_, count)| *count > 0);
    let mut largest = Vec::from_iter(counts.values().copied());
    largest.sort_by_key(|count| std::cmp::Reverse(*count));
    largest.truncate(limit);
    ensure!(
        found
            .iter()
            .all(|(value, count)| counts.get(value) == Some(count))
            && found.iter().map(|it| it.1).eq(largest),
        "it counts {found:?}, not the largest of {counts:?}"
    );
    Ok(())
}

#[derive(Clone, Copy)]
struct Hit<'m> {
    id: Id,
    point: &'m Point,
    /// `None` if replicas may differ in it.
    score: Option<f32>,
}

/// All hits of a search, best first.
struct Ranking<'m>(Vec<Hit<'m>>);

impl<'m> Ranking<'m> {
    fn of(subject: &Subject<'m>, search: &'m Search) -> Result<Self> {
        let (query, config) = subject.query(search).context("the search is invalid")?;
        let hit = |(id, point): (Id, &'m Point)| {
            let score = query.score(point.vectors.get(&search.using)?, config)?;
            let score = (*config != VectorConfig::Sparse { idf: true }).then_some(score);
            (search.example != Example::Point(id)).then_some(Hit { id, point, score })
        };
        let mut hits = Vec::from_iter(subject.points().filter_map(hit));
        hits.sort_by(|a, b| {
            b.score
                .unwrap_or_default()
                .total_cmp(&a.score.unwrap_or_default())
        });
        if matches!(config, VectorConfig::Dense(it) if [Distance::Euclid, Distance::Manhattan].contains(&it.distance))
        {
            hits.reverse();
        }
        Ok(Self(hits))
    }

    /// The rows are different hits, with their scores and payloads.
    fn has(&self, rows: &[Value]) -> Result<()> {
        let mut left = BTreeMap::from_iter(self.0.iter().map(|hit| (hit.id, hit)));
        for row in rows {
            let id = id_of(row)?;
            let hit = left.remove(&id);
            let hit = hit.with_context(|| format!("point {id} is no hit, or is there twice"))?;
            has_score(row, hit)?;
            has_payload(row, hit.point)?;
        }
        Ok(())
    }

    fn is_page(&self, rows: &[Value], offset: usize, limit: usize) -> Result<()> {
        self.has(rows)?;
        let page = self.0.iter().skip(offset).take(limit);
        let (found, expected) = (rows.len(), page.len());
        ensure!(found == expected, "it has {found} hits, not {expected}");
        rows.iter()
            .zip(page)
            .try_for_each(|(row, hit)| has_score(row, hit).context("a better hit is left out"))
    }
}

fn has_score(row: &Value, hit: &Hit<'_>) -> Result<()> {
    let found = row
        .get("score")
        .and_then(Value::as_f64)
        .context("a hit has no score")? as f32;
    ensure!(
        hit.score.is_none_or(|score| close(score, found)),
        "point {} has the score {found}, but point {} has {:?}",
        id_of(row)?,
        hit.id,
        hit.score
    );
    Ok(())
}

/// Qdrant fills groups with a few further searches, and promises neither their full size nor their best hits.
fn groups(
    ranking: &Ranking<'_>,
    key: &str,
    (limit, size): (usize, usize),
    rows: &[Value],
) -> Result<()> {
    let mut groups: BTreeMap<String, Ranking<'_>> = BTreeMap::new();
    for hit in &ranking.0 {
        let values = values(hit.point, key).iter().filter(|it| !it.is_null());
        for value in BTreeSet::from_iter(values.map(Value::to_string)) {
            groups
                .entry(value)
                .or_insert(Ranking(Vec::new()))
                .0
                .push(*hit);
        }
    }
    let (found, expected) = (rows.len(), limit.min(groups.len()));
    ensure!(found == expected, "it has {found} groups, not {expected}");
    for row in rows {
        let value = row.get("id").context("a group has no id")?;
        let group = groups.remove(&value.to_string());
        let group = group.with_context(|| format!("{value} is no group, or is there twice"))?;
        let hits = row
            .get("hits")
            .and_then(Value::as_array)
            .context("a group has no hits")?;
        ensure!(
            (1..=size).contains(&hits.len()),
            "group {value} has {} hits",
            hits.len()
        );
        group
            .has(hits)
            .with_context(|| format!("in group {value}"))?;
    }
    Ok(())
}

fn lookups(subject: &Subject<'_>, other: &str, groups: &[Value]) -> Result<()> {
    for group in groups {
        let id = id_of(group)?;
        let expected = subject.model.points_of(other).and_then(|it| it.get(&id));
        match (group.get("lookup").filter(|it| !it.is_null()), expected) {
            (Some(row), Some(point)) => has_payload(row, point)?,
            (found, expected) => ensure!(
                found.is_none() && expected.is_none(),
                "group {id} looks up {found:?}, not {expected:?}"
            ),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histories::model::tests::point;

    #[test]
    fn a_page_may_have_any_of_the_equal_hits_but_must_lack_no_better_one() {
        let point = point(1);
        let hit = |id, score| Hit {
            id,
            point: &point,
            score: Some(score),
        };
        let ranking = Ranking(vec![hit(1, 9.0), hit(2, 5.0), hit(3, 5.0), hit(4, 1.0)]);
        for (hits, complaint) in [
            (&[(1, 9.0), (2, 5.0)][..], None),
            (&[(1, 9.0), (3, 5.0)], None),
            (&[(1, 9.0)], Some("it has 1 hits, not 2")),
            (&[(1, 9.0), (4, 1.0)], Some("a better hit is left out")),
            (
                &[(1, 9.0), (1, 9.0)],
                Some("point 1 is no hit, or is there twice"),
            ),
        ] {
            let row = |(id, score): &(Id, f32)| json!({"id": id, "score": score, "payload": point.payload});
            let result = ranking.is_page(&Vec::from_iter(hits.iter().map(row)), 0, 2);
            assert_eq!(result.err().map(|it| it.to_string()).as_deref(), complaint);
        }
    }
}
