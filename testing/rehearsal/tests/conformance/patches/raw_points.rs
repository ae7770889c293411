//! Tests the patch `raw-points`.

use qdrant_api::PointId;
use serde_json::{Value, json};

use crate::one_replica::{client, content};
use crate::subject::Lab;

/// Qdrant encodes or normalizes these vectors when it stores them, and parses some of these floats inexactly.
async fn an_overwrite_copies_points_bit_for_bit(lab: Lab) {
    let nodes = lab.cluster(2).await;
    let dense =
        |distance, datatype| json!({"size": 64, "distance": distance, "datatype": datatype});
    let config = json!({
        "vectors": {"turbo": dense("Dot", "turbo4"), "half": dense("Cosine", "float16"), "full": dense("Cosine", "float32")},
        "sparse_vectors": {"sparse": {}},
        "shard_number": 1,
        "replication_factor": 2,
    });
    (nodes[0].put("/collections/c?timeout=10", config).await).result();
    let point = |id: u32| {
        let wave = (0..64).map(|at| f64::from(at * (id + 1)).sin());
        let wave: Vec<_> = wave.collect();
        let floats: Vec<_> = (1..)
            .zip(&wave)
            .map(|(at, x)| x * 1e-4_f64.powi(at))
            .collect();
        let sparse = json!({"indices": [id], "values": [0.1]});
        let vector = json!({"turbo": wave, "half": wave, "full": wave, "sparse": sparse});
        json!({"id": id, "vector": vector, "payload": {"floats": floats}})
    };
    let points: Vec<Value> = (0..9)
        .map(point)
        .chain([json!({"id": 9, "vector": {}})])
        .collect();
    let write = nodes[0].put("/collections/c/points?wait=true", json!({"points": points}));
    write.await.result();
    let (source, target) = (client(&nodes[0], 6335), client(&nodes[1], 6335));
    let strict = json!({"enabled": true, "upsert_max_batchsize": 2});
    let change = Some(json!({"strict_mode_config": strict}));
    (nodes[1]
        .call("PATCH", "/collections/c", change)
        .await
        .unwrap())
    .result();

    let ids: Vec<PointId> = (0..10).map(PointId::Num).collect();
    let stored = source.stored_points("c", 0, &ids).await.unwrap();
    target.overwrite_points("c", 0, &stored).await.unwrap();
    let (original, copied) = (content(&nodes[0]).await, content(&nodes[1]).await);
    assert_eq!((copied.len(), copied), (10, original));
}

super::proofs!("raw-points": [an_overwrite_copies_points_bit_for_bit]);
