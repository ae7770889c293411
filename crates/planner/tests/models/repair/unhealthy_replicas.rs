//! Tests replicas that Raft lists as Active, but that the controller must not rely on or modify.

use std::assert_matches;
use std::time::Duration;

use planner::cluster::view::ClusterView;
use planner::repair::action::RepairAction;
use planner::repair::guard::may_act;
use planner::repair::memory::ControllerMemory;
use planner::repair::plan_repairs;
use planner::repair::refusal::Refusal;
use planner::repair::settings::ControllerSettings;

use crate::repair::guards::{FOUR, ONE, THREE, TWO, collection, ends, good, hold, shard, transfer};

fn ask(view: &ClusterView, action: &RepairAction) -> Result<(), Refusal> {
    may_act(&ControllerSettings::default(), view, action)
}

#[test]
fn an_unloaded_replica_does_not_count_and_is_replaced_immediately() {
    let mut view = good();
    let replicate = |from, to| RepairAction::Replicate {
        shard: shard(0),
        from,
        to,
    };
    let drop = RepairAction::DropReplica {
        shard: shard(0),
        peer: ONE,
    };
    ends(&mut view, ONE);
    assert_eq!(
        (ask(&view, &drop), ask(&view, &replicate(TWO, FOUR))),
        (Ok(()), Ok(()))
    );

    view.peers
        .get_mut(&TWO)
        .unwrap()
        .details
        .health
        .replicas_failed_to_load = [shard(0)].into();
    view.treat_unloaded_as_inactive();
    assert_eq!(ask(&view, &drop), Err(Refusal::LastReplica(shard(0))));
    assert_eq!(
        ask(&view, &replicate(TWO, FOUR)),
        Err(Refusal::SourceUnusable(TWO))
    );
    assert_eq!(ask(&view, &replicate(ONE, TWO)), Ok(()));
}

#[test]
fn a_report_that_predates_a_transfer_does_not_overwrite_the_replica_again() {
    let settings = ControllerSettings::default();
    let mut loaded = good();
    loaded.peers.remove(&THREE);
    hold(&mut loaded, 1, TWO, true);
    // With a second source, the backoff of the first transfer does not prevent another one.
    hold(&mut loaded, 0, FOUR, true);
    let mut unloaded = loaded.clone();
    let health = &mut unloaded.peers.get_mut(&TWO).unwrap().details.health;
    health.replicas_failed_to_load = [shard(0)].into();
    unloaded.treat_unloaded_as_inactive();
    let mut running = unloaded.clone();
    collection(&mut running).transfers = vec![transfer(0, ONE, TWO, Duration::ZERO)];

    let overwrite = |memory: &ControllerMemory| {
        let actions = plan_repairs(&settings, memory, &unloaded).actions;
        let mut actions = actions.into_iter().map(|planned| planned.action);
        actions.find(|action| matches!(action, RepairAction::Replicate { to: TWO, .. }))
    };
    let plan = plan_repairs(&settings, &ControllerMemory::default(), &unloaded);
    let logged = plan.actions[0].to_string();
    assert!(logged.ends_with("is not loaded)"), "{logged}");

    let step = Duration::from_secs(6);
    for (requested, observed) in [(true, true), (true, false), (false, true)] {
        let mut memory = ControllerMemory::default();
        let first = overwrite(&memory).unwrap();
        if requested {
            memory.record_requested(&settings, first);
        }
        if observed {
            memory.observe(&settings, step, &running);
        }
        memory.observe(&settings, step, &unloaded);
        assert_eq!(overwrite(&memory), None, "{requested} {observed}");

        let mut persists = memory.clone();
        persists.observe(&settings, settings.resync_inactive_replica_after, &unloaded);
        assert!(overwrite(&persists).is_some(), "the transfer did not help");

        memory.observe(&settings, step, &loaded);
        memory.observe(&settings, step, &unloaded);
        assert!(overwrite(&memory).is_some(), "this is a new report");
    }
}

#[test]
fn a_collection_is_left_alone_while_a_user_recovers_a_snapshot() {
    let raise = RepairAction::RaiseReplicationFactor {
        collection: "c".into(),
        factor: 3,
    };
    let mut view = good();
    collection(&mut view).transfers = vec![transfer(1, ONE, TWO, Duration::ZERO)];
    view.flag_snapshot_recoveries(&"c".into(), TWO, 1);
    assert_eq!(ask(&view, &raise), Ok(()), "the transfer explains it");
    view.flag_snapshot_recoveries(&"c".into(), ONE, 1);
    assert_eq!(ask(&view, &raise), Err(Refusal::CollectionBusy("c".into())));
}

#[test]
fn no_replica_is_dropped_from_a_peer_that_transfers_another_shard_of_the_collection() {
    let drop = RepairAction::DropReplica {
        shard: shard(0),
        peer: ONE,
    };
    let mut view = good();
    ends(&mut view, ONE);
    collection(&mut view).transfers = vec![transfer(1, TWO, FOUR, Duration::ZERO)];
    assert_eq!(ask(&view, &drop), Ok(()));
    collection(&mut view).transfers = vec![transfer(1, ONE, FOUR, Duration::ZERO)];
    assert_matches!(ask(&view, &drop), Err(Refusal::TransferInProgress { .. }));
}
