//! The task's environment: the local machine, the network and AWS.

pub(crate) mod aws;
pub(crate) mod descriptors;
pub mod discovery;
pub(crate) mod disk;
pub(crate) mod disk_usage;
pub(crate) mod heap;
pub(crate) mod identity;
pub(crate) mod oom;
pub(crate) mod priority;
pub(crate) mod tls;
pub(crate) mod vitals;
