//! Finds the past state that a restored collection has.

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;
use serde_json::json;

use super::State;
use super::content::{Replica, same};
use crate::histories::model::point::Id;
use crate::histories::model::schema::{Collection, Schema};
use crate::histories::timeline::PastState;
use crate::world::points::rest::Target;

/// How far the end of a shard may lie from that of its collection's settings: two polls, and the time that one takes.
const APART: SignedDuration = SignedDuration::from_secs(3);

/// How one shard differs from a state.
struct ShardDifference {
    /// The points that it has, and the state does not have so.
    wrong: Vec<String>,
    /// The points of the state that no shard of its key has.
    missing: BTreeSet<Id>,
}

impl State {
    /// The schema of the state of `original` that the collection `name` has, which must be the only one that was read.
    pub(crate) fn find_among(
        &self,
        name: &str,
        original: &str,
        states: &[PastState],
    ) -> Result<Collection, String> {
        let mut why = format!("{original} did not exist");
        let mut checked: Vec<(&Collection, BTreeMap<_, Vec<_>>)> = Vec::new();
        for state in states.iter().rev() {
            let Some(collection) = state.model.schema.collections.get(original) else {
                continue;
            };
            let schema = Schema {
                collections: [(name.to_owned(), collection.clone())].into(),
                ..Schema::default()
            };
            if let Some(difference) = self
                .layouts
                .iter()
                .find_map(|it| it.objects.difference(&schema))
            {
                if checked.is_empty() {
                    why = difference;
                }
                continue;
            }
            if checked.last().is_none_or(|(known, _)| *known != collection) {
                let shards = BTreeMap::from_iter(
                    self.replicas
                        .iter()
                        .map(|it| ((&it.target.key, it.shard), it)),
                );
                let of_shard = |(shard, replica)| {
                    let each = states.iter().filter_map(|it| {
                        Some((it, self.difference(replica, collection, original, it)?))
                    });
                    (shard, each.collect())
                };
                checked.push((collection, shards.into_iter().map(of_shard).collect()));
            }
            let Some((_, differences)) = checked.last() else {
                continue;
            };
            let is_near = |other: &PastState| {
                other.from.duration_since(state.to) <= APART
                    && state.from.duration_since(other.to) <= APART
            };
            let mut unexplained = collection.shards.keys().filter_map(|key| {
                let shards = differences.iter().filter(|((own, _), _)| *own == key);
                let near = shards.map(|(_, all)| {
                    all.iter()
                        .filter(|it| is_near(it.0))
                        .map(|it| &it.1)
                        .collect()
                });
                explain(near.collect())
                    .err()
                    .map(|why| format!("shard key {key:?}: {why}"))
            });
            match unexplained.next() {
                None => return Ok(collection.clone()),
                Some(difference) => why = difference,
            }
        }
        Err(why)
    }

    /// A vector that `restored` lacks may have been created or deleted between the ends of the shard and the settings.
    fn difference(
        &self,
        replica: &Replica,
        restored: &Collection,
        original: &str,
        state: &PastState,
    ) -> Option<ShardDifference> {
        let vectors = &state.model.schema.collections.get(original)?.vectors;
        let target = Target {
            collection: original.to_owned(),
            key: replica.target.key.clone(),
        };
        let points = state.model.points.get(&target)?;
        let wrong = replica.points.iter().filter_map(|(id, found)| {
            let mut expected = points.get(id).cloned();
            if let Some(point) = &mut expected {
                point
                    .vectors
                    .retain(|name, _| restored.vectors.get(name) == vectors.get(name));
            }
            let is_same = same(vectors, expected.as_ref(), Some(found));
            (!is_same).then(|| {
                format!(
                    "point {id} is {:.600}, not {:.600}",
                    json!(found).to_string(),
                    json!(expected).to_string()
                )
            })
        });
        let shards = self.replicas_of(&replica.target);
        let missing = points
            .keys()
            .filter(|id| shards.iter().all(|it| !it.points.contains_key(id)));
        Some(ShardDifference {
            wrong: wrong.take(5).collect(),
            missing: missing.copied().collect(),
        })
    }
}

/// Checks that each shard of a key has one of its states. The shard of an absent point is unknown, so it is enough that
/// the state of any shard lacks it.
fn explain(shards: Vec<Vec<&ShardDifference>>) -> Result<(), String> {
    let mut missing_everywhere: Option<BTreeSet<BTreeSet<Id>>> = None;
    for states in shards {
        let nearest = states
            .iter()
            .min_by_key(|it| it.wrong.len())
            .ok_or("it did not exist")?;
        if !nearest.wrong.is_empty() {
            return Err(nearest.wrong.join("\n  "));
        }
        let own = states
            .iter()
            .filter(|it| it.wrong.is_empty())
            .map(|it| &it.missing);
        missing_everywhere = Some(match missing_everywhere {
            None => own.cloned().collect(),
            Some(others) => own
                .flat_map(|own| others.iter().map(move |other| own & other))
                .collect(),
        });
    }
    match missing_everywhere
        .into_iter()
        .flatten()
        .min_by_key(BTreeSet::len)
    {
        Some(missing) if !missing.is_empty() => Err(format!("the points {missing:?} are missing")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_may_be_absent_only_if_a_state_that_a_shard_has_lacks_it() {
        let state = |wrong: &[&str], missing: &[Id]| ShardDifference {
            wrong: wrong.iter().map(ToString::to_string).collect(),
            missing: missing.iter().copied().collect(),
        };
        let (has_1, has_2, other) = (state(&[], &[1]), state(&[], &[2]), state(&["point 3"], &[]));
        assert_eq!(explain(vec![vec![&has_1], vec![&has_1, &has_2]]), Ok(()));
        assert_eq!(
            explain(vec![vec![&has_1], vec![&has_1, &other]]),
            Err("the points {1} are missing".into())
        );
        assert_eq!(explain(vec![vec![&other]]), Err("point 3".into()));
    }
}
