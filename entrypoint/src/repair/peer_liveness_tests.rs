use std::assert_matches;

use planner::cluster::liveness::Liveness;
use std::collections::BTreeSet;

use planner::cluster::liveness::{DeathEvidence, DeathUnconfirmedReason};
use planner::observation::{Disk, QdrantProcess, Store};
use planner::records::{FORMAT, HeartbeatRecord};

use super::*;

const STEP: Duration = Duration::from_secs(2);

fn address(n: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, n])
}

fn generation() -> GenerationId {
    GenerationId {
        number: 1,
        claim_token: "one".into(),
    }
}

/// The local Qdrant is peer 1, and lists peers 1 to 3 at 10.0.0.1 to 10.0.0.3.
fn listed() -> ClusterInfo {
    let peers: serde_json::Map<String, serde_json::Value> = (1..=3)
        .map(|n| {
            let uri = format!("http://10.0.0.{n}:6335/");
            (n.to_string(), serde_json::json!({ "uri": uri }))
        })
        .collect();
    let info = serde_json::json!({
        "status": "enabled", "peer_id": 1, "peers": peers,
        "raft_info": {"term": 1, "commit": 5, "pending_operations": 0, "leader": 1,
            "role": "Leader", "is_voter": true},
        "consensus_thread_status": {"consensus_thread_status": "working", "last_update": ""},
        "message_send_failures": {},
    });
    match serde_json::from_value(info).unwrap() {
        qdrant_api::Cluster::Enabled(info) => info,
        other => panic!("{other:?}"),
    }
}

fn report(n: u8) -> NodeReport {
    NodeReport {
        format: FORMAT,
        service: "vectors".to_owned(),
        store_id: None,
        task: format!("task-{n}").as_str().into(),
        state: NodeState::Member,
        generation: Some(generation()),
        has_quarantined_data: false,
        peer_uri: format!("http://10.0.0.{n}:6335"),
        is_leader: false,
        is_membership_verified: true,
        raft_peers: BTreeSet::new(),
        peer_id: Some(PeerId(n.into())),
        is_serving: true,
        zone: Some(format!("zone-{n}")),
        reachable_peers: BTreeSet::new(),
        is_fully_replicated: false,
        running_backup: None,
        details: NodeDetails::default(),
    }
}

fn task(report: NodeReport) -> Probe {
    Probe::Reported {
        report: Box::new(report),
        cluster_identity: None,
        orders: None,
    }
}

fn record(n: u8, counter: u64) -> HeartbeatRecord {
    HeartbeatRecord {
        format: FORMAT,
        counter,
        state: NodeState::Member,
        address: address(n),
        generation: Some(generation()),
        has_quarantined_data: false,
        peer_id: Some(PeerId(n.into())),
        voters: Default::default(),
        applied_index: None,
        zone: None,
        revision: None,
    }
}

/// All peers respond, have a heartbeat and are listed in DNS.
fn healthy() -> Observation {
    let members = (2..=3).map(|n| (format!("task-{n}").as_str().into(), record(n, 7)));
    Observation {
        disk: Disk::EMPTY,
        store: Observed::Known(Store {
            heartbeat_records: members.collect(),
            ..Store::default()
        }),
        dns: Dns::Resolved((1..=3).map(address).collect()),
        probes: (2..=3).map(|n| (address(n), task(report(n)))).collect(),
        qdrant_process: QdrantProcess::Stopped,
        stopped_tasks: Default::default(),
        crash_loop_last_exit: None,
    }
}

struct Fixture {
    watch: PeerLivenessTracker,
    seen: Observation,
    heartbeats: bool,
}

impl Fixture {
    fn new() -> Self {
        let mut fixture = Self {
            watch: PeerLivenessTracker::new(ControllerSettings::default()),
            seen: healthy(),
            heartbeats: true,
        };
        fixture.look();
        fixture
    }

    fn look(&mut self) -> BTreeMap<PeerId, Peer> {
        self.watch.observe(PeerObservations {
            since_last_iteration: Some(STEP),
            generation: &generation(),
            cluster_info: &listed(),
            observation: &self.seen,
            has_read_heartbeats: self.heartbeats,
        })
    }

    /// Observes for a minute, and returns the final state of peer 3.
    fn wait(&mut self) -> Peer {
        let mut last = self.look();
        for _ in 0..30 {
            last = self.look();
        }
        last.remove(&PeerId(3)).unwrap()
    }
}

fn witnesses(peer: &Peer) -> BTreeSet<DeathEvidence> {
    match &peer.liveness {
        Liveness::Dead { witnesses, .. } => witnesses.clone(),
        other => panic!("{other:?}"),
    }
}

fn unsure_reason(peer: &Peer) -> DeathUnconfirmedReason {
    match &peer.liveness {
        Liveness::SuspectedDead { why, .. } => why.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_responding_peer_is_alive_and_reports_its_zone() {
    let mut fixture = Fixture::new();
    let peer = fixture.wait();
    assert_eq!(peer.liveness, Liveness::Alive);
    assert_eq!(peer.zone, Some("zone-3".into()));
    assert!(peer.voter);
    assert_eq!(
        fixture.watch.reachable_peers(),
        [PeerId(2), PeerId(3)].into_iter().collect()
    );
    assert!(
        !fixture.look().contains_key(&PeerId(1)),
        "the local peer is not included"
    );
}

#[test]
fn an_unreachable_peer_whose_heartbeat_stopped_is_dead_and_keeps_its_zone() {
    let mut fixture = Fixture::new();
    fixture.seen.probes.insert(address(3), Probe::Unreachable);
    let peer = fixture.wait();
    assert_eq!(witnesses(&peer), [DeathEvidence::HeartbeatStopped].into());
    assert_eq!(peer.zone, Some("zone-3".into()));
    assert_eq!(fixture.watch.reachable_peers(), [PeerId(2)].into());
}

#[test]
fn a_frozen_peer_is_dead_only_if_its_heartbeat_has_stopped() {
    for heartbeats in [true, false] {
        let mut fixture = Fixture::new();
        let frozen = Probe::Frozen("it does not respond".to_owned());
        fixture.seen.probes.insert(address(3), frozen);
        fixture.heartbeats = heartbeats;
        assert_eq!(fixture.wait().liveness.is_dead(), heartbeats);
    }
}

#[test]
fn unread_heartbeats_are_not_evidence_of_death() {
    let mut fixture = Fixture::new();
    fixture.seen.probes.insert(address(3), Probe::Unreachable);
    fixture.heartbeats = false;
    assert_eq!(
        unsure_reason(&fixture.wait()),
        DeathUnconfirmedReason::NoConfirmingSignal
    );
    fixture.seen.store = Observed::Unknown("it hangs".to_owned());
    fixture.heartbeats = true;
    assert_eq!(
        unsure_reason(&fixture.wait()),
        DeathUnconfirmedReason::NoConfirmingSignal
    );
    // Absence from DNS alone proves that an unreachable peer is dead.
    fixture.seen.dns = Dns::Resolved((1..=2).map(address).collect());
    assert_eq!(witnesses(&fixture.wait()), [DeathEvidence::NotInDns].into());
}

#[test]
fn another_task_at_the_address_proves_death_and_an_unknown_server_does_not() {
    let mut fixture = Fixture::new();
    fixture.seen.store = Observed::Unknown("it hangs".to_owned());
    fixture.seen.probes.insert(
        address(3),
        task(NodeReport {
            peer_id: None,
            state: NodeState::Empty,
            ..report(9)
        }),
    );
    assert_eq!(
        witnesses(&fixture.wait()),
        [DeathEvidence::AddressTakenByOtherTask].into()
    );
    let stranger = Probe::Inconclusive("it refuses our API key".to_owned());
    fixture.seen.probes.insert(address(3), stranger);
    assert_matches!(
        unsure_reason(&fixture.wait()),
        DeathUnconfirmedReason::UnusableResponse(_)
    );
    let failed = Probe::FailedLocally("no free port".to_owned());
    fixture.seen.probes.insert(address(3), failed);
    assert_matches!(
        unsure_reason(&fixture.wait()),
        DeathUnconfirmedReason::ProbeFailedLocally(_)
    );
    fixture.seen.probes.remove(&address(3));
    assert_matches!(
        unsure_reason(&fixture.wait()),
        DeathUnconfirmedReason::ProbeFailedLocally(_)
    );
}

#[test]
fn a_peer_that_another_member_can_reach_is_not_dead() {
    let mut fixture = Fixture::new();
    fixture.seen.probes.insert(address(3), Probe::Unreachable);
    let mut witness = report(2);
    witness.reachable_peers = [PeerId(3)].into();
    fixture
        .seen
        .probes
        .insert(address(2), task(witness.clone()));
    assert_eq!(
        unsure_reason(&fixture.wait()),
        DeathUnconfirmedReason::ReachableFromOtherMember(PeerId(2))
    );
    // A member of another generation does not count as a witness of the peer's death.
    witness.generation = None;
    fixture.seen.probes.insert(address(2), task(witness));
    witnesses(&fixture.wait());
}

#[test]
fn a_hung_qdrant_with_a_responding_entrypoint_is_not_dead() {
    let mut fixture = Fixture::new();
    let mut hung = report(3);
    hung.is_serving = false;
    fixture.seen.probes.insert(address(3), task(hung));
    assert_matches!(fixture.wait().liveness, Liveness::Hung { .. });
}
