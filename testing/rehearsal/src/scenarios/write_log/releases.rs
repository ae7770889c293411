//! Total losses after which another version recovers than the one that wrote the store.

use serde_json::json;

use super::ledger::{WINDOW, dump, expect_same};
use super::{NAME, begin, check, expect, host, kill, lose};
use crate::direct::Direct;
use crate::older;
use crate::scenarios::prelude::*;
use crate::scenarios::rolling::of_revision;
use crate::world::backups;

/// The revision of the task definition that runs the version under test.
const THIS: u32 = 1;
/// An id that the ledger does not reach.
const REFUSED: u64 = 1 << 40;

/// After a rollback and another total loss, the released version restores the fold and leaves the log alone.
pub(super) async fn released(world: &World) -> Result<(), Failure> {
    let ledger = begin(world, 3).await?;
    lose(world, &ledger).await?;
    let (folded, before) = (dump(world, NAME).await?, backups::all(world)?.len());
    world.ecs.shut_all_zones();
    let tasks = world.ecs.running();
    world.kill_all(&tasks, "total loss").await?;
    let exited = || tasks.iter().all(|it| it.ended().is_some()).then_some(());
    world.aim("the tasks' exit", timing::REST, exited).await?;
    world
        .ecs
        .deploy(older::image(&world.qdrant, world.folder())?);
    super::recover(world).await?;
    let restored = dump(world, NAME).await?;
    expect_same("the release restores the fold", &folded, &restored)?;
    let is_kept = world.efs.records().join("log").exists() && backups::all(world)?.len() == before;
    expect("the release leaves the log alone", is_kept, before)
}

/// This version recovers a store whose backups and log a release has written, with a write that was refused.
pub(super) async fn of_release(world: &World) -> Result<(), Failure> {
    world
        .ecs
        .deploy(older::image(&world.qdrant, world.folder())?);
    let ledger = begin(world, 3).await?;
    // The stand-in knows no names of vectors.
    if !world.qdrant.standin {
        let misspelled = json!({"points": [{"id": REFUSED, "vector": {"unknown": [1, 2, 3, 4]}}]});
        let path = format!("/collections/{NAME}/points?wait=true");
        let answer = Direct::new()?.put(&host(world)?, &path, &misspelled).await;
        expect("an unknown vector is refused", answer.is_err(), answer)?;
    }
    let killed = kill(world, &ledger, WINDOW * 2).await?;
    world.ecs.roll_out(THIS);
    super::recover(world).await?;
    of_revision(world, THIS)?;
    check(world, &ledger, killed).await?;
    let refused = dump(world, NAME).await?.remove(&REFUSED);
    expect("a refused write stays refused", refused.is_none(), refused)
}
