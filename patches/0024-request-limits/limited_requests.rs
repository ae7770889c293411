//! The REST API's part of the request limits: it checks that an upload fits, and reports a refusal as 422.

use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use actix_web::body::BoxBody;
use actix_web::dev::{Payload, ServiceRequest, ServiceResponse};
use actix_web::error::PayloadError;
use actix_web::http::{StatusCode, header};
use actix_web::middleware::Next;
use actix_web::{Error, HttpMessage};
use common::disk_reserve;
use futures::StreamExt;
use storage::request_limits;
use tokio::time::Instant;

use super::helpers::process_response_error;

/// Marks a request that recreates a collection from a backup.
const RESTORE: &str = "x-restore";

/// How much of an upload of unknown length is received between two checks.
const STEP: u64 = 1 << 20;

/// The directory that uploads are written to.
pub struct Uploads(pub PathBuf);

/// The REST API's middleware.
pub async fn rest(mut request: ServiceRequest, next: Next<BoxBody>) -> Result<ServiceResponse<BoxBody>, Error> {
    let restores = request.headers().contains_key(RESTORE) && is_from_entrypoint(&request);
    let handler = async move {
        match check_upload(&mut request) {
            Ok(()) => next.call(request).await,
            Err(error) => {
                let refusal = process_response_error(request_limits::refuse(error), Instant::now(), None);
                Ok(request.into_response(refusal))
            }
        }
    };
    let (response, refused) = request_limits::serve(restores, handler).await;
    let mut response = response?;
    if refused && response.status() == StatusCode::BAD_REQUEST {
        *response.response_mut().status_mut() = StatusCode::UNPROCESSABLE_ENTITY;
    }
    Ok(response)
}

/// The entrypoint restores only through the Qdrant of its own task. A proxy in the task also has a local address.
fn is_from_entrypoint(request: &ServiceRequest) -> bool {
    crate::client_gate::is_direct_with_full_access(request) && request.peer_addr().is_some_and(is_local)
}

/// Only an address of this host can be bound.
fn is_local(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_ok()
}

fn check_upload(request: &mut ServiceRequest) -> std::io::Result<()> {
    let is_upload = request.content_type().to_ascii_lowercase().starts_with("multipart/");
    let Some(directory) = request.app_data::<Uploads>().filter(|_| is_upload) else {
        return Ok(());
    };
    let directory = directory.0.clone();
    let length = request.headers().get(header::CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse().ok());
    disk_reserve::check(&directory, length.unwrap_or(STEP))?;
    // Other uploads and writes can take the room meanwhile.
    let mut unchecked = 0;
    let body = request.take_payload().map(move |chunk| {
        let chunk = chunk?;
        check_step(&directory, &mut unchecked, chunk.len() as u64).map_err(PayloadError::Io)?;
        Ok::<_, PayloadError>(chunk)
    });
    request.set_payload(Payload::from(body.boxed_local()));
    Ok(())
}

fn check_step(directory: &Path, unchecked: &mut u64, bytes: u64) -> std::io::Result<()> {
    *unchecked += bytes;
    if *unchecked < STEP {
        return Ok(());
    }
    disk_reserve::check(directory, std::mem::take(unchecked))
}
