//! Tests that a filter selects the same points with and without a payload index.

use serde_json::{Value, json};

use crate::subject::Lab;

/// Asserts the number of points that meet the condition, among points that have these values of the field `f`.
async fn assert_matches(lab: &Lab, index: &str, values: &[Value], condition: Value, points: u64) {
    let node = lab.founder().await;
    node.create(1, 1, 30).await;
    let point = |(id, value)| json!({"id": id, "vector": [1], "payload": {"f": value}});
    let all = json!({"points": Vec::from_iter(values.iter().enumerate().map(point))});
    (node.put("/collections/c/points?wait=true", all).await).result();
    let count = async || {
        let filter = json!({"filter": {"must": [condition]}});
        let count = node.post("/collections/c/points/count", filter).await;
        count.result()["count"].clone()
    };
    assert_eq!(count().await, points, "without an index");
    let index = json!({"field_name": "f", "field_schema": index});
    (node.put("/collections/c/index?wait=true", index).await).result();
    assert_eq!(count().await, points, "with an index");
}

async fn is_null_needs_no_index(lab: Lab) {
    let values = [json!(null), json!([1, null]), json!([1]), json!([])];
    let condition = json!({"is_null": {"key": "f"}});
    assert_matches(&lab, "integer", &values, condition, 2).await;
}

async fn a_datetime_filter_needs_no_index(lab: Lab) {
    let times = ["000000001", "000001"].map(|it| json!(format!("2026-01-01T00:00:00.{it}Z")));
    let condition = json!({"key": "f", "range": {"gt": "2026-01-01T00:00:00Z"}});
    assert_matches(&lab, "datetime", &times, condition, 1).await;
}

async fn an_index_of_numbers_hides_no_uuid(lab: Lab) {
    let values = [json!("00000000-0000-4000-8000-000000000004"), json!(4)];
    let condition = json!({"key": "f", "match": {"value": values[0]}});
    assert_matches(&lab, "integer", &values, condition, 1).await;
}

async fn an_index_of_numbers_hides_no_time(lab: Lab) {
    let values = [json!("2026-01-02T00:00:00Z"), json!(4)];
    let condition = json!({"key": "f", "range": {"gt": "2026-01-01T00:00:00Z"}});
    assert_matches(&lab, "float", &values, condition, 1).await;
}

super::proofs!(
    "durable-writes": [an_index_of_numbers_hides_no_uuid, an_index_of_numbers_hides_no_time],
    "fixes-of-1-19-1": [is_null_needs_no_index],
    "fixes-of-1-20-0": [a_datetime_filter_needs_no_index],
);
