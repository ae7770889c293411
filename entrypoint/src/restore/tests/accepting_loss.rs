//! Tests `--accept-loss` during disaster recovery, on the task that receives the request and on the leader.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use axum::Router;
use axum::http::StatusCode;
use axum::routing::post;
use planner::cluster::liveness::Liveness;
use planner::cluster::view::Peer;
use planner::observed::Observed;
use planner::records::backup::BackupManifest;
use planner::records::{FORMAT, RESTORE_PROGRESS_KEY, RestoreProgress};
use planner::restore::decision::{DECISION_METADATA_KEY, OperatorRestoreDecision, RestoreChoice};
use planner::restore::disaster_recovery;
use serde::Serialize;
use tokio::sync::watch;

use crate::api::control_port::tests::{config, shared_status};
use crate::backup::tests::sample::{self, SET, backup};
use crate::backup::tests::{Bench, LONG, bench};
use crate::log::error_chain;
use crate::platform::discovery::{Ports, Prober};
use crate::qdrant::standins::Standins;
use crate::restore::Restorer;
use crate::restore::request::{
    AcceptedRequest, LocalView, RequestError, RestoreRequest, RestoreRequests,
};
use crate::restore::sources::RestoreSources;
use crate::runtime::leader::{LeaderContext, LeaderJob};
use crate::runtime::status::SharedState;
use crate::store::testing::{Fault, Gate};
use crate::store::{CreateOutcome, Op};

/// The point count of each collection; `None` if counting fails.
type Counts = &'static [(&'static str, Option<u64>)];

const EMPTY: Counts = &[("notes", Some(0))];
const UNCOUNTED: Counts = &[("notes", None)];
const HAS_DATA: Counts = &[("broken", None), ("notes", Some(1))];

pub(crate) async fn qdrant(counts: Counts) -> Standins {
    let qdrant = Standins::start(1).await;
    for (name, points) in counts {
        qdrant.create(name, points.unwrap_or(0)).await;
        if points.is_none() {
            let (count, fails) = (
                format!("/collections/{name}/points/count"),
                post(StatusCode::INTERNAL_SERVER_ERROR),
            );
            qdrant.replace_routes(1, Router::new().route(&count, fails));
        }
    }
    qdrant
}

/// The leader of a cluster that has not finished forming, so the automatic choice of a backup waits.
pub(crate) fn leader() -> LeaderContext {
    LeaderContext {
        local_peer: Peer {
            liveness: Liveness::Alive,
            zone: None,
            voter: true,
            uri: String::new(),
            draining: false,
            task: None,
            details: Default::default(),
        },
        other_peers: BTreeMap::new(),
        silent_peers: Default::default(),
        waiting_tasks: BTreeMap::new(),
        desired_revision: None,
        primary_deployment_id: None,
        desired_tasks: 3,
        is_desired_state_from_ecs: false,
        is_at_ecs_task_limit: false,
        may_be_restoring: true,
        observed_at: Instant::now(),
        fresh_for: LONG,
    }
}

fn intact() -> BackupManifest {
    let mut manifest = sample::manifest();
    let entry = &mut manifest.collections[0];
    (entry.has_all_shards, entry.missing_data) = (true, Vec::new());
    entry.description.as_mut().unwrap().shard_count = 1;
    manifest
}

fn waiting() -> RestoreProgress {
    disaster_recovery::initial_progress(intact().provenance.generation)
}

fn decision(choice: RestoreChoice) -> OperatorRestoreDecision {
    OperatorRestoreDecision {
        format: FORMAT,
        generation: waiting().generation,
        decided_by: "operator".to_owned(),
        decided_at: sample::now(),
        choice,
        collections_accepted_as_lost: Default::default(),
    }
}

/// A disaster recovery that has not chosen a backup yet. The store has one intact backup.
pub(crate) struct Recovery {
    bench: Bench,
    qdrant: Standins,
    requests: RestoreRequests,
    status: watch::Receiver<SharedState>,
}

impl Recovery {
    async fn new(counts: Counts) -> (Self, Restorer) {
        let (bench, qdrant, config) = (bench(LONG), qdrant(counts).await, config(&[]));
        let created = bench.backup_store.create_record(&intact()).await;
        assert_eq!(created.unwrap(), CreateOutcome::OursStored);
        let client = qdrant.client.with_timeout(LONG);
        let sources = RestoreSources::new(&config, bench.backup_store.clone());
        let requests = RestoreRequests::new(&config, client.clone(), sources.clone());
        let mut shared = shared_status();
        shared.status.store_id = Some("store".into());
        shared.status.generation = Some(waiting().generation);
        let (sender, status) = watch::channel(shared);
        // These tests call no other task.
        let (control, http, p2p) = (1, 1, 1);
        let prober = Prober::new(Ports { control, http, p2p }, None, LONG, None).unwrap();
        let leadership = watch::channel(Some(leader())).1;
        let restorer = Restorer::new(&config, client, prober, sources, sender, leadership);
        let recovery = Self {
            bench,
            qdrant,
            requests,
            status,
        };
        recovery.put(RESTORE_PROGRESS_KEY, &waiting()).await;
        (recovery, restorer)
    }

    /// A recovery with a stored `--accept-loss` that no task has checked.
    async fn requested(counts: Counts) -> (Self, Restorer) {
        let (recovery, restorer) = Self::new(counts).await;
        recovery
            .put(DECISION_METADATA_KEY, &decision(RestoreChoice::AcceptLoss))
            .await;
        (recovery, restorer)
    }

    /// A recovery that has chosen the backup and restored nothing yet.
    pub(crate) async fn begun() -> (Self, Restorer) {
        let (recovery, restorer) = Self::new(UNCOUNTED).await;
        recovery
            .put(
                RESTORE_PROGRESS_KEY,
                &disaster_recovery::with_chosen_backup(&waiting(), &intact()),
            )
            .await;
        (recovery, restorer)
    }

    pub(crate) fn fail_next_read(&self) {
        self.bench.store.inject(Op::Read, Fault::ErrorBefore);
    }

    pub(crate) async fn put(&self, key: &str, record: &impl Serialize) {
        self.qdrant.set_key(key, record).await;
    }

    async fn request(&self) -> Result<AcceptedRequest, RequestError> {
        let request = RestoreRequest {
            requested_by: "operator".to_owned(),
            accept_loss: true,
            ..RestoreRequest::default()
        };
        let here = LocalView {
            log_due: [].into(),
            unreachable_peers: Default::default(),
            client_gone: Default::default(),
            store_id: Some("store".into()),
            oldest_qdrant_version: Observed::Known("1.19.0".to_owned()),
            unpatched_member: None,
            disks: Vec::new(),
            turn: Default::default(),
        };
        Ok(self.requests.submit(request, here, None).await?.accepted)
    }

    fn stored_request(&self) -> Option<RestoreChoice> {
        let value = self.qdrant.key(DECISION_METADATA_KEY)?;
        let stored: OperatorRestoreDecision = serde_json::from_value(value).unwrap();
        Some(stored.choice)
    }

    fn is_accepted(&self) -> bool {
        self.qdrant.key(RESTORE_PROGRESS_KEY).unwrap()["accepted"] == "operator"
    }

    fn activity(&self) -> String {
        self.status.borrow().status.restore.activity.clone()
    }

    async fn until_a_read_is_retried(&self) {
        let mut status = self.status.clone();
        let retried = status.wait_for(|it| it.status.restore.activity.contains("cannot be read"));
        drop(tokio::time::timeout(LONG, retried).await.unwrap().unwrap());
    }
}

#[tokio::test]
async fn a_request_is_not_stored_if_the_cluster_is_empty_or_may_be() {
    for (counts, code, expected) in [
        (EMPTY, StatusCode::CONFLICT, SET),
        (UNCOUNTED, StatusCode::SERVICE_UNAVAILABLE, "notes"),
    ] {
        let (recovery, _) = Recovery::new(counts).await;
        let error = recovery.request().await.unwrap_err();
        assert_eq!(error.http_status(), code, "{error}");
        assert!(error_chain(&error).contains(expected), "{error:?}");
        assert_eq!(recovery.stored_request(), None);
    }
}

#[tokio::test]
async fn the_status_asks_for_a_decision_only_while_one_would_help() {
    let (recovery, mut restorer) = Recovery::new(HAS_DATA).await;
    let needs_decision = || {
        recovery
            .status
            .borrow()
            .status
            .restore
            .operator_wait_reason
            .clone()
    };
    restorer.step().await;
    assert_eq!(needs_decision(), None, "{}", recovery.activity());

    let mut record = waiting();
    record.abandoned_backups.insert(backup(SET));
    recovery.put(RESTORE_PROGRESS_KEY, &record).await;
    recovery
        .put(
            DECISION_METADATA_KEY,
            &decision(RestoreChoice::UseBackup(backup(SET))),
        )
        .await;
    restorer.step().await;
    assert!(needs_decision().is_some_and(|why| why.contains("is corrupt")));

    recovery.request().await.unwrap();
    restorer.step().await;
    assert_eq!(needs_decision(), None);
}

#[tokio::test]
async fn a_cluster_with_data_may_keep_it() {
    let (recovery, mut restorer) = Recovery::new(HAS_DATA).await;
    recovery.request().await.unwrap();
    restorer.step().await;
    assert!(recovery.is_accepted(), "{}", recovery.activity());
}

#[tokio::test]
async fn a_failed_count_leaves_the_request_pending() {
    let (recovery, mut restorer) = Recovery::requested(UNCOUNTED).await;
    restorer.step().await;
    assert!(!recovery.is_accepted());
    assert_eq!(recovery.stored_request(), Some(RestoreChoice::AcceptLoss));
    let activity = recovery.activity();
    assert!(activity.contains("notes/points/count"), "{activity}");
}

#[tokio::test]
async fn one_failed_listing_or_read_does_not_hide_an_intact_backup() {
    for op in [Op::List, Op::Read] {
        let (recovery, mut restorer) = Recovery::new(EMPTY).await;
        recovery.bench.store.inject(op, Fault::ErrorBefore);
        recovery.request().await.unwrap();
        recovery.bench.store.inject(op, Fault::ErrorBefore);
        restorer.step().await;
        assert!(!recovery.is_accepted(), "{op:?}");
        assert_eq!(recovery.stored_request(), None, "{op:?}");
    }
}

#[tokio::test]
async fn the_status_reports_a_discarded_request_until_the_next_one() {
    let (recovery, mut restorer) = Recovery::requested(EMPTY).await;
    let command = format!("`entrypoint restore --backup {SET}`");
    for _ in 0..2 {
        restorer.step().await;
        let activity = recovery.activity();
        assert!(activity.contains("is discarded"), "{activity}");
        assert!(activity.contains(&command), "{activity}");
    }
    let missing = RestoreChoice::UseBackup(backup("20260228T090000Z"));
    recovery
        .put(DECISION_METADATA_KEY, &decision(missing))
        .await;
    restorer.step().await;
    let activity = recovery.activity();
    assert!(activity.contains("was not found"), "{activity}");
    assert!(!activity.contains("is discarded"), "{activity}");
}

#[tokio::test]
async fn a_request_that_arrives_during_the_check_is_kept() {
    // Without the new request, the first case ends in a deletion and the second in an accepted loss.
    for counts in [EMPTY, HAS_DATA] {
        let (recovery, mut restorer) = Recovery::requested(counts).await;
        let (gate, chosen) = (Gate::default(), RestoreChoice::UseBackup(backup(SET)));
        let hang = Fault::Hang(gate.clone());
        recovery.bench.store.inject(Op::List, hang);
        let replace = async {
            let arrival = gate.clone();
            let arrived = tokio::task::spawn_blocking(move || arrival.wait_for_arrival());
            arrived.await.unwrap();
            recovery.put(DECISION_METADATA_KEY, &decision(chosen)).await;
            gate.open();
        };
        tokio::join!(restorer.step(), replace);
        assert!(!recovery.is_accepted());
        assert_eq!(recovery.stored_request(), Some(chosen));
    }
}

#[tokio::test]
async fn the_loss_of_the_store_is_accepted_after_the_timeout() {
    let (recovery, mut restorer) = Recovery::new(EMPTY).await;
    // A file in place of the directory makes every listing fail.
    let sets = recovery.bench.dir.path().join("sets");
    fs::remove_dir_all(&sets).unwrap();
    fs::write(&sets, "").unwrap();
    recovery.request().await.unwrap();
    let skip_a_minute = async {
        recovery.until_a_read_is_retried().await;
        assert!(!recovery.is_accepted());
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(60)).await;
        tokio::time::resume();
    };
    tokio::join!(restorer.step(), skip_a_minute);
    assert!(recovery.is_accepted(), "{}", recovery.activity());
}

#[tokio::test]
async fn a_chosen_backup_is_abandoned_without_reading_the_store() {
    let (recovery, mut restorer) = Recovery::begun().await;
    recovery.request().await.unwrap();
    recovery.bench.store.inject(Op::List, Fault::ErrorBefore);
    restorer.step().await;
    assert!(recovery.is_accepted(), "{}", recovery.activity());
    let listed = recovery.bench.backup_store.list_backup_ids().await;
    assert!(listed.is_err(), "the step has listed the backups");
}

#[tokio::test]
async fn the_loss_includes_the_collections_of_an_unreadable_backup() {
    let (recovery, _) = Recovery::begun().await;
    recovery.fail_next_read();
    let AcceptedRequest::OperatorDecision(decision) = recovery.request().await.unwrap() else {
        panic!("the request is not a decision");
    };
    assert_eq!(
        decision.collections_accepted_as_lost,
        [intact().collections[0].name.clone()].into()
    );
}

#[tokio::test]
async fn a_request_that_would_lose_more_than_it_lists_is_discarded_and_can_be_repeated() {
    let (recovery, mut restorer) = Recovery::begun().await;
    let (pending, name) = (
        disaster_recovery::with_chosen_backup(&waiting(), &intact()),
        &intact().collections[0].name,
    );
    recovery
        .put(
            RESTORE_PROGRESS_KEY,
            &disaster_recovery::with_collection_restored(&pending, name, "uuid"),
        )
        .await;
    recovery.request().await.unwrap();
    recovery.put(RESTORE_PROGRESS_KEY, &pending).await;
    restorer.step().await;
    assert!(!recovery.is_accepted());
    assert_eq!(recovery.stored_request(), None);
    let activity = recovery.activity();
    assert!(
        activity.contains(&format!("also lose {name}")),
        "{activity}"
    );

    recovery.request().await.unwrap();
    restorer.step().await;
    assert!(recovery.is_accepted(), "{}", recovery.activity());
}
