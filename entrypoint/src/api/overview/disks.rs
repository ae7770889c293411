//! What each reachable task's disk holds, and what keeps its Qdrant from running. It needs neither Qdrant nor a leader.

use planner::ids::{GenerationId, StoreId, TaskId};
use planner::records::{NodeReport, RescueStatus};
use serde::{Deserialize, Serialize};

use crate::runtime::status::Status;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TaskDisk {
    pub task: TaskId,
    pub cluster: Option<StoreId>,
    pub generation: Option<GenerationId>,
    /// Whether that is the highest formed generation in the store; `None` if either is unknown.
    pub is_current: Option<bool>,
    /// The state of Qdrant, as a phrase.
    pub qdrant: String,
    pub quarantined: bool,
    pub waits_for_claim: bool,
    #[serde(flatten)]
    pub rescue: RescueStatus,
}

pub(super) fn all(status: &Status) -> Vec<TaskDisk> {
    let own = status.report();
    let reports = status.observations.tasks.values().chain([&own]);
    let mut disks: Vec<_> = reports.map(|report| of(report, status)).collect();
    disks.sort_by(|one, other| one.task.cmp(&other.task));
    disks
}

fn of(report: &NodeReport, status: &Status) -> TaskDisk {
    let rescue = report.details.rescue.clone();
    let waits_for_claim = report.details.recovery.stopped_for_claim.is_some();
    let qdrant = match (rescue.failing, &rescue.cause) {
        _ if waits_for_claim => "is stopped for a quorum recovery".to_owned(),
        (true, Some(cause)) => format!("keeps failing while {cause}"),
        (true, None) => "keeps failing; its log shows why".to_owned(),
        (false, Some(cause)) => format!("has failed while {cause}"),
        (false, None) if report.is_serving => "is running".to_owned(),
        (false, None) => "is not serving".to_owned(),
    };
    let generations = report
        .generation
        .as_ref()
        .zip(status.observations.formed.as_ref());
    TaskDisk {
        task: report.task.clone(),
        cluster: report.store_id.clone(),
        generation: report.generation.clone(),
        is_current: generations.map(|(own, formed)| own == formed),
        qdrant,
        quarantined: report.quarantined,
        waits_for_claim,
        rescue,
    }
}
