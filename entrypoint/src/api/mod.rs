//! The control port's HTTP API: health, readiness, metrics, node report, management and the status page.

pub(crate) mod change_log;
pub(crate) mod control_port;
pub(crate) mod grpc_health;
pub mod metrics;
pub(crate) mod overview;
pub mod page;
