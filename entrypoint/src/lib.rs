//! The program that runs as PID 1: all input and output of the product.
//!
//! [`round`] is the loop of a task: [`observe`], decide (`planner`), report ([`http::status`]), act
//! ([`membership::act`]). The controller ([`repair`]) and the backup scheduler ([`backup`]) run beside it.
//! The rooms have the names of those in `planner`, so a decision and its execution are found together.

pub mod alarms;
pub mod aws;
pub mod backup;
pub mod canary;
pub mod cli;
pub mod config;
pub mod decision_log;
pub mod descriptors;
pub mod discovery;
pub mod disk;
pub mod events;
pub mod heap;
pub mod http;
pub mod identity;
pub mod log;
pub mod membership;
pub mod observe;
pub mod priority;
pub mod qdrant;
pub mod repair;
pub mod round;
pub mod run;
pub mod shutdown;
pub mod store;
pub mod tls;
pub mod vitals;
