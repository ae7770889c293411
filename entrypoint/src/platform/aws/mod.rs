//! AWS: task protection, and what ECS wants of the service.

pub(crate) mod keep_protected;
pub(crate) mod protection;
pub(crate) mod service_api;
pub(crate) mod wanted_service;
