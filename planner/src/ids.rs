//! The ids of tasks, peers, stores and generations, each with a type of its own.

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
    /// One ECS task: the last part of its ARN. Never reused by ECS.
    TaskId
}
text_id! {
    /// The random word that makes one claim different from every other claim.
    Token
}
text_id! {
    /// The name that a store got when it was first used; it is also the cluster's id.
    StoreId
}

/// A Qdrant peer in Raft. Random 53-bit number, never reused (docs/qdrant.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PeerId(pub u64);

// Not derived: the derive would honour a width, as in `{peer:<2}`, and this does not.
impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// One generation of the cluster: its number and the token of the claim that began it.
///
/// The number orders generations, the token tells two generations of the same number apart, which
/// only an emptied or exchanged store can produce.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[display("{number} ({token})")]
pub struct GenerationId {
    /// 1, 2, 3, …
    pub number: u64,
    /// The token of the claim.
    pub token: Token,
}

impl GenerationId {
    /// The first Raft term of a generation that begins by quorum recovery: each has so many of its
    /// own. Raft messages carry no cluster id, so a former majority that wakes could depose the new
    /// leader; messages of a lower term are ignored. Fencing alone is too slow: a woken Qdrant acts
    /// before its entrypoint has looked around.
    pub fn first_term(&self) -> u64 {
        self.number.saturating_mul(1 << 32)
    }
}
