//! Newtypes for the ids of tasks, peers, stores and generations.

use core::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

macro_rules! text_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub String);

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                Self(text.to_owned())
            }
        }
    };
}

text_id! {
    /// The id of an ECS task: the last part of its ARN. ECS never reuses it.
    TaskId
}
text_id! {
    /// A random string that uniquely identifies a claim, a backup request or a restore job.
    Token
}
text_id! {
    /// The id assigned to a store on first use. It is also the cluster's id.
    StoreId
}

/// A Qdrant peer's Raft id: a random 53-bit number that is never reused (conformance.rs).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PeerId(pub u64);

// Implemented manually because a derived `Display` would honor a width such as `{peer:<2}`.
impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// One generation of the cluster: its number and the token of the claim that began it.
///
/// The number orders generations. The token distinguishes two generations with the same number, which can only
/// occur if the store was wiped or replaced.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[display("{number} ({claim_token})")]
pub struct GenerationId {
    /// The sequence number, starting at 1.
    pub number: u64,
    #[serde(rename = "token")]
    pub claim_token: Token,
}

impl GenerationId {
    /// The first Raft term of a generation created by quorum recovery. Each generation has its own range of 2^32 terms.
    ///
    /// Raft messages carry no cluster id, so the old majority could depose the new leader when it resumes. The higher
    /// term prevents that, because Raft ignores messages from lower terms. Fencing alone is too slow: a resumed Qdrant
    /// sends messages before its entrypoint has observed the cluster.
    pub fn first_raft_term(&self) -> u64 {
        self.number.saturating_mul(1 << 32)
    }
}
