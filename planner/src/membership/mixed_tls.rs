//! Checks whether a task can join a cluster while TLS between peers is being enabled or disabled.

use crate::observation::{Observation, Probe};
use crate::records::NodeState;

/// Whether the two peer URIs agree on using TLS.
pub fn agree_on_tls(one: &str, other: &str) -> bool {
    one.starts_with("https:") == other.starts_with("https:")
}

/// Returns the URI of a member that this peer could not communicate with. If two peers differ in their use of TLS, both
/// must support mixed connections.
pub fn unreachable_peer<'a>(
    observation: &'a Observation,
    ours: &str,
    mixes: bool,
) -> Option<&'a str> {
    observation.peers.values().find_map(|probe| {
        let Probe::Task { report, .. } = probe else {
            return None;
        };
        let reached = agree_on_tls(&report.uri, ours) || (mixes && report.details.mixes_tls);
        (report.state == NodeState::Member && !reached).then_some(report.uri.as_str())
    })
}
