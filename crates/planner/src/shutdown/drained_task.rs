//! Decides whether a drained task may ask ECS to stop it, which destroys its disk.
//!
//! AWS names no time within which ECS stops a task that has released its protection. After the release timeout the
//! leader drains another task instead, so a slow scheduler would have the replicas copied without end.

use core::time::Duration;

use derive_more::Display;

use super::protection::finished_drain;
use crate::membership::evidence::other_members;
use crate::observation::Observation;
use crate::observed::Observed;
use crate::records::{DesiredServiceState, DrainReason};
use crate::settings::Settings;

/// How long a drained task leaves its stop to ECS. The rest of the release timeout is for the stop itself.
pub fn wait_for_ecs(release_timeout: Duration) -> Duration {
    release_timeout / 4
}

#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum StopRefusal {
    #[display("it is not drained")]
    NotDrained,
    #[display("it holds quarantined data")]
    QuarantinedData,
    #[display("it holds {_0} replicas")]
    HoldsReplicas(usize),
    #[display("its replicas cannot be read: {_0}")]
    ReplicasUnknown(String),
    #[display("the service's desired count is unknown")]
    DesiredCountUnknown,
    /// ECS is then right to keep the task, and a rollback may need it.
    #[display("only {ready} of {required} other tasks are ready")]
    TooFewReadyTasks { ready: usize, required: usize },
}

/// `replicas` is the number on this task, read just now: a client can create a collection after the drain.
///
/// # Errors
/// The first condition that does not hold.
pub fn may_stop_drained_task(
    settings: &Settings,
    observation: &Observation,
    service: Option<&DesiredServiceState>,
    replicas: &Observed<usize>,
) -> Result<(), StopRefusal> {
    let drain = finished_drain(&settings.task, observation).ok_or(StopRefusal::NotDrained)?;
    if observation.disk.has_quarantined_data {
        return Err(StopRefusal::QuarantinedData);
    }
    match replicas {
        Observed::Known(0) => {}
        Observed::Known(count) => return Err(StopRefusal::HoldsReplicas(*count)),
        Observed::Unknown(why) => return Err(StopRefusal::ReplicasUnknown(why.clone())),
    }
    let desired = service.ok_or(StopRefusal::DesiredCountUnknown)?.task_count as usize;
    let required = match drain.why {
        DrainReason::StopsBeforeReplacement => desired.saturating_sub(1),
        DrainReason::OutdatedDeployment | DrainReason::SurplusTask => desired,
    };
    let ready = other_members(settings, observation)
        .filter(|report| {
            report.is_serving && report.details.is_admitted_to_serve && !report.details.is_stopping
        })
        .count();
    (ready >= required).ok_or(StopRefusal::TooFewReadyTasks { ready, required })
}
