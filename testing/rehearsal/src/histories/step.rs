//! The steps of a history. A history is stored as one step in JSON on each line.

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::model::read::Read;
use super::model::request::Request;

/// Numbers of nodes and shards are taken modulo the number that exists, so any step is possible in any state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Step {
    Send(Request, Via),
    /// Compares the answer to a read with the model.
    Read(Read, Via),
    /// Compares every replica with the model.
    Check,
    /// Requests a backup, which runs during the next steps.
    Backup,
    /// Asks to delete this manual backup, counted from the newest.
    DeleteBackup(usize),
    /// No client sends anything for this many seconds.
    Idle(u64),
    /// Takes a snapshot of the collection or of the one shard, and uploads it over the original.
    Upload {
        replica: Replica,
        is_whole: bool,
    },
    /// Takes a snapshot of the collection, and keeps it for [`Ending::KilledInUpload`].
    Snapshot(String),
    /// Opens a shard's snapshot stream, and stops reading it during the next steps.
    Stream {
        replica: Replica,
        millis: u64,
    },
    /// Copies a shard over one of its replicas, during the next steps.
    Transfer {
        replica: Replica,
        method: String,
    },
    /// Drops a replica, which the controller then creates again.
    DropReplica(Replica),
    /// Sends SIGKILL to one Qdrant, or to all, after a delay in which the next steps run.
    Crash {
        node: Option<usize>,
        millis: u64,
    },
    /// Restores a collection or alias as it was this long ago, under another name.
    Restore {
        name: String,
        seconds_ago: u32,
    },
    /// Puts back the points that the collection had at the previous such step, and then makes a backup for the next.
    PutBack(String),
    /// Makes the store hang or fill up during the next steps.
    StoreOutage {
        is_full: bool,
        millis: u64,
    },
    /// Cuts this node off from the others during the next writes, which the others take.
    Partition(usize),
    /// Ends tasks, and waits until the cluster serves again.
    End(Ending),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ending {
    Killed,
    /// The new tasks are killed too, while they recover.
    KilledTwice,
    /// Only the tasks whose bit is set in the first number are killed, and those of the second during the recovery.
    SomeKilled(u8, u8),
    /// The holders of the collection's newest shard are killed, and another task then lacks the store for a while.
    HoldersKilled {
        collection: String,
        storeless_millis: u64,
    },
    /// All tasks are killed but that of the last [`Step::Partition`], which then returns with its older state.
    OthersKilled,
    /// All tasks are killed this many milliseconds after the upload of the last [`Step::Snapshot`] has begun.
    KilledInUpload(u64),
    /// The store lacks about this many of the log's newest objects, as a replica in another region does.
    KilledWithLag(usize),
    /// This object of the log, counted from the newest, is corrupt.
    KilledWithDamage(usize),
    Stopped,
    /// The same tasks start again, with their disks.
    Restarted,
    /// They are stopped again this many milliseconds after their start.
    RestartedTwice(u64),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Replica {
    pub collection: String,
    pub shard: usize,
    pub node: usize,
}

/// How a request is sent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Via {
    pub node: usize,
    pub protocol: Protocol,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ordering: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Protocol {
    #[default]
    Rest,
    /// REST, with an upsert's points as lists of ids, vectors and payloads.
    RestColumns,
    Grpc,
}

pub(crate) fn format(steps: &[Step]) -> Result<String> {
    let line = |step| Ok(serde_json::to_string(step)? + "\n");
    steps.iter().map(line).collect()
}

/// Parses the result of [`format()`], in which lines that start with `#` are comments.
pub(crate) fn parse(text: &str) -> Result<Vec<Step>> {
    let lines = (1..).zip(text.lines());
    lines
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .map(|(number, line)| serde_json::from_str(line).with_context(|| format!("line {number}")))
        .collect()
}
