//! Random faults and rolling updates under a mixed client workload. `--seed` determines the faults, but not their
//! timing. A violation does not end the run; the verdict counts violations by kind.

mod causes;
mod checks;
mod clients;
mod damage;
mod deactivations;
mod divergence;
mod faults;
mod generated;
mod in_use;
mod outcomes;
mod restore;
mod run;
mod snapshots;
mod violations;
mod writers;

use planner::alarms::AlarmName;

use self::run::{Losses, run};
use super::prelude::*;
use crate::ecs::cut::Cut;
use crate::efs::Efs;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "chaos",
    about: "random faults and silent damage under contended writes, generated requests, snapshots and restores; all replicas checked after each",
    cases: &[
        case!("", setup, run, Losses::AtMostTwo),
        case!("losses", with_losses, run, Losses::Any),
    ],
};

fn with_losses(losing: &mut Setup) {
    setup(losing);
    super::losses::allow_any_loss(losing);
}

fn setup(setup: &mut Setup) {
    super::rolling::setup(setup, 100, 117);
    setup.real = true;
    setup.at_least = 6;
    setup.collects_violations = true;
    // The run needs no tight time limit, because every wait within a fault has its own deadline.
    setup.longest = Duration::from_secs(24 * 3600);
    setup.policy.rebalancing = true;
    setup.breakable_store = Efs::cannot_break().is_none();
    setup.breakable_network = Cut::cannot().is_none();
    // One collection uses Qdrant's default write consistency factor of 1. The others use the entrypoint's default.
    setup.least = 1;
    setup.env = vec![
        (
            "ENTRYPOINT_BACKUP_INTERVAL",
            format!("{}s", restore::INTERVAL.as_secs()),
        ),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", "5m".into()),
        (
            "ENTRYPOINT_DIVERGENCE_INTERVAL",
            format!("{}ms", divergence::INTERVAL.as_millis()),
        ),
        // Small shards are cheap to create and to transfer.
        ("QDRANT__STORAGE__WAL__WAL_CAPACITY_MB", "1".into()),
        (
            "QDRANT__STORAGE__OPTIMIZERS__DEFAULT_SEGMENT_NUMBER",
            "1".into(),
        ),
    ];
    // Allow the events that a returning node logs when it learns that it was removed.
    setup.allowed.events.extend(super::returns::EVENTS);
    setup.allowed.alarms.extend(super::returns::ALARMS);
    // One of the faults kills Qdrant.
    setup.allowed.events.push("qdrant.exited");
    // Faults and collection deletions interrupt backups. Test restores check that the backups are still correct.
    setup.allowed.events.extend([
        "store.unchecked",
        "set.kept",
        "set.missed",
        "set.given_up",
        "set.incomplete",
        "set.part_failed",
        "set.not_taken",
        "set.not_lent",
    ]);
    // Faults and cancellations interrupt restores, and clients change a backup's point count while it is made. The
    // outcome of each restore is checked instead.
    setup.allowed.events.extend(super::restore_beside::EVENTS);
    setup
        .allowed
        .events
        .extend(["restore.replaced", "restore.undone", "restore.failed"]);
    // A fault can make an upload fail after its client has gone.
    setup.allowed.alarm_causes.push("was not restored");
    // An operator's request may meet a store that hangs.
    setup.allowed.events.push("api.change_log_failed");
    // `causes` checks each reported difference between replicas against the fault.
    setup.allowed.events.extend(super::diverged::EVENTS);
    setup.allowed.alarms.push(AlarmName::CopiesDiverged);
}
