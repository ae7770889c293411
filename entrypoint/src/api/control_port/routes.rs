//! Every route of the control port, with its access policy.

use axum::Router;
use axum::handler::Handler;
use axum::http::Method;
use axum::middleware::{from_fn_with_state, map_response};
use axum::routing::{self, MethodRouter};

use super::guard::{self, RoutePolicy};
use super::{
    Shared, access, catalog_routes, changes, collection_routes, diagnosis_routes, health_routes,
    internal_routes, manual_backup_routes, node_routes, openapi, overview_routes, pause_routes,
    quarantine_routes, rescue_routes, restore_routes, saved_points_routes, upload_routes,
};
use crate::api::grpc_health;
use crate::qdrant::UPLOADS_ROUTE;
use crate::repair::content::digest;
use crate::repair::local_sizes;
use crate::restore::loader;
use crate::restore::{downloader, upload};
use crate::restore::{serve_file, serve_other_store};

pub(super) struct Route {
    pub method: Method,
    pub path: &'static str,
    pub policy: RoutePolicy,
    handler: MethodRouter<Shared>,
}

#[rustfmt::skip]
pub(super) fn all() -> Vec<Route> {
    use RoutePolicy::{BackupFileDownload, BetweenTasks, Manage, Unauthenticated, Read, RateLimitedStoreRead};
    vec![
        // The status page contains no data. It fetches the data with the user's key.
        get("/", Unauthenticated, overview_routes::page),
        // The load balancer routes `/` to Qdrant, so the page needs a second path.
        get("/status", Unauthenticated, overview_routes::page),
        get("/livez", Unauthenticated, health_routes::livez),
        get("/readyz", Unauthenticated, health_routes::readyz),
        post(grpc_health::ROUTE, Unauthenticated, health_routes::grpc_ready),
        get("/metrics", Read, overview_routes::metrics),

        get("/v1/openapi.json", Unauthenticated, openapi::openapi),
        get("/v1/access", Unauthenticated, access::access),
        get("/v1/changes", RateLimitedStoreRead, changes::changes),
        get("/v1/status", Read, overview_routes::status),
        get("/v1/plan", Read, overview_routes::plan),
        get("/v1/overview", Read, overview_routes::overview),
        get("/v1/overview/collections", RateLimitedStoreRead, collection_routes::collections),
        get("/v1/overview/deletions", RateLimitedStoreRead, collection_routes::deletions),
        get("/v1/overview/load", RateLimitedStoreRead, diagnosis_routes::load),
        get("/v1/overview/support", Manage, diagnosis_routes::support),
        get("/v1/events", Read, overview_routes::events),
        get("/v1/peers", Read, overview_routes::peers),
        post("/v1/peers", Manage, node_routes::act),
        post("/v1/canary", Manage, overview_routes::canary),
        post("/v1/pause", Manage, pause_routes::set_pause),
        delete("/v1/pause", Manage, pause_routes::end_pause),

        get("/v1/catalog", RateLimitedStoreRead, catalog_routes::list),
        get("/v1/catalog/{backup}", RateLimitedStoreRead, catalog_routes::details),
        delete("/v1/catalog/{backup}", Manage, manual_backup_routes::delete),
        post("/v1/catalog/{backup}/expiry", Manage, manual_backup_routes::set_expiry),
        get("/v1/catalog/{backup}/snapshot", Manage, catalog_routes::download),
        post("/v1/catalog/{backup}/pin", Manage, catalog_routes::pin),
        delete("/v1/catalog/{backup}/pin", Manage, catalog_routes::unpin),
        post("/v1/verifications", Manage, catalog_routes::verify),
        get("/v1/backups", Read, catalog_routes::requested_backup),
        post("/v1/backups", Manage, catalog_routes::request_backup),
        get("/v1/backup-requests/{token}", Read, catalog_routes::request_progress),
        get("/v1/restores", Read, restore_routes::progress),
        post("/v1/restores", Manage, restore_routes::start),
        delete("/v1/restores", Manage, restore_routes::cancel),
        get("/v1/saved-points", RateLimitedStoreRead, saved_points_routes::saved_points),
        post("/v1/saved-points", Manage, saved_points_routes::put_points_back),
        post("/v1/rescue", Manage, rescue_routes::rescue),
        get("/v1/rescue/{task}", Manage, quarantine_routes::download_quarantined_data),

        get("/v1/hello", BetweenTasks, internal_routes::report),
        post(digest::ROUTE, BetweenTasks, internal_routes::digests),
        post(local_sizes::ROUTE, BetweenTasks, internal_routes::replica_sizes),
        post(loader::ROUTE, BetweenTasks, internal_routes::replica_loads),
        post(downloader::ROUTE, BetweenTasks, internal_routes::replica_downloads),
        post(UPLOADS_ROUTE, BetweenTasks, upload_routes::from_qdrant),
        post(upload::QUEUE_ROUTE, BetweenTasks, upload_routes::on_leader),
        post(rescue_routes::INTERNAL_ROUTE, BetweenTasks, rescue_routes::remedies),
        post(node_routes::LEADER_ROUTE, BetweenTasks, node_routes::on_leader),
        post(node_routes::TASK_ROUTE, BetweenTasks, node_routes::on_task),
        post(diagnosis_routes::LOAD_ROUTE, BetweenTasks, diagnosis_routes::task_load),
        post(diagnosis_routes::FILES_ROUTE, BetweenTasks, diagnosis_routes::task_files),
        post(quarantine_routes::INTERNAL_ROUTE, BetweenTasks, quarantine_routes::quarantined_data),
        get("/v1/backups/{*file}", BackupFileDownload, internal_routes::backup_file),
        get(serve_file::ROUTE, BackupFileDownload, internal_routes::backup_file),
        get(serve_other_store::ROUTE, BetweenTasks, internal_routes::other_store_file),
    ]
}

pub(super) fn router(shared: Shared) -> Router {
    let mut router = Router::new();
    for route in all() {
        let guard = from_fn_with_state((shared.clone(), route.policy), guard::enforce_route_policy);
        router = router.route(route.path, route.handler.route_layer(guard));
    }
    router
        .layer(map_response(guard::add_security_headers))
        .with_state(shared)
}

fn get<T: 'static>(
    path: &'static str,
    policy: RoutePolicy,
    handler: impl Handler<T, Shared>,
) -> Route {
    Route {
        method: Method::GET,
        path,
        policy,
        handler: routing::get(handler),
    }
}

fn post<T: 'static>(
    path: &'static str,
    policy: RoutePolicy,
    handler: impl Handler<T, Shared>,
) -> Route {
    Route {
        method: Method::POST,
        path,
        policy,
        handler: routing::post(handler),
    }
}

fn delete<T: 'static>(
    path: &'static str,
    policy: RoutePolicy,
    handler: impl Handler<T, Shared>,
) -> Route {
    Route {
        method: Method::DELETE,
        path,
        policy,
        handler: routing::delete(handler),
    }
}
