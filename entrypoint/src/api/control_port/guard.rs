//! Decides whether a request reaches its handler.

use std::net::SocketAddr;
use std::time::Instant;

use axum::body::Body;
use axum::extract::{ConnectInfo, MatchedPath, Query, Request, State};
use axum::http::header::{CACHE_CONTROL, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::access::{Access, Credential};
use super::overview_routes::FORWARDED_CANARY_PATH;
use super::refusal::Refusal;
use super::{Caller, Shared, limits, openapi, origin};

/// Who may call a route, and which limits apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoutePolicy {
    /// Needs no credential.
    Unauthenticated,
    /// Needs read access. It is cheap enough for polling.
    Read,
    /// Needs read access. It reads many files in the store, or calls every task, so its rate is limited.
    RateLimitedStoreRead,
    /// Needs manage access. Its rate and its body are limited.
    Manage,
    /// A backup file. It needs an API key.
    BackupFileDownload,
    /// A route between tasks. It needs an API key, and must not come through a load balancer.
    BetweenTasks,
}

pub(super) async fn enforce_route_policy(
    State((shared, policy)): State<(Shared, RoutePolicy)>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Result<Response, Refusal> {
    if policy == RoutePolicy::Unauthenticated {
        return Ok(next.run(request).await);
    }
    let credential = authorize(&shared, policy, &request)?;
    // The task that forwarded a request has already counted it, and records it.
    let is_forwarded = credential.is_used_between_tasks()
        && !origin::is_proxied(request.headers())
        && request.uri().path_and_query().map(|target| target.as_str())
            == Some(FORWARDED_CANARY_PATH);
    let rate = match (policy, credential.access()) {
        (RoutePolicy::Manage, _) if !is_forwarded => Some(&shared.rates.changes),
        (RoutePolicy::RateLimitedStoreRead, Access::Manage) => {
            Some(&shared.rates.store_reads_of_managers)
        }
        (RoutePolicy::RateLimitedStoreRead, _) => Some(&shared.rates.store_reads_of_readers),
        _ => None,
    };
    if let Some(rate) = rate {
        rate.try_acquire(Instant::now())?;
    }
    if policy != RoutePolicy::Manage {
        return Ok(next.run(request).await);
    }
    let whole = limits::read_limited_body(request).await?;
    let mut request = whole.clone().map(Body::from);
    check_query_parameters(&request)?;
    let caller = Caller::new(&shared, credential, peer, whole, is_forwarded);
    let client_gone = caller.gone.clone();
    request.extensions_mut().insert(caller);
    let _tells_the_handler = client_gone.drop_guard();
    // The server drops this future if the client disconnects. A change must not stop halfway or go unrecorded.
    let finished = tokio::spawn(next.run(request)).await;
    Ok(finished.unwrap_or_else(|error| {
        let why = format!("the request failed and may have taken effect: {error}\n");
        (StatusCode::INTERNAL_SERVER_ERROR, why).into_response()
    }))
}

/// Refuses a parameter that the route would ignore, because its sender expects another change, or none.
fn check_query_parameters(request: &Request) -> Result<(), Refusal> {
    let Query(given) = Query::<Vec<(String, String)>>::try_from_uri(request.uri())
        .map_err(|why| Refusal::BodyUnreadable(why.body_text()))?;
    if given.is_empty() {
        return Ok(());
    }
    let path = request.extensions().get::<MatchedPath>();
    let known = openapi::query_parameters(request.method(), path.map_or("", MatchedPath::as_str));
    match given.into_iter().find(|(name, _)| !known.contains(name)) {
        Some((name, _)) => Err(Refusal::UnknownParameter(name)),
        None => Ok(()),
    }
}

fn authorize(
    shared: &Shared,
    policy: RoutePolicy,
    request: &Request,
) -> Result<Credential, Refusal> {
    if policy == RoutePolicy::BetweenTasks && origin::is_proxied(request.headers()) {
        return Err(Refusal::InternalRouteViaProxy);
    }
    // This also protects a cluster that has no key. Plain reads need no check: without CORS headers, a browser hides
    // the response from another origin.
    if policy != RoutePolicy::Read && origin::is_cross_origin(request) {
        return Err(Refusal::CrossOrigin);
    }
    let credential = Credential::from_headers(shared, request.headers());
    if matches!(
        policy,
        RoutePolicy::Read | RoutePolicy::RateLimitedStoreRead
    ) {
        return credential.map_err(Refusal::NeedsReadCredential);
    }
    let credential = credential.map_err(Refusal::NeedsManageCredential)?;
    let is_enough = match policy {
        RoutePolicy::BackupFileDownload | RoutePolicy::BetweenTasks => {
            credential.is_used_between_tasks()
        }
        _ => credential.access() == Access::Manage,
    };
    match is_enough {
        true => Ok(credential),
        false => Err(Refusal::TooLittleAccess),
    }
}

/// Keeps browsers from caching a response or guessing its type.
pub(super) async fn add_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers
        .entry(CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    response
}
