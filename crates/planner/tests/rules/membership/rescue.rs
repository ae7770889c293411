//! Tests which tasks get an operator's remedy, and when it is refused.

use planner::membership::memory::{MembershipState, QdrantMustNotRun};
use planner::membership::rescue::{
    is_still_rescue_target, may_quarantine_collection, may_stop_waiting_for_claim,
    select_target_tasks,
};
use planner::observation::Probe;
use planner::records::{
    CrashCause, NodeReport, NodeState, RaftEntry, RaftEntryId, Remedy, StoppedForRecoveryClaim,
};

use crate::membership::scene::{Scene, entry, id, probe, record, report, task};

const ENTRY: RaftEntryId = RaftEntryId { index: 20, term: 3 };

fn serving(n: u8, commit: u64) -> NodeReport {
    let mut report = report(n, NodeState::Member, Some(id(1, "one")));
    (report.is_serving, report.details.commit_index) = (true, Some(commit));
    report
}

/// A task whose Qdrant has exited once while it loaded collection `c`, or applied `entry` to it.
fn exited(n: u8, entry: Option<RaftEntryId>) -> NodeReport {
    let mut report = serving(n, ENTRY.index);
    let operation = "update_collection".to_owned();
    report.is_serving = false;
    report.details.rescue.crash_cause = Some(CrashCause {
        collection: Some("c".into()),
        raft_entry: entry.map(|id| RaftEntry { id, operation }),
    });
    report
}

fn failing(n: u8, entry: Option<RaftEntryId>) -> NodeReport {
    let mut report = exited(n, entry);
    report.details.rescue.is_failing_despite_restarts = true;
    report
}

/// The numbers of the tasks that get the order, or `refused`.
fn ordered(remedy: &Remedy, tasks: &[NodeReport]) -> String {
    match select_target_tasks(remedy, &Vec::from_iter(tasks)) {
        Ok(tasks) => tasks
            .iter()
            .map(|it| it.task.0.replace("task-", ""))
            .collect(),
        Err(_) => "refused".to_owned(),
    }
}

#[test]
fn a_collection_is_set_aside_only_where_qdrant_fails() {
    let remedy = Remedy::SetCollectionAside("c".into());
    let mut of_another_cluster = exited(4, None);
    of_another_cluster.generation = Some(id(1, "other"));
    let tasks = [
        failing(1, None),
        exited(2, None),
        serving(3, 20),
        of_another_cluster,
    ];
    assert_eq!(ordered(&remedy, &tasks), "12");
    assert_eq!(
        ordered(&Remedy::SetCollectionAside("other".into()), &tasks),
        "1"
    );
    assert_eq!(ordered(&remedy, &tasks[1..]), "refused");
    assert_eq!(
        ordered(&Remedy::LoadSetAsideCollection("c".into()), &tasks),
        "refused"
    );
}

#[test]
fn a_repeated_order_says_that_the_collection_is_already_set_aside() {
    let mut task = serving(1, 20);
    task.details.rescue.set_aside_collections = ["c".into()].into();
    for (name, is_repeated) in [("c", true), ("other", false)] {
        let remedy = Remedy::SetCollectionAside(name.into());
        let refusal = select_target_tasks(&remedy, &[&task]).unwrap_err();
        assert_eq!(refusal.0.contains("already set aside"), is_repeated);
    }
}

#[test]
fn only_an_entry_that_qdrant_keeps_failing_on_is_skipped() {
    let tasks = [
        failing(1, Some(ENTRY)),
        exited(2, Some(ENTRY)),
        failing(3, None),
    ];
    assert_eq!(ordered(&Remedy::SkipRaftEntry(ENTRY), &tasks), "12");
    assert_eq!(
        ordered(&Remedy::SkipRaftEntry(ENTRY), &tasks[1..]),
        "refused"
    );
    for (index, term) in [(21, 3), (20, 4)] {
        let other = Remedy::SkipRaftEntry(RaftEntryId { index, term });
        assert_eq!(ordered(&other, &tasks), "refused");
    }
}

#[test]
fn a_task_that_is_behind_skips_the_entry_only_if_no_task_has_survived_it() {
    let tasks = [failing(1, Some(ENTRY)), serving(2, 19), serving(3, 20)];
    assert_eq!(ordered(&Remedy::SkipRaftEntry(ENTRY), &tasks[..2]), "12");
    assert_eq!(ordered(&Remedy::SkipRaftEntry(ENTRY), &tasks), "1");
}

#[test]
fn a_task_that_is_behind_refuses_the_order_if_it_sees_a_survivor_itself() {
    let accepts_beside = |other| {
        let mut scene = Scene::member();
        scene.at(3, probe(other, None));
        is_still_rescue_target(&Remedy::SkipRaftEntry(ENTRY), &serving(1, 19), &scene.seen)
    };
    assert!(accepts_beside(failing(3, Some(ENTRY))));
    assert!(!accepts_beside(serving(3, 20)));
}

#[test]
fn a_collection_is_quarantined_only_if_it_fails_to_load_without_its_replicas() {
    let may =
        |name: &str, task, loaded| may_quarantine_collection(&name.into(), &task, loaded).is_ok();
    assert!(may("c", failing(1, None), 0));
    assert!(!may("c", failing(1, None), 1));
    assert!(!may("other", failing(1, None), 0));
    assert!(!may("c", failing(1, Some(ENTRY)), 0));
    assert!(!may("c", exited(1, None), 0));
}

#[test]
fn a_remedy_does_not_restart_a_fenced_peer() {
    let restarts = |verdict: fn(String) -> QdrantMustNotRun| {
        let mut memory = MembershipState::default();
        memory.must_not_run_reason = Some(verdict(String::new()));
        memory.allow_restart_after_rescue();
        memory.must_not_run_reason.is_none()
    };
    assert!(restarts(QdrantMustNotRun::ConsensusBroken));
    assert!(
        !restarts(QdrantMustNotRun::PeerRemoved) && !restarts(QdrantMustNotRun::GenerationMismatch)
    );
}

#[test]
fn a_task_is_not_released_while_the_claimed_generation_may_exist() {
    let refusal = |change: fn(&mut Scene)| {
        let mut scene = Scene::member();
        scene
            .seen
            .disk
            .label
            .as_mut()
            .unwrap()
            .stopped_for_recovery_claim = Some(StoppedForRecoveryClaim {
            claimant: task(2),
            claimed_generation: id(2, "two"),
        });
        scene.listed([3]);
        scene.neighbour(3);
        scene.at(2, Probe::Unreachable);
        change(&mut scene);
        may_stop_waiting_for_claim(&scene.settings, &scene.seen).err()
    };
    assert_eq!(refusal(|_| {}), None);
    let refused = |why: &str, change| assert!(refusal(change).unwrap().0.contains(why), "{why}");
    refused("store cannot be read", Scene::forget_store);
    refused("DNS", Scene::dns_fails);
    refused("10.0.0.2", |scene| scene.listed([2, 3]));
    refused("10.0.0.2", |scene| {
        scene.at(2, Probe::Inconclusive("401".to_owned()))
    });
    refused("has a claim", |scene| {
        scene.store().generations.insert(2, entry("two", None));
    });
    refused("task-2 runs", |scene| {
        scene.at(
            2,
            probe(report(2, NodeState::Member, Some(id(2, "two"))), None),
        );
    });
    refused("task-2 runs", |scene| {
        let heartbeat = record(2, NodeState::Member, Some(id(2, "two")));
        scene.store().heartbeat_records.insert(task(2), heartbeat);
    });
}
