//! Tests of the exported metrics and alert rules. They are also checked with `promtool` if it is installed.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use planner::alarms::{ActiveAlarm, AlarmName};
use planner::cluster::view::{ClusterView, Collection, Replica, ReplicaState, ServiceView, Shard};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupTrigger, VerificationLevel};
use planner::repair::report::ClusterReport;
use planner::time::Utc;
use planner::verify::plan::VerificationRecency;

use super::*;
use crate::api::control_port::tests::shared_status;
use crate::platform::vitals::{DirectoryRole, DiskSpace, Memory};
use crate::runtime::cluster::ClusterAtPlanning;
use crate::runtime::cluster::count_replicas;
use crate::runtime::status::Backup;
use crate::runtime::status::{BackupSummary, Raft, Status};

fn at(seconds: u64) -> Utc {
    Utc::from_unix(seconds).unwrap()
}

fn backup(missing: usize, origin: BackupTrigger) -> Backup {
    let id = BackupId::from_time(at(1_800_000_000));
    Backup {
        id,
        started_at_unix_secs: id.time().unix_seconds(),
        complete: Some(false),
        incomplete_collections: Some(missing),
        bytes: Some(1 << 30),
        duration_seconds: Some(40),
        origin: Some(origin),
        verified_level: None,
        is_corrupt: false,
        pinned: false,
        is_being_deleted: false,
        label: None,
    }
}

fn text(status: &Status) -> String {
    let now = Timestamp::from_second(1_800_000_600).unwrap();
    collect(status, None, now).to_prometheus_text()
}

/// The status of a controller with `shards` shards. Each has three replicas, one of which is Dead.
pub(crate) fn controller(shards: u32) -> Status {
    let replica = |state: &str| Replica {
        state: ReplicaState::parse(state),
        disk_bytes: None,
        estimated_memory_bytes: None,
        inactive_for: Duration::ZERO,
        missing_data: None,
    };
    let states = [(1, "Active"), (2, "Active"), (3, "Dead")];
    let replicas = states.map(|(peer, state)| (PeerId(peer), replica(state)));
    let shard = Shard {
        key: None,
        replicas: replicas.into(),
    };
    let collection = Collection {
        replication_factor: 3,
        running_operation: None,
        shards: (0..shards).map(|id| (ShardId(id), shard.clone())).collect(),
        transfers: Vec::new(),
    };
    let peer = crate::runtime::cluster::local_peer(&"t".into(), Some("a"), "", Default::default());
    let name = CollectionName("a \"name\"".to_owned());
    let view = ClusterView {
        local_peer: PeerId(1),
        can_commit: Observed::Known(true),
        paused: None,
        desired_tasks: Some(3),
        peers: [1, 2, 3].map(|id| (PeerId(id), peer.clone())).into(),
        peer_status_age: Duration::ZERO,
        collections: Observed::Known([(name, Observed::Known(collection))].into()),
        lost_shards: Default::default(),
        service: ServiceView::default(),
    };
    let mut status = shared_status().status;
    status.peer_id = Some(PeerId(1));
    let mut others = view.peers.clone();
    others.remove(&view.local_peer);
    status.observations.peers = Some(Arc::new(others));
    status
        .controller
        .record_view(Some(Arc::new(ClusterAtPlanning {
            shards_count_as_lost_in: None,
            replica_counts: count_replicas::count(&view),
            report: ClusterReport {
                is_collection_list_known: true,
                shards: shards as usize,
                ..ClusterReport::default()
            },
            view,
            read_at: Timestamp::UNIX_EPOCH,
        })));
    status
}

/// A status with data for every group of metrics.
fn full() -> Status {
    let mut status = controller(10);
    status.details.qdrant_version = Some("1.19.0".to_owned());
    status.active_alarms = vec![
        ActiveAlarm::new(AlarmName::DiskHigh, "a"),
        ActiveAlarm::new(AlarmName::DiskHigh, "b"),
    ];
    status.alarm_texts = vec!["a".to_owned(), "b".to_owned()];
    status.vitals.memory = Some(Memory {
        used: 900,
        limit: Some(1000),
        anonymous: Some(300),
        ..Memory::default()
    });
    let disk = DiskSpace {
        size: 100,
        free: 40,
        inodes: 0,
        inodes_free: 0,
    };
    status.vitals.disks = BTreeMap::from([(DirectoryRole::Storage, disk)]);
    status.observations.raft = Some(Raft {
        term: 3,
        commit_index: 99,
        commit_index_changed_at: Instant::now(),
        unapplied_entries: 0,
        leader: Some(PeerId(1)),
        peers_with_send_failures: 0,
    });
    status.backups.summary = Some(BackupSummary {
        newest_complete: Some(BackupId::from_time(at(1_800_000_000))),
        missed_scheduled_backups: 3,
        all: vec![
            backup(5, BackupTrigger::Scheduled),
            backup(7, BackupTrigger::Manual),
        ],
    });
    let mut verifications = VerificationRecency::default();
    verifications.newest_passed_by_level.insert(
        VerificationLevel::L0,
        BackupId::from_time(at(1_800_000_000)),
    );
    verifications
        .last_pass_time_by_level
        .insert(VerificationLevel::L2, at(1_799_999_000));
    status.verification.time_since_verified = Some(verifications);
    status.restore.activity = "b is filled".to_owned();
    status.restore.restored_and_total_collections = Some((1, 3));
    status.observations.dns_address_count = Some(Observed::Known(6));
    status.observations.backup_bytes = Some(crate::runtime::status::BackupBytes {
        read_from_qdrant: 9,
        added_to_repository: 2,
    });
    status
}

#[test]
fn unknown_values_are_omitted() {
    let text = text(&shared_status().status);
    assert!(text.contains("entrypoint_ready 0\n"), "{text}");
    for unknown in [
        "_age",
        "bytes",
        "shards",
        "nodes{",
        "cluster_term",
        "collections_total",
    ] {
        assert!(!text.contains(unknown), "{unknown}: {text}");
    }
}

#[test]
fn each_known_value_is_exported_once() {
    let text = text(&full());
    for line in [
        "entrypoint_set_age_seconds 600",
        "entrypoint_sets_missed_total 3",
        "entrypoint_set_bytes 1073741824",
        "entrypoint_set_duration_seconds 40",
        "entrypoint_set_missing_collections 5",
        "entrypoint_proof_set_age_seconds{level=\"l0\"} 600",
        "entrypoint_proof_age_seconds{level=\"l2\"} 1600",
        "entrypoint_sets_bad 0",
        "entrypoint_restore_collections{state=\"left\"} 2",
        "entrypoint_dns_addresses 6",
        "entrypoint_backup_added_bytes_total 2",
        "entrypoint_alarms 2",
        "entrypoint_alarm{name=\"disk_high\"} 1",
        "entrypoint_shards 10",
        "entrypoint_shards_incomplete 10",
        "entrypoint_copies_wanted 30",
        "entrypoint_copies_active 20",
        "kubelet_volume_stats_used_bytes 60",
        "container_memory_rss 300",
        "cluster_term 3",
    ] {
        let count = text.lines().filter(|printed| *printed == line).count();
        assert_eq!(count, 1, "{line}: {text}");
    }
}

#[test]
fn a_backup_dated_in_the_future_has_a_negative_age() {
    let behind = Timestamp::from_second(1_799_999_940).unwrap();
    let text = collect(&full(), None, behind).to_prometheus_text();
    assert!(text.contains("entrypoint_set_age_seconds -60\n"), "{text}");
}

/// Runs `promtool` with `input` on standard input, and returns whether it succeeded and its output. Reports success if
/// `promtool` is not installed.
fn promtool(args: &[&str], input: &str) -> (bool, String) {
    let program = std::env::var_os("PROMTOOL").unwrap_or_else(|| "promtool".into());
    let mut command = Command::new(program);
    let command = command
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let Ok(mut child) = command.stderr(Stdio::piped()).spawn() else {
        eprintln!(
            "skipped: promtool not found (install Debian's prometheus package, or set PROMTOOL)"
        );
        return (true, String::new());
    };
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();
    let output = child.wait_with_output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(printed).unwrap())
}

#[test]
fn promtool_finds_nothing_wrong() {
    let (ok, output) = promtool(&["check", "metrics"], &text(&full()));
    assert!(ok && output.trim().is_empty(), "{output}");
}

#[test]
fn every_rule_fires_for_its_alarm_and_for_no_other() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(
        folder.path().join("rules.yaml"),
        rules::render_prometheus_rules(),
    )
    .unwrap();
    let mut tests = "rule_files: [rules.yaml]\nevaluation_interval: 1m\ntests:\n".to_owned();
    for alarm in rules::all() {
        let name = alarm.definition.name;
        let series = match name {
            "no_task_answers" => String::new(),
            "no_task_ready" => {
                "      - { series: 'entrypoint_ready{instance=\"a\"}', values: '0x10' }\n"
                    .to_owned()
            }
            name => format!(
                "      - {{ series: 'entrypoint_ready{{instance=\"a\"}}', values: '1x10' }}\n      \
                 - {{ series: 'entrypoint_alarm{{instance=\"a\",name=\"{name}\"}}', values: '1x10' }}\n"
            ),
        };
        let input = if series.is_empty() {
            " []\n".to_owned()
        } else {
            format!("\n{series}")
        };
        tests += &format!("  - interval: 1m\n    input_series:{input}    promql_expr_test:\n");
        tests += &format!(
            "      - expr: 'count by (alertname) (ALERTS{{alertstate=\"firing\"}})'\n        eval_time: 5m\n        \
             exp_samples: [{{ labels: '{{alertname=\"{}\"}}', value: 1 }}]\n",
            alarm.prometheus.alert
        );
    }
    let file = folder.path().join("tests.yaml");
    std::fs::write(&file, tests).unwrap();
    let (ok, output) = promtool(&["test", "rules", file.to_str().unwrap()], "");
    assert!(ok, "{output}");
}

#[test]
fn every_alarm_sends_a_metric_that_exactly_one_alarm_of_the_templates_watches() {
    let template = docs::render_cloudformation_alarms();
    let samples = MetricSamples::default();
    for alarm in AlarmName::ALL {
        let line = cloudwatch::render_emf_line(
            &[*alarm].into(),
            &samples,
            "search",
            Timestamp::UNIX_EPOCH,
        );
        let sent: BTreeMap<String, serde_json::Value> = serde_json::from_str(&line).unwrap();
        let watchers = |name| template.matches(&format!("MetricName: {name},")).count();
        assert_eq!(sent.keys().map(watchers).sum::<usize>(), 1, "{line}");
    }
    // Released alarms keep their own CloudWatch alarm, and no later one gets one.
    assert_eq!(template.matches("\n  Qdrant").count(), 43);
}

#[test]
fn the_cloudwatch_line_stays_within_limits_with_all_alarms_active() {
    let status = full();
    let all = AlarmName::ALL.iter().copied().collect();
    let now = Timestamp::from_second(1_800_000_600).unwrap();
    let line = cloudwatch::render_emf_line(&all, &collect(&status, None, now), "search", now);
    assert!(
        line.len() < 16 << 10 && !line.contains('\n'),
        "{}",
        line.len()
    );
    let line: serde_json::Value = serde_json::from_str(&line).unwrap();
    let directive = &line["_aws"]["CloudWatchMetrics"][0];
    assert_eq!(line["_aws"]["Timestamp"], 1_800_000_600_000_i64);
    assert_eq!(directive["Dimensions"], serde_json::json!([[]]));
    assert_eq!(directive["Namespace"], "search");
    let metrics = directive["Metrics"].as_array().unwrap();
    assert!(metrics.len() <= 100, "{}", metrics.len());
    for metric in metrics {
        assert!(
            line[metric["Name"].as_str().unwrap()].is_number(),
            "{metric}"
        );
    }
    assert!(line["alarm_disk_high"] == 1.0 && line["entrypoint_set_age_seconds"] == 600.0);
}

#[tokio::test(start_paused = true)]
async fn a_brief_alarm_appears_in_the_next_cloudwatch_line() {
    let (sender, mut receiver) = tokio::sync::watch::channel(shared_status());
    let alarm = AlarmName::ALL[0];
    let collects = cloudwatch::alarms_active_during(&mut receiver, Duration::from_millis(200));
    let raises = async {
        sender.send_modify(|shared_status| {
            shared_status.status.active_alarms = vec![ActiveAlarm::new(alarm, "for a moment")]
        });
        // Yield twice, so that the collector runs regardless of the order in which `join!` polls.
        tokio::task::yield_now().await;
        tokio::task::yield_now().await;
        sender.send_modify(|shared_status| shared_status.status.active_alarms.clear());
    };
    let (all, ()) = tokio::join!(collects, raises);
    assert_eq!(all, [alarm].into());
    assert!(
        cloudwatch::alarms_active_during(&mut receiver, Duration::ZERO)
            .await
            .is_empty()
    );
}

#[test]
#[ignore = "a benchmark, which needs an idle machine"]
fn bench_a_scrape_of_a_thousand_shards() {
    let status = controller(1000);
    text(&status);
    let limit = Duration::from_millis(5);
    let mut tries = (0..1000).map(|_| {
        let began = Instant::now();
        text(&status);
        began.elapsed()
    });
    assert!(tries.any(|took| took < limit), "no scrape within {limit:?}");
}

#[test]
fn a_scrape_does_not_grow_with_the_shards() {
    let lines = |shards| text(&controller(shards)).lines().count();
    assert_eq!(lines(1000), lines(10));
}
