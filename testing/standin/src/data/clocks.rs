//! The latest clock tick that a replica has seen from each writer, stored with its points.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use serde_json::{Value, json};

use super::wal::FLUSH;

pub(super) const FLUSHED: &str = "newest_clocks.json";

/// The latest tick of each clock, by its [`key`].
pub(crate) type Ticks = BTreeMap<u64, u64>;

/// Peer ids have at most 54 bits.
const PEER_BITS: u32 = 54;

pub(crate) fn key(peer: u64, clock: u64) -> u64 {
    peer | clock << PEER_BITS
}

pub(crate) fn peer_and_clock(key: u64) -> (u64, u64) {
    (key & ((1 << PEER_BITS) - 1), key >> PEER_BITS)
}

/// The clocks with which this peer tags its writes. Each has one write in flight (upstream replica_set/clock_set.rs).
#[derive(Debug, Default)]
pub(crate) struct WriterClocks(Mutex<BTreeSet<(PathBuf, u64)>>);

/// A clock that is in use, and its new tick.
pub(crate) struct Tag<'a> {
    clocks: &'a WriterClocks,
    clock: (PathBuf, u64),
    pub ticks: Ticks,
}

fn tick_file(directory: &Path, clock: u64) -> io::Result<File> {
    File::options()
        .create(true)
        .append(true)
        .open(directory.join(format!("tick-{clock}")))
}

/// Whether this peer has ever written to the shard in `directory`.
pub(crate) fn has_ticked(directory: &Path) -> bool {
    directory.join("tick-0").exists()
}

impl WriterClocks {
    /// Catches up with a replica's `ticks`, which a snapshot may have brought.
    pub(crate) fn learn(&self, peer: u64, directory: &Path, ticks: &Ticks) -> io::Result<()> {
        let _busy = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (key, tick) in ticks
            .iter()
            .filter(|(key, _)| peer_and_clock(**key).0 == peer)
        {
            let file = tick_file(directory, peer_and_clock(*key).1)?;
            file.set_len(file.metadata()?.len().max(*tick))?;
        }
        Ok(())
    }

    /// Takes a free clock of the shard in `directory`. After a restart, Qdrant learns its ticks from the replicas; the
    /// stand-in keeps each as the length of a file.
    pub(crate) fn take(&self, peer: u64, directory: PathBuf) -> io::Result<Tag<'_>> {
        let mut busy = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut clock = (directory, 0);
        while busy.contains(&clock) {
            clock.1 += 1;
        }
        let file = tick_file(&clock.0, clock.1)?;
        let tick = file.metadata()?.len() + 1;
        file.set_len(tick)?;
        busy.insert(clock.clone());
        let ticks = Ticks::from([(key(peer, clock.1), tick)]);
        Ok(Tag {
            clocks: self,
            clock,
            ticks,
        })
    }
}

impl Drop for Tag<'_> {
    fn drop(&mut self) {
        let busy = self.clocks.0.lock();
        busy.unwrap_or_else(PoisonError::into_inner)
            .remove(&self.clock);
    }
}

/// A replica's write clocks: the latest tick that it has seen from each writing peer.
#[derive(Debug)]
pub(crate) struct Clocks {
    newest: Ticks,
    file: File,
    directory: PathBuf,
    /// When the clocks were last flushed, and whether they have advanced since.
    flushed: (Instant, bool),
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
        let flushed = (Instant::now(), !newest.is_empty());
        Ok(Self {
            newest,
            file,
            directory: directory.to_owned(),
            flushed,
        })
    }

    /// Advances the replica's clocks to the ticks that arrived with a write or a shard transfer.
    pub(crate) fn advance(&mut self, ticks: &Ticks) -> io::Result<()> {
        advance(&mut self.newest, ticks);
        self.flushed.1 = true;
        write(&mut self.file, ticks)
    }

    /// Writes Qdrant's file of the clocks (upstream local_shard/clock_map.rs).
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        let fresh = self.directory.join("newest_clocks.new");
        fs::write(&fresh, to_json(&self.newest))?;
        self.flushed = (Instant::now(), false);
        fs::rename(fresh, self.directory.join(FLUSHED))
    }

    /// Flushes changed clocks as often as Qdrant does (upstream update_workers/flush_workers.rs).
    pub(crate) fn flush_if_due(&mut self) -> io::Result<()> {
        match self.flushed {
            (at, true) if at.elapsed() > FLUSH => self.flush(),
            _ => Ok(()),
        }
    }

    /// The latest clock tick seen from each writing peer.
    pub(crate) fn newest(&self) -> &Ticks {
        &self.newest
    }
}

pub(super) fn to_json(ticks: &Ticks) -> String {
    let clock = |(key, tick): (&u64, &u64)| {
        let (peer, clock) = peer_and_clock(*key);
        json!({"peer_id": peer, "clock_id": clock, "current_tick": tick, "token": 0})
    };
    json!({"clocks": Vec::from_iter(ticks.iter().map(clock))}).to_string()
}

pub(super) fn from_json(file: &Value) -> Option<Ticks> {
    let tick = |clock: &Value| {
        let number = |name| clock.get(name)?.as_u64();
        Some((
            key(number("peer_id")?, number("clock_id")?),
            number("current_tick")?,
        ))
    };
    file.get("clocks")?.as_array()?.iter().map(tick).collect()
}

pub(super) fn advance(newest: &mut Ticks, ticks: &Ticks) {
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
