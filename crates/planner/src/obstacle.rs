//! An error that consists only of a message.

use derive_more::Display;

/// A human-readable explanation of what blocks an action. Errors that callers must match on have their own types.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub struct Obstacle(String);

impl std::error::Error for Obstacle {}

impl From<String> for Obstacle {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<&str> for Obstacle {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl From<Obstacle> for String {
    fn from(obstacle: Obstacle) -> Self {
        obstacle.0
    }
}
