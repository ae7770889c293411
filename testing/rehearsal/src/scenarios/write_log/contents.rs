//! Reads all points of a collection, to compare them before and after a recovery.

use std::collections::BTreeMap;

use anyhow::Context;
use serde_json::{Value, json};

use super::{WINDOW, expect, pass, replace_all};
use crate::direct::Direct;
use crate::scenarios::prelude::*;

/// Every point of a collection, with its payload and vectors.
pub(in crate::scenarios) async fn dump(
    world: &World,
    name: &str,
) -> Result<BTreeMap<u64, Value>, Failure> {
    let (host, path) = (
        world.leader()?.address.to_string(),
        format!("/collections/{name}/points/scroll"),
    );
    let body = json!({"limit": 100_000, "with_payload": true, "with_vector": true});
    let page = Direct::new()?.post(&host, &path, &body).await?;
    let points = page.get("points").and_then(Value::as_array);
    let points = points.context("the page has no points")?.iter();
    Ok(points
        .filter_map(|it| Some((it.get("id")?.as_u64()?, it.clone())))
        .collect())
}

/// Fails with the first point that differs between two results of [`dump`].
pub(in crate::scenarios) fn expect_same(
    what: &'static str,
    expected: &BTreeMap<u64, Value>,
    found: &BTreeMap<u64, Value>,
) -> Result<(), Failure> {
    let mut ids = expected.keys().chain(found.keys());
    let differs = ids.find(|id| expected.get(id) != found.get(id));
    let seen = differs.map(|id| (expected.get(id), found.get(id)));
    expect(what, seen.is_none(), seen)
}

type Contents = (Value, BTreeMap<String, BTreeMap<u64, Value>>);

/// The settings and aliases of all collections, and the points of these.
async fn contents(world: &World, names: &[&str]) -> Result<Contents, Failure> {
    let mut points = BTreeMap::new();
    for name in names {
        points.insert((*name).to_owned(), dump(world, name).await?);
    }
    Ok((world.described().await?, points))
}

/// Loses all tasks when no client writes, and expects exactly what they had.
pub(super) async fn lose_nothing(world: &World, names: &[&str]) -> Result<(), Failure> {
    pass(WINDOW).await;
    let before = contents(world, names).await?;
    replace_all(world).await?;
    let after = contents(world, names).await?;
    expect(
        "the settings are back",
        before.0 == after.0,
        (&before.0, &after.0),
    )?;
    for (before, after) in before.1.values().zip(after.1.values()) {
        expect_same("the points are back", before, after)?;
    }
    Ok(())
}
