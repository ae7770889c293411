//! A total loss after which this version recovers a store that a release has written.

use serde_json::json;

use super::contents::dump;
use super::{NAME, WINDOW, begin, check, expect, host, kill};
use crate::direct::Direct;
use crate::older;
use crate::scenarios::prelude::*;
use crate::scenarios::rolling::of_revision;

/// The revision of the task definition that runs the version under test.
const THIS: u32 = 1;
/// An id that the ledger does not reach.
const REFUSED: u64 = 1 << 40;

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
