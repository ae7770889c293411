//! The steps of the repair plan, most urgent first.

mod abort_stuck_transfers;
mod admit_tasks;
mod balance_load;
mod choose_task_to_drain;
mod drain_task;
mod drop_extra_replicas;
mod empty_stopping_tasks;
mod raise_replication_factor;
mod remove_dead_peers;
mod replace_missing_replicas;
mod report_unknowns;
mod spread_over_zones;
mod stream_to_older_qdrant;

pub(crate) use report_unknowns::report_unknowns;

use crate::repair::plan_builder::PlanBuilder;

/// A planning step. It returns true if it chose an action; otherwise it records why it must wait, if it must.
pub(crate) type Step = fn(&mut PlanBuilder<'_>) -> bool;

/// All steps, most urgent first.
pub(crate) const ALL: [Step; 19] = [
    abort_stuck_transfers::abort_stuck_transfers,
    stream_to_older_qdrant::stream_to_older_qdrant,
    remove_dead_peers::remove_dead_peers,
    remove_dead_peers::remove_replicas_outside_raft,
    empty_stopping_tasks::drain_stopping_tasks,
    choose_task_to_drain::end_obsolete_drain,
    admit_tasks::withdraw_admission,
    admit_tasks::admit_next_task,
    replace_missing_replicas::replicate_single_replicas,
    admit_tasks::permit_quarantine,
    drain_task::drain_task,
    replace_missing_replicas::replace_missing_replicas,
    drop_extra_replicas::drop_extra_replicas,
    admit_tasks::permit_next_ready_task,
    choose_task_to_drain::drain_task_on_request,
    choose_task_to_drain::choose_task_to_drain,
    spread_over_zones::spread_over_zones,
    balance_load::balance_load,
    raise_replication_factor::raise_replication_factors,
];

/// The steps that still run when repairs are disabled; without them, new tasks would wait forever.
pub(crate) const ADMISSION_STEPS: [Step; 3] = [
    admit_tasks::withdraw_admission,
    admit_tasks::admit_next_task,
    admit_tasks::permit_next_ready_task,
];
