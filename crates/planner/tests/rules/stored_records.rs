//! Tests that all stored and sent records keep their JSON names, whatever their Rust names are, so that what is
//! stored stays readable, and the tasks of a rolling update understand each other.

use planner::records::backup::{
    BackupManifest, BackupPlan, Pin, Tombstone, UploadResultRecord, VerificationRecord,
};
use planner::records::{
    AdmissionAndDrain, Claim, ClaimLease, ClaimOutcome, CleanShutdown, ClusterIdentity, DataLabel,
    HeartbeatRecord, Image, NodeReport, Operation, RestoreJob, RestoreProgress, StoreIdentity,
};
use planner::restore::decision::OperatorRestoreDecision;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const SET: &str = "20260228T091500Z";
const AT: &str = "2026-02-28T09:15:00Z";

/// Asserts that a record with all fields set is unchanged after being deserialized and serialized again.
fn keeps<Record: DeserializeOwned + Serialize>(record: &Value) {
    let read: Record = serde_json::from_value(record.clone()).unwrap();
    assert_eq!(serde_json::to_value(&read).unwrap(), *record);
}

fn generation(number: u64) -> Value {
    json!({"number": number, "token": "word"})
}

fn formed() -> Value {
    json!({
        "format": 1, "service": "vectors", "store_id": "store",
        "generation": generation(2), "previous": generation(1), "founder": 1,
        "complete": true, "survivors": [1, 2], "behind": [2], "restore": true,
    })
}

#[test]
fn records_of_the_store() {
    keeps::<StoreIdentity>(
        &json!({"format": 1, "store_id": "store", "service": "vectors", "stack": "blue"}),
    );
    for mode in ["found", "restore", "requorum"] {
        keeps::<Claim>(&json!({
            "format": 1, "token": "word", "mode": mode, "task": "a", "uri": "http://10.0.0.1:6335",
            "previous": generation(1), "stack": "blue",
            "survivors": {"1": "a"}, "missing": [2, 3], "behind": [1],
        }));
    }
    keeps::<ClaimLease>(&json!({"format": 1, "token": "word", "beat": 7}));
    keeps::<ClaimOutcome>(&json!({"formed": formed()}));
    keeps::<ClaimOutcome>(&json!({"abandoned": {"format": 1, "by": "a", "why": "it is late"}}));
    keeps::<CleanShutdown>(
        &json!({"format": 1, "generation": generation(2), "set": SET, "peer": 1, "task": "a"}),
    );
    for state in [
        "empty",
        "claiming",
        "joining",
        "member",
        "stuck",
        "holds_data",
    ] {
        keeps::<HeartbeatRecord>(&json!({
            "format": 1, "beat": 7, "state": state, "address": "10.0.0.1",
            "generation": generation(2), "aside": true, "peer_id": 1, "zone": "a", "revision": "app:7",
        }));
    }
}

#[test]
fn the_label_of_a_disk() {
    for stage in ["founding", "joining", "member"] {
        keeps::<DataLabel>(&json!({
            "format": 1, "store_id": "store", "generation": generation(2), "previous": generation(1),
            "founder": 1, "stage": stage, "survivors": [1],
            "regroup": {
                "claim": generation(3), "previous": generation(2), "survivors": {"1": "a"},
                "missing": [2], "commit": 9, "begun": true, "behind": [1],
            },
            "rejoin": {"left": [2], "commit": 9},
            "held": {"task": "b", "claim": generation(3)},
            "behind": [1], "restore": true, "ended": SET,
        }));
    }
}

#[test]
fn the_node_report() {
    let order =
        json!({"work": {"restore": {"set": SET, "index": 0, "shard": 1}}, "peer": 2, "at": AT});
    let answered = json!({"work": {"read": {"set": SET}}, "peer": 1, "at": AT});
    for stands in [
        json!("working"),
        json!("recorded"),
        json!({"nothing": "no room"}),
    ] {
        keeps::<NodeReport>(&json!({
            "format": 1, "service": "vectors", "store_id": "store", "task": "a", "state": "member",
            "generation": generation(2), "aside": true, "uri": "http://10.0.0.1:6335", "leads": true,
            "verified": true, "peers": [1, 2], "peer_id": 1, "serves": true, "zone": "a", "hears": [2],
            "whole": true, "set": SET,
            "revision": "app:7", "qdrant": "1.19.0", "created": 5, "size": 3, "protocol": 2,
            "patched": true, "write_fence": true,
            "repository": true, "other_stores": true, "compares": true, "closes_names": true,
            "restores_shards": true, "restores_whole_losses": true, "puts_points_back": true,
            "wanted": {"revision": "app:8", "tasks": 3, "full": true}, "undecided": 3, "ready": true,
            "protection": "held", "ending": true, "lingers": true, "unready": "b", "shut": 9,
            "commit": 8, "quorum_lost": true,
            "plight": {
                "cannot_run": "it ends", "cannot_claim": "no store", "begun": true,
                "claims": {"claim": generation(3), "previous": generation(2), "survivors": {"1": "a"}},
                "rests_for": "word",
            },
            "proof": {"room": 1, "order": order, "answer": {"order": answered, "stands": stands}},
            "strain": {
                "disk_size": 4, "disk_free": 3, "memory_limit": 2, "memory_used": 1, "alarms": ["disk_full"],
            },
        }));
    }
}

#[test]
fn records_of_the_cluster_metadata() {
    keeps::<ClusterIdentity>(&formed());
    for (kind, why) in [
        ("join", "surplus"),
        ("serve", "revision"),
        ("set_aside", "blocked"),
    ] {
        keeps::<AdmissionAndDrain>(&json!({
            "format": 1, "grant": {"kind": kind, "task": "a"},
            "leaving": {"task": "b", "peer": 2, "why": why, "released": true},
        }));
    }
    keeps::<RestoreProgress>(&json!({
        "format": 1, "generation": generation(2), "set": SET,
        "collections": {"a": "pending", "b": {"done": {"uuid": "u"}}, "c": {"failed": "short"}},
        "tries": 1, "given_up": [SET], "finished": true, "accepted": "ops",
    }));
    for state in [
        json!("running"),
        json!("naming"),
        json!({"undoing": "called off"}),
        json!("finished"),
    ] {
        keeps::<RestoreJob>(&json!({
            "format": 1, "token": "word", "by": "ops", "at": AT, "set": SET, "tries": 1, "state": state,
            "pieces": {
                "a": {"from": "a", "at": "waiting", "then": "nothing"},
                "b": {"from": "b", "at": "making", "then": "switch"},
                "c": {"from": "c", "at": {"done": {"uuid": "u"}}, "then": {"replace": {"uuid": "v"}}},
                "d": {"from": "d", "at": "waiting", "then": "name"},
            },
        }));
    }
    for what in [json!({"use": SET}), json!("accept_loss")] {
        keeps::<OperatorRestoreDecision>(&json!({
            "format": 1, "generation": generation(2), "by": "ops", "at": AT, "what": what, "lost": ["a"],
        }));
    }
}

#[test]
fn records_of_a_backup() {
    let sum = "0123456789abcdef".repeat(4);
    let source = json!({
        "cluster": "store", "generation": generation(2), "qdrant": "1.19.0", "image": "0.1.0", "steward": "a",
    });
    let description = json!({
        "config": {"params": {}}, "indexes": {"city": {"data_type": "keyword"}}, "aliases": ["live"],
        "sharding": "custom", "keys": {"0": "north", "1": 7}, "shards": 2, "copies": 3,
    });
    let asked = json!({"token": "word", "by": "ops"});
    let missing = json!([
        {"shard": 1, "why": {"not_active": {"peer": 2, "when": "at_the_end", "state": "Dead"}}},
        {"shard": null, "why": "no_source"},
    ]);
    keeps::<BackupPlan>(&json!({
        "format": 1, "set": SET, "origin": "hand", "asked": asked, "scope": {"one": "books"},
        "source": source, "planned": AT, "deleted": {"films": SET},
        "collections": [{
            "index": 0, "name": "books", "description": description,
            "shards": {"0": {"peer": 1, "task": "a"}}, "missing": missing,
        }],
    }));
    let count = json!({"points": 9, "exact": true});
    let samples = json!({
        "points": [{"id": 1, "payload": sum, "vectors": sum}],
        "searches": [{"vector": "", "by": "u", "found": [{"id": 1, "score": 0.5}]}],
        "sum": sum,
    });
    let taken = json!({"taken": {
        "bytes": 5, "sha256": sum, "tree": sum, "state_before": "Active", "state_after": "Active",
        "started": AT, "ended": AT, "before": count, "after": count, "samples": samples,
    }});
    for outcome in [taken, json!({"failed": "it broke off"})] {
        keeps::<UploadResultRecord>(&json!({
            "format": 1, "set": SET, "generation": generation(2), "index": 0, "collection": "books",
            "shard": 0, "holder": {"peer": 1, "task": "a"}, "outcome": outcome,
        }));
    }
    for origin in ["clock", "stop"] {
        keeps::<BackupManifest>(&json!({
            "format": 1, "set": SET, "origin": origin, "scope": "all", "source": source,
            "started": AT, "ended": AT, "deleted": {"films": SET},
            "collections": [{
                "index": 0, "name": "books", "whole": false, "missing": missing, "description": description,
                "files": [{
                    "path": "c000/s0-1.snapshot", "bytes": 5, "sha256": sum, "tree": sum, "shard": 0, "peer": 1,
                    "task": "a", "started": AT, "ended": AT, "before": count, "after": count,
                }],
            }],
        }));
    }
    for level in ["l0", "l1", "l2"] {
        keeps::<VerificationRecord>(&json!({
            "format": 1, "set": SET, "level": level, "at": AT, "task": "a", "qdrant": "1.19.0",
            "checked": [{"index": 0, "shard": 0, "wrong": "another hash"}],
        }));
    }
    keeps::<Tombstone>(&json!({
        "format": 1, "set": SET, "cluster": "store", "at": AT, "task": "a", "why": "nobody needs it",
    }));
    keeps::<Pin>(&json!({"format": 1, "set": SET, "at": AT, "by": "ops", "why": "an audit"}));
}

#[test]
fn records_of_operations() {
    for (kind, phase) in [
        (json!({"backup": "all"}), "waiting"),
        (json!({"backup": {"one": "notes"}}), "running"),
        (json!({"restore": ["notes"]}), "finished"),
        (json!({"restore": ["notes"]}), "failed"),
    ] {
        keeps::<Operation>(&json!({
            "format": 1, "id": "word", "kind": kind, "requested_by": "ann", "requested_at": AT,
            "phase": phase, "ended_at": AT, "backup": SET, "outcome": "it is late",
        }));
    }
}

#[test]
fn this_release_and_0_5_0_agree_on_whose_qdrant_is_patched() {
    for is_qdrant_patched in [true, false] {
        let theirs = json!({"puts_points_back": true, "closes_names": is_qdrant_patched});
        let read: Image = serde_json::from_value(theirs).unwrap();
        assert_eq!(
            (read.protocol, read.is_qdrant_patched),
            (1, is_qdrant_patched)
        );
        let ours = json!(Image {
            is_qdrant_patched,
            ..Image::default()
        });
        for field in ["patched", "closes_names", "write_fence"] {
            assert_eq!(ours[field], is_qdrant_patched, "{field}");
        }
    }
}
