//! Tests replicas that Raft lists as Active, but that the controller must not rely on or modify.

use std::time::Duration;

use planner::repair::action::RepairAction;
use planner::repair::cluster_view::ClusterView;
use planner::repair::guard::{Refusal, may_act};
use planner::repair::settings::ControllerSettings;

use crate::guards::{FOUR, ONE, TWO, collection, ends, good, shard, transfer};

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

    view.peers.get_mut(&TWO).unwrap().details.health.unloaded = [shard(0)].into();
    view.mark_unloaded();
    assert_eq!(ask(&view, &drop), Err(Refusal::LastCopy(shard(0))));
    assert_eq!(ask(&view, &replicate(TWO, FOUR)), Err(Refusal::Source(TWO)));
    assert_eq!(ask(&view, &replicate(ONE, TWO)), Ok(()));
}

#[test]
fn a_collection_is_left_alone_while_a_user_recovers_a_snapshot() {
    let raise = RepairAction::RaiseFactor {
        collection: "c".into(),
        factor: 3,
    };
    let mut view = good();
    collection(&mut view).transfers = vec![transfer(1, ONE, TWO, Duration::ZERO)];
    view.mark_recoveries(&"c".into(), TWO, 1);
    assert_eq!(ask(&view, &raise), Ok(()), "the transfer explains it");
    view.mark_recoveries(&"c".into(), ONE, 1);
    assert_eq!(ask(&view, &raise), Err(Refusal::Resharding("c".into())));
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
    assert!(matches!(ask(&view, &drop), Err(Refusal::Transfer { .. })));
}
