//! The routes through which this node's entrypoint follows and renews the read lease.

use std::time::{Duration, SystemTime};

use actix_web::{HttpResponse, get, put, web};
use api::grpc::raft_position;
use collection::read_lease;
use serde::{Deserialize, Serialize};
use storage::content_manager::errors::StorageError;

use crate::actix::auth::ActixAccessManage;
use crate::actix::helpers;

pub fn config(routes: &mut web::ServiceConfig) {
    routes.service(show).service(renew);
}

#[derive(Serialize)]
struct Lease {
    remaining_ms: u128,
    /// The index of the last Raft entry that this node has applied.
    applied: u64,
}

#[derive(Deserialize)]
struct Renewal {
    /// When this node was up to date, in milliseconds since 1970. An age would be wrong if either process froze.
    confirmed_at_ms: u64,
}

#[get("/cluster/read-lease")]
async fn show(_: ActixAccessManage) -> HttpResponse {
    let lease = Lease {
        remaining_ms: read_lease::remaining().as_millis(),
        applied: *raft_position::applied().borrow(),
    };
    helpers::time(async { Ok(lease) }).await
}

#[put("/cluster/read-lease")]
async fn renew(_: ActixAccessManage, renewal: web::Json<Renewal>) -> HttpResponse {
    helpers::time(async {
        let confirmed_at = SystemTime::UNIX_EPOCH + Duration::from_millis(renewal.confirmed_at_ms);
        let age = confirmed_at.elapsed().map_err(|_| StorageError::bad_request("confirmed_at_ms is in the future"))?;
        read_lease::renew(age);
        Ok(true)
    })
    .await
}
