//! Step: raise replication factors that are below the one configured for the service. It runs last, because it
//! creates new work.

use crate::repair::action::{Purpose, RepairAction};
use crate::repair::plan_builder::PlanBuilder;

pub(crate) fn raise_replication_factors(builder: &mut PlanBuilder<'_>) -> bool {
    let view = builder.view;
    let Some(wanted) = builder.settings.wanted_factor else {
        return false;
    };
    // Cap the factor at the number of tasks; it is raised again after a scale-out.
    let tasks = view
        .wanted_tasks
        .unwrap_or(0)
        .max(builder.facts.eligible.len());
    let factor = wanted.min(u32::try_from(tasks).unwrap_or(u32::MAX));
    for (name, c) in view.known().filter(|(_, c)| c.factor < factor) {
        let action = RepairAction::RaiseFactor {
            collection: name.clone(),
            factor,
        };
        if builder.has_room() {
            builder.offer(action, Purpose::FactorTooLow(c.factor));
        }
    }
    !builder.chosen.is_empty()
}
