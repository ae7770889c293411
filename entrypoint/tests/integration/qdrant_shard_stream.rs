//! Tests the archive verifier on a shard snapshot from a real Qdrant. Skipped unless `QDRANT_BIN` is set.

#[cfg(test)]
mod tests {
    use std::env;
    use std::net::TcpListener;
    use std::path::Path;
    use std::process::{Child, Command, Stdio};
    use std::time::{Duration, Instant};

    use archive::{DefectKind, Verifier, verify};
    use axum::http::Request;
    use qdrant_api::wire::{Connections, Wire};
    use serde_json::{Value, json};

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A Qdrant process on loopback, which is killed on drop.
    struct Qdrant {
        child: Child,
        url: String,
    }

    impl Drop for Qdrant {
        fn drop(&mut self) {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }

    fn free_port() -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.local_addr().unwrap().port()
    }

    impl Qdrant {
        async fn start(program: &str, dir: &Path) -> Self {
            let (http, grpc) = (free_port(), free_port());
            let child = Command::new(program)
                .current_dir(dir)
                .env("QDRANT__SERVICE__HOST", "127.0.0.1")
                .env("QDRANT__SERVICE__HTTP_PORT", http.to_string())
                .env("QDRANT__SERVICE__GRPC_PORT", grpc.to_string())
                .env("QDRANT__STORAGE__STORAGE_PATH", dir.join("storage"))
                .env("QDRANT__STORAGE__SNAPSHOTS_PATH", dir.join("snapshots"))
                .env("QDRANT__TELEMETRY_DISABLED", "true")
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap();
            let url = format!("http://127.0.0.1:{http}");
            let qdrant = Self { child, url };
            let end = Instant::now() + TIMEOUT;
            loop {
                match qdrant.send("GET", "/readyz", String::new()).await {
                    Ok(_) => return qdrant,
                    Err(error) if Instant::now() > end => panic!("not ready; last: {error}"),
                    Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
        }

        async fn send(&self, method: &str, path: &str, body: String) -> anyhow::Result<Vec<u8>> {
            let request = Request::builder()
                .method(method)
                .uri(format!("{}{path}", self.url));
            let request = request
                .header("content-type", "application/json")
                .body(body.into())?;
            let answer = Wire::new(Connections::single(), None)?
                .send(request, TIMEOUT)
                .await?;
            anyhow::ensure!(answer.code() == 200, "{path}: status {}", answer.code());
            Ok(answer.whole(usize::MAX).await?.unwrap_or_default())
        }

        async fn put(&self, path: &str, body: &Value) {
            let answer = self.send("PUT", path, body.to_string()).await.unwrap();
            let answer = String::from_utf8(answer).unwrap();
            assert!(answer.contains("\"ok\""), "{path}: {answer}");
        }
    }

    fn points(from: u64, to: u64) -> Value {
        let point = |id: u64| {
            json!({
                "id": id,
                "vector": [id as f64, 1.0, 2.0, 3.0],
                "payload": {"city": format!("city {}", id % 7), "text": "words ".repeat(20)},
            })
        };
        json!({ "points": (from..to).map(point).collect::<Vec<_>>() })
    }

    #[tokio::test]
    async fn a_real_snapshot_is_accepted_and_every_truncation_is_rejected() {
        let Some(program) = env::var("QDRANT_BIN").ok().filter(|bin| !bin.is_empty()) else {
            println!("skipped: QDRANT_BIN is not set");
            return;
        };
        let dir = tempfile::tempdir().unwrap();
        let qdrant = Qdrant::start(&program, dir.path()).await;
        // A small write-ahead log keeps the snapshot small enough to test truncation at every block.
        let config = json!({
            "vectors": {"size": 4, "distance": "Cosine"},
            "wal_config": {"wal_capacity_mb": 1},
            "optimizers_config": {"default_segment_number": 2},
        });
        qdrant.put("/collections/things", &config).await;
        qdrant
            .put(
                "/collections/things/index?wait=true",
                &json!({"field_name": "city", "field_schema": "keyword"}),
            )
            .await;
        for from in (0..2000).step_by(500) {
            qdrant
                .put(
                    "/collections/things/points?wait=true",
                    &points(from, from + 500),
                )
                .await;
        }
        let bytes = qdrant
            .send(
                "GET",
                "/collections/things/shards/0/snapshot",
                String::new(),
            )
            .await
            .unwrap();
        let summary = verify(bytes.as_slice()).unwrap();
        println!("accepted: {summary:?}");
        assert_eq!(summary.bytes, bytes.len() as u64);
        assert!(summary.segments >= 1 && summary.entries > 10, "{summary:?}");
        assert_eq!(
            summary.unrecognized_entries, 0,
            "the snapshot has entries that the verifier does not know"
        );

        // Truncate at every block boundary, one byte after it, and at every byte of the last three blocks.
        let mut verifier = Verifier::new();
        let (blocks, _) = bytes.as_chunks::<512>();
        for (n, block) in blocks.iter().enumerate() {
            assert!(
                verifier.clone().finish().is_err(),
                "accepted {n} blocks of {}",
                blocks.len()
            );
            let mut beside = verifier.clone();
            beside.push(&block[..1]).unwrap();
            assert!(beside.finish().is_err(), "accepted {n} blocks and a byte");
            verifier.push(block).unwrap();
        }
        for length in bytes.len() - 1536..bytes.len() {
            assert!(verify(&bytes[..length]).is_err(), "accepted {length} bytes");
        }
        let mut more = bytes.clone();
        more.push(0);
        let refused = verify(more.as_slice()).unwrap_err().to_string();
        assert!(
            refused.contains(&DefectKind::TrailingData.to_string()),
            "{refused}"
        );
    }
}
