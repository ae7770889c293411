//! The REST and gRPC forms of a read.

use reqwest::Method;
use serde_json::{Value, json};

use super::client::{self, Client, Error, HANG};
use super::rest::{self, Call, merged};
use super::{proto, proto_answers};
use crate::ecs::task::Task;
use crate::histories::model::read::{Example, Order, Question, Read, Search};
use crate::histories::model::vector::Vector;
use crate::histories::step::Protocol;

/// More than any collection of a history holds.
const ALL: usize = 2000;

/// What a read has in common in both protocols.
struct Form {
    /// The end of the REST path, and the gRPC method.
    route: (&'static str, &'static str),
    body: Value,
    /// The field with the list of requests of a gRPC batch.
    batch: Option<&'static str>,
}

struct Encoder {
    is_grpc: bool,
}

pub(crate) fn rest_call(read: &Read, page: &Value) -> Call {
    let query = (read.consistency.iter()).map(|level| format!("?consistency={level}"));
    let (name, query) = (&read.name, query.collect::<String>());
    if let Question::Retrieve(ids) = &read.question
        && let ([id], None) = (ids.as_slice(), &read.keys)
    {
        let id = rest::id(*id).to_string().replace('"', "");
        return Call {
            method: Method::GET,
            path: format!("/collections/{name}/points/{id}{query}"),
            body: Value::Null,
        };
    }
    let Form { route, body, batch } = Encoder { is_grpc: false }.form(&read.question, page);
    let filter = read.filter.as_ref().map(rest::filter);
    let body = merged(body, json!({"shard_key": read.keys, "filter": filter}));
    Call {
        method: Method::POST,
        path: format!("/collections/{name}/{}{query}", route.0),
        body: match batch {
            Some(_) => json!({"searches": [body]}),
            None => body,
        },
    }
}

pub(crate) fn grpc_call(read: &Read, page: &Value) -> (&'static str, Value) {
    let Form { route, body, batch } = Encoder { is_grpc: true }.form(&read.question, page);
    let keys = read.keys.as_ref().map(proto::keys);
    let mut body = merged(
        body,
        json!({"collection_name": read.name, "shard_key_selector": keys}),
    );
    if let Some(filter) = &read.filter {
        body = merged(body, json!({"filter": proto::filter(filter)}));
    }
    if let Some(list) = batch {
        body = json!({"collection_name": read.name, list: [body]});
    }
    let level = read
        .consistency
        .as_deref()
        .map(|it| match it.parse::<u64>() {
            Ok(factor) => json!({"factor": factor}),
            Err(_word) => json!({"type": proto::capitalized(it)}),
        });
    (route.1, merged(body, json!({"read_consistency": level})))
}

impl Encoder {
    fn either(&self, rest: Value, grpc: Value) -> Value {
        if self.is_grpc { grpc } else { rest }
    }

    fn id(&self, id: u64) -> Value {
        self.either(rest::id(id), proto::id(id))
    }

    fn with_payload(&self) -> Value {
        json!({"with_payload": self.either(json!(true), json!({"enable": true}))})
    }

    fn with_everything(&self) -> Value {
        let (rest, grpc) = (
            json!({"with_vector": true}),
            json!({"with_vectors": {"enable": true}}),
        );
        merged(self.with_payload(), self.either(rest, grpc))
    }

    /// `page` is the REST form of the offset of a scroll.
    fn form(&self, question: &Question, page: &Value) -> Form {
        let single = |route, body| Form {
            route,
            body,
            batch: None,
        };
        match question {
            Question::Retrieve(ids) => {
                let ids = json!({"ids": Vec::from_iter(ids.iter().map(|id| self.id(*id)))});
                single(
                    ("points", "Points/Get"),
                    merged(ids, self.with_everything()),
                )
            }
            Question::Scroll(limit) => {
                let offset = rest::parse_id(&json!({"id": page})).map(|id| self.id(id));
                let body = merged(
                    json!({"limit": limit, "offset": offset}),
                    self.with_everything(),
                );
                single(("points/scroll", "Points/Scroll"), body)
            }
            Question::Ordered {
                order,
                limit,
                is_query,
            } => {
                let order = json!({"order_by": self.order(order)});
                let body = merged(json!({"limit": limit}), self.with_payload());
                match is_query {
                    true => single(
                        ("points/query", "Points/Query"),
                        merged(body, json!({"query": order})),
                    ),
                    false => single(("points/scroll", "Points/Scroll"), merged(body, order)),
                }
            }
            Question::Count => single(("points/count", "Points/Count"), json!({"exact": true})),
            Question::Facet { key, limit } => {
                let body = json!({"key": key, "limit": limit, "exact": true});
                single(("facet", "Points/Facet"), body)
            }
            Question::Nearest {
                search,
                limit,
                offset,
                is_batch,
            } => {
                let (route, batch) = match (Family::of(search), is_batch) {
                    (Family::Query, false) => (("points/query", "Points/Query"), None),
                    (Family::Query, true) => (
                        ("points/query/batch", "Points/QueryBatch"),
                        Some("query_points"),
                    ),
                    (Family::Search, false) => (("points/search", "Points/Search"), None),
                    (Family::Search, true) => (
                        ("points/search/batch", "Points/SearchBatch"),
                        Some("search_points"),
                    ),
                    (Family::Recommend, false) => (("points/recommend", "Points/Recommend"), None),
                    (Family::Recommend, true) => (
                        ("points/recommend/batch", "Points/RecommendBatch"),
                        Some("recommend_points"),
                    ),
                };
                let body = merged(
                    self.search(search),
                    json!({"limit": limit, "offset": offset}),
                );
                Form { route, body, batch }
            }
            Question::Groups {
                search,
                key,
                limit,
                size,
                lookup,
            } => {
                let route = match Family::of(search) {
                    Family::Query => ("points/query/groups", "Points/QueryGroups"),
                    Family::Search => ("points/search/groups", "Points/SearchGroups"),
                    Family::Recommend => ("points/recommend/groups", "Points/RecommendGroups"),
                };
                let lookup = (lookup.as_ref())
                    .map(|it| merged(json!({"collection": it}), self.with_payload()));
                let body = json!({"group_by": key, "limit": limit, "group_size": size, "with_lookup": lookup});
                single(route, merged(self.search(search), body))
            }
            Question::Fusion {
                searches,
                is_by_rank,
            } => {
                let prefetch = searches.iter().map(|(using, vector)| {
                    let query = json!({"nearest": self.vector(vector)});
                    json!({"query": query, "using": using, "limit": ALL, "params": exact()})
                });
                let name = if *is_by_rank { "rrf" } else { "dbsf" };
                let fusion = self.either(json!(name), json!(name.to_uppercase()));
                let body = json!({"prefetch": Vec::from_iter(prefetch), "query": {"fusion": fusion}, "limit": ALL});
                single(
                    ("points/query", "Points/Query"),
                    merged(body, self.with_payload()),
                )
            }
        }
    }

    fn order(&self, order: &Order) -> Value {
        let direction = if order.is_descending { "desc" } else { "asc" };
        let start = (order.start_from).map(|it| self.either(json!(it), json!({"integer": it})));
        json!({
            "key": order.key,
            "direction": self.either(json!(direction), json!(proto::capitalized(direction))),
            "start_from": start,
        })
    }

    fn vector(&self, vector: &Vector) -> Value {
        self.either(json!(vector), proto::vector(vector))
    }

    fn search(&self, search: &Search) -> Value {
        let using = &search.using;
        let from = match &search.example {
            Example::Lookup(other, _) => self.either(
                json!({"collection": other, "vector": using}),
                json!({"collection_name": other, "vector_name": using}),
            ),
            _ => Value::Null,
        };
        let body = match (&search.example, search.is_legacy) {
            (Example::Vector(vector), false) => {
                json!({"query": {"nearest": self.vector(vector)}, "using": using})
            }
            (Example::Vector(vector), true) => {
                let grpc = match vector {
                    Vector::Sparse { indices, values } => {
                        json!({"vector": values, "sparse_indices": {"data": indices}})
                    }
                    dense => json!({"vector": dense}),
                };
                let grpc = merged(grpc, json!({"vector_name": using}));
                self.either(json!({"vector": {"name": using, "vector": vector}}), grpc)
            }
            (Example::Point(id) | Example::Lookup(_, id), false) => {
                let nearest = self.either(rest::id(*id), json!({"id": proto::id(*id)}));
                json!({"query": {"nearest": nearest}, "using": using, "lookup_from": from})
            }
            (Example::Point(id) | Example::Lookup(_, id), true) => {
                json!({"positive": [self.id(*id)], "using": using, "lookup_from": from})
            }
        };
        merged(
            merged(body, json!({"params": exact()})),
            self.with_payload(),
        )
    }
}

fn exact() -> Value {
    json!({"exact": true, "quantization": {"ignore": true}})
}

/// The routes that a search takes.
enum Family {
    Query,
    Search,
    Recommend,
}

impl Family {
    fn of(search: &Search) -> Self {
        match (&search.example, search.is_legacy) {
            (_, false) => Self::Query,
            (Example::Vector(_), true) => Self::Search,
            (Example::Point(_) | Example::Lookup(..), true) => Self::Recommend,
        }
    }
}

/// An answer, with its points in the form of REST.
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// Points, hits of a facet, groups or one count.
    pub rows: Vec<Value>,
    pub next_page: Value,
}

impl Client {
    /// Sends a read, and follows the pages of a scroll.
    pub(crate) async fn read(
        &self,
        task: &Task,
        read: &Read,
        protocol: Protocol,
    ) -> Result<Vec<Value>, Error> {
        let (mut rows, mut page) = (Vec::new(), Value::Null);
        while rows.len() < ALL {
            let found = match protocol {
                Protocol::Grpc => {
                    let (method, message) = grpc_call(read, &page);
                    proto_answers::found(&self.call(task, method, &message, HANG).await?)
                }
                Protocol::Rest | Protocol::RestColumns => {
                    self.read_rest(task, rest_call(read, &page)).await?
                }
            };
            let is_last = found.next_page.is_null() || found.next_page == page;
            rows.extend(found.rows);
            if is_last {
                break;
            }
            page = found.next_page;
        }
        Ok(rows)
    }

    async fn read_rest(&self, task: &Task, call: Call) -> Result<Found, Error> {
        let is_get = call.method == Method::GET;
        let request = self.request(task, call.method, &call.path);
        let request = if is_get {
            request
        } else {
            request.json(&call.body)
        };
        let result = match client::result(request).await {
            Err(Error::Refused(_, why)) if is_get && why.contains("Point with id") => json!([]),
            result => result?,
        };
        Ok(Found {
            next_page: result.get("next_page_offset").cloned().unwrap_or_default(),
            rows: rest_rows(result),
        })
    }
}

/// The rows of a result, however its route wraps them.
fn rest_rows(mut result: Value) -> Vec<Value> {
    let is_group = result.get("id").is_some();
    let mut lists = ["points", "groups", "hits"].into_iter();
    let list = lists.find(|name| !is_group && result.get(name).is_some());
    match (
        list.and_then(|name| result.get_mut(name)).map(Value::take),
        result,
    ) {
        (Some(Value::Array(rows)), _) | (_, Value::Array(rows)) => {
            rows.into_iter().flat_map(rest_rows).collect()
        }
        (_, row) => vec![row],
    }
}
