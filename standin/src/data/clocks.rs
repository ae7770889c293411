//! The latest clock tick that a replica has seen from each writer, stored with its points.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// The latest tick of each writer. The stand-in uses timestamps as ticks, so that they never decrease.
pub(crate) type Ticks = BTreeMap<u64, u64>;

/// A replica's write clocks: the latest tick that it has seen from each writing peer.
#[derive(Debug)]
pub(crate) struct Clocks {
    newest: Ticks,
    file: File,
}

impl Clocks {
    /// Loads the clocks from the replica's directory. Ignores the last line if a crash left it incomplete.
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        let path = directory.join("clocks.jsonl");
        let text = match path.exists() {
            true => fs::read_to_string(&path)?,
            false => String::new(),
        };
        let mut newest = Ticks::new();
        for line in text
            .split_inclusive('\n')
            .filter(|line| line.ends_with('\n'))
        {
            advance(&mut newest, &serde_json::from_str(line)?);
        }
        let fresh = directory.join("clocks.new");
        let mut file = File::create(&fresh)?;
        write(&mut file, &newest)?;
        fs::rename(fresh, path)?;
        Ok(Self { newest, file })
    }

    /// Advances the replica's clocks to the ticks that arrived with a write or a shard transfer.
    pub(crate) fn advance(&mut self, ticks: &Ticks) -> io::Result<()> {
        advance(&mut self.newest, ticks);
        write(&mut self.file, ticks)
    }

    /// The latest clock tick seen from each writing peer.
    pub(crate) fn newest(&self) -> &Ticks {
        &self.newest
    }
}

fn advance(newest: &mut Ticks, ticks: &Ticks) {
    for (writer, tick) in ticks {
        let known = newest.entry(*writer).or_default();
        *known = (*known).max(*tick);
    }
}

fn write(file: &mut File, ticks: &Ticks) -> io::Result<()> {
    match ticks.is_empty() {
        true => Ok(()),
        false => file.write_all(format!("{}\n", serde_json::to_string(ticks)?).as_bytes()),
    }
}
