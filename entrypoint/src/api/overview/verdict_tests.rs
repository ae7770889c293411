//! The page, the command and the metric agree in every state, whichever task responds. The page's own test shows it the
//! verdicts in `verdicts.json`, which `UPDATE_DOCS=1` regenerates.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use planner::alarms::{ActiveAlarm, AlarmName};
use planner::backup::scheduler::PinnedLoss;
use planner::cluster::liveness::{DeathUnconfirmedReason, Liveness};
use planner::cluster::view::Pause;
use planner::ids::PeerId;
use planner::names::{ShardId, ShardRef};
use planner::observed::Observed;
use planner::records::{DrainOrder, DrainReason, NodeState, RecoveryStage};
use planner::verdict::Verdict;
use serde_json::json;

use super::{Overview, build_overview};
use crate::api::control_port::tests::shared_status;
use crate::api::metrics::{self, tests::controller};
use crate::config::RepairMode;
use crate::runtime::cluster::ClusterAtPlanning;
use crate::runtime::status::{Planning, Raft, Status};

const GOLDEN: &str = "src/api/page/tests/verdicts.json";

fn member(mut status: Status, task: &str, peer: u64) -> Status {
    (status.task, status.peer_id) = (task.into(), Some(PeerId(peer)));
    (status.state, status.ready) = (NodeState::Member, true);
    status.raft_role = Some(if peer == 1 {
        qdrant_api::Role::Leader
    } else {
        qdrant_api::Role::Follower
    });
    status.observations.raft = Some(Raft {
        term: 1,
        commit_index: 1,
        commit_index_changed_at: Instant::now(),
        unapplied_entries: 0,
        leader: Some(PeerId(1)),
        peers_with_send_failures: 0,
    });
    status
}

/// A healthy cluster, as its leader and one follower know it.
struct Cluster {
    leader: Status,
    follower: Status,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self {
            leader: member(controller(2), "one", 1),
            follower: member(shared_status().status, "two", 2),
        };
        cluster.seen().replica_counts.under_replicated = 0;
        cluster
    }

    fn seen(&mut self) -> &mut ClusterAtPlanning {
        Arc::make_mut(self.leader.controller.cluster.as_mut().unwrap())
    }

    fn alarm(&mut self, name: AlarmName, text: &str) -> &mut Self {
        self.leader.active_alarms.push(ActiveAlarm::new(name, text));
        self
    }

    fn follower_alarm(&mut self, name: AlarmName) -> &mut Self {
        self.follower
            .details
            .resources
            .alarms
            .push(name.to_string());
        self
    }

    fn lose_node(&mut self) -> &mut Self {
        let (why, lasted) = (DeathUnconfirmedReason::NoConfirmingSignal, Duration::ZERO);
        let seen = self.seen();
        seen.view.peers.get_mut(&PeerId(3)).unwrap().liveness =
            Liveness::SuspectedDead { why, lasted };
        seen.replica_counts.under_replicated = 1;
        self
    }

    fn pause(&mut self) -> &mut Self {
        self.seen().view.paused = Some(Pause {
            requested_by: "on-call".to_owned(),
            reason: "a move".to_owned(),
        });
        self
    }

    fn restore(&mut self) -> &mut Self {
        self.leader.restore.activity = "PUT /collections returned HTTP 409".to_owned();
        self.leader.restore.restored_and_total_collections = Some((1, 3));
        self.leader.restore.closed_names = ["notes".into(), "orders".into()].into();
        self
    }

    fn unready(&mut self) -> &mut Self {
        (self.leader.ready, self.follower.ready) = (false, false);
        self
    }

    fn unobserved(&mut self, why: &str) -> &mut Self {
        self.leader.controller.cluster = None;
        self.leader.controller.planning = Planning::ClusterUnreadable(why.to_owned());
        self
    }

    fn lose_quorum(&mut self) -> &mut Self {
        self.follower.details.outage = Some("quorum recovery begins in 200 s".to_owned());
        self.unobserved("no leader")
            .follower_alarm(AlarmName::QuorumLost)
    }

    fn stage(&mut self, stage: RecoveryStage, wait: Option<&str>) -> &mut Self {
        self.follower.details.recovery_stage = Some(stage);
        self.follower.details.outage = wait.map(str::to_owned);
        self
    }

    fn has_just_restored(&mut self) -> &mut Self {
        self.leader.observations.restoring_at = Some(Instant::now());
        self.leader.observations.makes_backups = true;
        self
    }

    fn has_pinned_a_loss(&mut self) -> &mut Self {
        self.leader.restore.unread_pin = Some("20270101T000000Z".parse().unwrap());
        self.leader.observations.makes_backups = true;
        self
    }

    fn lose_writes(&mut self, is_of_shards: bool) -> &mut Self {
        let loss = PinnedLoss {
            backup: "20270101T000000Z".parse().unwrap(),
            what: "writes since 2027-01-01T00:00:00Z may be missing".to_owned(),
            is_of_shards,
        };
        self.alarm(AlarmName::BackupsNeedAttention, &loss.alarm_message());
        (self.leader.backups.loss, self.leader.backups.has_read_pins) = (Some(loss), true);
        self
    }

    fn lose_shard(&mut self) -> &mut Self {
        let report = &mut self.shard_unavailable().seen().report;
        report.lost_shards = report.unavailable_shards.clone();
        self.alarm(AlarmName::ShardLost, "shard notes/1 is lost")
    }

    fn shard_unavailable(&mut self) -> &mut Self {
        self.seen().report.unavailable_shards.push(ShardRef {
            collection: "notes".into(),
            shard: ShardId(1),
        });
        self.lose_node()
    }

    /// The follower reports to the leader, and then the leader to the follower.
    fn exchange_reports(&mut self) {
        let address = IpAddr::from([127, 0, 0, 2]);
        let reports = |of: &Status| Arc::new([(address, of.node_report())].into());
        self.leader.observations.other_node_reports = reports(&self.follower);
        self.follower.observations.other_node_reports = reports(&self.leader);
    }
}

type Change = fn(&mut Cluster) -> &mut Cluster;

/// Each state of a cluster, with its verdict's state and the exit code.
#[rustfmt::skip]
const STATES: [(&str, Change, &str, u8); 38] = [
    ("healthy", |it| it, "healthy", 0),
    ("empty", |it| { it.seen().report.shards = 0; it }, "healthy", 0),
    ("a task is drained", |it| {
        let why = DrainReason::OutdatedDeployment;
        let order = DrainOrder { task: "two".into(), peer: PeerId(2), why, is_drained: false, is_requested: true };
        it.seen().view.service.admission_and_drain.drain = Some(order);
        it
    }, "draining", 0),
    ("a manual restore", |it| { it.seen().replica_counts.under_replicated = 1; it.restore() }, "restoring", 0),
    ("the leader's disk is high", |it| it.alarm(AlarmName::DiskHigh, "this node's disk is at 80 %"), "warning", 1),
    ("a follower's memory is high", |it| it.follower_alarm(AlarmName::MemoryHigh), "warning", 1),
    ("paused", Cluster::pause, "paused", 1),
    ("a node is lost", Cluster::lose_node, "repairing", 1),
    ("a node is lost in a restore", |it| it.lose_node().restore(), "repairing", 1),
    ("a task is missing", |it| {
        let view = &mut it.seen().view;
        (view.desired_tasks, view.service.is_desired_count_from_ecs) = (Some(4), true);
        it
    }, "repairing", 1),
    ("paused with a lost node", |it| it.lose_node().pause(), "not_repairing", 1),
    ("a dry run with a lost node", |it| {
        it.leader.controller.planning = Planning::Planned(RepairMode::DryRun);
        it.lose_node()
    }, "not_repairing", 1),
    ("no task is ready yet", Cluster::unready, "forming", 1),
    ("the controller is blind", |it| it.unobserved("Qdrant timed out"), "unknown", 3),
    ("the collections are unknown", |it| {
        it.seen().view.collections = Observed::Unknown("timed out".to_owned());
        it
    }, "unknown", 3),
    ("a shard is unavailable, before its alarm", Cluster::shard_unavailable, "unavailable", 2),
    ("a shard is lost", Cluster::lose_shard, "alarm", 2),
    ("a lost shard is being restored", |it| { it.leader.restore.is_of_lost_shards = true; it.lose_shard().restore().lose_writes(true) }, "alarm", 2),
    ("a lost shard is back, before its restore ends", |it| it.has_pinned_a_loss().restore(), "recovering", 2),
    ("a lost shard is back, and the loss is not read yet", Cluster::has_pinned_a_loss, "recovering", 2),
    ("a lost shard is back, before its alarm ends", |it| it.alarm(AlarmName::ShardLost, "shard notes/1 is lost").lose_writes(true), "alarm", 2),
    ("no member is left", |it| {
        it.unready().unobserved("").stage(RecoveryStage::AwaitingLostMembers, Some("disaster recovery begins in 200 s"))
    }, "unavailable", 2),
    ("quorum recovery has begun", |it| it.unobserved("").stage(RecoveryStage::RecoveringQuorum, Some("it has begun")), "unavailable", 2),
    ("a new cluster forms after a loss", |it| it.unready().unobserved("").stage(RecoveryStage::Restoring, None), "recovering", 2),
    ("everything is restored, and no node is ready", |it| it.unready().has_just_restored(), "recovering", 2),
    ("everything serves, and the loss is not read yet", Cluster::has_just_restored, "recovering", 2),
    ("the loss is not acknowledged", |it| it.has_just_restored().lose_writes(false), "alarm", 2),
    ("nothing was lost", |it| { it.leader.backups.has_read_pins = true; it.has_just_restored() }, "healthy", 0),
    ("a follower's disk is full", |it| it.follower_alarm(AlarmName::DiskFull), "alarm", 2),
    ("paused with overdue backups", |it| it.pause().alarm(AlarmName::BackupOverdue, "it is 2 h old"), "alarm", 2),
    ("a stuck restore and a lost shard", |it| {
        it.restore().alarm(AlarmName::RestoreFails, "it is stuck").lose_shard()
    }, "alarm", 2),
    ("quorum is lost", |it| it.unobserved("no leader").alarm(AlarmName::QuorumLost, "1 of 3 respond"), "alarm", 2),
    ("writes fail until quorum recovery", Cluster::lose_quorum, "unavailable", 2),
    ("a shard is unavailable under an older alarm", |it| {
        it.alarm(AlarmName::BackupsNeedAttention, "backups cannot run: wrong password").shard_unavailable()
    }, "unavailable", 2),
    ("a repair has just ended", |it| it.alarm(AlarmName::CopiesMissing, "too few replicas"), "healthy", 0),
    ("disaster recovery", |it| it.unready().restore().alarm(AlarmName::ClusterLost, "all are lost"), "recovering", 2),
    ("the recovery needs a decision", |it| {
        it.leader.restore.operator_wait_reason = Some("the newest backup is unreadable".to_owned());
        it.unready().restore().alarm(AlarmName::RestoreFails, "it is stuck")
    }, "needs_decision", 2),
    ("ENTRYPOINT_RESTORE=wait", |it| {
        it.unready().unobserved("").alarm(AlarmName::RestoreWaits, "the cluster is lost")
    }, "needs_decision", 2),
];

#[test]
fn the_page_the_command_and_the_metric_agree_on_every_task() {
    let mut verdicts = BTreeMap::new();
    for (name, change, state, code) in STATES {
        let mut cluster = Cluster::new();
        change(&mut cluster).exchange_reports();
        let sent = json!(build_overview(&cluster.leader, None));
        let overview: Overview = serde_json::from_value(sent).unwrap();
        let verdict = overview.verdict.clone();
        assert_eq!(
            (verdict.state.name(), verdict.level as u8),
            (state, code),
            "{name}"
        );
        assert_eq!(json!(verdict.state), state);
        for task in [&cluster.leader, &cluster.follower] {
            let metrics = metrics::collect(task, None, Timestamp::now()).to_prometheus_text();
            let metric = format!("\nentrypoint_verdict{{state=\"{state}\"}} {code}\n");
            assert!(metrics.contains(&metric), "{name}: {metrics}");
            let printed = crate::cli::status::cluster(&verdict, Some(&overview), task, 1000);
            let lines: Vec<_> = printed.lines().collect();
            assert!(
                lines[0].ends_with(&verdict.title) && lines[1].ends_with(&verdict.detail),
                "{printed}"
            );
            for alarm in &overview.alarms {
                assert!(printed.contains(&format!(" {}", alarm.name)), "{printed}");
            }
            for step in verdict.recovery.iter().flat_map(|it| &it.steps) {
                let line = format!("{}. {}", step.title, step.text);
                assert!(printed.contains(line.trim_end()), "{printed}");
            }
        }
        assert!(!format!("{verdict:?}").contains("HTTP"), "{name}");
        verdicts.insert(name.to_owned(), verdict);
    }
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(GOLDEN, format!("{:#}\n", json!(verdicts))).unwrap();
    }
    let recorded = std::fs::read_to_string(GOLDEN).unwrap();
    assert_eq!(
        verdicts,
        serde_json::from_str::<BTreeMap<String, Verdict>>(&recorded).unwrap()
    );
}

#[test]
fn a_follower_that_cannot_reach_the_leader_shows_the_alarms_that_it_knows() {
    let mut cluster = Cluster::new();
    let title = |cluster: &mut Cluster| {
        cluster.exchange_reports();
        let why = Some("the leader is unreachable".to_owned());
        build_overview(&cluster.follower, why).verdict.title
    };
    assert_eq!(title(&mut cluster), "Cluster status unavailable");
    cluster.leader.details.resources.alarms = vec!["shard_lost".to_owned()];
    assert_eq!(title(&mut cluster), "A shard has lost all its replicas");
}

#[test]
fn without_a_quorum_every_node_says_that_writes_fail_and_when_the_recovery_begins() {
    let mut cluster = Cluster::new();
    cluster.lose_quorum().exchange_reports();
    for node in [&cluster.leader, &cluster.follower] {
        let verdict = node.own_verdict(None);
        assert_eq!(
            verdict.title,
            "Writes fail: the cluster has lost its quorum"
        );
        let steps = verdict.recovery.unwrap().steps;
        assert_eq!(steps[0].text, "Quorum recovery begins in 200 s.");
        assert!(verdict.action.unwrap().contains("Do not stop"));
    }
}

#[test]
fn the_headline_names_what_is_wrong_with_the_backups() {
    let mut cluster = Cluster::new();
    cluster.alarm(
        AlarmName::BackupsNeedAttention,
        "backups cannot run: wrong password",
    );
    cluster.alarm(AlarmName::JobStalled, "the next backup is due");
    let overview = build_overview(&cluster.leader, None);
    assert_eq!(overview.alarms[0].title, "Backups cannot run");
    assert_eq!(
        overview.verdict.title,
        "Backups cannot run (and 1 more alarm)"
    );
}

#[test]
fn the_verdict_absorbs_the_alarms_that_it_explains_and_no_others() {
    let cases: [(Change, &[&str]); 4] = [
        (Cluster::lose_node, &["disk_high"]),
        (Cluster::lose_shard, &["disk_high"]),
        (Cluster::lose_quorum, &["disk_high"]),
        (
            |it| it.lose_node().lose_writes(false),
            &["disk_high", "node_silent", "copies_missing"],
        ),
    ];
    for (change, expected) in cases {
        let mut cluster = Cluster::new();
        for name in [
            AlarmName::NodeSilent,
            AlarmName::CopiesMissing,
            AlarmName::DiskHigh,
        ] {
            cluster.alarm(name, "it is so");
        }
        change(&mut cluster).exchange_reports();
        let alarms = build_overview(&cluster.leader, None).alarms;
        let apart = alarms.iter().filter(|it| !it.in_verdict).map(|it| &it.name);
        assert_eq!(Vec::from_iter(apart), expected);
    }
}

#[test]
fn a_warning_says_that_writes_continue_only_while_that_is_known() {
    let cases: [(Change, bool); 3] = [
        (Cluster::lose_node, true),
        (Cluster::lose_shard, false),
        (|it| it.unobserved("no leader"), false),
    ];
    for (change, expected) in cases {
        let mut cluster = Cluster::new();
        change(cluster.alarm(AlarmName::CopiesMissing, "it is so")).exchange_reports();
        let alarms = build_overview(&cluster.leader, None).alarms;
        let alarm = alarms.iter().find(|it| it.name == "copies_missing");
        assert_eq!(alarm.unwrap().meaning.contains("writes continue"), expected);
    }
}
