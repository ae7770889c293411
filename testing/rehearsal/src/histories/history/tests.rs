use serde_json::json;

use super::*;
use crate::histories::model::request::{Edit, Selector, Write, Writes};
use crate::histories::model::tests::{collection, create, point, write};

pub(crate) fn upsert(n: u64) -> Write {
    Write::upsert(vec![(1, point(n))])
}

fn edit(edit: Edit) -> Write {
    Write::Edit(Selector::Ids(vec![1]), edit)
}

fn set(n: u64) -> Write {
    let fields = json!({"n": n}).as_object().cloned().unwrap();
    edit(Edit::SetPayload(fields, None))
}

/// The history of these writes to `c`, each with the times of its start and of its acknowledgement.
pub(crate) fn history(writes: &[(Write, u8, Option<u8>)]) -> History {
    let (mut history, mut calls) = (History::default(), Vec::new());
    history.apply(&create("c"));
    for time in 0..10 {
        let at = f64::from(time);
        for (sent, _, acknowledged) in writes.iter().filter(|(_, began, _)| *began == time) {
            let call = history.begin(write(sent.clone()), "t1", at);
            calls.push((call, *acknowledged));
            if acknowledged.is_none() {
                history.end(call, at, Err("timeout".into()));
            }
        }
        for (call, _) in calls.iter().filter(|(_, end)| *end == Some(time)) {
            history.end(*call, at, Ok(()));
        }
    }
    history
}

/// The possible values of `n` in point 1, where 0 stands for an absent point.
fn values(history: &History, since: Option<f64>) -> BTreeSet<u64> {
    let points = history.possible_points(&"c".into(), 1, since).into_iter();
    (points.map(|point| point.map_or(0, |point| point.payload["n"].as_u64().unwrap()))).collect()
}

fn now(writes: &[(Write, u8, Option<u8>)]) -> BTreeSet<u64> {
    values(&history(writes), None)
}

#[test]
fn either_concurrent_write_may_win_but_no_earlier_one() {
    let writes = [
        (upsert(1), 0, Some(1)),
        (upsert(2), 2, Some(5)),
        (upsert(3), 3, Some(4)),
    ];
    assert_eq!(now(&writes), [2, 3].into());
}

#[test]
fn a_write_without_an_answer_may_take_effect_late_or_never() {
    let writes = [
        (upsert(1), 0, None),
        (upsert(2), 2, Some(3)),
        (upsert(3), 4, None),
    ];
    assert_eq!(now(&writes), [1, 2, 3].into());
    assert_eq!(now(&[(upsert(1), 0, None)]), [0, 1].into());
    assert_eq!(
        now(&[(edit(Edit::Delete), 0, None), (upsert(1), 2, Some(3))]),
        [0, 1].into()
    );
}

#[test]
fn a_write_without_an_answer_must_not_take_effect_after_a_check() {
    let mut history = history(&[(upsert(1), 0, None)]);
    assert_eq!(history.unacknowledged(), [("c".into(), [1].into())]);
    history.settle(history.model().clone(), 10.0);
    assert_eq!(values(&history, None), [0].into());
    assert_eq!(history.unacknowledged(), []);
}

#[test]
fn an_acknowledged_change_holds_until_the_next_write() {
    let delete = edit(Edit::Delete);
    assert_eq!(
        now(&[(upsert(1), 0, Some(1)), (delete.clone(), 2, Some(3))]),
        [0].into()
    );
    assert_eq!(
        now(&[(delete, 0, Some(1)), (upsert(1), 2, Some(3))]),
        [1].into()
    );
    let changed = [
        (upsert(1), 0, Some(1)),
        (set(2), 2, Some(3)),
        (set(3), 4, Some(5)),
    ];
    assert_eq!(now(&changed), [3].into());
    assert_eq!(
        now(&[(set(1), 0, Some(1)), (upsert(2), 2, None)]),
        [0, 2].into()
    );
    assert_eq!(
        now(&[(upsert(1), 0, Some(3)), (set(2), 1, Some(2))]),
        [1, 2].into()
    );
}

#[test]
fn a_batch_without_an_answer_can_end_after_any_write() {
    let writes = Writes {
        keys: None,
        wait: true,
        writes: vec![upsert(1), set(2)],
    };
    let mut history = history(&[]);
    let call = history.begin(collection(Change::Points(writes)), "t1", 0.0);
    assert_eq!(values(&history, None), [0, 1, 2].into());
    history.end(call, 1.0, Ok(()));
    assert_eq!(values(&history, None), [2].into());
}

#[test]
fn a_backup_needs_only_the_writes_before_it() {
    let writes = [
        (upsert(1), 0, Some(1)),
        (upsert(2), 2, Some(3)),
        (upsert(3), 5, Some(6)),
    ];
    let mut history = history(&writes);
    assert_eq!(values(&history, Some(4.0)), [2, 3].into());
    let mut found = history.model().clone();
    found.apply(&write(upsert(3)));
    history.settle(found, 10.0);
    history.begin(write(upsert(4)), "t1", 11.0);
    assert_eq!(values(&history, Some(4.0)), [2, 3, 4].into());
    assert_eq!(values(&history, Some(7.0)), [3, 4].into());
}

#[test]
fn a_deletion_without_an_answer_allows_both_schemas() {
    let mut history = history(&[(upsert(1), 0, Some(1))]);
    let call = history.begin(Request::DeleteCollection("c".into()), "t1", 10.0);
    assert_eq!(history.possible_schemas().len(), 2);
    assert_eq!(values(&history, None), [0, 1].into());
    history.end(call, 11.0, Ok(()));
    assert_eq!(history.possible_schemas(), [Schema::default()]);
    assert_eq!(values(&history, None), [0].into());
}
