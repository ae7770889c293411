//! Restores to a point in time, with the commands that an operator types.

use anyhow::Context;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::contents::{dump, expect_same};
use super::{NAME, WINDOW, begin, expect, host, pass, sessions};
use crate::direct::Direct;
use crate::scenarios::prelude::*;
use crate::scenarios::rescue::command;

/// Waits for the start of the next second, and returns it.
async fn next_second() -> Result<Timestamp, Failure> {
    let next =
        Timestamp::from_second(Timestamp::now().as_second() + 1).context("no next second")?;
    pass(next.duration_since(Timestamp::now()).unsigned_abs()).await;
    Ok(next)
}

async fn restore(world: &World, until: &str, more: &[&str]) -> anyhow::Result<String> {
    let arguments = [&["restore", "--collection", NAME, "--until", until], more].concat();
    let leader = world.leader().map_err(|why| anyhow::anyhow!("{why}"))?;
    command(&leader, &arguments).await
}

/// The points that `backup show` lists as deleted since `time`, and the time just before the first of them.
async fn deletions_since(world: &World, time: Timestamp) -> anyhow::Result<(usize, Timestamp)> {
    let leader = world.leader().map_err(|why| anyhow::anyhow!("{why}"))?;
    let shown = command(&leader, &["backup", "show", "--collection", NAME, "--json"]).await?;
    let shown: Value = serde_json::from_str(&shown)?;
    let time = time.to_string();
    let read = || {
        let mut listed = shown.pointer("/log/deletions")?.as_array()?.clone();
        listed.retain(|it| it.get("at").and_then(Value::as_str) >= Some(time.as_str()));
        let points: u64 = listed
            .iter()
            .filter_map(|it| it.get("points")?.as_u64())
            .sum();
        let first = listed.last()?.get("restore_to")?.as_str()?;
        Some((usize::try_from(points).ok()?, first.parse().ok()?))
    };
    read().with_context(|| format!("no deletion since {time}: {shown}"))
}

/// A client deletes all points in the second after the last good write, and later the collection.
pub(super) async fn until(world: &World) -> Result<(), Failure> {
    let (ledger, direct) = (begin(world, 3).await?, Direct::new()?);
    ledger.during(world, pass(WINDOW)).await;
    next_second().await?;
    direct
        .upsert(
            &host(world)?,
            NAME,
            900_000..900_001,
            super::WEIGHT,
            "wait=true",
        )
        .await?;
    let good = dump(world, NAME).await?;
    let time = next_second().await?;
    let (all, path) = (
        json!({"points": Vec::from_iter(good.keys())}),
        format!("/collections/{NAME}"),
    );
    direct
        .post(
            &host(world)?,
            &format!("{path}/points/delete?wait=true"),
            &all,
        )
        .await?;
    pass(WINDOW).await;

    let until = time.to_string();
    let shown = restore(world, &until, &["--as", "before", "--dry-run"]).await?;
    let reaches = format!(
        "Every restored shard of before reaches {}",
        time - SignedDuration::from_secs(1)
    );
    expect(
        "the dry run gives each shard's time",
        shown.contains(&reaches),
        shown,
    )?;
    for name in ["before", "deleted"] {
        world.repairing.unpromised(name);
    }
    let (points, just_before) = deletions_since(world, time).await?;
    expect(
        "the delete is listed with its count",
        points == good.len(),
        points,
    )?;
    // The list errs on the early side if any replica's poll was late.
    let is_just_before = (time - WINDOW..=time).contains(&just_before);
    expect(
        "the listed time is just before the delete",
        is_just_before,
        just_before,
    )?;
    let result = restore(world, &until, &["--as", "before", "--wait"]).await?;
    let names_time = result.contains(&format!("the requested time was {until}"));
    expect("the result names the time", names_time, result)?;
    let restored = dump(world, "before").await?;
    expect_same("the delete is undone", &good, &restored)?;

    let typed = (time + SignedDuration::from_hours(1))
        .strftime("%F %T +01:00")
        .to_string();
    restore(world, &typed, &["--replace", "--wait"]).await?;
    let replaced = dump(world, NAME).await?;
    expect_same("the collection is replaced", &good, &replaced)?;

    pass(WINDOW / 2).await;
    direct
        .upsert(
            &host(world)?,
            NAME,
            900_001..900_002,
            super::WEIGHT,
            "wait=true",
        )
        .await?;
    pass(WINDOW / 2).await;
    let time = next_second().await?.to_string();
    direct.delete(&host(world)?, &path).await?;
    pass(WINDOW).await;
    for (until, reason) in [
        ("1s ago", "there was no collection"),
        ("30d ago", "goes back to"),
        ("2020-01-01 10:00:00", "no zone"),
        ("2999-01-01T00:00:00Z", "in the future"),
    ] {
        let answer = restore(world, until, &[]).await;
        let is_refused = answer
            .as_ref()
            .is_err_and(|why| why.to_string().contains(reason));
        expect("the request is refused with its reason", is_refused, answer)?;
    }
    restore(world, &time, &["--wait"]).await?;
    let points = dump(world, NAME).await?.len();
    expect(
        "the deleted collection is back",
        points == good.len() + 1,
        points,
    )
}

/// A request does not read the blocks, so only the fold finds the damage.
pub(super) async fn until_damaged(world: &World) -> Result<(), Failure> {
    let ledger = begin(world, 1).await?;
    let spoil = async {
        pass(WINDOW).await;
        let newest = sessions(world)?.concat().pop().context("no object")?;
        super::corrupt(&newest)?;
        pass(WINDOW * 2).await;
        anyhow::Ok(Timestamp::now() - WINDOW)
    };
    let time = ledger.during(world, spoil).await?.to_string();
    let live = dump(world, NAME).await?;
    let answer = restore(world, &time, &["--replace", "--wait"]).await;
    let why = answer.as_ref().err().map(ToString::to_string);
    let reached = (why.as_deref()).and_then(|why| why.split_once("it ends at ")?.1.split_once(','));
    let Some((reached, _)) = reached else {
        return expect("a fold that falls short fails its restore", false, answer);
    };
    expect_same("nothing is replaced", &live, &dump(world, NAME).await?)?;
    world.repairing.unpromised("before");
    restore(world, reached, &["--as", "before", "--wait"]).await?;
    let points = dump(world, "before").await?.len();
    expect("the time that it names can be restored", points > 0, points)
}
