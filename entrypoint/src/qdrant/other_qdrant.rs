//! Asks the Qdrant of another peer.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result};
use planner::ids::PeerId;
use qdrant_api::{BaseUrl, Client, ClusterInfo};

use crate::platform::discovery::host_of;

/// A client for the Qdrant of `peer`, as the address book has it; `client` asks our own.
///
/// # Errors
/// Why its address is not known; for people.
pub(crate) fn qdrant_of(client: &Client, info: &ClusterInfo, peer: PeerId) -> Result<Client> {
    if peer.0 == info.peer_id {
        return Ok(client.clone());
    }
    at(client, host_of_peer(info, peer)?)
}

/// A client for the Qdrant at `host`.
///
/// # Errors
/// Why there cannot be one; for people.
pub(crate) fn at(client: &Client, host: IpAddr) -> Result<Client> {
    let ours = client.base();
    let port = ours.port().context("its address is not known")?;
    let base = ours.elsewhere(SocketAddr::new(host, port));
    Ok(client.at(base?))
}

/// A client for the port on which `peer` talks to its peers.
///
/// # Errors
/// Why it cannot be asked; for people.
pub(crate) fn peer_port_of(client: &Client, info: &ClusterInfo, peer: PeerId) -> Result<Client> {
    let uri = info.peers.get(&peer.0).and_then(|uri| uri.address());
    let base = uri.context("its address is not known")?.parse::<BaseUrl>();
    Ok(client.at(base?))
}

/// The host of `peer`, as the address book has it.
///
/// # Errors
/// Why it is not known; for people.
pub(crate) fn host_of_peer(info: &ClusterInfo, peer: PeerId) -> Result<IpAddr> {
    let uri = info.peers.get(&peer.0).and_then(|uri| uri.address());
    uri.and_then(host_of).context("its address is not known")
}
