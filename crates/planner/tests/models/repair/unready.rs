//! Tests when a task with a hung Qdrant may report itself as not ready.

use std::time::Duration;

use planner::cluster::liveness::Liveness;
use planner::cluster::view::ClusterView;
use planner::observed::Observed;
use planner::repair::settings::ControllerSettings;
use planner::repair::{hung_task, task_allowed_to_be_unready};

use crate::repair::guards::{
    FOUR, LONG, ONE, THREE, TWO, collection, ends, good, hold, live, resharding, unhold, unread,
    unsure,
};

/// The name of a blocking condition, and the change that causes it.
type Case = (&'static str, fn(&mut ClusterView));

/// Peer 2 has been hung for a long time, and its shards also have replicas on peers 1 and 4.
fn hung() -> ClusterView {
    let mut view = good();
    view.peers.remove(&THREE);
    for shard in [0, 1] {
        hold(&mut view, shard, FOUR, true);
    }
    live(&mut view, TWO, Liveness::Hung { lasted: LONG });
    view.peers.get_mut(&TWO).unwrap().task = Some("two".into());
    view
}

#[test]
fn a_hung_task_may_be_unready_only_if_its_shards_are_safe_elsewhere() {
    let settings = ControllerSettings::default();
    assert_eq!(
        task_allowed_to_be_unready(&settings, &hung()),
        Some("two".into())
    );
    let changes: [Case; 9] = [
        ("hung only briefly", |v| {
            let lasted = Duration::from_secs(1);
            live(v, TWO, Liveness::Hung { lasted });
        }),
        ("only one other replica", |v| unhold(v, 0, ONE)),
        ("too few other replicas", |v| {
            collection(v).replication_factor = 4
        }),
        ("another replica's task is stopping", |v| ends(v, ONE)),
        ("another replica's peer is unreachable", |v| {
            live(v, ONE, unsure())
        }),
        ("no majority without it", |v| live(v, FOUR, unsure())),
        ("a collection is unreadable", unread),
        ("resharding", resharding),
        ("Raft is not committing", |v| {
            v.can_commit = Observed::Known(false)
        }),
    ];
    for (what, change) in changes {
        let mut view = hung();
        change(&mut view);
        assert_eq!(task_allowed_to_be_unready(&settings, &view), None, "{what}");
    }
}

#[test]
fn only_one_hung_task_is_chosen_at_a_time() {
    let settings = ControllerSettings::default();
    let mut view = hung();
    live(&mut view, FOUR, Liveness::Hung { lasted: LONG });
    view.peers.get_mut(&FOUR).unwrap().task = Some("four".into());
    assert_eq!(hung_task(&settings, &view), Some((TWO, "two".into())));
    assert_eq!(
        task_allowed_to_be_unready(&settings, &view),
        None,
        "only one of three voters is alive"
    );
}
