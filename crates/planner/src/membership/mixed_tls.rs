//! Checks whether a task can join a cluster while TLS between peers is being enabled or disabled.

use crate::observation::{Observation, Probe};
use crate::records::NodeState;

/// Whether the two peer URIs agree on using TLS.
pub fn agree_on_tls(one: &str, other: &str) -> bool {
    one.starts_with("https:") == other.starts_with("https:")
}

/// Returns the URI of a member that this peer could not communicate with. If two peers differ in their use of TLS, both
/// must support mixed connections.
pub fn tls_incompatible_peer<'a>(
    observation: &'a Observation,
    ours: &str,
    mixes: bool,
) -> Option<&'a str> {
    observation.probes.values().find_map(|probe| {
        let Probe::Reported { report, .. } = probe else {
            return None;
        };
        let reached = agree_on_tls(&report.peer_uri, ours)
            || (mixes && report.details.supports_mixed_tls_peers);
        (report.state == NodeState::Member && !reached).then_some(report.peer_uri.as_str())
    })
}
