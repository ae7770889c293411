//! Checks that incremental backups contain exactly the data that was in Qdrant, and can be restored with only restic
//! and curl.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio::process::Command;

use super::prelude::*;
use crate::direct::{Direct, Weight};
use crate::world::API_KEY;
use crate::world::backups::made;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "increments",
    about: "incremental backups read little after each kind of change, and restic and curl restore every point",
    cases: &[
        Case {
            name: "changes",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(changes(world)),
        },
        Case {
            name: "deleted-while-optimized",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(deleted_while_optimized(world)),
        },
    ],
};

const NOTES: &str = "notes";
const POINTS: u64 = 20_000;
const WEIGHT: Weight = Weight {
    dimensions: 384,
    payload: 50,
};

/// The documented procedure for restoring a collection with restic and curl.
const MANUAL_RESTORE: &str = r#"set -e -o pipefail
restic --no-cache --no-lock check --read-data
restic --no-cache --no-lock dump latest /collections/notes/create.json |
    curl --fail --header "api-key: $KEY" --request PUT --header 'content-type: application/json' --data @- "$COPY"
restic --no-cache --no-lock dump latest /collections/notes/shard-0/shard.snapshot |
    curl --fail --header "api-key: $KEY" --form 'snapshot=@-;filename=shard' "$COPY/shards/0/snapshots/upload?priority=snapshot"
"#;

fn setup(setup: &mut Setup) {
    (setup.size, setup.real) = (1, true);
    setup.programs = &["restic", "curl"];
    setup.env = vec![("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned())];
    setup.usual_stop_timeout();
    setup.allowed.events = vec!["set.missed", "store.lost"];
    setup.allowed.events.extend(super::uploads::EVENTS);
}

async fn begin(world: &World) -> Result<(Direct, String), Failure> {
    form(world).await?;
    let (direct, host) = (Direct::new()?, world.leader()?.address.to_string());
    direct.create(&host, NOTES, WEIGHT, 1, 1).await?;
    direct
        .fill(std::slice::from_ref(&host), NOTES, 0..POINTS, WEIGHT)
        .await?;
    Ok((direct, host))
}

async fn changes(world: &World) -> Result<(), Failure> {
    let (direct, host) = begin(world).await?;
    direct.seal(&host, NOTES).await?;
    direct.until_status(&host, NOTES, "yellow").await?;
    direct.until_status(&host, NOTES, "green").await?;
    made(world).await?;
    let point = |id: u64| json!({"id": id, "vector": vec![0.5; WEIGHT.dimensions]});
    for (what, operation) in [
        (
            "a new point",
            json!({"upsert": {"points": [point(POINTS)]}}),
        ),
        (
            "an overwritten point",
            json!({"upsert": {"points": [point(1)]}}),
        ),
        ("a deletion", json!({"delete": {"points": [2, 3, POINTS]}})),
        (
            "a payload change",
            json!({"set_payload": {"payload": {"a": 1}, "points": [1, 4]}}),
        ),
    ] {
        let path = "/collections/notes/points/batch?wait=false";
        direct
            .post(&host, path, &json!({"operations": [operation]}))
            .await?;
        let (read, added) = made(world).await?.cost(world)?;
        let cost = format!("{what}: {read:.1} % read, {added:.1} % added");
        world.step(cost.clone());
        if read > 50.0 || added > 10.0 {
            return Err(Failure::new(
                "an incremental backup reads and adds little",
                cost,
            ));
        }
        compare_manual_restore(world, &direct, &host)
            .await
            .context(what)?;
    }
    match made(world).await?.cost(world)? {
        (_, 0.0) => Ok(()),
        cost => Err(Failure::new(
            "a backup of unchanged data adds nothing",
            format!("{cost:?}"),
        )),
    }
}

/// Checks a backup of points that were deleted during an optimization. Fails on a Qdrant without
/// `patches/0010-pending-deletions`.
async fn deleted_while_optimized(world: &World) -> Result<(), Failure> {
    let (direct, host) = begin(world).await?;
    let slow = json!({
        "hnsw_config": {"m": 128, "ef_construct": 10_000, "max_indexing_threads": 1},
        "optimizers_config": {"indexing_threshold": 1000},
    });
    direct.change(&host, NOTES, &slow).await?;
    direct.until_status(&host, NOTES, "yellow").await?;
    made(world).await?;
    let ids: Vec<u64> = (0..POINTS).step_by(20).collect();
    direct
        .post(
            &host,
            "/collections/notes/points/delete?wait=true",
            &json!({"points": ids}),
        )
        .await?;
    made(world).await?;
    let info = direct.get(&host, "/collections/notes").await?;
    if info.get("indexed_vectors_count") != Some(&json!(0)) {
        return Err(Failure::missed("a backup during an optimization"));
    }
    Ok(compare_manual_restore(world, &direct, &host).await?)
}

/// Restores the newest backup under another name with restic and curl, and compares every point.
async fn compare_manual_restore(world: &World, direct: &Direct, host: &str) -> Result<()> {
    let done = Command::new("bash")
        .args(["-c", MANUAL_RESTORE])
        .env("RESTIC_REPOSITORY", world.efs.records().join("restic"))
        .env("COPY", format!("http://{host}:6333/collections/copy"))
        .envs([
            ("RESTIC_PASSWORD", "qdrant"),
            ("KEY", API_KEY),
            ("no_proxy", "*"),
        ])
        .output()
        .await?;
    ensure!(
        done.status.success(),
        "{}",
        String::from_utf8_lossy(&done.stderr)
    );
    let mut offset = Value::Null;
    loop {
        let page =
            json!({"limit": 2000, "offset": offset, "with_payload": true, "with_vector": true});
        let original = direct
            .post(host, "/collections/notes/points/scroll", &page)
            .await?;
        let copy = direct
            .post(host, "/collections/copy/points/scroll", &page)
            .await?;
        ensure!(
            original == copy,
            "the restored points differ from offset {offset} on"
        );
        offset = original
            .get("next_page_offset")
            .cloned()
            .unwrap_or_default();
        if offset.is_null() {
            return direct.delete(host, "/collections/copy").await.map(drop);
        }
    }
}
