//! Runs the shared store as a bucket on moto, a mock S3 server. It supports fault injection and keeps a read-only local
//! mirror for scenarios that inspect files.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use nix::sys::signal::Signal;
use store::testing::moto::Moto;
use store::{Key, Prefix, S3Store, Store, read_and_checksum};

use super::Fault;

/// The cluster's key prefix in the bucket.
const FOLDER: &str = "cluster";

/// The polling interval of the bucket's local mirror. Each poll puts as much load on the S3 server as a task's poll.
const PAUSE: Duration = Duration::from_millis(500);

/// A bucket and its local mirror.
pub struct Bucket {
    name: String,
    /// The S3 server. It is dropped first, so that the mirror thread cannot stay blocked on a request.
    moto: Option<Moto>,
    end: Option<Sender<()>>,
    copier: Option<JoinHandle<()>>,
}

impl Bucket {
    /// Starts an S3 server with an empty bucket, and mirrors the bucket into the directory `copy`.
    ///
    /// # Errors
    /// The server is not installed or does not start.
    pub fn start(copy: PathBuf) -> Result<Self> {
        let moto = Moto::start()?;
        let name = moto
            .bucket()
            .map_err(|why| anyhow!("make a bucket: {why}"))?;
        let root = Prefix::new(FOLDER).context("name the folder")?;
        let store = S3Store::new(&name, root, moto.variables()).context("name the bucket")?;
        let copier = Copier {
            store: Arc::new(store),
            copy,
            there: BTreeSet::new(),
        };
        let (end, ends) = channel();
        let copier = std::thread::Builder::new().spawn(move || copier.run(&ends));
        Ok(Self {
            name,
            moto: Some(moto),
            end: Some(end),
            copier: Some(copier.context("start a thread")?),
        })
    }

    /// The store URL for the tasks.
    pub fn url(&self) -> String {
        format!("s3://{}/{FOLDER}", self.name)
    }

    /// The environment variables that the entrypoint needs to reach the bucket.
    pub fn env(&self) -> Vec<(String, String)> {
        let all = self.moto.as_ref().map(Moto::variables).unwrap_or_default();
        let known = |(name, value): (String, String)| match name.as_str() {
            // The entrypoint infers this setting from the endpoint URL.
            "AWS_ALLOW_HTTP" => None,
            "AWS_ENDPOINT_URL" => Some(("AWS_ENDPOINT_URL_S3".to_owned(), value)),
            _ => Some((name, value)),
        };
        all.into_iter().filter_map(known).collect()
    }

    /// Injects or clears a fault. The S3 server supports only two: freezing, and rejecting every request.
    pub fn set(&self, fault: Fault) {
        let signals: &[Signal] = match fault {
            Fault::None | Fault::Slow(_) | Fault::Latency(_) => &[Signal::SIGCONT, Signal::SIGUSR2],
            Fault::Hang => &[Signal::SIGSTOP],
            Fault::ReadOnly | Fault::Full => &[Signal::SIGCONT, Signal::SIGUSR1],
        };
        for signal in signals {
            // Ignore the error: if the S3 server has exited, the requests to it fail and report that.
            let _ = self.moto.as_ref().map(|moto| moto.signal(*signal));
        }
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        (self.moto, self.end) = (None, None);
        // If the mirror thread panicked, its message has already been printed.
        let _ = self.copier.take().map(JoinHandle::join);
    }
}

/// Keeps the bucket's local mirror up to date.
struct Copier {
    store: Arc<dyn Store>,
    copy: PathBuf,
    there: BTreeSet<Key>,
}

impl Copier {
    fn run(mut self, ends: &Receiver<()>) {
        while ends.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
            // While the bucket is unreadable, the mirror stays stale.
            let _ = self.pass();
        }
    }

    fn pass(&mut self) -> Result<()> {
        let mut listed = Vec::new();
        self.store.blobs(&Prefix::root(), &mut |object| {
            listed.push(object.key);
            ControlFlow::Continue(())
        })?;
        // Mirror manifests and tombstones last, in the order they are written, because they depend on other files.
        listed.sort_by_key(|key| (place(key), key.clone()));
        for key in &listed {
            // Only heartbeats and leases are rewritten. All other objects are immutable, so comparing names is enough.
            if !self.there.contains(key) && self.fetch(key)? {
                self.there.insert(key.clone());
            }
        }
        let gone: Vec<Key> = self
            .there
            .iter()
            .filter(|key| !listed.contains(key))
            .cloned()
            .collect();
        for key in gone {
            self.remove(&key)?;
            self.there.remove(&key);
        }
        Ok(())
    }

    fn fetch(&self, key: &Key) -> Result<bool> {
        let Some(mut blob) = self.store.blob(key)? else {
            return Ok(false);
        };
        let path = self.copy.join(key.as_str());
        let folder = path.parent().context("a key has a folder")?;
        fs::create_dir_all(folder).context("make a folder")?;
        let draft = self.copy.with_extension("draft");
        let mut file = fs::File::create(&draft).context("make a file")?;
        read_and_checksum(blob.as_mut(), |bytes| {
            file.write_all(bytes).map_err(anyhow::Error::from)
        })?;
        fs::rename(&draft, &path).context("name a file")?;
        Ok(true)
    }

    fn remove(&self, key: &Key) -> Result<()> {
        let path = self.copy.join(key.as_str());
        fs::remove_file(&path).context("remove a file")?;
        let above = path
            .ancestors()
            .skip(1)
            .take_while(|folder| *folder != self.copy);
        // A bucket has no empty directories, so remove them from the mirror too.
        for folder in above {
            if fs::remove_dir(folder).is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// The sort key for mirroring: a backup's manifest and tombstone come after its other files.
fn place(key: &Key) -> u8 {
    match key.name() {
        "manifest.json" => 1,
        "tombstone.json" => 2,
        _ => 0,
    }
}
