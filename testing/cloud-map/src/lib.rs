//! Simulates Cloud Map: a loopback DNS server for the service under test, which can return stale or wrong answers as
//! real servers do.
//!
//! - [`Registry`] holds what is registered; the scheduler calls [`Registry::register`] when a task
//!   starts and [`Registry::deregister`] when it stops, and changes the [`Behaviour`] at any moment.
//!   Clones share one state.
//! - [`Server`] answers on one loopback address, by UDP and TCP. Several servers may share a
//!   registry, one per Availability Zone for instance: each is a *view* with its own behavior and
//!   its own caches, as each zone has its own resolver in a VPC.
//!
//! ```no_run
//! # async fn example() -> anyhow::Result<()> {
//! use cloud_map::{Mode, Registry, Server};
//! let registry = Registry::new("qdrant.cluster.local", 6335, 7)?;
//! let server = Server::bind("127.0.0.53:0".parse()?, registry.clone(), "zone-a").await?;
//! registry.register("task-1", "127.0.1.1".parse()?)?;
//! registry.change(|behaviour| behaviour.mode = Mode::Stale); // frozen from now on
//! registry.change_view("zone-a", |behaviour| behaviour.mode = Mode::Silent);
//! println!("{} answers {:?}", server.address(), registry.counts());
//! # server.stop().await; Ok(()) }
//! ```
//!
//! This crate knows nothing about tasks beyond their id and address.

mod behaviour;
mod registry;
mod server;
mod zone;

pub use behaviour::{Behaviour, Counts, Mode, Scope, Unregistered};
pub use registry::Registry;
pub use server::{Server, ServerError};

/// An invalid argument to a [`Registry`] call.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    /// The service name is not a valid DNS name.
    #[error("`{name}` is not a valid DNS name for a service: {why}")]
    Service {
        /// The rejected service name.
        name: String,
        /// Why the name is invalid.
        why: String,
    },
    /// The task id is not a valid DNS label, so `<task>.<service>` cannot exist.
    #[error("task id `{task}` is not a valid DNS label: use 1 to 63 letters, digits or `-`")]
    Task {
        /// The rejected task id.
        task: String,
    },
}
