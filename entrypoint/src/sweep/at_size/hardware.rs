//! Gives the stand-in's shards a size, its tasks a disk, and each replica one snapshot stream at a time.
//!
//! A large shard has segments of ballast beside the one with its points. Their files are on the task's disk and in the
//! store, so increments treat them as real ones. Each of their bytes takes as long as [`WEIGHT`] real ones.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use archive::write::append;
use bytes::Bytes;
use serde_json::{Value, json};
use tar::EntryType;
use tokio::sync::{OwnedMutexGuard, mpsc};
use tokio::time::{Instant, sleep_until};

pub(super) const WEIGHT: u64 = 12_500;
const SEGMENT_BYTES: u64 = 1_000_000_000;
/// The baseline of a Fargate task with 2 vCPU.
const DISK_BYTES_PER_SECOND: u64 = 75 << 20;
/// Concurrent work takes turns on a disk in slices of this size, each of which waits for [`LATENCY`].
const SLICE_BYTES: u64 = 125_000_000;
const LATENCY: Duration = Duration::from_millis(25);
const FILE: &str = "vectors.dat";

/// A task, a collection and a shard.
pub(super) type Replica = (u8, String, u32);

/// What can have a replica's stream before a backup asks for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    /// Qdrant lists it.
    Transfer,
    /// Nothing shows it.
    ClientSnapshot,
    /// It never ends, as after a deadlock.
    Stuck,
}

#[derive(Debug)]
pub(in crate::sweep) struct Hardware {
    /// The size of each large shard, in GB.
    segments: u64,
    pub(super) state: Mutex<State>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// While a test prepares, the disks take no time.
    pub is_timed: bool,
    /// Takes the next large replica that a backup asks for.
    pub next_holder: Option<Holder>,
    /// Every stream breaks off after this many segments.
    pub breaks_after: Option<u64>,
    /// How often each segment has been streamed to its end.
    pub streamed: BTreeMap<(Replica, u64), usize>,
    /// How many downloads of large shards each task has begun.
    pub downloads: BTreeMap<u8, usize>,
    transfers: Vec<Replica>,
    busy_until: BTreeMap<u8, Instant>,
    streams: BTreeMap<Replica, Arc<tokio::sync::Mutex<()>>>,
}

fn segment_id(segment: u64) -> String {
    format!("00000000-0000-4000-8000-1{segment:011}")
}

/// It differs between tasks, as the segments of real replicas do.
fn content(task: u8, segment: u64) -> Vec<u8> {
    let mut content = format!("{task} {segment}").into_bytes();
    content.resize((SEGMENT_BYTES / WEIGHT) as usize, b' ');
    content
}

/// A segment's entries, in Qdrant's order (upstream segment/snapshot.rs).
fn entries(segment: u64, is_partial: bool, content: Option<Vec<u8>>) -> Bytes {
    let id = segment_id(segment);
    let manifest = json!({"segment_id": id, "segment_version": 1, "file_versions": {FILE: 1}});
    let manifest = is_partial.then(|| manifest.to_string().into_bytes());
    let mut entries = Vec::new();
    for (name, content) in [
        ("segment_manifest.json", manifest),
        (FILE, content),
        ("segment.json", Some(b"{}".to_vec())),
        ("version.info", Some(b"0.6.0".to_vec())),
    ] {
        if let Some(content) = content {
            let path = format!("segments/{id}/files/{name}");
            append(&mut entries, &path, EntryType::Regular, &content).unwrap();
        }
    }
    entries.into()
}

impl Hardware {
    pub(super) fn new(gigabytes: u64) -> Arc<Self> {
        Arc::new(Self {
            segments: gigabytes,
            state: Mutex::default(),
        })
    }

    pub(super) fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// How long an idle disk takes for one shard.
    pub(super) fn time_for_shard(&self) -> Duration {
        Duration::from_secs(self.segments * SEGMENT_BYTES / DISK_BYTES_PER_SECOND)
    }

    /// Reads or writes this many simulated bytes.
    pub(super) async fn use_disk(&self, task: u8, mut bytes: u64) {
        while bytes > 0 && self.state().is_timed {
            let slice = bytes.min(SLICE_BYTES);
            bytes -= slice;
            let took = Duration::from_secs_f64(slice as f64 / DISK_BYTES_PER_SECOND as f64);
            let end = {
                let mut state = self.state();
                let busy_until = state.busy_until.entry(task).or_insert_with(Instant::now);
                *busy_until = Instant::now().max(*busy_until) + took;
                *busy_until
            };
            sleep_until(end + LATENCY).await;
        }
    }

    /// As Qdrant does when it opens a shard.
    pub(super) async fn read_shard(&self, task: u8) {
        self.use_disk(task, self.segments * SEGMENT_BYTES).await;
    }

    pub(super) fn count_download(&self, task: u8) {
        *self.state().downloads.entry(task).or_default() += 1;
    }

    /// The transfers to list for a collection.
    pub(super) fn transfers_of(&self, name: &str) -> Vec<Value> {
        let listed = |(from, _, shard): &Replica| json!({"shard_id": shard, "from": from, "to": from % 3 + 1, "sync": true, "method": "snapshot"});
        let state = self.state();
        let transfers = state.transfers.iter().filter(|it| it.1 == name);
        transfers.map(listed).collect()
    }

    /// Qdrant proxies a shard's segments under a lock that only one stream can hold (upstream local_shard/snapshot.rs,
    /// `proxy_all_segments_and_apply`). It has sent the headers by then.
    async fn take_stream(&self, replica: &Replica) -> OwnedMutexGuard<()> {
        let lock = Arc::clone(self.state().streams.entry(replica.clone()).or_default());
        lock.lock_owned().await
    }

    /// Returns once `holder` has the stream.
    pub(super) async fn hold(self: &Arc<Self>, replica: Replica, holder: Holder) {
        let (this, stream) = (Arc::clone(self), self.take_stream(&replica).await);
        if holder == Holder::Transfer {
            self.state().transfers.push(replica.clone());
        }
        tokio::spawn(async move {
            let _stream = stream;
            match holder {
                // Its target is slow, so it lasts longer than the shard's size suggests.
                Holder::Transfer => tokio::time::sleep(3 * this.time_for_shard()).await,
                Holder::ClientSnapshot => {}
                Holder::Stuck => std::future::pending().await,
            }
            this.read_shard(replica.0).await;
            this.state().transfers.retain(|it| *it != replica);
        });
    }

    pub(super) async fn let_holder_go_first(self: &Arc<Self>, replica: &Replica) {
        let holder = self.state().next_holder.take();
        if let Some(holder) = holder {
            self.hold(replica.clone(), holder).await;
        }
    }

    /// Creates the ballast of a replica that has none yet.
    fn lay(&self, storage: &Path, (task, name, shard): &Replica) {
        let segments: PathBuf = storage.join(format!("collections/{name}/{shard}/segments"));
        for segment in 0..self.segments {
            let folder = segments.join(segment_id(segment));
            if !folder.exists() {
                fs::create_dir_all(&folder).unwrap();
                fs::write(folder.join(FILE), content(*task, segment)).unwrap();
            }
        }
    }

    /// Streams the ballast, and then the stand-in's own `archive`. `known` is the manifest of a partial snapshot.
    pub(super) fn stream(
        self: &Arc<Self>,
        (storage, replica): (&Path, Replica),
        known: Option<Value>,
        archive: Bytes,
    ) -> mpsc::Receiver<Bytes> {
        self.lay(storage, &replica);
        let (this, (sender, pieces)) = (Arc::clone(self), mpsc::channel(1));
        tokio::spawn(async move {
            let _stream = this.take_stream(&replica).await;
            let mut sent = 0;
            for segment in 0..this.segments {
                let is_known =
                    (known.as_ref()).is_some_and(|it| it[segment_id(segment)].is_object());
                let content = (!is_known).then(|| content(replica.0, segment));
                if !is_known && Some(sent) == this.state().breaks_after {
                    return Ok(());
                }
                if !is_known {
                    this.use_disk(replica.0, SEGMENT_BYTES).await;
                    sent += 1;
                }
                sender
                    .send(entries(segment, known.is_some(), content))
                    .await?;
                let mut state = this.state();
                *state
                    .streamed
                    .entry((replica.clone(), segment))
                    .or_default() += usize::from(!is_known);
            }
            sender.send(archive).await
        });
        pieces
    }
}
