//! Clients for the Qdrant nodes of other peers.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result};
use planner::ids::PeerId;
use qdrant_api::{BaseUrl, Client, ClusterInfo};

use crate::platform::discovery::ip_of_peer_uri;

/// Returns a client for the REST API of `peer`, derived from `client`, which is for the local Qdrant.
///
/// # Errors
/// The peer's address is unknown.
pub(crate) fn rest_client_for_peer(
    client: &Client,
    info: &ClusterInfo,
    peer: PeerId,
) -> Result<Client> {
    if peer.0 == info.peer_id {
        return Ok(client.clone());
    }
    rest_client_at(client, host_of_peer(info, peer)?)
}

/// Returns a client for the REST API at `host`, on the same port as the local Qdrant.
///
/// # Errors
/// No valid URL can be built.
pub(crate) fn rest_client_at(client: &Client, host: IpAddr) -> Result<Client> {
    let ours = client.base();
    let port = ours
        .port()
        .context("the port of Qdrant's REST API is unknown")?;
    let base = ours.elsewhere(SocketAddr::new(host, port));
    Ok(client.at(base?))
}

/// Returns a client for the internal (peer-to-peer) port of `peer`.
///
/// # Errors
/// The peer's URI is unknown or invalid.
pub(crate) fn internal_client_for_peer(
    client: &Client,
    info: &ClusterInfo,
    peer: PeerId,
) -> Result<Client> {
    let uri = info.peers.get(&peer.0).and_then(|uri| uri.address());
    let base = uri
        .context("the node's address is unknown")?
        .parse::<BaseUrl>();
    Ok(client.at(base?))
}

/// Returns the IP address that Raft lists for `peer`.
///
/// # Errors
/// The peer's address is unknown.
pub(crate) fn host_of_peer(info: &ClusterInfo, peer: PeerId) -> Result<IpAddr> {
    let uri = info.peers.get(&peer.0).and_then(|uri| uri.address());
    uri.and_then(ip_of_peer_uri)
        .context("the node's address is unknown")
}
