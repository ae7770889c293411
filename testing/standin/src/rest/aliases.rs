//! `/aliases`: collection aliases.

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::HeaderMap;
use axum::response::Response;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Api, Timeout, body, closed, timed};
use crate::aliases::AliasChange;
use crate::data;
use crate::model::Op;
use crate::node::META_OP_WAIT;
use crate::raft::message::Payload;

#[derive(Debug, Deserialize)]
struct Changes {
    actions: Vec<AliasChange>,
}

pub(super) async fn list(State(api): State<Api>) -> Response {
    timed(async { Ok(shown(&api, |_| true)) }).await
}

/// Lists a collection's aliases. Does not check that the collection exists, or resolve `name` as an alias.
pub(super) async fn of(State(api): State<Api>, Path(name): Path<String>) -> Response {
    timed(async { Ok(shown(&api, |collection| collection == name)) }).await
}

fn shown(api: &Api, wanted: impl Fn(&str) -> bool) -> Value {
    let aliases: Vec<Value> = api.node.read(|inner| {
        let all = inner.model.aliases.iter();
        let of = all.filter(|(_, collection)| wanted(collection));
        let show = |(alias, collection): (&String, &String)| {
            json!({"alias_name": alias, "collection_name": collection})
        };
        of.map(show).collect()
    });
    json!({"aliases": aliases})
}

/// Applies alias changes, and waits for all peers if a new alias name was introduced (upstream dispatcher.rs).
pub(super) async fn change(
    State(api): State<Api>,
    Query(timeout): Query<Timeout>,
    headers: HeaderMap,
    Json(request): Json<Value>,
) -> Response {
    timed(async {
        let timeout = timeout.get()?;
        api.node.read(|inner| {
            closed::admit_aliases(&inner.model, &api.node.settings, &headers, &request)
        })?;
        let Changes { actions } = body(request)?;
        let gone = |change: &AliasChange| matches!(change, AliasChange::Delete { .. });
        let news = !actions.iter().all(gone);
        let op = Payload::Op(Op::ChangeAliases { changes: actions });
        api.node.propose_and_wait(op, timeout).await?;
        if news {
            data::sync_peers(&api.node, timeout.unwrap_or(META_OP_WAIT)).await;
        }
        Ok(true)
    })
    .await
}
