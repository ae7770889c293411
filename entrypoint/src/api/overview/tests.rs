use std::sync::Arc;
use std::time::Duration;

use planner::ids::{PeerId, StoreId, TaskId};
use serde_json::json;

use super::peers::{PeerEndpoints, QdrantPorts, known_endpoints as peers, write_peers_file};
use super::*;
use crate::api::control_port::tests::shared_status;
use crate::api::metrics::tests::controller;
use crate::store::records::StoreRecords;
use crate::store::{DirectoryStore, StoreHandle};

fn overview_of(status: &Status) -> Value {
    json!(build_overview(status, None))
}

#[test]
fn replicas_refer_to_their_nodes_and_show_abnormal_states() {
    let overview = overview_of(&controller(2));
    let nodes = overview["nodes"].as_array().unwrap();
    assert_eq!(
        nodes[0]["peer"], "1",
        "a string, because JavaScript numbers cannot represent peer IDs"
    );
    let collection = &overview["cluster"]["collections"][0];
    assert_eq!(collection["name"], "a \"name\"");
    let replicas = collection["shards"][1]["copies"].as_array().unwrap();
    let peer =
        |copy: &Value| nodes[usize::try_from(copy[0].as_u64().unwrap()).unwrap()]["peer"].clone();
    assert_eq!(
        replicas.iter().map(peer).collect::<Vec<_>>(),
        ["1", "2", "3"]
    );
    assert_eq!(replicas[2][1], "Dead");
    assert_eq!(replicas[0].as_array().unwrap().len(), 1);
}

#[test]
fn the_overview_says_when_more_tasks_cannot_add_capacity() {
    let limit = |shards, tasks| {
        let mut status = controller(shards);
        let cluster = Arc::get_mut(status.controller.cluster.as_mut().unwrap()).unwrap();
        cluster.view.desired_tasks = Some(tasks);
        let overview = overview_of(&status);
        overview["cluster"]["scale_out_limit"]
            .as_str()
            .map(str::to_owned)
    };
    assert_eq!((limit(0, 6), limit(2, 5), limit(4, 9)), (None, None, None));
    assert!(limit(2, 6).unwrap().starts_with("Each task holds a single"));
    let idle = limit(2, 12).unwrap();
    assert!(idle.starts_with("6 of 12 tasks stay idle"), "{idle}");
    assert!(idle.ends_with("`shard_number` of at least 4."), "{idle}");
}

#[test]
fn unknown_values_are_null() {
    let overview = overview_of(&shared_status().status);
    for unknown in ["cluster", "plan", "generation"] {
        assert_eq!(overview[unknown], Value::Null, "{unknown}");
    }
    assert_eq!(overview["backups"]["kept"], Value::Null);
    assert_eq!(overview["canary"], json!({ "last": null, "rests": null }));
}

#[test]
fn the_overview_of_a_thousand_shards_stays_small() {
    let text = overview_of(&controller(1000)).to_string();
    assert!(text.len() < 100_000, "{}", text.len());
}

#[test]
fn only_members_list_peer_addresses() {
    let ports = QdrantPorts {
        http: 6333,
        grpc: 6334,
    };
    assert_eq!(peers(&shared_status().status, ports), None);
    let mut status = controller(1);
    let mut others = (**status.observations.peers.as_ref().unwrap()).clone();
    others.retain(|id, _| *id == PeerId(2));
    for peer in others.values_mut() {
        peer.uri = "http://10.0.0.2:6335".to_owned();
        peer.details.is_admitted_to_serve = true;
    }
    status.observations.peers = Some(others.into());
    let all = peers(&status, ports).unwrap();
    let found: Vec<_> = all
        .peers
        .iter()
        .map(|peer| (peer.address.to_string(), peer.ready))
        .collect();
    assert_eq!(
        found,
        [
            ("127.0.0.1".to_owned(), false),
            ("10.0.0.2".to_owned(), true)
        ]
    );
}

#[tokio::test]
async fn the_peers_file_is_written_only_to_this_clusters_store() {
    let folder = tempfile::tempdir().unwrap();
    let place = Arc::new(DirectoryStore::open(folder.path()).unwrap());
    let store = StoreHandle::new(place, Duration::from_secs(10));
    let ports = QdrantPorts {
        http: 6333,
        grpc: 6334,
    };
    let all = peers(&controller(1), ports).unwrap();
    let file = folder.path().join("peers.json");
    let (task, store_id) = (TaskId::from("t"), StoreId::from("ours"));
    assert!(
        write_peers_file(&store, &task, &store_id, &all)
            .await
            .is_err(),
        "the store has no identity yet"
    );
    let mut store_records = StoreRecords::new(store.clone(), task.clone());
    store_records
        .ensure_identity("vectors", None, store_id.clone())
        .await
        .unwrap();
    let theirs = StoreId::from("theirs");
    assert!(
        write_peers_file(&store, &task, &theirs, &all)
            .await
            .is_err()
    );
    assert!(!file.exists());
    write_peers_file(&store, &task, &store_id, &all)
        .await
        .unwrap();
    let written: PeerEndpoints = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    assert_eq!(written, all);
}
