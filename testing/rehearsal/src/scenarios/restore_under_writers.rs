//! Checks that active readers and writers switch to a restored collection: through an alias, or through the name of the
//! collection that it replaces.

use serde_json::json;

use super::prelude::*;
use super::repairing::COLLECTION;
use super::restore_beside::{
    BESIDE, Begun, asked, finished, get, restored, setup, under, untouched, with_a_backup,
};
use planner::restore::request::RestoreRequest;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "restore-under-writers",
    about: "a restored collection replaces the live one, by alias or by name, while clients write",
    cases: &[
        Case {
            name: "switch",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(switch(world)),
        },
        Case {
            name: "replace",
            tier: Tier::Full,
            setup: replacing,
            run: |world| Box::pin(replace(world)),
        },
    ],
};

/// An alias of the collection.
const ALIAS: &str = "live";

fn replacing(replacing: &mut Setup) {
    setup(replacing);
    replacing.allowed.events.push("restore.replaced");
}

async fn switch(world: &World) -> Result<(), Failure> {
    let Begun {
        points,
        then,
        backup,
    } = with_a_backup(world).await?;
    world.alias(COLLECTION, ALIAS).await?;
    let more = RestoreRequest {
        switch_alias: true,
        ..under(BESIDE)
    };
    let job = asked(world, &backup, more).await?;
    finished(world, &job).await?;
    leads_to(world, ALIAS, BESIDE).await?;
    restored(world, &points, BESIDE, then).await?;
    untouched(world, points).await
}

async fn replace(world: &World) -> Result<(), Failure> {
    let Begun {
        mut points,
        then,
        backup,
    } = with_a_backup(world).await?;
    world.alias(COLLECTION, ALIAS).await?;
    let more = RestoreRequest {
        replace_existing: true,
        keep_name: Some(false),
        ..RestoreRequest::default()
    };
    // The writers continue. After the swap they write to the restored collection under the old name.
    let job = asked(world, &backup, more).await?;
    finished(world, &job).await?;
    let name = format!("{COLLECTION}-{}", backup.id);
    for old in [COLLECTION, ALIAS] {
        leads_to(world, old, &name).await?;
    }
    points.halt().await?;
    points.fall_back(then);
    points.resume();
    points.more(world, 30).await?;
    points.halt().await?;
    let now = points.acknowledged();
    let copied = points.copied(world, name.as_str(), now)?;
    copied.audit(world).await.map(drop)
}

async fn leads_to(world: &World, alias: &str, collection: &str) -> Result<(), Failure> {
    let there = get(world, "/aliases").await?;
    let wanted = json!({"alias_name": alias, "collection_name": collection});
    let all = there.get("aliases").and_then(|all| all.as_array());
    match all.is_some_and(|all| all.contains(&wanted)) {
        true => Ok(()),
        false => Err(Failure::new(
            "aliases point to the restored collection",
            format!("{alias} to {collection}: {there}"),
        )),
    }
}
