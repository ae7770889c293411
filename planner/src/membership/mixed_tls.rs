//! Who may join a cluster in which TLS between peers is being switched.

use crate::observation::{Observation, Probe};
use crate::records::NodeState;

/// Whether peers at these two speak TLS both, or neither.
pub fn alike(one: &str, other: &str) -> bool {
    one.starts_with("https:") == other.starts_with("https:")
}

/// The URI of a peer beside which ours must not be one: of two that differ, both have to call either kind.
pub fn unreachable_peer<'a>(seen: &'a Observation, ours: &str, mixes: bool) -> Option<&'a str> {
    seen.peers.values().find_map(|probe| {
        let Probe::Task { report, .. } = probe else {
            return None;
        };
        let reached = alike(&report.uri, ours) || (mixes && report.details.mixes_tls);
        (report.state == NodeState::Member && !reached).then_some(report.uri.as_str())
    })
}
