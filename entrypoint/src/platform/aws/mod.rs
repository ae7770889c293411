//! ECS integration: task protection, the service's desired state, and stopped tasks.

mod described_task;
pub(crate) mod keep_protected;
pub(crate) mod protection;
pub(crate) mod service_api;
pub(crate) mod service_poller;
pub(crate) mod stopped_tasks;
