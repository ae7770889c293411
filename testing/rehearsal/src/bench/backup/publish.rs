//! Measures the cost of a backup after adding 1 % new points, compared with streaming full snapshots of the same
//! shards.

use std::time::Instant;

use anyhow::Result;
use serde::Serialize;

use super::{COLLECTION, Loaded};
use crate::report::figures::Spread;

/// The first point id of the range that is reserved for this benchmark.
const NEW: u64 = 1 << 40;

#[derive(Debug, Serialize)]
pub(super) struct Publishing {
    pub(super) set_bytes: u64,
    /// The duration of the first backup in seconds, from plan to manifest. `set_s` is the same for the later backups.
    first_s: f64,
    set_s: Option<Spread>,
    /// The time in seconds to stream the same shard snapshots from Qdrant without storing them.
    streams_s: Option<Spread>,
    read_percent: Option<Spread>,
    added_percent: Option<Spread>,
}

pub(super) async fn measure(loaded: &Loaded, runs: usize) -> Result<Publishing> {
    let first = loaded.backup().await?;
    let set_bytes = super::size_of(&first);
    let [mut ours, mut streams, mut read, mut added] = [const { Vec::new() }; 4];
    let more = loaded.amount.points.div_ceil(100);
    for run in 0..runs as u64 {
        let from = NEW + run * more;
        loaded
            .direct
            .fill(
                &loaded.hosts(),
                COLLECTION,
                from..from + more,
                loaded.weight,
            )
            .await?;
        loaded.optimized().await?;
        let backup = loaded.backup().await?;
        let cost = backup.cost(&loaded.world)?;
        ours.push(backup.lasted()?.as_secs_f64());
        read.push(cost.0);
        added.push(cost.1);
        let begun = Instant::now();
        loaded.bare_streams().await?;
        streams.push(begun.elapsed().as_secs_f64());
        println!(
            "after 1 % new points: {:.1} % read, {:.1} % added",
            cost.0, cost.1
        );
    }
    Ok(Publishing {
        set_bytes,
        first_s: first.lasted()?.as_secs_f64(),
        set_s: Spread::of(ours),
        streams_s: Spread::of(streams),
        read_percent: Spread::of(read),
        added_percent: Spread::of(added),
    })
}

impl Publishing {
    pub(super) fn print(&self) {
        let megabytes = self.set_bytes as f64 / 1e6;
        println!(
            "the first backup of {megabytes:.0} MB: {:.2} s; medians after 1 % new points:",
            self.first_s
        );
        for (what, spread) in [
            ("s from plan to manifest", self.set_s),
            ("s for Qdrant's full streams, not kept", self.streams_s),
            ("% read from Qdrant", self.read_percent),
            ("% added to the repository", self.added_percent),
        ] {
            println!("  {:.2} {what}", spread.map_or(f64::NAN, |it| it.median));
        }
    }
}
