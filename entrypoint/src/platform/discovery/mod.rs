//! Peer discovery: DNS lookups find candidate addresses, and probes find out what is running at each.
//!
//! This module only observes. The planner decides what the results mean for bootstrapping or joining, and callers
//! merge results across iterations and filter out this task's own address.
//!
//! Each failure mode of a lookup or probe is a distinct value, because they prove different things: NXDOMAIN is a
//! definite answer, while a timeout is not.

mod answer;
mod live_addresses;
mod node_report;
mod probe;
mod resolver;
pub(crate) mod waiting_tasks;

pub use answer::DnsAnswer;
use planner::observation::Probe as Seen;
use std::net::{IpAddr, SocketAddr};

pub(crate) use live_addresses::LiveAddresses;
pub(crate) use probe::{AddressTrust, Ports, Probe, Prober};
pub use resolver::{RecordKind, Resolver, ResolverConfig};

/// An error in setting up discovery. Lookups and probes themselves never return errors: their failures are reported as
/// [`DnsAnswer`] and [`Probe`] values.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    #[error("the DNS name `{name}` cannot be looked up: {why}")]
    InvalidDnsName {
        /// The name as configured.
        name: String,
        /// Why the name is invalid and, where possible, what to use instead.
        why: String,
    },
    /// No DNS server was configured and the system's own configuration cannot be used.
    #[error("cannot read the system's DNS servers from /etc/resolv.conf")]
    UnusableSystemDnsConfig(#[source] hickory_resolver::net::NetError),
    /// The resolver library rejected its configuration.
    #[error("cannot set up the DNS resolver for `{name}`")]
    ResolverSetup {
        /// The name as configured.
        name: String,
        /// The underlying resolver error.
        #[source]
        source: hickory_resolver::net::NetError,
    },
    /// The API key contains characters that are invalid in an HTTP header.
    #[error(
        "the API key contains characters that are not allowed in an HTTP header; use a key with only visible ASCII characters"
    )]
    InvalidApiKey,
    /// The HTTP client rejected its TLS configuration.
    #[error("cannot set up the HTTP client for probes")]
    HttpClientSetup(#[source] rustls::Error),
}

/// Converts a probe result to the planner's observation, without reading the peer's cluster metadata.
pub fn planner_probe_without_identity(probe: Probe) -> Seen {
    match probe {
        Probe::Report(report) => Seen::Reported {
            report,
            cluster_identity: None,
            orders: None,
        },
        Probe::Unauthorized { status } => Seen::Inconclusive(format!(
            "it rejects this node's API key with HTTP {status} (was the key changed?)"
        )),
        Probe::Malformed(what) => Seen::Inconclusive(what),
        Probe::Frozen(why) => Seen::Frozen(format!(
            "it accepts connections but does not respond: {why}"
        )),
        Probe::OnlyQdrantPortOpen { port } => Seen::Inconclusive(format!(
            "Qdrant port {port} is open but the control port does not respond"
        )),
        Probe::FailedLocally(why) => {
            Seen::FailedLocally(format!("the probe failed locally: {why}"))
        }
        Probe::NoResponse { .. } | Probe::UnrelatedServer => Seen::Unreachable,
    }
}

/// Extracts the IP address from a peer URI such as `http://10.0.0.1:6335/`.
pub fn ip_of_peer_uri(uri: &str) -> Option<IpAddr> {
    let rest = uri.split_once("://")?.1;
    let authority = rest.split('/').next()?;
    authority.parse::<SocketAddr>().map(|at| at.ip()).ok()
}

#[cfg(test)]
mod tests {
    use crate::platform::discovery::ip_of_peer_uri;

    #[test]
    fn hosts_of_uris() {
        assert_eq!(
            ip_of_peer_uri("http://10.0.0.1:6335/"),
            Some("10.0.0.1".parse().unwrap())
        );
        assert_eq!(
            ip_of_peer_uri("http://[fd00::1]:6335"),
            Some("fd00::1".parse().unwrap())
        );
        for bad in ["/", "", "http://name:6335/", "10.0.0.1"] {
            assert_eq!(ip_of_peer_uri(bad), None, "{bad}");
        }
    }
}
