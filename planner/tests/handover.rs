//! How long a task that was asked to stop waits for the others to take over.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use planner::ids::{GenerationId, PeerId};
use planner::names::{CollectionName, ShardId};
use planner::observation::{Child, Disk, Dns, Observation, Probe, Qdrant};
use planner::observed::Observed;
use planner::records::{DataLabel, FORMAT, NodeDetails, NodeReport, NodeState, Stage};
use planner::repair::cluster_view::{Collection, Copy, CopyState, Shard};
use planner::settings::{ELECTION, Settings};
use planner::shutdown::final_backup::of_several::{
    ClosedNode, Participants, SharedBackupDecision as Last, SharedBackupWaits, SharedShutdown,
};
use planner::shutdown::hand_over::{
    Collections, HandOver, HandOverDecision, HandOverHopeless, HandOverInput, is_missed,
    short_shards,
};

const STEP: Duration = Duration::from_secs(1);
const HEARTBEAT: Duration = Duration::from_secs(2);

fn settings() -> Settings {
    Settings {
        task: "us".into(),
        address: address(1),
        service: "vectors".to_owned(),
        stack: None,
        adopt_fresh: false,
        ready_peers: 3,
        heartbeat: HEARTBEAT,
        gap: STEP * 10,
        sleep: STEP * 10,
        claim_timeout: STEP * 60,
        loss_timeout: STEP * 240,
        dns_settle: STEP * 20,
        quorum_recovery: true,
        restore: true,
    }
}

fn address(n: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, n])
}

fn generation() -> GenerationId {
    GenerationId {
        number: 1,
        token: "t".into(),
    }
}

fn peers(ids: impl IntoIterator<Item = u64>) -> BTreeSet<PeerId> {
    ids.into_iter().map(PeerId).collect()
}

fn report(n: u8) -> NodeReport {
    NodeReport {
        format: FORMAT,
        service: "vectors".to_owned(),
        store_id: None,
        task: format!("task-{n}").as_str().into(),
        state: NodeState::Member,
        generation: Some(generation()),
        quarantined: false,
        uri: String::new(),
        leads: n == 2,
        verified: true,
        peers: peers(1..=3),
        peer_id: Some(PeerId(n.into())),
        serves: true,
        zone: None,
        hears: BTreeSet::new(),
        complete: true,
        backup: None,
        details: NodeDetails::default(),
    }
}

/// Three peers, of which we are number 1 and number 2 leads; one shard in three copies.
struct Scene {
    seen: Observation,
    collections: Collections,
    held: bool,
    lingers: bool,
    backup_is_due: bool,
    handover: HandOver,
}

impl Scene {
    fn new() -> Self {
        let mut scene = Self {
            seen: Observation {
                disk: Disk {
                    label: Some(DataLabel {
                        format: FORMAT,
                        store_id: "s".into(),
                        generation: generation(),
                        previous: None,
                        founder: Some(PeerId(1)),
                        stage: Stage::Member,
                        recovery_claim: Default::default(),
                        rejoin: Default::default(),
                        survivors: Default::default(),
                        held: None,
                        behind: Default::default(),
                        restore: false,
                        ended: None,
                    }),
                    joined: true,
                    collections: true,
                    peer_id: Some(PeerId(1)),
                    ..Disk::EMPTY
                },
                store: Observed::Unknown("not read".to_owned()),
                dns: Dns::NotConfigured,
                peers: BTreeMap::new(),
                crash_loop: None,
                child: Child::Running(Observed::Known(Qdrant {
                    peer_id: PeerId(1),
                    leads: false,
                    has_leader: true,
                    is_voter: true,
                    peers: peers(1..=3),
                    consensus_stopped: false,
                    ready: true,
                    cluster_identity: Observed::Known(None),
                    commits: None,
                    commit: 9,
                    orders: Observed::Known(Default::default()),
                    restored: Observed::Unknown("not asked for".to_owned()),
                })),
            },
            collections: Observed::Known(BTreeMap::new()),
            held: false,
            lingers: false,
            backup_is_due: false,
            handover: HandOver::default(),
        };
        for n in [2, 3] {
            scene.hear(n, |_| ());
        }
        scene.copies(3, &[(1, true), (2, true), (3, true)]);
        scene
    }

    fn hear(&mut self, n: u8, change: impl FnOnce(&mut NodeReport)) {
        let mut report = report(n);
        change(&mut report);
        let probe = Probe::Task {
            report: Box::new(report),
            cluster_identity: None,
            orders: None,
        };
        self.seen.peers.insert(address(n), probe);
    }

    fn qdrant(&mut self, change: impl FnOnce(&mut Qdrant)) {
        if let Child::Running(Observed::Known(qdrant)) = &mut self.seen.child {
            change(qdrant);
        }
    }

    /// The copies of shard `c/0`: peer, and whether it is Active.
    fn copies(&mut self, factor: u32, copies: &[(u64, bool)]) {
        let copy = |active| Copy {
            state: match active {
                true => CopyState::Active,
                false => CopyState::Other("Dead".to_owned()),
            },
            bytes: None,
            unwell: Duration::ZERO,
            lacks: None,
        };
        let shard = Shard {
            key: None,
            copies: copies
                .iter()
                .map(|(peer, active)| (PeerId(*peer), copy(*active)))
                .collect(),
        };
        let collection = Collection {
            factor,
            resharding: false,
            shards: [(ShardId(0), shard)].into(),
            transfers: Vec::new(),
        };
        let name = CollectionName::from("c");
        self.collections = Observed::Known([(name, Observed::Known(collection))].into());
    }

    /// Our copy of `c/0` is on its way to peer 2, or not.
    fn moves(&mut self, moves: bool) {
        let transfer = planner::repair::cluster_view::Transfer {
            shard: ShardId(0),
            from: PeerId(1),
            to: PeerId(2),
            sync: false,
            files: false,
            stalled: Duration::ZERO,
        };
        if let Observed::Known(all) = &mut self.collections
            && let Some(Observed::Known(there)) = all.get_mut(&CollectionName::from("c"))
        {
            there.transfers = moves.then_some(transfer).into_iter().collect();
        }
    }

    fn look(&mut self) -> HandOverDecision {
        let look = HandOverInput {
            seen: &self.seen,
            collections: &self.collections,
            held: self.held,
            lingers: self.lingers,
            backup_is_due: self.backup_is_due,
            passed: STEP,
        };
        self.handover.verdict(&settings(), look)
    }

    fn short(&self) -> Vec<String> {
        let short = short_shards(&settings(), &self.seen, &self.collections);
        short.iter().map(ToString::to_string).collect()
    }
}

#[test]
fn it_waits_while_somebody_can_take_over() {
    let mut scene = Scene::new();
    for _ in 0..60 {
        assert_eq!(scene.look(), HandOverDecision::Wait);
    }
    // Ours is dropped already: one step further, and nothing is short.
    scene.copies(3, &[(2, true), (3, true)]);
    assert_eq!(
        (scene.look(), scene.short()),
        (HandOverDecision::Wait, vec![])
    );
}

#[test]
fn it_is_done_when_the_cluster_does_not_list_it() {
    let mut scene = Scene::new();
    scene.hear(3, |report| report.peers = peers([2, 3]));
    assert_eq!(
        scene.look(),
        HandOverDecision::Wait,
        "only the leader's word counts"
    );
    scene.hear(2, |report| report.peers = peers([2, 3]));
    assert_eq!(scene.look(), HandOverDecision::Done { quiet: false });
    scene.qdrant(|qdrant| qdrant.consensus_stopped = true);
    assert_eq!(scene.look(), HandOverDecision::Done { quiet: true });
    let mut scene = Scene::new();
    scene.qdrant(|qdrant| qdrant.consensus_stopped = true);
    assert_eq!(
        scene.look(),
        HandOverDecision::Wait,
        "consensus may have broken"
    );
    scene.qdrant(|qdrant| qdrant.peers = peers([1]));
    assert_eq!(scene.look(), HandOverDecision::Done { quiet: true });
    // Of another generation, or another service, it says nothing of ours.
    let mut scene = Scene::new();
    scene.hear(2, |report| {
        report.peers = peers([2, 3]);
        report.generation = None;
    });
    assert_eq!(scene.look(), HandOverDecision::Wait);
    // A leader that lists nobody has not looked yet.
    scene.hear(2, |report| report.peers.clear());
    assert_eq!(scene.look(), HandOverDecision::Wait);
}

#[test]
fn a_leader_that_removed_itself_is_done_although_its_qdrant_is_suspended() {
    let removed = || {
        let mut scene = Scene::new();
        scene.seen.child = Child::Running(Observed::Unknown("it is suspended".to_owned()));
        for n in [2, 3] {
            scene.hear(n, |report| {
                (report.leads, report.peers) = (false, peers([2, 3]))
            });
        }
        scene
    };
    assert_eq!(removed().look(), HandOverDecision::Done { quiet: false });

    let mut minority = removed();
    minority.hear(3, |_| ());
    assert_eq!(minority.look(), HandOverDecision::Wait);

    // The followers' reports are older than our join.
    let mut listed_by_leader = removed();
    listed_by_leader.hear(4, |report| report.leads = true);
    assert_eq!(listed_by_leader.look(), HandOverDecision::Wait);
    let mut answering = removed();
    answering.seen.child = Scene::new().seen.child;
    assert_eq!(answering.look(), HandOverDecision::Wait);
}

#[test]
fn who_is_no_member_waits_for_nobody() {
    let mut scene = Scene::new();
    scene.seen.child = Child::Stopped;
    assert_eq!(
        scene.look(),
        HandOverDecision::GiveUp(HandOverHopeless::NoPeer)
    );
    let mut scene = Scene::new();
    if let Some(label) = &mut scene.seen.disk.label {
        label.stage = Stage::Joining;
    }
    assert_eq!(
        scene.look(),
        HandOverDecision::GiveUp(HandOverHopeless::NoPeer)
    );
    let mut scene = Scene::new();
    scene.qdrant(|qdrant| qdrant.peers = peers([1]));
    scene.seen.peers.clear();
    assert_eq!(
        scene.look(),
        HandOverDecision::GiveUp(HandOverHopeless::Alone)
    );
    // A Qdrant that does not answer may still be taken over from.
    let mut scene = Scene::new();
    scene.seen.child = Child::Running(Observed::Unknown("slow".to_owned()));
    assert_eq!(scene.look(), HandOverDecision::Wait);
}

#[test]
fn it_gives_up_when_all_end_or_nobody_answers() {
    let mut scene = Scene::new();
    scene.hear(2, |report| report.details.ending = true);
    assert_eq!(scene.look(), HandOverDecision::Wait);
    scene.hear(3, |report| report.details.ending = true);
    assert_eq!(
        scene.look(),
        HandOverDecision::GiveUp(HandOverHopeless::AllEnd)
    );
    assert_eq!(scene.short(), ["c/0 has 0 of 3 copies elsewhere"]);
    let mut scene = Scene::new();
    scene.seen.peers.clear();
    assert_eq!(
        scene.look(),
        HandOverDecision::Wait,
        "one question may get lost"
    );
    assert_eq!(scene.look(), HandOverDecision::Wait);
    assert_eq!(
        scene.look(),
        HandOverDecision::GiveUp(HandOverHopeless::NobodyAnswers)
    );
}

#[test]
fn an_election_is_waited_for_and_a_lost_quorum_is_not() {
    let mut scene = Scene::new();
    scene.qdrant(|qdrant| qdrant.has_leader = false);
    let rounds = ELECTION.as_secs();
    for _ in 0..rounds {
        assert_eq!(scene.look(), HandOverDecision::Wait);
    }
    assert_eq!(
        scene.look(),
        HandOverDecision::GiveUp(HandOverHopeless::NoConsensus)
    );
    // One that ends in time begins the count anew.
    let mut scene = Scene::new();
    for _ in 0..3 {
        scene.qdrant(|qdrant| qdrant.commits = Some(false));
        for _ in 0..rounds {
            assert_eq!(scene.look(), HandOverDecision::Wait);
        }
        scene.qdrant(|qdrant| qdrant.commits = Some(true));
        assert_eq!(scene.look(), HandOverDecision::Wait);
    }
}

#[test]
fn a_controller_that_may_do_nothing_is_not_waited_for() {
    let mut scene = Scene::new();
    scene.held = true;
    assert_eq!(
        scene.look(),
        HandOverDecision::GiveUp(HandOverHopeless::Held)
    );
}

#[test]
fn who_has_taken_all_others_out_is_not_out_itself() {
    let mut scene = Scene::new();
    scene.hear(2, |report| report.details.ending = true);
    scene.seen.peers.remove(&address(3));
    // The others are out, and one of them still answers.
    scene.qdrant(|qdrant| {
        qdrant.peers = peers([1]);
        qdrant.leads = true;
    });
    assert_eq!(
        scene.look(),
        HandOverDecision::GiveUp(HandOverHopeless::Alone)
    );
    // It has taken itself out last.
    scene.qdrant(|qdrant| qdrant.consensus_stopped = true);
    assert_eq!(scene.look(), HandOverDecision::Done { quiet: true });
}

#[test]
fn that_all_end_is_believed_at_once_only_when_everybody_who_is_listed_says_so() {
    let ends = |report: &mut NodeReport| report.details.ending = true;
    let mut scene = Scene::new();
    scene.hear(2, ends);
    scene.hear(3, ends);
    assert_eq!(
        scene.look(),
        HandOverDecision::GiveUp(HandOverHopeless::AllEnd)
    );
    // The third may serve, and only its answer was lost.
    let mut scene = Scene::new();
    scene.hear(2, ends);
    scene.seen.peers.remove(&address(3));
    for _ in 0..2 {
        assert_eq!(scene.look(), HandOverDecision::Wait);
    }
    assert_eq!(
        scene.look(),
        HandOverDecision::GiveUp(HandOverHopeless::AllEnd)
    );
}

#[test]
fn an_only_copy_is_waited_for_when_it_should_have_others() {
    let mut scene = Scene::new();
    scene.copies(3, &[(1, true), (2, false)]);
    assert_eq!(
        scene.look(),
        HandOverDecision::Wait,
        "the controller makes one at once"
    );
    assert_eq!(scene.short(), ["c/0 has 0 of 3 copies elsewhere"]);
    scene.copies(1, &[(1, true)]);
    // Nothing is moved while clients are still answered here.
    scene.lingers = true;
    for _ in 0..30 {
        assert_eq!(scene.look(), HandOverDecision::Wait);
    }
    scene.lingers = false;
    // The controller moves it, and while it does that it is waited for.
    for _ in 0..11 {
        assert_eq!(scene.look(), HandOverDecision::Wait);
    }
    scene.moves(true);
    for _ in 0..30 {
        assert_eq!(scene.look(), HandOverDecision::Wait);
    }
    scene.moves(false);
    for _ in 0..12 {
        assert_eq!(scene.look(), HandOverDecision::Wait);
    }
    let HandOverDecision::GiveUp(HandOverHopeless::OnlyCopies(shards)) = scene.look() else {
        panic!("{:?}", scene.look());
    };
    assert_eq!(shards.len(), 1);
    // A copy on one who ends, or whose Qdrant is down, is none.
    scene.copies(2, &[(1, true), (2, true)]);
    scene.hear(2, |report| report.details.ending = true);
    assert_eq!(scene.short(), ["c/0 has 0 of 2 copies elsewhere"]);
    scene.hear(2, |report| report.serves = false);
    assert_eq!(scene.short(), ["c/0 has 0 of 2 copies elsewhere"]);
    scene.hear(2, |_| ());
    assert_eq!(scene.short(), ["c/0 has 1 of 2 copies elsewhere"]);
    // What cannot be read is no reason to hurry.
    scene.collections = Observed::Unknown("busy".to_owned());
    assert_eq!(
        (scene.look(), scene.short()),
        (HandOverDecision::Wait, vec![])
    );
}

#[test]
fn a_move_of_the_only_replica_yields_to_a_final_backup() {
    let mut scene = Scene::new();
    scene.backup_is_due = true;
    scene.seen.disk.voters = peers([1, 2]);
    assert_eq!(scene.look(), HandOverDecision::Wait, "others have replicas");
    scene.copies(1, &[(1, true), (2, false)]);
    scene.moves(true);
    assert_eq!(
        scene.look(),
        HandOverDecision::GiveUp(HandOverHopeless::TooSlow)
    );
    scene.backup_is_due = false;
    assert_eq!(scene.look(), HandOverDecision::Wait);
    scene.backup_is_due = true;
    scene.seen.disk.voters = peers([1, 2, 3]);
    assert_eq!(scene.look(), HandOverDecision::Wait, "a majority goes on");
}

#[test]
fn the_record_of_a_peer_that_the_others_still_list_stays_as_a_witness_of_its_end() {
    let mut scene = Scene::new();
    let out = HandOverDecision::Done { quiet: true };
    assert!(!is_missed(Some(&out), &scene.seen));
    assert!(!is_missed(
        Some(&HandOverDecision::GiveUp(HandOverHopeless::Alone)),
        &scene.seen
    ));
    for short in [
        Some(HandOverDecision::Wait),
        Some(HandOverDecision::GiveUp(HandOverHopeless::Held)),
        Some(HandOverDecision::GiveUp(HandOverHopeless::NoConsensus)),
        Some(HandOverDecision::GiveUp(HandOverHopeless::NobodyAnswers)),
        Some(HandOverDecision::GiveUp(HandOverHopeless::AllEnd)),
        None,
    ] {
        assert!(is_missed(short.as_ref(), &scene.seen), "{short:?}");
    }
    // A Qdrant that only rests is a peer; one that never joined is none.
    let resting = HandOverDecision::GiveUp(HandOverHopeless::NoPeer);
    assert!(is_missed(Some(&resting), &scene.seen));
    scene.seen.disk.joined = false;
    assert!(!is_missed(Some(&resting), &scene.seen));
}

fn is_shut(report: &mut NodeReport) {
    report.leads = false;
    report.details.ending = true;
    report.details.shut = Some(700);
}

/// Everybody ends, no client reaches anybody, and our Qdrant leads.
fn shut() -> Scene {
    let mut scene = Scene::new();
    for n in [2, 3] {
        scene.hear(n, is_shut);
    }
    scene.qdrant(|qdrant| qdrant.leads = true);
    scene
}

fn us() -> ClosedNode {
    ClosedNode {
        task: "us".into(),
        uri: "http://us".to_owned(),
        since: Duration::from_millis(650),
        repository: false,
        write_fence: false,
    }
}

impl Scene {
    fn together(&self, together: &mut SharedShutdown) -> Last {
        together.verdict(&settings(), &self.seen, us(), STEP)
    }
}

#[test]
fn a_final_backup_is_made_by_who_leads_once_no_client_reaches_anybody() {
    let made = shut().together(&mut SharedShutdown::default());
    let Last::Make(Participants { peers, absent }) = made else {
        panic!("{made:?}")
    };
    assert_eq!(
        peers.keys().copied().collect::<BTreeSet<_>>(),
        self::peers(1..=3)
    );
    assert_eq!(peers[&PeerId(1)], us());
    assert_eq!(peers[&PeerId(3)].since, Duration::from_millis(700));
    assert!(absent.is_empty());
    type Change = fn(&mut Scene);
    let cases: [(Change, SharedBackupWaits); 6] = [
        (
            |s| s.seen.child = Child::Running(Observed::Unknown("it starts".to_owned())),
            SharedBackupWaits::Starts,
        ),
        (|s| s.seen.child = Child::Stopped, SharedBackupWaits::Starts),
        (
            |s| s.qdrant(|q| q.leads = false),
            SharedBackupWaits::NotOurs,
        ),
        (
            |s| s.qdrant(|q| q.commits = Some(false)),
            SharedBackupWaits::NotOurs,
        ),
        // It serves clients, whether it ends or not.
        (
            |s| s.hear(3, |h| h.details.ending = true),
            SharedBackupWaits::Open(PeerId(3)),
        ),
        (
            |s| {
                s.hear(3, |report| {
                    is_shut(report);
                    report.serves = false;
                });
            },
            SharedBackupWaits::Silent(PeerId(3)),
        ),
    ];
    for (change, why) in cases {
        let mut scene = shut();
        change(&mut scene);
        let mut together = SharedShutdown::default();
        for _ in 0..100 {
            assert_eq!(scene.together(&mut together), Last::Wait(why.clone()));
        }
    }
}

#[test]
fn who_was_taken_out_meanwhile_has_no_part_in_it() {
    let mut scene = shut();
    scene.qdrant(|qdrant| qdrant.leads = false);
    scene.hear(2, |report| {
        is_shut(report);
        report.leads = true;
        report.peers = peers([2, 3]);
    });
    assert_eq!(scene.together(&mut SharedShutdown::default()), Last::Out);
    let mut knows = shut();
    knows.qdrant(|qdrant| {
        qdrant.peers = peers([1]);
        qdrant.consensus_stopped = true;
    });
    assert_eq!(knows.together(&mut SharedShutdown::default()), Last::Out);
    // Also when nobody answers any more.
    knows.seen.peers.clear();
    assert_eq!(knows.together(&mut SharedShutdown::default()), Last::Out);
}

#[test]
fn somebody_who_serves_clients_is_waited_for_also_when_he_is_not_listed() {
    let mut scene = shut();
    scene.qdrant(|qdrant| qdrant.peers = peers([1, 2]));
    scene.hear(3, |report| report.details.ending = true);
    let waits = scene.together(&mut SharedShutdown::default());
    assert_eq!(waits, Last::Wait(SharedBackupWaits::Open(PeerId(3))));
}

#[test]
fn who_has_just_come_and_serves_nobody_is_not_waited_for() {
    let mut scene = shut();
    scene.hear(4, |report| report.details.ready = false);
    let made = scene.together(&mut SharedShutdown::default());
    let Last::Make(Participants { peers, absent }) = made else {
        panic!("{made:?}")
    };
    assert_eq!(peers.len(), 3);
    assert_eq!(absent, self::peers([4]));
}

#[test]
fn nothing_ends_when_a_member_goes_on_that_clients_are_sent_to() {
    let mut scene = shut();
    scene.qdrant(|qdrant| qdrant.leads = false);
    scene.hear(3, |report| report.details.ready = true);
    let mut together = SharedShutdown::default();
    for _ in 0..4 {
        let open = Last::Wait(SharedBackupWaits::Open(PeerId(3)));
        assert_eq!(scene.together(&mut together), open);
    }
    assert_eq!(scene.together(&mut together), Last::GoesOn(PeerId(3)));
    scene.qdrant(|qdrant| qdrant.leads = true);
    // It was only told later.
    let mut together = SharedShutdown::default();
    for _ in 0..4 {
        assert_eq!(
            scene.together(&mut together),
            Last::Wait(SharedBackupWaits::Open(PeerId(3)))
        );
    }
    scene.hear(3, is_shut);
    assert!(matches!(scene.together(&mut together), Last::Make(_)));
}

#[test]
fn who_is_left_by_the_only_other_one_goes_on_alone() {
    let left = |of: std::ops::RangeInclusive<u64>| {
        let mut scene = shut();
        scene.qdrant(|qdrant| {
            qdrant.leads = false;
            qdrant.peers = peers(of);
        });
        scene.seen.peers.remove(&address(3));
        scene
    };
    let mut scene = left(1..=2);
    let mut together = SharedShutdown::default();
    let waits = Last::Wait(SharedBackupWaits::NotOurs);
    for _ in 0..9 {
        // One that answers may lead yet.
        assert_eq!(scene.together(&mut together), waits);
    }
    scene.seen.peers.remove(&address(2));
    for _ in 0..4 {
        assert_eq!(scene.together(&mut together), waits);
    }
    assert_eq!(scene.together(&mut together), Last::Left(PeerId(1)));
    // Two others may have decided something without us.
    let mut three = left(1..=3);
    three.seen.peers.remove(&address(2));
    let mut together = SharedShutdown::default();
    for _ in 0..20 {
        assert_eq!(three.together(&mut together), waits);
    }
}

#[test]
fn who_may_be_alive_and_cannot_be_read_is_waited_for_longer() {
    for probe in [
        Probe::Opaque("an open port".to_owned()),
        Probe::Unasked("no socket".to_owned()),
    ] {
        let mut scene = shut();
        scene.seen.peers.insert(address(3), probe);
        let mut together = SharedShutdown::default();
        let waits = Last::Wait(SharedBackupWaits::Silent(PeerId(3)));
        for _ in 0..8 {
            assert_eq!(scene.together(&mut together), waits);
        }
        assert!(matches!(scene.together(&mut together), Last::Make(_)));
    }
}

#[test]
fn who_does_not_answer_is_done_without_after_two_heartbeats_of_silence_in_a_row() {
    let mut scene = shut();
    scene.seen.peers.remove(&address(3));
    let mut together = SharedShutdown::default();
    let waits = Last::Wait(SharedBackupWaits::Silent(PeerId(3)));
    for _ in 0..4 {
        assert_eq!(scene.together(&mut together), waits);
    }
    // An answer begins the count anew.
    shut().together(&mut together);
    for _ in 0..4 {
        assert_eq!(scene.together(&mut together), waits);
    }
    let made = scene.together(&mut together);
    let Last::Make(Participants { peers, absent }) = made else {
        panic!("{made:?}")
    };
    assert_eq!(peers.len(), 2);
    assert_eq!(absent, self::peers([3]));
}
