//! Model-checks the rounds in which a lost shard is loaded: no load may follow or accompany one that serves.
//!
//! A new leader may record the next round at any moment, while the former ones go on with theirs. Reports are read one
//! peer at a time, orders arrive arbitrarily late, and loads fail. Each round is recorded once; the sweep has late records.

use planner::cluster::view::{ClusterView, ReplicaState};
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::RestoreJob;
use planner::restore::lost_shards::{may_load, may_order_loads};
use planner::restore::replicas::{ReplicaSnapshotLoad, SnapshotLoadState};
use stateright::{Checker, Model, Property};

use crate::repair::guards::{FOUR, ONE, TWO};
use crate::repair::lost_shards::{failing_rounds, vacant};

const PEERS: [PeerId; 3] = [ONE, TWO, FOUR];
const SHARD: ShardId = ShardId(1);
const ONE_LOAD: &str = "only one load takes effect";
const SERVES: &str = "the last round can restore the shard";

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Round {
    /// Whether each of the first peers has reported a load.
    Asking(Vec<bool>),
    Ordered(PeerId),
    Reported(PeerId),
    /// The peer has read the record of this round, and has yet to read the replicas.
    HasRead(PeerId, usize),
    Loading(PeerId),
    /// Raft has yet to apply the activation.
    Proposed(PeerId),
    Active,
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    LeaderAsksForLoads,
    PeerChecksRound,
    PeerChecksReplicas,
    PeerReportsBeforeChecking,
    PeerReportsUntilActive,
}

struct Rounds {
    view: ClusterView,
    records: Vec<RestoreJob>,
    without: Option<Rule>,
}

impl Rounds {
    fn new(without: Option<Rule>) -> Self {
        let records = failing_rounds(true).take(3).map(|(job, _)| job).collect();
        Self {
            view: vacant(),
            records,
            without,
        }
    }

    fn obeys(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn reports(&self, rounds: &[Round], peer: PeerId) -> bool {
        rounds.iter().any(|round| match *round {
            Round::Reported(on) | Round::HasRead(on, _) => {
                on == peer && self.obeys(Rule::PeerReportsBeforeChecking)
            }
            Round::Loading(on) => on == peer,
            Round::Proposed(on) => on == peer && self.obeys(Rule::PeerReportsUntilActive),
            _ => false,
        })
    }

    fn may_order(&self, answers: &[bool]) -> bool {
        let load = || ReplicaSnapshotLoad {
            failure: None,
            snapshot_url_path: String::new(),
            state: SnapshotLoadState::Running,
        };
        let loads = answers
            .iter()
            .map(|is_loading| is_loading.then(|| (SHARD, load())).into_iter().collect());
        !self.obeys(Rule::LeaderAsksForLoads)
            || may_order_loads(
                &self.view,
                PEERS.into_iter().zip(loads).collect(),
                &[SHARD].into(),
            )
            .is_ok()
    }

    fn may_load(&self, rounds: &[Round], ordered: usize, read: usize) -> bool {
        let read = if self.obeys(Rule::PeerChecksRound) {
            read
        } else {
            ordered
        };
        let is_active = rounds.contains(&Round::Active) && self.obeys(Rule::PeerChecksReplicas);
        let replica = ReplicaState::parse(if is_active { "Active" } else { "Dead" });
        may_load(
            (&self.records[ordered], &"c".into()),
            Some(&self.records[read]),
            Some("uuid"),
            &[replica],
        )
        .is_ok()
    }

    fn successors(&self, rounds: &[Round], nth: usize) -> Vec<Round> {
        match rounds[nth].clone() {
            Round::Asking(answers) if self.may_order(&answers) => PEERS.map(Round::Ordered).into(),
            Round::Asking(mut answers) => {
                match PEERS.get(answers.len()) {
                    Some(peer) => answers.push(self.reports(rounds, *peer)),
                    None => answers.clear(),
                }
                vec![Round::Asking(answers)]
            }
            Round::Ordered(peer) => vec![Round::Reported(peer)],
            Round::Reported(peer) => vec![Round::HasRead(peer, rounds.len() - 1)],
            Round::HasRead(peer, read) if self.may_load(rounds, nth, read) => {
                vec![Round::Loading(peer)]
            }
            Round::HasRead(..) => vec![Round::Failed],
            Round::Loading(peer) => vec![Round::Proposed(peer), Round::Failed],
            Round::Proposed(_) => vec![Round::Active, Round::Failed],
            Round::Active | Round::Failed => Vec::new(),
        }
    }
}

impl Model for Rounds {
    type State = Vec<Round>;
    type Action = (usize, Round);

    fn init_states(&self) -> Vec<Self::State> {
        vec![Vec::new()]
    }

    fn actions(&self, rounds: &Self::State, actions: &mut Vec<Self::Action>) {
        if rounds.len() < self.records.len() {
            actions.push((rounds.len(), Round::Asking(Vec::new())));
        }
        for nth in 0..rounds.len() {
            actions.extend(self.successors(rounds, nth).into_iter().map(|it| (nth, it)));
        }
    }

    fn next_state(&self, rounds: &Self::State, (nth, next): Self::Action) -> Option<Self::State> {
        let mut rounds = rounds.clone();
        match rounds.get_mut(nth) {
            Some(round) => *round = next,
            None => rounds.push(next),
        }
        Some(rounds)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_LOAD, |_, rounds: &Vec<Round>| {
                let loads = |it: &&Round| {
                    matches!(it, Round::Loading(_) | Round::Proposed(_) | Round::Active)
                };
                rounds.iter().filter(loads).count() <= 1
            }),
            Property::sometimes(SERVES, |_, rounds: &Vec<Round>| {
                rounds.get(2) == Some(&Round::Active)
            }),
        ]
    }
}

#[test]
fn a_lost_shard_is_loaded_once() {
    Rounds::new(None)
        .checker()
        .spawn_bfs()
        .join()
        .assert_properties();
}

#[test]
fn each_rule_is_needed() {
    for rule in [
        Rule::LeaderAsksForLoads,
        Rule::PeerChecksRound,
        Rule::PeerChecksReplicas,
        Rule::PeerReportsBeforeChecking,
        Rule::PeerReportsUntilActive,
    ] {
        let checker = Rounds::new(Some(rule)).checker().spawn_bfs().join();
        assert!(checker.discovery(ONE_LOAD).is_some(), "{rule:?}");
    }
}
