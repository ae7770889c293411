//! The header of an object of the write log, which says what one task saw and where the object holds its data.
//! `docs/development/storage.md` describes the format.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{GenerationId, PeerId, TaskId};
use crate::names::{CollectionName, ShardId};
use crate::records::backup::ShardKey;
use crate::records::backup::ids::{BackupId, CollectionDirectoryIndex};
use crate::time::Utc;

pub const FORMAT: u32 = 1;

/// The directory of the write log in the store.
pub const FOLDER: &str = "log";

/// Unix time in milliseconds, by the clock of the task that wrote the object.
pub type Millis = u64;

/// An idle task records a poll this often, so that silence can be told from a failure.
pub const IDLE: Millis = 60_000;

/// The last seconds of a task's writes, which a healthy log may lack.
pub const UNSHIPPED: Millis = 5_000;

/// Whether a healthy log may still lack the writes at `time`.
pub fn may_be_unshipped(time: Utc, now: Utc) -> bool {
    millis(time) + UNSHIPPED >= millis(now)
}

pub fn millis(time: Utc) -> Millis {
    time.unix_seconds() * 1000
}

/// The second in which `time` lies.
pub fn second(time: Millis) -> Utc {
    Utc::from_unix(time / 1000).unwrap_or(Utc::MAX)
}

/// A peer that coordinates writes, and one of its clocks. A clock has one write in flight at a time.
pub type Clock = (u64, u32);

/// The newest tick of each clock. A write has the same clock and tick on all replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(Clock, u64)>", into = "Vec<(Clock, u64)>")]
pub struct Ticks(pub BTreeMap<Clock, u64>);

impl Ticks {
    pub fn covers(&self, other: &Self) -> bool {
        let mut others = other.0.iter();
        others.all(|(clock, tick)| self.0.get(clock).unwrap_or(&0) >= tick)
    }

    pub fn advance(&mut self, clock: Clock, tick: u64) {
        let known = self.0.entry(clock).or_default();
        *known = tick.max(*known);
    }

    pub fn merge(&mut self, other: &Self) {
        for (clock, tick) in &other.0 {
            self.advance(*clock, *tick);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<Vec<(Clock, u64)>> for Ticks {
    fn from(ticks: Vec<(Clock, u64)>) -> Self {
        Self(ticks.into_iter().collect())
    }
}

impl From<Ticks> for Vec<(Clock, u64)> {
    fn from(ticks: Ticks) -> Self {
        ticks.0.into_iter().collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectHeader {
    pub format: u32,
    /// The object's key, so that no object passes for another.
    pub path: String,
    pub task: TaskId,
    pub peer: PeerId,
    pub generation: GenerationId,
    pub qdrant: String,
    pub polls: Vec<Poll>,
}

/// One look at Qdrant's files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Poll {
    /// When the last complete poll began, even if it had nothing to record.
    pub previous: Millis,
    /// Unless the poll is partial, it has read everything that was logged by this time.
    pub began: Millis,
    /// It has read nothing that was logged after this time.
    pub ended: Millis,
    /// Raft's applied index before the poll, and its commit index after it.
    pub raft: (u64, u64),
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_partial: bool,
    /// The poll repeats all collections and streams, so a reader can begin here.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_checkpoint: bool,
    /// A manual restore is running.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_restoring: bool,
    /// Qdrant has stopped for good.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_last: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<Event>,
}

/// A collection's uuid, and one of its shards.
pub type LoggedShard = (String, ShardId);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// A collection exists. The block holds its description. `shards` lacks the keys that have never been Active.
    Listed {
        uuid: String,
        name: CollectionName,
        aliases: BTreeSet<String>,
        shards: Vec<(ShardId, Option<ShardKey>)>,
        block: Block,
    },
    Deleted {
        uuid: String,
    },
    /// The peers with an Active replica.
    Active {
        shard: LoggedShard,
        peers: BTreeSet<PeerId>,
    },
    /// The shard's points were replaced at some time since `after`, by a snapshot or by a new shard key.
    Replaced {
        shard: LoggedShard,
        after: Millis,
        /// Between two polls, a transfer from another replica would have left the same traces.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        may_be_transfer: bool,
    },
    /// A stream begins: the unbroken log of one Active replica. `start` covers the writes before its first entry.
    Stream {
        id: u64,
        shard: LoggedShard,
        began: Millis,
        start: Ticks,
        origin: Option<Origin>,
    },
    /// The block holds the stream's next entries, whose tags reach `ticks`.
    Entries {
        stream: u64,
        ticks: Ticks,
        block: Block,
    },
    Ended {
        stream: u64,
    },
}

/// What a replica held before the first entry of its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    Empty,
    Backup(BackupId, CollectionDirectoryIndex),
}

/// A range of an object that is compressed and sealed by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// Counted from the end of the header.
    pub offset: u32,
    pub length: u32,
    /// The size and the CRC-32C of the content.
    pub bytes: u32,
    pub sum: u32,
}
