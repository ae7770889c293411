//! Decides which REST requests end when their client disconnects.
//!
//! The server drops a request's handler when the connection closes, which is how a write learns that its client is
//! gone. Other changes must run to their end: a dropped Raft proposal stays registered as pending, and if it is lost,
//! identical proposals wait for it instead of being sent.

use actix_web::Error;
use actix_web::body::BoxBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::error::ErrorInternalServerError;
use actix_web::http::Method;
use actix_web::middleware::Next;
use collection::callers;

/// The REST API's middleware.
pub async fn rest(request: ServiceRequest, next: Next<BoxBody>) -> Result<ServiceResponse<BoxBody>, Error> {
    if request.method() == Method::GET || is_for_points(request.path()) || is_recovery(request.path()) {
        return next.call(request).await;
    }
    let detached = actix_web::rt::spawn(callers::serve(callers::current(), async move { next.call(request).await }));
    detached.await.map_err(ErrorInternalServerError)?
}

fn is_for_points(path: &str) -> bool {
    let in_collection = path.strip_prefix("/collections/");
    in_collection.is_some_and(|path| path.split('/').nth(1) == Some("points"))
}

/// These run in a task of their own. Dropping the handler tells it that no client will hear of a failure.
fn is_recovery(path: &str) -> bool {
    path.ends_with("/snapshots/upload") || path.ends_with("/snapshots/recover")
}
