//! Raft messages and log entries.

use serde::{Deserialize, Serialize};

use crate::model::Op;

/// A Raft configuration change. Only one may be pending at a time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum ConfChange {
    /// A peer joins as a learner. Applied to a voter, this demotes it, as in raft-rs.
    AddLearner {
        /// Peer id.
        id: u64,
        /// The new peer's p2p address.
        uri: String,
    },
    /// Promotes a learner to voter. The first peer also uses this to record its own id and address in the log.
    AddVoter {
        /// Peer id.
        id: u64,
        /// The peer's p2p address; set only when the first peer adds itself.
        uri: Option<String>,
    },
    /// A peer is removed from the cluster.
    Remove {
        /// Peer id.
        id: u64,
    },
}

/// The content of a Raft log entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Payload {
    /// The first entry of a term, or the placeholder for a rejected configuration change.
    Empty,
    /// A membership change.
    Conf(ConfChange),
    /// An operation on collections or cluster metadata.
    Op(Op),
}

/// One entry of the replicated log. Indices start at 1 and have no gaps.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub index: u64,
    /// The term of the leader that appended the entry.
    pub term: u64,
    pub payload: Payload,
}

/// A message between two peers. As in raft-rs, the receiver does not check that it is the intended recipient, so a peer
/// that reuses an address receives messages meant for its previous owner.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Message {
    /// The sender's peer id.
    pub from: u64,
    /// Term of the sender.
    pub term: u64,
    pub body: Body,
}

/// The kinds of Raft message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Body {
    /// The leader sends the log entries after `prev_index`, and its commit index.
    Append {
        /// The index of the log entry that precedes `entries`.
        prev_index: u64,
        /// The term of the entry at `prev_index`.
        prev_term: u64,
        entries: Vec<Entry>,
        /// Commit index of the leader.
        commit: u64,
    },
    /// The response to `Append`: the last index that the follower now has, or the rejected `prev_index`.
    AppendReply {
        /// True if the follower's log does not match at `prev_index`.
        reject: bool,
        /// The log index that the follower acknowledges or rejects.
        index: u64,
        /// On rejection, the highest index at which the follower's log may still match.
        hint: u64,
    },
    /// The leader's heartbeat.
    Heartbeat {
        /// The index up to which the receiver may commit.
        commit: u64,
    },
    HeartbeatReply,
    /// Request for a vote.
    Vote {
        /// The index of the candidate's last log entry.
        last_index: u64,
        /// The term of the candidate's last log entry.
        last_term: u64,
    },
    VoteReply {
        granted: bool,
    },
    /// A proposal that a follower forwards to its leader.
    Propose {
        payload: Payload,
    },
}
