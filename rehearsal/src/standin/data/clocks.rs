//! The newest write of every writer that a replica has seen, kept beside its points.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// The newest tick of each writer. Ours are moments, so that they never go back.
pub(crate) type Ticks = BTreeMap<u64, u64>;

/// Those of one replica.
#[derive(Debug)]
pub(crate) struct Clocks {
    newest: Ticks,
    file: File,
}

impl Clocks {
    /// As the replica's directory has them; a last line cut off by a kill is dropped.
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

    /// A write with these ticks, or a copy that has seen as much, has arrived.
    pub(crate) fn advance(&mut self, ticks: &Ticks) -> io::Result<()> {
        advance(&mut self.newest, ticks);
        write(&mut self.file, ticks)
    }

    /// What has been seen.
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
