//! An error that is only text.

use derive_more::Display;

/// What is in the way, as a sentence for people. Nothing decides on it: where a caller must, the error has a type of its own.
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
