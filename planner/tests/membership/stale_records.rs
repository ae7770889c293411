//! Tests that a heartbeat record is removed only if its task is unreachable and no longer a peer, and all required
//! observations are available.

use std::collections::BTreeSet;
use std::time::Duration;

use planner::destruction::Refused;
use planner::ids::{GenerationId, PeerId, TaskId};
use planner::membership::stale_records::{
    GRACE_PERIOD, HeartbeatWatch, RemovalEvidence, may_remove_record, may_stop_task,
};
use planner::names::{ShardId, ShardRef};
use planner::observation::{Generation, Probe, Store};
use planner::observed::Observed;
use planner::records::{
    Claim, ClaimMode, ClaimOutcome, ClusterIdentity, FORMAT, MemberRecord, NodeReport, NodeState,
    StoreIdentity,
};

const LOSS: Duration = Duration::from_secs(240);
const STEP: Duration = Duration::from_secs(60);

fn task() -> TaskId {
    "dead".into()
}

fn generation(number: u64) -> GenerationId {
    GenerationId {
        number,
        token: "one".into(),
    }
}

fn formed() -> ClusterIdentity {
    ClusterIdentity {
        format: FORMAT,
        service: "vectors".to_owned(),
        store_id: "store".into(),
        generation: generation(1),
        previous: None,
        bootstrapper: PeerId(1),
        reached_initial_size: true,
        survivors: BTreeSet::new(),
        stale_peers: Default::default(),
        restore: false,
    }
}

fn member(heartbeat: u64) -> MemberRecord {
    MemberRecord {
        format: FORMAT,
        heartbeat,
        state: NodeState::Member,
        address: "10.0.0.9".parse().unwrap(),
        generation: Some(generation(1)),
        quarantined: false,
        peer_id: Some(PeerId(9)),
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
        uri: "http://10.0.0.1:6335".to_owned(),
        previous: None,
        stack: None,
        survivors: Default::default(),
        missing: Default::default(),
        stale_peers: Default::default(),
    };
    let generation = Generation {
        claim,
        lease: None,
        outcome: Some(ClaimOutcome::Formed(formed())),
    };
    Store {
        identity: Some(StoreIdentity {
            format: FORMAT,
            store_id: "store".into(),
            service: "vectors".to_owned(),
            stack: None,
        }),
        generations: [(1, generation)].into(),
        members: [(task(), member(heartbeat))].into(),
        own_heartbeat_seen: true,
        backups: Some(false),
        clean_shutdown: None,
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
        quarantined: false,
        uri: "http://10.0.0.9:6335".to_owned(),
        is_leader: false,
        verified: false,
        peers: BTreeSet::new(),
        peer_id: None,
        is_serving: false,
        zone: None,
        reachable_peers: BTreeSet::new(),
        is_fully_replicated: false,
        running_backup: None,
        details: Default::default(),
    };
    Probe::Task {
        report: Box::new(report),
        cluster_identity: None,
        orders: None,
    }
}

/// A case in which all preconditions hold. The tests break them one at a time.
struct Case {
    record: MemberRecord,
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
            still: LOSS * GRACE_PERIOD,
            store: Observed::Known(store(7)),
            cluster_identity: Observed::Known(Some(formed())),
            listed: Observed::Known([PeerId(1), PeerId(2)].into()),
            commits: Observed::Known(true),
            there: Probe::Unreachable,
        }
    }

    fn evidence(&self) -> RemovalEvidence<'_> {
        RemovalEvidence {
            record: &self.record,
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
        store.members.clear();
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
    refused("highest formed generation is not this task's", |case| {
        case.cluster_identity = Observed::Known(Some(ClusterIdentity {
            generation: generation(2),
            ..formed()
        }));
    });
    refused("newer generation", |case| {
        let mut store = store(7);
        case.record.generation = Some(generation(2));
        store.members.insert(task(), case.record.clone());
        case.store = Observed::Known(store);
    });
}

#[test]
fn a_record_ages_only_while_store_reads_are_fresh() {
    let mut heartbeats = HeartbeatWatch::default();
    let patience = STEP * 3;
    let mut own = 0;
    let mut sweep =
        |heartbeats: &mut HeartbeatWatch, heartbeat: u64, moves: bool, step: Option<Duration>| {
            own += u64::from(moves);
            heartbeats.observe(step, &Observed::Known(store(heartbeat)), Some(own));
            heartbeats.unchanged_for(patience, 4).len()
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
    assert_eq!(heartbeats.unchanged_for(patience, 4), []);
}

#[test]
fn records_are_removed_in_small_batches_oldest_first() {
    let mut heartbeats = HeartbeatWatch::default();
    let mut all = store(7);
    let look = |heartbeats: &mut HeartbeatWatch, all: &Store, own: u64| {
        heartbeats.observe(Some(STEP), &Observed::Known(all.clone()), Some(own));
    };
    look(&mut heartbeats, &all, 1);
    look(&mut heartbeats, &all, 2);
    for name in ["a", "b", "c"] {
        all.members.insert(name.into(), member(1));
    }
    (3..6).for_each(|own| look(&mut heartbeats, &all, own));
    let first: Vec<TaskId> = heartbeats
        .unchanged_for(STEP, 2)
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
            store.members.insert(task(), case.record.clone());
        }
        may_stop_task(LOSS, &task(), case.evidence(), &losses).is_ok()
    };
    let none = || Observed::Known(BTreeSet::new());
    assert!(stops(|_| (), none()));
    let refusals: [fn(&mut Case); 6] = [
        |case| case.still = LOSS - STEP,
        |case| case.record.quarantined = true,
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
