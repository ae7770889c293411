//! Step: raise replication factors that are below the one configured for the service. It runs last, because it
//! creates new work.

use crate::repair::action::{RepairAction, RepairReason};
use crate::repair::plan_builder::PlanBuilder;

pub(crate) fn raise_replication_factors(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    let Some(desired) = builder.settings.min_replication_factor else {
        return false;
    };
    // Cap the factor at the number of tasks; it is raised again after a scale-out.
    let tasks = view
        .desired_tasks
        .unwrap_or(0)
        .max(builder.replica_distribution.eligible_peer_loads.len());
    let factor = desired.min(u32::try_from(tasks).unwrap_or(u32::MAX));
    for (name, c) in view
        .readable_collections()
        .filter(|(_, c)| c.replication_factor < factor)
    {
        let action = RepairAction::RaiseReplicationFactor {
            collection: name.clone(),
            factor,
        };
        if builder.can_add_action() {
            builder.add_if_allowed(
                action,
                RepairReason::ReplicationFactorTooLow(c.replication_factor),
            );
        }
    }
    !builder.actions.is_empty()
}
