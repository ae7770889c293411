//! A value that was observed, or the reason why it is unknown.

/// The result of reading external state. `Unknown` never authorizes a destructive action, and it resets every timer
/// that measures how long a node has been unreachable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Observed<T> {
    /// The value read in this iteration.
    Known(T),
    /// The read failed, with this error message.
    Unknown(String),
}

impl<T> Observed<T> {
    /// Returns the value if the read succeeded.
    pub fn known(&self) -> Option<&T> {
        match self {
            Self::Known(value) => Some(value),
            Self::Unknown(_) => None,
        }
    }
}
