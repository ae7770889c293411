//! Whether a peer is alive, hung, unsure or dead. Nothing is taken from a peer that is unsure.
//!
//! A peer is dead after `ENTRYPOINT_DEAD_TIMEOUT` of silence and a second witness; `liveness_tracker.rs` counts that.

use core::fmt;
use core::time::Duration;
use std::collections::BTreeSet;

use derive_more::Display;

use crate::ids::PeerId;

/// What is known of a peer's life.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// Its Qdrant answers.
    Alive,
    /// Its PID 1 answers and its Qdrant does not. When it ends, PID 1 starts it again; while it only
    /// hangs, that task calls for a person.
    Hung {
        /// For how long its Qdrant has not answered.
        lasted: Duration,
    },
    /// It does not answer, and that it is dead is not proven.
    Unsure {
        /// What is missing.
        why: UnsureReason,
        /// For how long it has not answered.
        lasted: Duration,
    },
    /// It has been silent for long enough, a second witness says so in this round, and nobody
    /// says otherwise.
    Dead {
        /// Who says so beside the silence.
        witnesses: BTreeSet<DeathWitness>,
        /// For how long this has been proven without a gap.
        lasted: Duration,
    },
}

impl Liveness {
    /// Proven, not supposed.
    pub fn is_dead(&self) -> bool {
        matches!(self, Self::Dead { .. })
    }
}

/// A second witness of a peer's end, read in this round. The silence itself is the first.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DeathWitness {
    /// Its task's heartbeat in the store has stopped.
    #[display("its heartbeat has stopped")]
    HeartbeatStopped,
    /// DNS lists its address no more.
    #[display("DNS lists it no more")]
    NotInDns,
    /// Its address is another task's now.
    #[display("its address is another task's now")]
    AddressTaken,
}

/// Why a silent peer is not called dead.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum UnsureReason {
    /// It has not been silent for long enough.
    #[display("not silent for long enough")]
    TooSoon,
    /// We could not ask: our own trouble.
    #[display("it could not be asked: {_0}")]
    CouldNotAsk(String),
    /// Somebody answers at its address whom we cannot read.
    #[display("somebody answers at its address whom we cannot read: {_0}")]
    Unreadable(String),
    /// Its task's heartbeat in the store has moved lately.
    #[display("it heartbeats in the store")]
    HeartbeatMoves,
    /// Another member says that it answers.
    #[display("peer {_0} hears it")]
    HeardBy(PeerId),
    /// Nobody else says anything.
    #[display("no second witness says that it is dead")]
    NoWitness,
}

impl fmt::Display for Liveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Alive => f.write_str("alive"),
            Self::Hung { lasted } => {
                write!(
                    f,
                    "hung for {} s: its PID 1 answers, Qdrant does not",
                    lasted.as_secs()
                )
            }
            Self::Unsure { why, lasted } => {
                write!(f, "silent for {} s: {why}", lasted.as_secs())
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
