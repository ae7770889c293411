use serde_json::json;

use super::Expected::{Accepted, MissingPoint, Refused};
use super::filter::{Filter, Test};
use super::request::{AliasAction, Edit, Keys, NewCollection, Selector, VectorConfig};
use super::vector::Vector;
use super::*;

/// A point whose vector `v` and payload key `n` hold this number.
pub(crate) fn point(n: u64) -> Point {
    serde_json::from_value(json!({"vectors": {"v": [n]}, "payload": {"n": n}})).unwrap()
}

/// Creates a collection for such points.
pub(crate) fn create(name: &str) -> Request {
    let new = NewCollection {
        vectors: [("v".into(), VectorConfig::dot(1))].into(),
        shards: 1,
        ..NewCollection::default()
    };
    Request::CreateCollection(name.into(), new)
}

pub(crate) fn collection(change: Change) -> Request {
    Request::Change("c".into(), change)
}

pub(crate) fn write(write: Write) -> Request {
    Request::write("c", None, true, write)
}

fn filled() -> Model {
    let mut model = Model::default();
    let points = vec![(1, point(1)), (2, point(2))];
    for request in [create("c"), write(Write::upsert(points))] {
        assert_eq!(model.apply(&request), Accepted);
    }
    model
}

fn stored(model: &Model, id: Id) -> Option<&Point> {
    model.points[&"c".into()].get(&id)
}

#[test]
fn a_refused_request_changes_nothing() {
    let with_vector = |name: &str, vector| {
        let mut wrong = point(9);
        wrong.vectors.insert(name.into(), vector);
        write(Write::upsert(vec![(1, point(9)), (2, wrong)]))
    };
    let alias = |collection: &str| AliasAction::Create {
        alias: "a".into(),
        collection: collection.into(),
    };
    let key = Some(Keys::One("k".into()));
    for request in [
        create("c"),
        with_vector("unknown", Vector::Dense(vec![1.0])),
        with_vector("v", Vector::Dense(vec![1.0, 2.0])),
        with_vector("v", Vector::Multi(vec![vec![1.0]])),
        Request::Aliases(vec![alias("c"), alias("missing")]),
        Request::write("c", key, true, Write::upsert(vec![(1, point(9))])),
        collection(Change::CreateVector("v".into(), VectorConfig::dot(2))),
        collection(Change::CreateKey("k".into(), 1)),
    ] {
        let mut model = filled();
        assert_eq!(model.apply(&request), Refused, "{request:?}");
        assert_eq!(model, filled());
    }
}

#[test]
fn a_missing_point_is_reported_and_the_others_change() {
    let mut model = filled();
    let clear = Write::Edit(Selector::Ids(vec![1, 7]), Edit::ClearPayload);
    assert_eq!(model.apply(&write(clear)), MissingPoint);
    assert!(stored(&model, 1).unwrap().payload.is_empty());
    assert_eq!(stored(&model, 7), None);
}

#[test]
fn a_batch_without_wait_ends_at_the_missing_point_that_is_reported() {
    let clear = |id| Write::Edit(Selector::Ids(vec![1, id]), Edit::ClearPayload);
    let create = Write::upsert(vec![(3, point(3))]);
    let writes = [clear(7), create, clear(3), clear(8), clear(7)];
    let batch = |wait, length| {
        let (keys, writes) = (None, writes[..length].to_vec());
        collection(Change::Points(request::Writes { keys, wait, writes }))
    };
    for (id, length) in [(7, Some(1)), (8, Some(4)), (1, None), (3, None), (9, None)] {
        let applied = filled().until_missing(&batch(false, 5), id);
        assert_eq!(applied, length.map(|it| batch(false, it)), "{id}");
    }
    assert_eq!(filled().until_missing(&batch(true, 5), 8), None);
}

#[test]
fn a_condition_protects_only_points_that_exist() {
    let mut model = filled();
    model.apply(&write(Write::Upsert {
        points: (1..=3).map(|id| (id, point(9))).collect(),
        mode: request::Mode::Upsert,
        condition: Some(Filter::Key("n".into(), Test::Between(2.0, 3.0))),
    }));
    let found = [1, 2, 3].map(|id| stored(&model, id).cloned());
    assert_eq!(found, [1, 9, 9].map(|n| Some(point(n))));
}

#[test]
fn what_is_created_again_is_empty() {
    let mut model = filled();
    model.apply(&collection(Change::DeleteVector("v".into())));
    model.apply(&collection(Change::CreateVector(
        "v".into(),
        VectorConfig::dot(1),
    )));
    assert!(stored(&model, 1).unwrap().vectors.is_empty());
    model.apply(&Request::DeleteCollection("c".into()));
    model.apply(&create("c"));
    assert_eq!(stored(&model, 1), None);
}
