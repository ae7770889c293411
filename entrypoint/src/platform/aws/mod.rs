//! ECS integration: task protection and the service's desired state.

pub(crate) mod keep_protected;
pub(crate) mod protection;
pub(crate) mod service_api;
pub(crate) mod service_poller;
