//! The typed response of `GET /cluster`, and the calls that change cluster membership.
//!
//! Upstream: lib/storage/src/types.rs:188-287 (shape), src/actix/api/cluster_api.rs (calls).

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use http::Method;
use serde::Deserialize;
use serde_json::Value;

use crate::lenient;
use crate::request::Request;
use crate::{Client, Error};

/// One node's local view of its cluster. It is read without consensus, so it may be outdated.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(try_from = "Raw")]
pub enum Cluster {
    /// Cluster mode is disabled.
    Disabled,
    /// The node is part of a cluster, or is joining one.
    Enabled(ClusterInfo),
}

/// The cluster status of a node in cluster mode.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterInfo {
    /// The responding node's peer id.
    pub peer_id: u64,
    /// The URI of every peer, whether dead or alive, voter or learner.
    pub peers: BTreeMap<u64, PeerUri>,
    /// The node's Raft status.
    pub raft: RaftInfo,
    /// Whether the node's consensus thread is running.
    pub consensus_thread: ConsensusThread,
    /// Failures to send Raft messages since the last success, by peer URI. Entries of removed peers are never cleared.
    /// Mostly empty on a follower, which sends only to the leader.
    pub message_send_failures: BTreeMap<String, SendFailures>,
}

/// A node's Raft status.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct RaftInfo {
    /// The current term.
    pub term: u64,
    /// The index of the last committed entry this node knows of.
    pub commit: u64,
    /// The number of Raft entries that are committed but not yet applied on this node.
    pub pending_operations: u64,
    /// The leader according to this node; `None` if it knows of none (Qdrant reports null or 0).
    #[serde(default, deserialize_with = "leader")]
    pub leader: Option<u64>,
    /// The node's role; `None` before consensus has started. A partitioned leader keeps reporting `Leader`
    /// indefinitely.
    #[serde(default)]
    pub role: Option<Role>,
    /// Whether this node is a voter. Qdrant does not report this for other peers.
    pub is_voter: bool,
}

/// A node's Raft role.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "Value")]
pub enum Role {
    /// Follows a leader.
    Follower,
    /// Requests votes in an election.
    Candidate,
    /// Is the current leader.
    Leader,
    /// Checks whether it could win an election before starting one (pre-vote).
    PreCandidate,
    /// A role that this client does not recognize.
    Unknown(String),
}

/// The state of the thread that runs consensus.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "Value")]
pub enum ConsensusThread {
    /// The thread is running.
    Working,
    /// The thread stopped because this node was removed from the cluster.
    Stopped,
    /// The thread stopped with this error. Qdrant 1.19 restarts it automatically.
    StoppedWithErr(String),
    /// The status was missing (the text is then empty), or is one that this client does not recognize.
    Unknown(String),
}

/// A peer's URI as `GET /cluster` lists it.
///
/// Qdrant adds a trailing slash, and reports just `/` for a peer whose address it does not know (a removed first peer,
/// src/tonic/api/raft_api.rs:154-166).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerUri(String);

/// Failures to send Raft messages to one URI since the last success.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct SendFailures {
    /// The number of consecutive failures.
    pub count: u64,
    /// Qdrant's message for the latest failure.
    #[serde(default)]
    pub latest_error: Option<String>,
    /// The time of the latest failure, in RFC 3339 format, on the node's clock.
    #[serde(default)]
    pub latest_error_timestamp: Option<String>,
}

impl ClusterInfo {
    /// Whether this node is the leader and has committed the Raft entry that adds it to the peer list.
    ///
    /// From then on, a first node can accept joining peers (src/consensus.rs:594-597). It does not prove that consensus
    /// still works, because a partitioned leader reports the same.
    #[must_use]
    pub fn leads_itself(&self) -> bool {
        self.raft.leader == Some(self.peer_id)
            && self.raft.commit >= 2
            && self.peers.contains_key(&self.peer_id)
    }

    /// Finds the peer at `uri`, ignoring a trailing slash. Returns `None` if `uri` is not an address.
    #[must_use]
    pub fn peer_by_uri(&self, uri: &str) -> Option<u64> {
        self.peers
            .iter()
            .find(|(_, peer)| peer.is(uri))
            .map(|(id, _)| *id)
    }
}

impl PeerUri {
    /// Wraps `uri` without normalizing it.
    #[must_use]
    pub fn new(uri: impl Into<String>) -> Self {
        Self(uri.into())
    }

    /// The URI without its trailing slash; `None` if it is empty or just `/`.
    #[must_use]
    pub fn address(&self) -> Option<&str> {
        address(&self.0)
    }

    /// Whether `uri` is the same address, ignoring a trailing slash and letter case (these URIs hold only a scheme,
    /// host and port). Always false if either is not an address.
    #[must_use]
    pub fn is(&self, uri: &str) -> bool {
        match (self.address(), address(uri)) {
            (Some(ours), Some(theirs)) => ours.eq_ignore_ascii_case(theirs),
            _ => false,
        }
    }
}

/// `uri` without its trailing slash, if anything is left.
fn address(uri: &str) -> Option<&str> {
    Some(uri.strip_suffix('/').unwrap_or(uri)).filter(|rest| !rest.is_empty())
}

impl fmt::Display for PeerUri {
    /// Formats the URI as Qdrant reports it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Client {
    /// `GET /cluster`.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        self.ask(Request::new(Method::GET, &["cluster"])).await
    }

    /// Removes a peer from the cluster, and waits up to `timeout_secs` (at least 1) for this node to apply that. The
    /// client's timeout is added on top.
    ///
    /// Qdrant checks almost nothing (src/actix/api/cluster_api.rs:75-111): an unknown id succeeds, a live peer deletes
    /// its data, the last voter can be removed, and `force` drops all of the peer's replicas, even a shard's last one.
    /// The caller must check that the removal is safe.
    ///
    /// # Errors
    /// [`Error`]; 400 without `force` if the peer holds replicas, 405 if cluster mode is disabled, 500 if the removal
    /// was not applied in time (it may still take effect).
    pub async fn remove_peer(
        &self,
        peer_id: u64,
        force: bool,
        timeout_secs: u64,
    ) -> Result<(), Error> {
        let timeout_secs = timeout_secs.max(1);
        let request = Request::new(Method::DELETE, &["cluster", "peer", &peer_id.to_string()])
            .query("force", force)
            .query("timeout", timeout_secs)
            .extra_time(Duration::from_secs(timeout_secs));
        self.ask_done(request).await
    }

    /// Makes this node request a Raft snapshot from the leader. That repairs outdated metadata, never data. Success
    /// only means that the request was accepted: a leader, or a node without one, drops it.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn recover(&self) -> Result<(), Error> {
        self.ask_done(Request::new(Method::POST, &["cluster", "recover"]))
            .await
    }
}

/// The wire format. A serde tagged enum would buffer the map and then fail to parse its keys as numbers.
#[derive(Deserialize)]
struct Raw {
    status: String,
    peer_id: Option<u64>,
    peers: Option<BTreeMap<u64, RawPeer>>,
    raft_info: Option<RaftInfo>,
    consensus_thread_status: Option<ConsensusThread>,
    message_send_failures: Option<BTreeMap<String, SendFailures>>,
}

#[derive(Deserialize)]
struct RawPeer {
    uri: String,
}

#[derive(Debug, thiserror::Error)]
enum InvalidCluster {
    #[error("unknown cluster status {0:?}")]
    Status(String),
    #[error("the cluster is enabled but {0} is missing")]
    Missing(&'static str),
}

impl TryFrom<Raw> for Cluster {
    type Error = InvalidCluster;

    fn try_from(raw: Raw) -> Result<Self, InvalidCluster> {
        match raw.status.as_str() {
            "disabled" => return Ok(Self::Disabled),
            "enabled" => {}
            other => return Err(InvalidCluster::Status(lenient::shorten(other))),
        }
        let peers = raw.peers.ok_or(InvalidCluster::Missing("peers"))?;
        Ok(Self::Enabled(ClusterInfo {
            peer_id: raw.peer_id.ok_or(InvalidCluster::Missing("peer_id"))?,
            peers: peers
                .into_iter()
                .map(|(id, peer)| (id, PeerUri(peer.uri)))
                .collect(),
            raft: raw.raft_info.ok_or(InvalidCluster::Missing("raft_info"))?,
            consensus_thread: raw
                .consensus_thread_status
                .unwrap_or_else(|| ConsensusThread::Unknown(String::new())),
            message_send_failures: raw.message_send_failures.unwrap_or_default(),
        }))
    }
}

/// Parses the leader's peer id. Qdrant reports null before consensus has started, and 0 if no leader is known.
fn leader<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    Ok(Option::<u64>::deserialize(deserializer)?.filter(|leader| *leader != 0))
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "Follower",
            Self::Candidate => "Candidate",
            Self::Leader => "Leader",
            Self::PreCandidate => "PreCandidate",
            Self::Unknown(role) => role,
        })
    }
}

impl serde::Serialize for Role {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl From<Value> for Role {
    fn from(value: Value) -> Self {
        match value.as_str() {
            Some("Follower") => Self::Follower,
            Some("Candidate") => Self::Candidate,
            Some("Leader") => Self::Leader,
            Some("PreCandidate") => Self::PreCandidate,
            _ => Self::Unknown(lenient::unknown(&value)),
        }
    }
}

impl From<Value> for ConsensusThread {
    fn from(value: Value) -> Self {
        match value.get("consensus_thread_status").and_then(Value::as_str) {
            Some("working") => Self::Working,
            Some("stopped") => Self::Stopped,
            Some("stopped_with_err") => {
                Self::StoppedWithErr(value.get("err").map(lenient::unknown).unwrap_or_default())
            }
            _ => Self::Unknown(lenient::unknown(&value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(leader: &str, commit: u64, peers: &str) -> ClusterInfo {
        let body = format!(
            r#"{{"status":"enabled","peer_id":7,"peers":{peers},
                "raft_info":{{"term":1,"commit":{commit},"pending_operations":0,
                    "leader":{leader},"role":"Leader","is_voter":true}}}}"#
        );
        match serde_json::from_str(&body).unwrap() {
            Cluster::Enabled(info) => info,
            Cluster::Disabled => panic!("enabled was written"),
        }
    }

    #[test]
    fn a_first_node_leads_itself_only_with_everything_in_place() {
        let me = r#"{"7":{"uri":"http://127.0.1.1:6335/"}}"#;
        assert!(info("7", 2, me).leads_itself());
        assert!(!info("7", 1, me).leads_itself());
        assert!(!info("8", 2, me).leads_itself());
        assert!(!info("7", 2, "{}").leads_itself());
    }

    #[test]
    fn no_leader_is_null_or_zero_or_missing() {
        for leader in ["null", "0"] {
            let info = info(leader, 2, r#"{"7":{"uri":"http://127.0.1.1:6335/"}}"#);
            assert_eq!(info.raft.leader, None, "{leader}");
            assert!(!info.leads_itself(), "{leader}");
        }
    }

    #[test]
    fn peers_are_found_with_or_without_a_trailing_slash_but_not_by_an_empty_uri() {
        let info = info(
            "7",
            2,
            r#"{"7":{"uri":"http://127.0.1.1:6335/"},"9":{"uri":"/"}}"#,
        );
        assert_eq!(info.peer_by_uri("http://127.0.1.1:6335"), Some(7));
        assert_eq!(info.peer_by_uri("http://127.0.1.1:6335/"), Some(7));
        assert_eq!(info.peer_by_uri("http://127.0.1.1:633"), None);
        assert_eq!(info.peer_by_uri("/"), None);
        assert_eq!(info.peer_by_uri(""), None);
        assert_eq!(info.peers[&9].address(), None);
    }

    #[test]
    fn any_consensus_thread_status_is_parsed() {
        let thread = |text: &str| serde_json::from_str::<ConsensusThread>(text).unwrap();
        let working =
            r#"{"consensus_thread_status":"working","last_update":"2026-11-22T00:00:00Z"}"#;
        assert_eq!(thread(working), ConsensusThread::Working);
        assert_eq!(
            thread(r#"{"consensus_thread_status":"stopped"}"#),
            ConsensusThread::Stopped
        );
        assert_eq!(
            thread(r#"{"consensus_thread_status":"stopped_with_err","err":"oh"}"#),
            ConsensusThread::StoppedWithErr("oh".into())
        );
        assert_eq!(thread("7"), ConsensusThread::Unknown("7".into()));
        assert_eq!(
            info("7", 2, "{}").consensus_thread,
            ConsensusThread::Unknown(String::new())
        );
    }

    #[test]
    fn an_enabled_cluster_without_required_fields_is_an_error() {
        for body in [
            r#"{"status":"enabled"}"#,
            r#"{"status":"sideways"}"#,
            r#"{"peer_id":7}"#,
            r#"{"status":"enabled","peer_id":7,"raft_info":{"term":1,"commit":1,"pending_operations":0,"is_voter":true}}"#,
            r#"{"status":"enabled","peer_id":7,"peers":{},"raft_info":{"term":1,"commit":1,"pending_operations":0}}"#,
        ] {
            assert!(serde_json::from_str::<Cluster>(body).is_err(), "{body}");
        }
    }
}
