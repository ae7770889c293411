//! Discovery: who might be there (DNS), and who answers (probes).
//!
//! This module owns the observations only. It never decides what an observation means for founding
//! or joining (that is the planner's), and does not know which address is our own: callers unite
//! answers over rounds and take their own address out.
//!
//! Every way in which a look-up or a probe can fail is its own value, because they do not prove the
//! same: "the name does not exist" is an arrived answer, a time-out is not.

mod answer;
mod live_addresses;
mod node_report;
mod probe;
mod resolver;
pub(crate) mod waiting_tasks;

pub use answer::Answer;
use planner::observation::Probe as Seen;
use std::net::{IpAddr, SocketAddr};

pub(crate) use live_addresses::LiveAddresses;
pub(crate) use probe::{Ports, Probe, Prober, Trust};
pub use resolver::{RecordKind, Resolver, ResolverConfig};

/// Why discovery could not be set up. Running look-ups and probes never fail: their failures are
/// observations ([`Answer`], [`Probe`]).
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The DNS name cannot be asked for.
    #[error("the DNS name `{name}` cannot be looked up: {why}")]
    Name {
        /// The name as configured.
        name: String,
        /// What is wrong with it and what to give instead.
        why: String,
    },
    /// No DNS server was configured and the system's own configuration cannot be used.
    #[error("reading the system's DNS servers from /etc/resolv.conf")]
    System(#[source] hickory_resolver::net::NetError),
    /// The resolver library refused its settings.
    #[error("setting up the resolver for `{name}`")]
    Resolver {
        /// The name as configured.
        name: String,
        /// The library's reason.
        #[source]
        source: hickory_resolver::net::NetError,
    },
    /// The API key has characters that no HTTP header may hold.
    #[error(
        "the API key cannot be sent: an HTTP header holds visible ASCII characters only; choose another key"
    )]
    ApiKey,
    /// The HTTP client refused its settings.
    #[error("setting up the HTTP client for probes")]
    Client(#[source] rustls::Error),
}

/// What an answer is without a look at the key map behind it.
pub fn without_cluster_identity(probe: Probe) -> Seen {
    match probe {
        Probe::Hello(report) => Seen::Task {
            report,
            cluster_identity: None,
            orders: None,
        },
        Probe::Refused { status } => Seen::Opaque(format!(
            "it refuses our API key with {status} (was the key changed?)"
        )),
        Probe::Malformed(what) => Seen::Opaque(what),
        Probe::OpenQdrant { port } => Seen::Opaque(format!(
            "port {port} of a Qdrant is open and no entrypoint answers"
        )),
        Probe::Unknown(why) => Seen::Unasked(format!("it could not be asked: {why}")),
        Probe::NoAnswer { .. } | Probe::Unrelated => Seen::Silent,
    }
}

/// The address in `http://10.0.0.1:6335/`.
pub fn host_of(uri: &str) -> Option<IpAddr> {
    let rest = uri.split_once("://")?.1;
    let authority = rest.split('/').next()?;
    authority.parse::<SocketAddr>().map(|at| at.ip()).ok()
}

#[cfg(test)]
mod tests {
    use crate::platform::discovery::host_of;

    #[test]
    fn hosts_of_uris() {
        assert_eq!(
            host_of("http://10.0.0.1:6335/"),
            Some("10.0.0.1".parse().unwrap())
        );
        assert_eq!(
            host_of("http://[fd00::1]:6335"),
            Some("fd00::1".parse().unwrap())
        );
        for bad in ["/", "", "http://name:6335/", "10.0.0.1"] {
            assert_eq!(host_of(bad), None, "{bad}");
        }
    }
}
