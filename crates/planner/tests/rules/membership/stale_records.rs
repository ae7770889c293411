//! Tests that a heartbeat record is removed only if its task is unreachable and no longer a peer, and all required
//! observations are available.

use std::collections::BTreeSet;
use std::time::Duration;

use planner::destruction::Refused;
use planner::ids::{GenerationId, PeerId, TaskId};
use planner::membership::stale_records::{
    DeadTaskEvidence, HeartbeatAgeTracker, RETENTION_IN_LOSS_TIMEOUTS, may_remove_record,
    may_stop_task,
};
use planner::names::{ShardId, ShardRef};
use planner::observation::{Generation, Probe, Store};
use planner::observed::Observed;
use planner::records::{
    Claim, ClaimMode, ClaimOutcome, ClusterIdentity, FORMAT, HeartbeatRecord, NodeReport,
    NodeState, StoreIdentity,
};

const LOSS: Duration = Duration::from_secs(240);
const STEP: Duration = Duration::from_secs(60);

fn task() -> TaskId {
    "dead".into()
}

fn generation(number: u64) -> GenerationId {
    GenerationId {
        number,
        claim_token: "one".into(),
    }
}

fn formed() -> ClusterIdentity {
    ClusterIdentity {
        format: FORMAT,
        service: "vectors".to_owned(),
        store_id: "store".into(),
        generation: generation(1),
        previous_generation: None,
        bootstrapper: PeerId(1),
        reached_initial_size: true,
        quorum_loss_survivors: BTreeSet::new(),
        outdated_survivors: Default::default(),
        has_unfinished_restore: false,
    }
}

fn member(counter: u64) -> HeartbeatRecord {
    HeartbeatRecord {
        format: FORMAT,
        counter,
        state: NodeState::Member,
        address: "10.0.0.9".parse().unwrap(),
        generation: Some(generation(1)),
        has_quarantined_data: false,
        peer_id: Some(PeerId(9)),
        voters: Default::default(),
        applied_index: None,
        zone: None,
        revision: None,
    }
}

fn store(heartbeat: u64) -> Store {
    let claim = Claim {
        format: FORMAT,
        token: "one".into(),
        mode: ClaimMode::Bootstrap,
        task: "founder".into(),
        claimant_peer_uri: "http://10.0.0.1:6335".to_owned(),
        previous_generation: None,
        deployment_stack: None,
        survivors: Default::default(),
        unreachable_peers: Default::default(),
        outdated_survivors: Default::default(),
    };
    let generation = Generation {
        claim,
        lease_heartbeat: None,
        outcome: Some(ClaimOutcome::GenerationFormed(formed())),
    };
    Store {
        identity: Some(StoreIdentity {
            format: FORMAT,
            store_id: "store".into(),
            service: "vectors".to_owned(),
            deployment_stack: None,
        }),
        generations: [(1, generation)].into(),
        heartbeat_records: [(task(), member(heartbeat))].into(),
        own_heartbeat_seen: true,
        has_backups: Some(false),
        clean_shutdown: None,
        has_restore_choice: false,
        has_only_write_log: false,
        log_end: None,
        has_bare_repository: false,
    }
}

fn answering(as_task: &str) -> Probe {
    let report = NodeReport {
        format: FORMAT,
        service: "vectors".to_owned(),
        store_id: None,
        task: as_task.into(),
        state: NodeState::Empty,
        generation: None,
        has_quarantined_data: false,
        peer_uri: "http://10.0.0.9:6335".to_owned(),
        is_leader: false,
        is_membership_verified: false,
        raft_peers: BTreeSet::new(),
        peer_id: None,
        is_serving: false,
        zone: None,
        reachable_peers: BTreeSet::new(),
        is_fully_replicated: false,
        running_backup: None,
        details: Default::default(),
    };
    Probe::Reported {
        report: Box::new(report),
        cluster_identity: None,
        orders: None,
    }
}

/// A case in which all preconditions hold. The tests break them one at a time.
struct Case {
    record: HeartbeatRecord,
    still: Duration,
    store: Observed<Store>,
    cluster_identity: Observed<Option<ClusterIdentity>>,
    listed: Observed<BTreeSet<PeerId>>,
    commits: Observed<bool>,
    there: Probe,
}

impl Case {
    fn good() -> Self {
        Self {
            record: member(7),
            still: LOSS * RETENTION_IN_LOSS_TIMEOUTS,
            store: Observed::Known(store(7)),
            cluster_identity: Observed::Known(Some(formed())),
            listed: Observed::Known([PeerId(1), PeerId(2)].into()),
            commits: Observed::Known(true),
            there: Probe::Unreachable,
        }
    }

    fn evidence(&self) -> DeadTaskEvidence<'_> {
        DeadTaskEvidence {
            heartbeat_record: &self.record,
            unchanged_for: self.still,
            store: &self.store,
            cluster_identity: &self.cluster_identity,
            raft_peers: &self.listed,
            can_commit: &self.commits,
            probe: &self.there,
        }
    }

    fn asked(&self) -> Result<(), Refused> {
        may_remove_record(LOSS, &task(), self.evidence())
    }
}

fn refused(expected: &str, spoil: impl FnOnce(&mut Case)) {
    let mut case = Case::good();
    spoil(&mut case);
    let why = case.asked().expect_err(expected).0;
    assert!(why.contains(expected), "{why}, not {expected}");
}

fn unknown<T>() -> Observed<T> {
    Observed::Unknown("it hangs".to_owned())
}

#[test]
fn the_record_of_a_killed_task_is_removed() {
    assert_eq!(Case::good().asked(), Ok(()));
    let mut taken = Case::good();
    taken.there = answering("its-successor");
    assert_eq!(taken.asked(), Ok(()), "another task now has the address");
}

#[test]
fn any_doubt_keeps_the_record() {
    refused("it hangs", |case| case.store = unknown());
    refused("it hangs", |case| case.cluster_identity = unknown());
    refused("it hangs", |case| case.listed = unknown());
    refused("it hangs", |case| case.commits = unknown());
    refused("Raft is not committing", |case| {
        case.commits = Observed::Known(false)
    });
    refused("holds no cluster identity", |case| {
        case.cluster_identity = Observed::Known(None)
    });
    refused("long enough", |case| case.still -= Duration::from_secs(1));
    refused("still peer 9", |case| {
        case.listed = Observed::Known([PeerId(9)].into())
    });
    refused("written a new heartbeat", |case| {
        case.store = Observed::Known(store(8))
    });
    refused("already been removed", |case| {
        let mut store = store(7);
        store.heartbeat_records.clear();
        case.store = Observed::Known(store);
    });
    refused("it is reachable", |case| case.there = answering("dead"));
    refused("an unidentified server responds at its address", |case| {
        case.there = Probe::Inconclusive("it refuses our API key with 401".to_owned());
    });
}

#[test]
fn another_clusters_store_and_newer_generations_are_left_alone() {
    refused("does not belong to this cluster", |case| {
        let mut store = store(7);
        store.identity = None;
        case.store = Observed::Known(store);
    });
    refused("highest formed generation is not this node's", |case| {
        case.cluster_identity = Observed::Known(Some(ClusterIdentity {
            generation: generation(2),
            ..formed()
        }));
    });
    refused("newer generation", |case| {
        let mut store = store(7);
        case.record.generation = Some(generation(2));
        store.heartbeat_records.insert(task(), case.record.clone());
        case.store = Observed::Known(store);
    });
}

#[test]
fn a_record_ages_only_while_store_reads_are_fresh() {
    let mut heartbeats = HeartbeatAgeTracker::default();
    let patience = STEP * 3;
    let mut own = 0;
    let mut sweep = |heartbeats: &mut HeartbeatAgeTracker,
                     heartbeat: u64,
                     moves: bool,
                     step: Option<Duration>| {
        own += u64::from(moves);
        heartbeats.observe(step, &Observed::Known(store(heartbeat)), Some(own));
        heartbeats.oldest_unchanged_records(patience, 4).len()
    };
    assert_eq!(sweep(&mut heartbeats, 7, true, None), 0);
    for expected in [0, 0, 0, 1] {
        assert_eq!(sweep(&mut heartbeats, 7, true, Some(STEP)), expected);
    }
    assert_eq!(
        sweep(&mut heartbeats, 8, true, Some(STEP)),
        0,
        "the heartbeat has advanced"
    );
    for expected in [0, 0, 1] {
        assert_eq!(sweep(&mut heartbeats, 8, true, Some(STEP)), expected);
    }
    // This task's own heartbeat has not advanced, so the read is stale.
    assert_eq!(sweep(&mut heartbeats, 8, false, Some(STEP)), 0);
    for expected in [0, 0, 0, 1] {
        assert_eq!(sweep(&mut heartbeats, 8, true, Some(STEP)), expected);
    }
    // This task was paused, or another task was the controller.
    assert_eq!(sweep(&mut heartbeats, 8, true, None), 0);
    for expected in [0, 0, 0, 1] {
        assert_eq!(sweep(&mut heartbeats, 8, true, Some(STEP)), expected);
    }
    heartbeats.observe(Some(STEP), &unknown(), None);
    assert_eq!(heartbeats.oldest_unchanged_records(patience, 4), []);
}

#[test]
fn records_are_removed_in_small_batches_oldest_first() {
    let mut heartbeats = HeartbeatAgeTracker::default();
    let mut all = store(7);
    let look = |heartbeats: &mut HeartbeatAgeTracker, all: &Store, own: u64| {
        heartbeats.observe(Some(STEP), &Observed::Known(all.clone()), Some(own));
    };
    look(&mut heartbeats, &all, 1);
    look(&mut heartbeats, &all, 2);
    for name in ["a", "b", "c"] {
        all.heartbeat_records.insert(name.into(), member(1));
    }
    (3..6).for_each(|own| look(&mut heartbeats, &all, own));
    let first: Vec<TaskId> = heartbeats
        .oldest_unchanged_records(STEP, 2)
        .into_iter()
        .map(|(task, ..)| task)
        .collect();
    assert_eq!(first, [task(), "a".into()]);
}

#[test]
fn an_unreachable_task_is_stopped_only_if_its_disk_holds_no_needed_data() {
    let stops = |change: fn(&mut Case), losses| {
        let mut case = Case::good();
        case.still = LOSS;
        change(&mut case);
        if let Observed::Known(store) = &mut case.store {
            store.heartbeat_records.insert(task(), case.record.clone());
        }
        may_stop_task(LOSS, &task(), case.evidence(), &losses).is_ok()
    };
    let none = || Observed::Known(BTreeSet::new());
    assert!(stops(|_| (), none()));
    let refusals: [fn(&mut Case); 6] = [
        |case| case.still = LOSS - STEP,
        |case| case.record.has_quarantined_data = true,
        |case| case.record.generation = Some(generation(0)),
        |case| case.record.peer_id = Some(PeerId(2)),
        |case| case.there = answering("dead"),
        |case| case.commits = Observed::Known(false),
    ];
    for (nth, change) in refusals.into_iter().enumerate() {
        assert!(!stops(change, none()), "{nth}");
    }
    let lost = ShardRef {
        collection: "c".into(),
        shard: ShardId(0),
    };
    assert!(!stops(|_| (), Observed::Known([lost].into())));
    assert!(!stops(|_| (), Observed::Unknown("timeout".to_owned())));
}
