//! The OpenAPI description. Handlers describe their own responses; this module adds what follows from a route's
//! [`RoutePolicy`].

use axum::Json;
use axum::http::Method;
use serde_json::{Map, Value, json};
use utoipa::OpenApi;

use super::guard::RoutePolicy;
use super::limits::{BODY_TIMEOUT, CHANGES_PER_MINUTE, MAX_BODY_KIB, STORE_READS_PER_MINUTE};
use super::{
    access, catalog_routes, changes, collection_routes, diagnosis_routes, node_routes,
    overview_routes, pause_routes, quarantine_routes, rescue_routes, restore_routes, routes,
    saved_points_routes,
};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Qdrant cluster management API",
        description = "Any task serves these routes, also while no task is ready. Errors are one line of plain text."
    ),
    paths(
        openapi,
        access::access,
        changes::changes,
        overview_routes::status,
        overview_routes::plan,
        overview_routes::overview,
        collection_routes::collections,
        collection_routes::deletions,
        diagnosis_routes::load,
        diagnosis_routes::support,
        node_routes::act,
        overview_routes::events,
        overview_routes::peers,
        overview_routes::canary,
        pause_routes::set_pause,
        pause_routes::end_pause,
        saved_points_routes::saved_points,
        saved_points_routes::put_points_back,
        rescue_routes::rescue,
        quarantine_routes::download_quarantined_data,
    )
)]
struct Api;

/// Returns this description.
#[utoipa::path(get, path = "/v1/openapi.json", responses(
    (status = 200, description = "An OpenAPI 3.1 document.", body = Object),
))]
pub(super) async fn openapi() -> Json<Value> {
    Json(document())
}

pub(super) fn document() -> Value {
    let mut api = Api::openapi();
    api.merge(catalog_routes::CatalogApiDoc::openapi());
    api.merge(super::manual_backup_routes::ManualBackupApiDoc::openapi());
    api.merge(restore_routes::RestoreApiDoc::openapi());
    // Cargo.toml names no authors, which would otherwise appear as an empty contact.
    api.info.contact = None;
    let mut document = json!(api);
    for route in routes::all() {
        let pointer = operation_pointer(&route.method, route.path);
        if let Some(Value::Object(operation)) = document.pointer_mut(&pointer) {
            complete(operation, route.policy);
        }
    }
    if let Some(Value::Object(components)) = document.get_mut("components") {
        let schemes = json!({
            "api_key": {"type": "apiKey", "in": "header", "name": "api-key",
                "description": "One of Qdrant's API keys, or a Qdrant JWT with global access."},
            "bearer": {"type": "http", "scheme": "bearer", "description": "The same credentials as a bearer token."},
        });
        components.insert("securitySchemes".to_owned(), schemes);
    }
    document
}

fn operation_pointer(method: &Method, path: &str) -> String {
    let method = method.as_str().to_ascii_lowercase();
    format!("/paths/{}/{method}", path.replace('/', "~1"))
}

/// The names of a route's query parameters.
pub(super) fn query_parameters(method: &Method, path: &str) -> Vec<String> {
    let document = document();
    let parameters = document.pointer(&(operation_pointer(method, path) + "/parameters"));
    let parameters = parameters.and_then(Value::as_array).into_iter().flatten();
    let in_query = parameters.filter(|it| it.get("in").is_some_and(|place| place == "query"));
    let names = in_query.filter_map(|it| it.get("name")?.as_str());
    names.map(str::to_owned).collect()
}

/// Adds the security requirement and the refusals to an operation.
fn complete(operation: &mut Map<String, Value>, policy: RoutePolicy) {
    // The default tag is the name of the handler's module.
    operation.remove("tags");
    let security = match policy {
        RoutePolicy::Unauthenticated => json!([{}, {"api_key": []}, {"bearer": []}]),
        _ => json!([{"api_key": []}, {"bearer": []}]),
    };
    operation.insert("security".to_owned(), security);
    let mut refusals = refusals(policy);
    if operation.contains_key("parameters") {
        refusals.push((400, "A parameter is invalid.".to_owned()));
    }
    if operation.contains_key("requestBody") {
        refusals.push((415, "The content type is not application/json.".to_owned()));
        refusals.push((422, "A field is missing, unknown or invalid.".to_owned()));
    }
    let Some(Value::Object(responses)) = operation.get_mut("responses") else {
        return;
    };
    for (code, why) in refusals {
        let key = code.to_string();
        let own = responses.get(&key).and_then(|own| own.get("description"));
        let description = match own.and_then(Value::as_str) {
            Some(own) => format!("{own} {why}"),
            None => why,
        };
        responses.insert(key, json!({"description": description}));
    }
    for (code, response) in responses {
        let Value::Object(response) = response else {
            continue;
        };
        let text = json!({"text/plain": {"schema": {"type": "string"}}});
        response.entry("content").or_insert(text);
        if code == "429" {
            let seconds = json!({"description": "Seconds to wait.", "schema": {"type": "integer"}});
            response.insert("headers".to_owned(), json!({"Retry-After": seconds}));
        }
    }
}

fn refusals(policy: RoutePolicy) -> Vec<(u16, String)> {
    let needs = |level| (401, format!("The request lacks {level} access."));
    let origin = (403, "The request comes from another origin.".to_owned());
    let rate = |limit| {
        let why = format!("The task has received more than {limit} such requests a minute.");
        (429, why)
    };
    match policy {
        RoutePolicy::Unauthenticated
        | RoutePolicy::BackupFileDownload
        | RoutePolicy::BetweenTasks => Vec::new(),
        RoutePolicy::Read => vec![needs("read")],
        RoutePolicy::RateLimitedStoreRead => {
            vec![needs("read"), origin, rate(STORE_READS_PER_MINUTE)]
        }
        RoutePolicy::Manage => {
            let seconds = BODY_TIMEOUT.as_secs();
            vec![
                (
                    400,
                    "The body is unreadable or is not JSON, or a parameter is unknown.".to_owned(),
                ),
                needs("manage"),
                origin,
                (408, format!("The body did not arrive within {seconds} s.")),
                (413, format!("The body exceeds {MAX_BODY_KIB} KiB.")),
                rate(CHANGES_PER_MINUTE),
            ]
        }
    }
}
