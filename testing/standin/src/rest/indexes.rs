//! `/collections/{name}/index`: payload indexes. Each change goes through consensus and then to every replica, like a
//! write (upstream common/update.rs, `do_create_index`).

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::response::Response;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{Api, Timeout, body, timed};
use crate::data::{read, write};
use crate::error::ApiError;
use crate::indexes;
use crate::model::{Collection, Op};
use crate::node::Node;
use crate::raft::message::Payload;

/// The `?wait=` query parameter.
#[derive(Debug, Deserialize)]
pub(super) struct Wait {
    #[serde(default)]
    wait: bool,
}

#[derive(Debug, Deserialize)]
struct Create {
    field_name: String,
    #[serde(alias = "field_type")]
    field_schema: Option<Value>,
}

pub(super) async fn create(
    State(api): State<Api>,
    Path(name): Path<String>,
    Query(Wait { wait }): Query<Wait>,
    Query(timeout): Query<Timeout>,
    Json(request): Json<Value>,
) -> Response {
    let name = api.real(name);
    timed(async {
        let Create {
            field_name: field,
            field_schema,
        } = body(request)?;
        check(&field)?;
        let schema = field_schema.as_ref().map(indexes::schema).transpose()?;
        let longest = api.node.read(|inner| {
            let there = inner.model.collection(&name)?;
            Ok::<_, ApiError>(there.limit("max_timeout").and_then(Value::as_u64))
        })?;
        let asked = timeout.get()?.map(|asked| asked.as_secs());
        if let (Some(longest), Some(asked)) = (longest, asked)
            && asked > longest
        {
            let why = format!("Limit exceeded {asked} > {longest} for \"timeout\"");
            return Err(ApiError::bad_request(why));
        }
        let schema = schema.ok_or_else(|| {
            ApiError::bad_request(
                "Can't auto-detect field type, please specify `field_schema` in the request",
            )
        })?;
        let collection = name.clone();
        let op = Op::CreateIndex {
            collection,
            field,
            schema,
        };
        apply(&api, &name, op, (wait, timeout)).await
    })
    .await
}

pub(super) async fn delete(
    State(api): State<Api>,
    Path((name, field)): Path<(String, String)>,
    Query(Wait { wait }): Query<Wait>,
    Query(timeout): Query<Timeout>,
) -> Response {
    let name = api.real(name);
    timed(async {
        check(&field)?;
        let collection = name.clone();
        apply(
            &api,
            &name,
            Op::DropIndex { collection, field },
            (wait, timeout),
        )
        .await
    })
    .await
}

/// The `payload_schema` field of the collection info.
pub(super) async fn shown(
    node: &Arc<Node>,
    name: &str,
    collection: &Collection,
) -> Result<Value, ApiError> {
    let mut all = Map::new();
    if !collection.indexes.is_empty() {
        let points = read::scroll(node, name, None, None, usize::MAX).await?;
        for (field, schema) in &collection.indexes {
            let points = points.iter().map(|(_, point)| point);
            all.insert(field.clone(), indexes::shown(field, schema, points));
        }
    }
    Ok(Value::Object(all))
}

fn check(field: &str) -> Result<(), ApiError> {
    let bad = || format!("Format error in JSON body: Invalid json path: '{field}'");
    match indexes::path(field) {
        Some(_) => Ok(()),
        None => Err(ApiError::bad_request(bad())),
    }
}

async fn apply(
    api: &Api,
    name: &str,
    op: Op,
    (wait, timeout): (bool, Timeout),
) -> Result<Value, ApiError> {
    let timeout = timeout.get()?;
    api.node.propose_and_wait(Payload::Op(op), timeout).await?;
    let written = write::everywhere(&api.node, name, wait).await?;
    let status = if wait && written {
        "completed"
    } else {
        "acknowledged"
    };
    Ok(json!({"operation_id": written.then_some(0), "status": status}))
}
