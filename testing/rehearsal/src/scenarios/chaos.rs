//! Random faults and rolling updates under a mixed client workload. `--seed` determines the faults, but not their
//! timing. A violation does not end the run; the verdict counts violations by kind.
//!
//! This scenario needs a real Qdrant and an otherwise idle machine. It kills, stops, freezes and partitions nodes,
//! breaks the store and DNS, starts rolling updates, and damages single replicas. `--fault TEXT` selects faults by
//! name, and `--for 10m` limits the run by time.
//!
//! Meanwhile, three clients send generated requests to collections of their own. Others write the same points through
//! different nodes, with short timeouts and retries, send large batches during transfers, and take and upload
//! snapshots. An operator restores a collection that an application uses, and sometimes cancels. After each repair the
//! clients pause, and the run checks that:
//!
//! * every node responds, accepts writes and reports the same replica states;
//! * all Active replicas have the same content, apart from the ties below;
//! * the schema and each point are what the model allows after some order of the requests, in which an acknowledged one
//!   takes effect before its response, and any other one before the check or never;
//! * no Active replica on an unaffected node was marked Dead;
//! * a collection restored from the newest backup has every write that was acknowledged before that backup. Each backup
//!   is restored once.
//!
//! On a violation, the run prints the point's value on each replica and its write history. It continues unless the
//! cluster fails to repair itself. `--keep` keeps the logs.
//!
//! `cargo rehearse write-log/chaos --times 30` kills all tasks at random moments instead, and checks that every write
//! acknowledged five seconds earlier is restored. `losses/any` kills any subset, also during the recovery, and checks
//! that a shard which kept a replica loses nothing. `chaos/losses` does so before each fault, or kills all but a
//! minority that it has cut off.
//!
//! # Silent damage
//!
//! About a quarter of the faults write to one replica through Qdrant's internal port: it loses acknowledged points, or
//! gets old values or deleted points back. The damage comes alone, or directly before a kill, a stop, a rolling update
//! or a store outage, so a new replica is often copied from the damaged one. At least one intact replica survives each
//! fault. The damaged shard has its own collection, in which a client keeps writing other points, and the replicas are
//! compared every second. The run checks that:
//!
//! * each damaged point is either right on all replicas (*repaired*), or named by the `copies_diverged` alarm as having
//!   no majority and still right on at least one replica (a *tie*);
//! * the damaged replica stays Active, and keeps its old values while the store cannot save them;
//! * a tie ends, and the alarm clears, when the run writes or deletes those points again.
//!
//! A write that was never acknowledged may also end in a repair or a tie, if the fault ended a Qdrant process and each
//! replica holds a valid value. Any other difference is a violation, even if the entrypoint repairs it first: the run
//! checks the collection and the listed points of every `divergence.*` warning and error. Its last step counts the
//! repairs and ties.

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
    super::quorum_loss::allow_return(losing);
}

fn setup(setup: &mut Setup) {
    super::rolling::setup(setup, 100, 117);
    setup.real = true;
    setup.alone = true;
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
        // The clients saturate a small machine, and each heartbeat scans the simulated store. At the harness's
        // usual pace, that takes the CPU time that a repair needs to meet its deadline.
        ("ENTRYPOINT_HEARTBEAT", "500ms".into()),
        ("ENTRYPOINT_ROUND", "100ms".into()),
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
    // The clients change vectors and shard keys during most backups. `restore` checks that complete ones continue.
    (setup.allowed.alarm_causes).push("incomplete in two consecutive backups");
    // A fault can make an upload fail after its client has gone.
    setup.allowed.alarm_causes.push("was not restored");
    // The harness's stop timeout is a few seconds, and a backup beside all these clients takes longer.
    (setup.allowed.alarm_causes).push("the final backup will probably not finish");
    // An operator's request may meet a store that hangs.
    setup.allowed.events.push("api.change_log_failed");
    // `causes` checks each reported difference between replicas against the fault.
    setup.allowed.events.extend(super::diverged::EVENTS);
    setup.allowed.alarms.push(AlarmName::CopiesDiverged);
}
