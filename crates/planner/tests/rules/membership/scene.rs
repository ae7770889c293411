//! The test fixture: builds one iteration's observation from a healthy default.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use planner::decision::{Action, Alarm, Decision};
use planner::ids::{GenerationId, PeerId, TaskId};
use planner::membership::memory::{ElapsedTime, MembershipState};
use planner::observation::{
    Disk, Dns, Generation, LogPosition, Observation, Probe, Qdrant, QdrantProcess, Store,
};
use planner::observed::Observed;
use planner::records::{
    AdmissionAndDrain, Claim, ClaimMode, ClaimOutcome, ClusterIdentity, DataLabel, FORMAT,
    HeartbeatRecord, NodeDetails, NodeReport, NodeState, Stage, StoreIdentity,
};
use planner::settings::Settings;

pub const SERVICE: &str = "vectors";
pub const ROUND: Duration = Duration::from_secs(5);
pub const CLAIM_TIMEOUT: Duration = Duration::from_secs(60);
/// The length of a simulated process pause: longer than any delay of an iteration.
pub const SLEEP: Duration = Duration::from_secs(30);
pub const LOSS_TIMEOUT: Duration = Duration::from_secs(180);
pub const SETTLE: Duration = Duration::from_secs(30);

/// The address of task `n`. The task under test is number 1.
pub fn address(n: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, n))
}

pub fn task(n: u8) -> TaskId {
    TaskId(format!("task-{n}"))
}

pub fn id(number: u64, token: &str) -> GenerationId {
    GenerationId {
        number,
        claim_token: token.into(),
    }
}

pub fn unknown<T>() -> Observed<T> {
    Observed::Unknown("it hangs".to_owned())
}

/// A formed generation whose predecessor has the previous number and the token `one`.
pub fn formed(number: u64, token: &str) -> ClusterIdentity {
    ClusterIdentity {
        format: FORMAT,
        service: SERVICE.to_owned(),
        store_id: "store".into(),
        generation: id(number, token),
        previous_generation: (number > 1).then(|| id(number - 1, "one")),
        bootstrapper: PeerId(1),
        reached_initial_size: false,
        quorum_loss_survivors: Default::default(),
        outdated_survivors: Default::default(),
        has_unfinished_restore: false,
    }
}

pub fn abandoned() -> ClaimOutcome {
    ClaimOutcome::Abandoned {
        format: FORMAT,
        by: task(9),
        why: "slow".to_owned(),
    }
}

pub fn entry(token: &str, outcome: Option<ClaimOutcome>) -> Generation {
    Generation {
        claim: Claim {
            format: FORMAT,
            token: token.into(),
            mode: ClaimMode::Bootstrap,
            task: task(9),
            claimant_peer_uri: "http://10.0.0.9:6335".to_owned(),
            previous_generation: None,
            deployment_stack: None,
            survivors: Default::default(),
            unreachable_peers: Default::default(),
            outdated_survivors: Default::default(),
        },
        lease_heartbeat: Some(1),
        outcome,
    }
}

pub fn record(n: u8, state: NodeState, generation: Option<GenerationId>) -> HeartbeatRecord {
    HeartbeatRecord {
        format: FORMAT,
        counter: 1,
        state,
        address: address(n),
        generation,
        has_quarantined_data: false,
        peer_id: None,
        voters: Default::default(),
        applied_index: None,
        zone: None,
        revision: None,
    }
}

pub fn report(n: u8, state: NodeState, generation: Option<GenerationId>) -> NodeReport {
    NodeReport {
        format: FORMAT,
        service: SERVICE.to_owned(),
        store_id: None,
        task: task(n),
        state,
        generation,
        has_quarantined_data: false,
        peer_uri: format!("http://10.0.0.{n}:6335"),
        is_leader: false,
        is_membership_verified: state == NodeState::Member,
        raft_peers: BTreeSet::new(),
        peer_id: None,
        is_serving: false,
        zone: None,
        reachable_peers: BTreeSet::new(),
        is_fully_replicated: false,
        running_backup: None,
        details: NodeDetails::default(),
    }
}

pub fn probe(report: NodeReport, cluster_identity: Option<ClusterIdentity>) -> Probe {
    Probe::Reported {
        report: Box::new(report),
        cluster_identity,
        orders: None,
    }
}

/// A confirmed member that is the leader.
pub fn confirmed(n: u8, cluster_identity: ClusterIdentity) -> Probe {
    let mut report = report(
        n,
        NodeState::Member,
        Some(cluster_identity.generation.clone()),
    );
    report.is_leader = true;
    probe(report, Some(cluster_identity))
}

/// A healthy Qdrant.
pub fn qdrant(cluster_identity: Option<ClusterIdentity>) -> Qdrant {
    Qdrant {
        peer_id: PeerId(1),
        is_leader: false,
        has_leader: true,
        is_voter: true,
        peers: [PeerId(1)].into(),
        consensus_stopped: false,
        ready: true,
        cluster_identity: Observed::Known(cluster_identity),
        can_commit: None,
        commit_index: 2,
        admission_and_drain: Observed::Known(AdmissionAndDrain::default()),
        is_restore_finished: Observed::Unknown("not asked for".to_owned()),
    }
}

pub fn running(qdrant: Qdrant) -> QdrantProcess {
    QdrantProcess::Running(Observed::Known(qdrant))
}

/// The planner's inputs: its settings, its state between iterations, and the next observation.
#[derive(Clone, Debug)]
pub struct Scene {
    pub settings: Settings,
    pub memory: MembershipState,
    pub seen: Observation,
    /// How far the write log of the newest generation goes.
    pub logged_index: Observed<u64>,
    begun: bool,
}

impl Scene {
    /// An empty task, alone in DNS, with an unused store.
    pub fn empty() -> Self {
        Self {
            settings: Settings {
                task: task(1),
                address: address(1),
                service: SERVICE.to_owned(),
                stack: None,
                take_over_foreign_store: false,
                initial_cluster_size: 3,
                heartbeat_interval: Duration::from_secs(5),
                max_iteration_gap: Duration::from_secs(20),
                suspect_removal_after_freeze: SLEEP,
                claim_timeout: CLAIM_TIMEOUT,
                generation_loss_timeout: LOSS_TIMEOUT,
                dead_timeout: Duration::from_secs(20),
                dns_settle_time: SETTLE,
                auto_quorum_recovery: true,
                auto_restore: true,
            },
            memory: MembershipState::default(),
            logged_index: Observed::Known(0),
            seen: Observation {
                disk: Disk::EMPTY,
                store: Observed::Known(Store {
                    own_heartbeat_seen: true,
                    has_backups: Some(false),
                    ..Store::default()
                }),
                dns: Dns::Resolved([address(1)].into()),
                probes: [].into(),
                qdrant_process: QdrantProcess::Stopped,
                stopped_tasks: Default::default(),
                crash_loop_last_exit: None,
            },
            begun: false,
        }
    }

    /// A task with an open claim to generation 1 and a stopped Qdrant.
    pub fn claimant() -> Self {
        let mut scene = Self::empty().disk(Stage::Founding, &formed(1, "one"));
        scene.seen.disk.has_joined_raft = false;
        scene.identity("store", SERVICE, None);
        scene.store().generations.insert(1, entry("one", None));
        scene
    }

    /// A member of generation 1 with collections, a running Qdrant and its records in the store.
    pub fn member() -> Self {
        let cluster_identity = formed(1, "one");
        let mut scene = Self::empty().disk(Stage::Member, &cluster_identity);
        scene.seen.disk.has_collections = true;
        scene.record_formed(&cluster_identity);
        scene.seen.qdrant_process = running(qdrant(Some(cluster_identity)));
        scene
    }

    /// An empty task that finds the records of generation 1, but no live member.
    pub fn lost() -> Self {
        let mut scene = Self::empty();
        scene.record_formed(&formed(1, "one"));
        scene
    }

    /// Gives the task a disk that belongs to generation `of` and has no collections.
    pub fn disk(mut self, stage: Stage, of: &ClusterIdentity) -> Self {
        self.seen.disk = Disk {
            label: Some(DataLabel::for_generation(of, stage)),
            has_joined_raft: true,
            has_collections: false,
            has_quarantined_data: false,
            peer_id: Some(PeerId(1)),
            ..Disk::EMPTY
        };
        self
    }

    pub fn store(&mut self) -> &mut Store {
        match &mut self.seen.store {
            Observed::Known(store) => store,
            Observed::Unknown(why) => panic!("the store of this scene is unknown: {why}"),
        }
    }

    pub fn identity(&mut self, store_id: &str, service: &str, stack: Option<&str>) {
        self.store().identity = Some(StoreIdentity {
            format: FORMAT,
            store_id: store_id.into(),
            service: service.to_owned(),
            deployment_stack: stack.map(str::to_owned),
        });
    }

    pub fn record_formed(&mut self, formed: &ClusterIdentity) {
        self.identity("store", SERVICE, None);
        let token = formed.generation.claim_token.0.clone();
        let outcome = Some(ClaimOutcome::GenerationFormed(formed.clone()));
        self.store()
            .generations
            .insert(formed.generation.number, entry(&token, outcome));
    }

    /// Sets the stack that made this generation's claim.
    pub fn stack_of(&mut self, number: u64, stack: &str) {
        let generation = self.store().generations.get_mut(&number);
        generation
            .expect("the generation exists")
            .claim
            .deployment_stack = Some(stack.to_owned());
    }

    pub fn forget_store(&mut self) {
        self.seen.store = unknown();
    }

    /// Lists these tasks and this one in DNS.
    pub fn listed(&mut self, others: impl IntoIterator<Item = u8>) {
        let all = others.into_iter().chain([1]).map(address).collect();
        self.seen.dns = Dns::Resolved(all);
    }

    pub fn dns_fails(&mut self) {
        self.seen.dns = Dns::Failed("SERVFAIL".to_owned());
    }

    pub fn at(&mut self, n: u8, probe: Probe) {
        self.seen.probes.insert(address(n), probe);
    }

    /// Adds an empty task that is listed in DNS and has a heartbeat in the store.
    pub fn neighbour(&mut self, n: u8) {
        self.at(n, probe(report(n, NodeState::Empty, None), None));
        self.store()
            .heartbeat_records
            .insert(task(n), record(n, NodeState::Empty, None));
        self.listed([n]);
    }

    pub fn qdrant(&mut self) -> &mut Qdrant {
        match &mut self.seen.qdrant_process {
            QdrantProcess::Running(Observed::Known(qdrant)) => qdrant,
            other => panic!("Qdrant does not respond in this scene: {other:?}"),
        }
    }

    pub fn read_log(&mut self) {
        if let Observed::Known(store) = &mut self.seen.store {
            let generation = store
                .current_cluster_identity()
                .map(|it| it.generation.clone());
            store.log_end = generation.map(|generation| match self.logged_index.clone() {
                Observed::Known(index) => Observed::Known(LogPosition { generation, index }),
                Observed::Unknown(why) => Observed::Unknown(why),
            });
        }
    }

    fn decide(&mut self, passed: ElapsedTime) -> Decision {
        self.read_log();
        planner::decide(&self.settings, &mut self.memory, passed, &self.seen)
    }

    /// Runs one iteration after the process was paused for `longest_freeze`.
    pub fn after(&mut self, longest_freeze: Duration) -> Decision {
        let passed = ElapsedTime {
            total: longest_freeze,
            longest_freeze,
        };
        self.decide(passed)
    }

    /// Runs one iteration that was delayed for `total` by slow I/O, without a pause.
    pub fn held_up(&mut self, total: Duration) -> Decision {
        let passed = ElapsedTime {
            total,
            longest_freeze: Duration::ZERO,
        };
        self.decide(passed)
    }

    /// Runs one iteration at the normal interval.
    pub fn round(&mut self) -> Decision {
        let elapsed = if self.begun { ROUND } else { Duration::ZERO };
        self.begun = true;
        self.after(elapsed)
    }

    pub fn rounds(&mut self, n: u64) -> Decision {
        let mut last = self.round();
        for _ in 1..n {
            last = self.round();
        }
        last
    }

    /// Runs iterations until `time` has passed.
    pub fn wait(&mut self, time: Duration) -> Decision {
        self.rounds(time.as_secs().div_ceil(ROUND.as_secs()) + 1)
    }
}

pub fn claims(decision: &Decision) -> bool {
    matches!(decision.action, Action::ClaimBootstrap { .. })
}

pub fn joins(decision: &Decision) -> bool {
    matches!(decision.action, Action::StartJoiner { .. })
}

#[track_caller]
pub fn waits(decision: &Decision, reason: &str) {
    assert_eq!(decision.action, Action::Wait, "{}", decision.reason);
    let said = decision.reason.to_string();
    assert!(
        said.contains(reason),
        "{said:?} does not contain {reason:?}"
    );
}

#[track_caller]
pub fn acts(decision: &Decision, action: &Action) {
    assert_eq!(&decision.action, action, "{}", decision.reason);
}

pub fn alarmed(decision: &Decision, is: fn(&Alarm) -> bool) -> bool {
    decision.alarms.iter().any(is)
}
