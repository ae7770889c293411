//! Checks that replicas with the same clocks but different points are repaired from the majority while a client writes,
//! and that an alarm lists the points on which no majority agrees.

use anyhow::ensure;
use serde_json::json;

use super::super::prelude::*;
use super::super::repairing::COLLECTION;
use super::divergence;
use super::shard::{POINTS, Shard, Versions, host, internal};
use crate::observe::ask;
use crate::observe::sample::Sample;

/// One replica has several pages of stale points. It is also missing one point and still has a deleted
/// one, so the point counts match.
pub(super) async fn outvoted(world: &World) -> Result<(), Failure> {
    let shard = Shard::create(world).await?;
    let many = 1000..2100;
    shard.write(0, many.clone(), 1).await?;
    let old = shard
        .save(&many.clone().chain([50_000, 99]).collect::<Vec<_>>())
        .await?;
    shard.write(0, many.chain([50_000]), 2).await?;
    let path = format!("/collections/{COLLECTION}/points/delete?wait=true");
    shard
        .direct
        .post(&host(&shard.holders[0]), &path, &json!({"points": [99]}))
        .await?;
    let expected = shard.read(&shard.holders[0]).await?;
    let [.., stale] = &shard.holders;
    shard.damage(&[(stale, &old)]).await?;
    shard.repaired_under_writes(expected).await
}

/// Every replica has a stale point. Strict mode limits clients to small pages.
pub(super) async fn each_outvoted(world: &World) -> Result<(), Failure> {
    let shard = Shard::create(world).await?;
    let [first, second, third] = &shard.holders;
    let strict = json!({"strict_mode_config": {"enabled": true, "max_query_limit": 40}});
    let old = [
        shard.save(&[1]).await?,
        shard.save(&[39, 70]).await?,
        shard.save(&[98, 50_000]).await?,
    ];
    shard.write(0, [1, 39, 70, 98, 50_000], 2).await?;
    let expected = shard.read(first).await?;
    shard
        .direct
        .change(&host(first), COLLECTION, &strict)
        .await?;
    shard
        .damage(&[(first, &old[0]), (second, &old[1]), (third, &old[2])])
        .await?;
    shard.repaired_under_writes(expected).await
}

/// Point 7 has a different value on each replica, and must be left alone until a client overwrites it. For point 8, a
/// majority of the replicas agree.
pub(super) async fn no_majority(world: &World) -> Result<(), Failure> {
    let shard = Shard::create(world).await?;
    let [first, second, _] = &shard.holders;
    let oldest = shard.save(&[7, 8]).await?;
    shard.write(0, [7], 2).await?;
    let older = shard.save(&[7]).await?;
    shard.write(0, [7, 8], 3).await?;
    shard.damage(&[(first, &oldest), (second, &older)]).await?;
    shard
        .alarm(|alarm| alarm.ends_with("/0: no majority on 1 point (7)"))
        .await?;
    let ended = |sample: &Sample| {
        divergence(sample)
            .is_none()
            .then(|| "the alarm ended".to_owned())
    };
    world
        .never("the alarm stays", timing::WATCH / 2, ended)
        .await?;
    for (task, version) in shard.holders.iter().zip(1..) {
        let mut expected: Versions = POINTS.map(|id| (id, 1)).collect();
        expected.extend([(7, version), (8, 3)]);
        shard.holds(task, &expected).await?;
    }
    shard.write(0, [7], 4).await?;
    let expected = shard.read(first).await?;
    shard.ends_with(&expected).await
}

/// Two clients at a time write the same points through different nodes with `ordering=weak`.
pub(super) async fn contended(world: &World) -> Result<(), Failure> {
    let shard = Shard::create(world).await?;
    let leader = world.leader()?;
    ask::pause(&leader, true).await?;
    for (id, node) in (0..300).zip(0..) {
        tokio::try_join!(shard.write(node, [id], 2), shard.write(node + 1, [id], 4))?;
    }
    let [first, second, third] = &shard.holders;
    let (first, second, third) = (
        shard.read(first).await?,
        shard.read(second).await?,
        shard.read(third).await?,
    );
    let mut expected = Versions::new();
    let mut differing = 0;
    for (((id, first), second), third) in first.iter().zip(second.values()).zip(third.values()) {
        expected.insert(*id, if first == second { *first } else { *third });
        differing += usize::from(first != second || first != third);
    }
    if differing == 0 {
        return Err(Failure::new(
            "weak ordering makes replicas differ",
            "no point differs",
        ));
    }
    shard.expect_repairs(&format!("{differing} points differ after contended writes"));
    ask::pause(&leader, false).await?;
    shard
        .alarm(|alarm| alarm.contains("disagrees with the majority on"))
        .await?;
    shard.ends_with(&expected).await
}

/// One replica loses a point of 9 MB and the points behind it, more than strict mode allows in one write.
pub(super) async fn limits(world: &World) -> Result<(), Failure> {
    let shard = Shard::create(world).await?;
    let [first, damaged, _] = &shard.holders;
    let lost = shard.absent(200..290).await?;
    let leader = world.leader()?;
    ask::pause(&leader, true).await?;
    shard.write(0, 200..290, 1).await?;
    let payload = json!({"version": 1, "file": "x".repeat(9 << 20)});
    let large = json!({"points": [{"id": 200, "vector": [1, 0, 0, 0], "payload": payload}]});
    let path = format!("/collections/{COLLECTION}/points?wait=true");
    shard.direct.put(&host(first), &path, &large).await?;
    let strict = json!({"enabled": true, "upsert_max_batchsize": 64, "write_rate_limit": 6000});
    let strict = json!({"strict_mode_config": strict});
    (shard.direct.change(&host(first), COLLECTION, &strict)).await?;
    shard.damage(&[(damaged, &lost)]).await?;
    // The alarm is raised only after the points are written, so it must be seen before its end means anything.
    shard
        .alarm(|alarm| alarm.contains("disagrees with the majority on"))
        .await?;
    world
        .eventually("every point that Qdrant accepts is repaired", async || {
            let count = shard
                .direct
                .count_copy(&host(damaged), COLLECTION, 0)
                .await?;
            ensure!(count == 190, "the damaged replica has {count} points");
            let ids = [200.into()];
            let large = internal(damaged)?
                .replica_points(COLLECTION, 0, &ids)
                .await?;
            ensure!(large.first().is_some_and(|it| it.payload == payload));
            Ok(())
        })
        .await?;
    super::nothing_differs(world).await
}

/// A new leader continues the comparison of a shard that takes long to read.
pub(super) async fn resumed(world: &World) -> Result<(), Failure> {
    let shard = Shard::create(world).await?;
    let leader = world.leader()?;
    ask::pause(&leader, true).await?;
    shard.write(0, 100..20_000, 1).await?;
    // The comparison reads one page of 512 points a second.
    let strict = json!({"strict_mode_config": {"enabled": true, "read_rate_limit": 1200}});
    (shard.direct.change(&host(&leader), COLLECTION, &strict)).await?;
    ask::pause(&leader, false).await?;
    let position = async |shard: &Shard<'_>| {
        let record = shard.record("entrypoint.compared_until").await?;
        anyhow::Ok(
            record
                .pointer("/0/next")
                .and_then(|id| id.as_u64())
                .unwrap_or(0),
        )
    };
    let reached = world
        .eventually("the position is recorded", async || {
            let at = position(&shard).await?;
            ensure!((6000..10_000).contains(&at), "it is {at}");
            Ok(at)
        })
        .await?;
    world.repairing.harm(&leader);
    let shard = shard.without(&leader, "it is comparing the shard").await?;
    let left_at = position(&shard).await?;
    let next = world
        .eventually("the comparison goes on", async || {
            let at = position(&shard).await?;
            ensure!(at != left_at, "it stays at {at}");
            Ok(at)
        })
        .await?;
    match next > reached {
        true => Ok(()),
        false => Err(Failure::new(
            "a new leader continues the comparison",
            format!("it went from {reached} to {next}"),
        )),
    }
}
