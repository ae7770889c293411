//! Tests the restore routes over HTTP, on tasks that are not ready.

use std::time::Instant;

use planner::ids::PeerId;
use planner::records::{RESTORE_JOB_METADATA_KEY, RESTORE_PROGRESS_KEY};
use planner::restore::decision::DECISION_METADATA_KEY;
use serde_json::json;

use super::*;
use crate::api::control_port::catalog_routes::tests::{BACKUP, Task};
use crate::qdrant::standins::Standins;
use crate::runtime::status::{Peer, Raft};

const START: &str = "POST /v1/restores";

/// Records a disaster recovery that has not restored `notes` yet.
async fn begin_recovery(qdrant: &Standins) {
    let record = json!({"format": 1, "generation": {"number": 2, "token": "t"}, "set": BACKUP,
        "collections": {"notes": "pending"}});
    qdrant.set_key(RESTORE_PROGRESS_KEY, &record).await;
}

/// Makes the task a member whose leader is peer 1.
fn join(task: &Task, peer: u64) {
    task.status.send_modify(|shared| {
        let (status, leader) = (&mut shared.status, PeerId(1));
        (status.peer_id, status.raft_role) = (Some(PeerId(peer)), Some(qdrant_api::Role::Follower));
        status.peers = vec![Peer {
            id: leader,
            uri: "http://127.0.0.1:6335".to_owned(),
        }];
        status.observations.raft = Some(Raft {
            term: 1,
            commit_index: 9,
            commit_index_changed_at: Instant::now(),
            unapplied_entries: 0,
            leader: Some(leader),
            peers_with_send_failures: 0,
        });
    });
}

#[tokio::test]
async fn a_replacement_deletes_only_what_its_dry_run_listed() {
    let qdrant = Standins::with_notes().await;
    let task = Task::start(qdrant.client.clone(), 1).await;
    let replace = |field: &str, value: Value| json!({"owner": "ann", "set": BACKUP, "replace": true, "keep_name": false, field: value});
    let (code, dry_run) = task.send(START, replace("dry_run", json!(true))).await;
    assert_eq!(
        (code, &dry_run["deletes"]),
        (200, &json!([{"name": "notes", "points": 120}])),
        "{dry_run}"
    );
    let cost = |points: &str| {
        format!(
            "The live collection notes is DELETED{points}. Its writes after 2026-12-27T05:19:49Z are lost."
        )
    };
    assert_eq!(dry_run["costs"][0], cost(", with about 120 points"));
    assert!(serde_json::from_value::<RestoreResponse>(dry_run).is_ok());
    assert_eq!(
        task.send(START, replace("dryrun", json!(true))).await.0,
        422
    );
    assert_eq!(
        task.send(START, replace("expected_lost", json!([])))
            .await
            .0,
        409
    );
    assert_eq!(qdrant.key(RESTORE_JOB_METADATA_KEY), None);

    let (code, started) = task
        .send(START, replace("expected_lost", json!(["notes"])))
        .await;
    assert_eq!(code, 202, "{started}");
    assert_eq!(
        started,
        json!({"job": task.get("/v1/restores").await["job"], "does": started["does"], "costs": started["costs"]})
    );
    assert_eq!(started["costs"][0], cost(""));
    assert_eq!(
        task.send("DELETE /v1/restores", json!({"owner": "bob"}))
            .await
            .0,
        202
    );
    assert_eq!(
        task.changes().await,
        [
            format!("bob cancelled the restore from backup {BACKUP}"),
            format!("ann requested a restore from backup {BACKUP}: notes (replacing it)"),
        ]
    );
}

#[tokio::test]
async fn a_replacement_keeps_the_name_by_default_and_needs_the_patched_qdrant() {
    let qdrant = Standins::with_notes().await;
    let task = Task::start(qdrant.client.clone(), 1).await;
    let set_patched = |is_patched| {
        task.status
            .send_modify(|shared| shared.status.details.image.is_qdrant_patched = is_patched);
    };
    set_patched(false);
    let replace = json!({"owner": "ann", "set": BACKUP, "replace": true});
    let (code, why) = task.send(START, replace.clone()).await;
    assert!(
        code == 409 && why.to_string().contains("without QDRANT_FROM=official"),
        "{code} {why}"
    );
    assert_eq!(qdrant.key(planner::records::RESTORE_JOB_METADATA_KEY), None);

    set_patched(true);
    let (code, started) = task.send(START, replace).await;
    assert_eq!(code, 202, "{started}");
    assert_eq!(started["job"]["keeps_names"], true);
    assert!(started["job"]["pieces"]["notes"].is_object(), "{started}");
}

#[test]
fn a_request_that_is_passed_on_names_the_default() {
    for mut request in [
        json!({"replace": true}),
        json!({"replace": true, "keep_name": null}),
    ] {
        let mut body = Bytes::from(request.to_string());
        spell_out_keep_name(&mut body).unwrap();
        request["keep_name"] = true.into();
        assert_eq!(serde_json::from_slice::<Value>(&body).unwrap(), request);
    }
}

#[tokio::test]
async fn the_end_of_a_restore_is_still_reported_after_the_next_one_has_begun() {
    let qdrant = Standins::with_notes().await;
    let task = Task::start(qdrant.client.clone(), 1).await;
    let start = async |name: &str| {
        let request = json!({"owner": "ann", "set": BACKUP, "collection": "notes", "as": name});
        let (code, started) = task.send(START, request).await;
        assert_eq!(code, 202, "{started}");
        started["job"].clone()
    };
    let mut first = start("one").await;
    first["state"] = json!({"failed": "no room"});
    qdrant.set_key(RESTORE_JOB_METADATA_KEY, &first).await;
    let second = start("two").await;
    let report = task.get("/v1/restores").await;
    let record = |job: &Value| {
        let mut all = report["operations"].as_array().unwrap().iter();
        all.find(|it| it["id"] == job["token"]).unwrap()
    };
    assert_eq!(record(&first)["phase"], "failed");
    assert_eq!(record(&first)["outcome"], "no room");
    assert_eq!(record(&second)["phase"], "running");
}

#[tokio::test]
async fn no_parameter_of_a_change_is_ignored() {
    let qdrant = Standins::with_notes().await;
    let task = Task::start(qdrant.client.clone(), 1).await;
    let replace = json!({"owner": "ann", "set": BACKUP, "replace": true, "keep_name": false});
    let (code, dry_run) = task
        .send(&format!("{START}?dry_run=true"), replace.clone())
        .await;
    assert_eq!(code, 200, "{dry_run}");
    let points = dry_run["points"].as_object().unwrap();
    assert!(points[&format!("notes-{BACKUP}")].is_u64(), "{dry_run}");
    for (route, parameter) in [
        (START, "dryrun"),
        ("DELETE /v1/restores", "dry_run"),
        ("POST /v1/backups", "collection"),
        ("POST /v1/saved-points", "dry_run"),
        ("POST /v1/rescue", "dry_run"),
    ] {
        let request = format!("{route}?{parameter}=true");
        let (code, why) = task.send(&request, replace.clone()).await;
        let is_named = why.to_string().contains(parameter);
        assert!(code == 400 && is_named, "{request}: {code} {why}");
    }
    assert_eq!(qdrant.key(RESTORE_JOB_METADATA_KEY), None);
}

#[tokio::test]
async fn a_loss_is_accepted_only_if_it_is_no_larger_than_expected() {
    let qdrant = Standins::with_notes().await;
    begin_recovery(&qdrant).await;
    let task = Task::start(qdrant.client.clone(), 1).await;
    let accept =
        |field: &str, value: Value| json!({"owner": "ann", "accept_loss": true, field: value});
    let (_, dry_run) = task.send(START, accept("dry_run", json!(true))).await;
    assert_eq!(dry_run["wish"]["lost"], json!(["notes"]), "{dry_run}");
    assert_eq!(dry_run["deletes"][0]["name"], "notes");
    let (code, why) = task
        .send(START, accept("expected_lost", json!(["other"])))
        .await;
    assert!(
        code == 409 && why.to_string().contains("also lose notes"),
        "{code} {why}"
    );
    assert_eq!(qdrant.key(DECISION_METADATA_KEY), None);
    assert_eq!(
        task.send(START, accept("expected_lost", json!(["notes", "other"])))
            .await
            .0,
        202
    );
    assert_eq!(
        task.changes().await,
        ["ann accepted data loss; lost collections: notes"]
    );
}

#[tokio::test]
async fn a_follower_reports_the_leaders_progress_or_else_its_own_records() {
    let qdrant = Standins::with_notes().await;
    begin_recovery(&qdrant).await;
    let leader = Task::start(qdrant.client.clone(), 1).await;
    join(&leader, 1);
    leader.status.send_modify(|shared| {
        shared.status.restore.operator_wait_reason = Some("no backup can be restored".to_owned());
        shared.status.restore.loaded_and_total_bytes = Some((1, 3));
    });
    let port = leader.base.rsplit_once(':').unwrap().1.parse().unwrap();
    let follower = Task::start(Standins::with_notes().await.client, port).await;
    join(&follower, 2);
    let report = follower.get("/v1/restores").await;
    assert_eq!(report["needs_decision"], "no backup can be restored");
    assert_eq!(report["bytes"], json!({"done": 1, "total": 3}));
    assert_eq!(
        (&report["from_leader"], &report["everything"]["finished"]),
        (&json!(true), &json!(false))
    );

    let cut_off = Task::start(Standins::with_notes().await.client, 1).await;
    join(&cut_off, 2);
    assert_eq!(cut_off.get("/v1/restores").await["from_leader"], false);
}

#[tokio::test]
async fn only_a_task_outside_the_cluster_asks_the_client_to_retry() {
    let task = Task::without_qdrant(1).await;
    let ask = || task.send(START, json!({"owner": "ann"}));
    let (code, why) = ask().await;
    assert!(
        code == 503 && why.to_string().contains("not a cluster member"),
        "{code} {why}"
    );
    join(&task, 2);
    let (code, why) = ask().await;
    assert!(
        code == 503 && !why.to_string().contains("retry"),
        "{code} {why}"
    );
}

#[tokio::test]
async fn a_task_outside_the_cluster_says_so_instead_of_a_failed_connection() {
    let task = Task::without_qdrant(1).await;
    let pause = json!({"owner": "ann", "reason": "a test", "seconds": 60});
    for (route, body) in [
        (START, json!({"owner": "ann"})),
        ("DELETE /v1/restores", json!({"owner": "ann"})),
        ("POST /v1/backups", json!({"owner": "ann"})),
        ("GET /v1/backups", Value::Null),
        ("POST /v1/pause", pause),
        ("DELETE /v1/pause", Value::Null),
        ("GET /v1/overview/collections", Value::Null),
    ] {
        let answer = task.send(route, body).await.1.to_string();
        assert!(answer.contains("not a cluster member"), "{route}: {answer}");
        assert!(!answer.contains("os error"), "{route}: {answer}");
    }
}
