//! Determines where a request comes from: which web origin, which address, and whether through a proxy.

use std::net::{IpAddr, SocketAddr};

use axum::extract::Request;
use axum::http::HeaderMap;
use axum::http::header::{HOST, ORIGIN};

/// Whether a browser sent the request for a page of another origin. Other clients send neither header.
pub(super) fn is_cross_origin(request: &Request) -> bool {
    let headers = request.headers();
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }
    // Browsers omit Sec-Fetch-Site on plain HTTP.
    let Some(origin) = headers.get(ORIGIN) else {
        return false;
    };
    let origin = origin.to_str().ok().and_then(|url| url.split_once("://"));
    // HTTP/2 has the host in the URI.
    let host = match request.uri().authority() {
        Some(authority) => Some(authority.as_str()),
        None => headers.get(HOST).and_then(|host| host.to_str().ok()),
    };
    !origin
        .zip(host)
        .is_some_and(|((_, origin), host)| origin.eq_ignore_ascii_case(host))
}

/// Whether the request passed a load balancer. Other forwarding headers do not count, because a sidecar proxy adds
/// them to requests between tasks.
pub(super) fn is_proxied(headers: &HeaderMap) -> bool {
    headers.contains_key("x-forwarded-for")
}

/// The client's address according to the last proxy. Earlier entries are whatever the client sent.
pub(super) fn forwarded_for(headers: &HeaderMap) -> Option<IpAddr> {
    let header = headers.get_all("x-forwarded-for").iter().next_back()?;
    let last = header.as_bytes().rsplit(|byte| *byte == b',').next()?;
    let last = str::from_utf8(last).ok()?.trim();
    // An Application Load Balancer can be configured to append the client's port.
    let with_port = || last.parse::<SocketAddr>().ok().map(|at| at.ip());
    last.parse().ok().or_else(with_port)
}
