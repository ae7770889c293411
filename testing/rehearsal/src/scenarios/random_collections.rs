//! Checks that collections with any settings can be backed up and restored, and keep those settings.

use anyhow::Result;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Map, Value, json};

use super::lose_everything::{quiet_setup, replace_all};
use super::prelude::*;
use crate::direct::Direct;
use crate::world::backups::made;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "random-collections",
    about: "collections with random settings and indexes are restored unchanged after a total loss",
    cases: &[
        case!("", from_backup, run, false),
        case!("logged", setup, run, true),
    ],
};

fn setup(setup: &mut Setup) {
    quiet_setup(setup);
    setup.real = false;
}

/// Reading the points changes the settings after the backup, which the write log would bring back.
fn from_backup(backup: &mut Setup) {
    setup(backup);
    backup.without_write_log();
}

/// The fields of Qdrant's `CreateCollection` and of its payload indexes. A list holds alternatives, and a field
/// whose name ends with `?` may be left out.
const CHOICES: &str = include_str!("random_collections.json");

fn choose(from: &Value, random: &mut StdRng) -> Value {
    match from {
        Value::Array(all) => all
            .choose(random)
            .map_or(Value::Null, |one| choose(one, random)),
        Value::Object(fields) => {
            let mut chosen = Map::new();
            for (name, value) in fields {
                if !name.ends_with('?') || random.random() {
                    chosen.insert(name.trim_end_matches('?').to_owned(), choose(value, random));
                }
            }
            chosen.into()
        }
        plain => plain.clone(),
    }
}

async fn create(direct: &Direct, host: &str, name: &str, random: &mut StdRng) -> Result<()> {
    let chosen = choose(&serde_json::from_str(CHOICES)?, random);
    let part = |name: &str| chosen.get(name).cloned().unwrap_or_default();
    let path = format!("/collections/{name}");
    direct.put(host, &path, &part("create")).await?;
    let index = json!({"field_name": "field", "field_schema": part("index")});
    direct
        .put(host, &format!("{path}/index?wait=true"), &index)
        .await?;
    let point = |id: u8| json!({"id": id, "vector": {"dense": [id, 1, 2, 3]}, "payload": {"field": [id, "a word", true]}});
    let points: Vec<_> = (0..9).map(point).collect();
    direct
        .put(
            host,
            &format!("{path}/points?wait=true"),
            &json!({"points": points}),
        )
        .await?;
    direct.change(host, name, &part("change")).await
}

/// Reads the settings and then the points of each collection. Before reading the points, it disables strict mode and
/// `prevent_unoptimized`, which can make Qdrant hide points.
async fn everything(
    world: &World,
    direct: &Direct,
    names: &[String],
) -> Result<Vec<Value>, Failure> {
    let (described, host) = (
        world.described().await?,
        world.leader()?.address.to_string(),
    );
    let mut all = Vec::new();
    for name in names {
        direct
            .change(
                &host,
                name,
                &json!({"strict_mode_config": {"enabled": false}, "optimizers_config": {"prevent_unoptimized": false}}),
            )
            .await?;
        let path = format!("/collections/{name}/points/scroll");
        let points = direct
            .post(&host, &path, &json!({"with_vector": true}))
            .await?;
        all.push(json!([
            name,
            described.pointer(&format!("/collections/{name}")),
            points
        ]));
    }
    Ok(all)
}

/// If `is_logged`, all but the first collection are only in the write log.
async fn run(world: &World, is_logged: bool) -> Result<(), Failure> {
    form(world).await?;
    let (direct, first) = (Direct::new()?, world.leader()?);
    let names: Vec<_> = (0..world.times.unwrap_or(20))
        .map(|number| format!("c{number}"))
        .collect();
    let mut random = StdRng::seed_from_u64(world.seed);
    let backed_up = if is_logged { 1 } else { names.len() };
    for (count, name) in (1..).zip(&names) {
        create(&direct, &first.address.to_string(), name, &mut random).await?;
        if count == backed_up {
            made(world).await?;
        }
    }
    let mut before = everything(world, &direct, &names).await?;
    if is_logged {
        before = everything(world, &direct, &names).await?;
        tokio::time::sleep(super::write_log::WINDOW).await;
    }
    replace_all(world).await?;
    let after = everything(world, &direct, &names).await?;
    match before
        .iter()
        .zip(&after)
        .find(|(before, after)| before != after)
    {
        None => Ok(()),
        Some((before, after)) => Err(Failure::new(
            "a collection is restored unchanged",
            format!("{before} became {after}"),
        )),
    }
}
