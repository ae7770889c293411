//! Generated requests, a model of what they should do, and a checker that compares every replica with that model.
//!
//! `generate` draws the steps of a history, `wire` sends its requests, `history` records their answers and derives the
//! states that `model` allows, and `check` reads the cluster. The scenarios `histories` and `chaos` add the faults.

pub(crate) mod application;
pub(crate) mod check;
pub(crate) mod generate;
pub(crate) mod history;
mod interleavings;
pub(crate) mod model;
mod promotion;
pub(crate) mod routes;
pub(crate) mod shrink;
pub(crate) mod step;
pub(crate) mod timeline;
pub(crate) mod wire;
