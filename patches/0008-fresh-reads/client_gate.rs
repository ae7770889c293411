//! The middleware of the REST and the gRPC port. It decides whether a client's request may run now.

use std::task::{Context, Poll};

use actix_web::body::BoxBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header;
use actix_web::middleware::Next;
use actix_web::rt::time::Instant;
use actix_web::{Error, HttpMessage as _};
use collection::callers::{self, Caller};
use collection::{fresh_reads, read_lease};
use futures::future::BoxFuture;
use storage::content_manager::errors::StorageResult;
use storage::rbac::{AccessRequirements, Auth};
use tonic::Status;
use tower::Service;

use crate::actix::helpers::process_response_error;
use crate::client_routes::Route;

/// How the `User-Agent` of the entrypoint and of Qdrant itself begins.
const NODE_AGENTS: [&str; 2] = ["qdrant-ecs-entrypoint", "Qdrant/"];

/// Returns the caller for which the handler runs.
async fn admit(caller: Caller, route: Route) -> StorageResult<Option<Caller>> {
    if route == Route::ReadPoints {
        fresh_reads::prove().await?;
    }
    match (caller, route) {
        // The other replicas cannot tell who has sent a write, so no replica may treat it differently.
        (Caller::Node, Route::WritePoints) | (Caller::Client, Route::Node) => Ok(None),
        (Caller::Node, _) => Ok(Some(caller)),
        // An upload waits in a queue for the restore that runs.
        (Caller::Client, Route::Upload) => admit_client(route).await.map(|()| None),
        (Caller::Client, _) => admit_client(route).await.map(|()| Some(caller)),
    }
}

async fn admit_client(route: Route) -> StorageResult<()> {
    // The replicas fence a write, and its timeout does not allow for a wait here.
    if route != Route::WritePoints {
        read_lease::hold().await?;
    }
    Ok(())
}

/// Whether the request has full access and has not passed a proxy, which would name its client.
pub fn is_direct_with_full_access(request: &ServiceRequest) -> bool {
    // Without an API key there is no `Auth`, and every client has full access.
    let has_full_access = request.extensions().get::<Auth>().is_none_or(|auth| {
        auth.unlogged_access().check_global_access(AccessRequirements::new().manage()).is_ok()
    });
    has_full_access && !request.headers().contains_key(header::X_FORWARDED_FOR)
}

fn caller_of(request: &ServiceRequest) -> Caller {
    let agent = request.headers().get(header::USER_AGENT);
    let names_a_node = agent.is_some_and(|agent| NODE_AGENTS.iter().any(|node| agent.as_bytes().starts_with(node.as_bytes())));
    if names_a_node && is_direct_with_full_access(request) {
        Caller::Node
    } else {
        Caller::Client
    }
}

/// The REST API's middleware.
pub async fn rest(request: ServiceRequest, next: Next<BoxBody>) -> Result<ServiceResponse<BoxBody>, Error> {
    let began = Instant::now();
    // This is the path that the router sees, without needless percent-encoding.
    let route = Route::of(request.method().as_str(), request.match_info().as_str());
    match admit(caller_of(&request), route).await {
        Ok(caller) => callers::serve(caller, async move { next.call(request).await }).await,
        Err(refusal) => Ok(request.into_response(process_response_error(refusal, began, None))),
    }
}

/// The gRPC API's middleware. Nodes use the internal port instead of this one.
#[derive(Clone)]
pub struct Grpc<S>(pub S);

impl<S, Body, Answer> Service<http::Request<Body>> for Grpc<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Answer>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    Body: Send + 'static,
    Answer: Default,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let route = Route::of(request.method().as_str(), request.uri().path());
        let mut service = self.0.clone();
        Box::pin(async move {
            match admit(Caller::Client, route).await {
                Ok(caller) => callers::serve(caller, service.call(request)).await,
                Err(refusal) => Ok(Status::from(refusal).into_http()),
            }
        })
    }
}
