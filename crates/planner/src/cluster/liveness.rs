//! Whether a peer is alive, hung, dead, or unreachable but not confirmed dead (*unsure*). The controller never removes
//! a replica from an unsure peer.
//!
//! A peer is dead once it has been unreachable for `ENTRYPOINT_DEAD_TIMEOUT` and a second signal confirms it.
//! `liveness_tracker.rs` does the timing.

use core::fmt;
use core::time::Duration;
use std::collections::BTreeSet;

use derive_more::Display;

use crate::ids::PeerId;

/// The failure detector's assessment of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// The peer's Qdrant responds.
    Alive,
    /// The peer's entrypoint responds but its Qdrant does not. The entrypoint restarts a Qdrant that exits, and raises
    /// an alarm for one that hangs.
    Hung {
        /// How long Qdrant has been unresponsive.
        lasted: Duration,
    },
    /// The peer is unreachable but not confirmed dead.
    SuspectedDead {
        /// Why the peer is not considered dead.
        why: DeathUnconfirmedReason,
        /// How long the peer has been unreachable.
        lasted: Duration,
    },
    /// The peer has been unreachable for the dead timeout, a second signal confirms it in this iteration, and nothing
    /// contradicts it.
    Dead {
        /// The signals that confirm the failure.
        witnesses: BTreeSet<DeathEvidence>,
        /// How long the peer has been continuously confirmed dead.
        lasted: Duration,
    },
}

impl Liveness {
    /// Whether the peer is confirmed dead, rather than merely unreachable.
    pub fn is_dead(&self) -> bool {
        matches!(self, Self::Dead { .. })
    }
}

/// An independent signal, observed in this iteration, that confirms that an unreachable peer is dead.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DeathEvidence {
    /// The heartbeat of the peer's task in the store has stopped.
    #[display("its heartbeat has stopped")]
    HeartbeatStopped,
    #[display("it is no longer in DNS")]
    NotInDns,
    #[display("another node has taken over its address")]
    AddressTakenByOtherTask,
}

/// Why an unreachable peer is not considered dead.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum DeathUnconfirmedReason {
    #[display("it is too early to count it as dead")]
    DeadTimeoutNotReached,
    #[display("this node could not probe it: {_0}")]
    ProbeFailedLocally(String),
    /// Something responds at the peer's address, but the response is not usable.
    #[display("its address returns an unexpected response: {_0}")]
    UnusableResponse(String),
    /// The peer's task recently updated its heartbeat in the store.
    #[display("its last heartbeat in the store is still recent")]
    HeartbeatAdvances,
    /// Another member reports that it can reach the peer.
    #[display("peer {_0} can still reach it")]
    ReachableFromOtherMember(PeerId),
    #[display("neither its heartbeat nor DNS confirms that it is dead")]
    NoConfirmingSignal,
}

impl fmt::Display for Liveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Alive => f.write_str("alive"),
            Self::Hung { lasted } => {
                write!(
                    f,
                    "hung for {} s: the entrypoint responds but Qdrant does not",
                    lasted.as_secs()
                )
            }
            Self::SuspectedDead { why, lasted } => {
                write!(f, "unreachable for {} s: {why}", lasted.as_secs())
            }
            Self::Dead { witnesses, lasted } => {
                write!(f, "dead for {} s", lasted.as_secs())?;
                for (nth, witness) in witnesses.iter().enumerate() {
                    let sign = if nth == 0 { ":" } else { "," };
                    write!(f, "{sign} {witness}")?;
                }
                Ok(())
            }
        }
    }
}
