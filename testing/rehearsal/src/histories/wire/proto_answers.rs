//! Converts the gRPC answer to a read into the form of REST. Protobuf's JSON form omits default values, and has 64-bit
//! numbers as strings.

use serde_json::{Map, Value, json};

use super::reads::Found;

static ABSENT: Value = Value::Null;

fn field<'v>(message: &'v Value, name: &str) -> &'v Value {
    message.get(name).unwrap_or(&ABSENT)
}

fn list<'v>(message: &'v Value, name: &str) -> impl Iterator<Item = &'v Value> + use<'v> {
    field(message, name).as_array().into_iter().flatten()
}

fn map(fields: &Value, convert: fn(&Value) -> Value) -> Value {
    let fields = fields.as_object().into_iter().flatten();
    Map::from_iter(fields.map(|(name, it)| (name.clone(), convert(it)))).into()
}

fn integer(text: &Value) -> Value {
    json!(text.as_str().unwrap_or("0").parse::<i64>().ok())
}

pub(super) fn found(response: &Value) -> Found {
    let result = field(response, "result");
    let rows = match result {
        Value::Array(rows) => {
            // A batch has a list of points for each request.
            let points = |row| match field(row, "id") {
                Value::Null => Vec::from_iter(list(row, "result").map(point)),
                _ => vec![point(row)],
            };
            rows.iter().flat_map(points).collect()
        }
        Value::Null => list(response, "hits").map(facet_hit).collect(),
        _ if result.get("count").is_some() => {
            vec![json!({"count": integer(field(result, "count"))})]
        }
        _ => list(result, "groups").map(group).collect(),
    };
    Found {
        rows,
        next_page: value(field(response, "nextPageOffset")),
    }
}

fn facet_hit(hit: &Value) -> Value {
    json!({"value": value(field(hit, "value")), "count": integer(field(hit, "count"))})
}

fn group(group: &Value) -> Value {
    json!({
        "id": value(field(group, "id")),
        "hits": Vec::from_iter(list(group, "hits").map(point)),
        "lookup": group.get("lookup").map(point),
    })
}

fn point(point: &Value) -> Value {
    let vectors = field(point, "vectors");
    json!({
        "id": value(field(point, "id")),
        "score": field(point, "score").as_f64().unwrap_or_default(),
        "order_value": value(field(point, "orderValue")),
        "payload": map(field(point, "payload"), value),
        "vector": match vectors.get("vector") {
            Some(unnamed) => vector(unnamed),
            None => map(field(field(vectors, "vectors"), "vectors"), vector),
        },
    })
}

fn vector(vector: &Value) -> Value {
    let row = |dense| field(dense, "data").clone();
    match (vector.get("dense"), vector.get("multiDense")) {
        (Some(dense), _) => row(dense),
        (_, Some(multi)) => list(multi, "vectors").map(row).collect(),
        _ => field(vector, "sparse").clone(),
    }
}

/// The value of any message that is one choice of types.
fn value(message: &Value) -> Value {
    let Some((kind, inner)) = message.as_object().and_then(|it| it.iter().next()) else {
        return Value::Null;
    };
    match kind.as_str() {
        "num" | "int" | "integerValue" | "unsignedValue" => integer(inner),
        "nullValue" => Value::Null,
        "listValue" => list(inner, "values").map(value).collect(),
        "structValue" => map(field(inner, "fields"), value),
        _ => inner.clone(),
    }
}
