//! The shared store of a scenario, a directory or a bucket, with fault injection and read access to its records.

mod bucket;
pub(crate) mod fuse;
mod translate;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::Deserialize;
use serde_json::Value;

use self::bucket::Bucket;
use self::fuse::{Gate, Through};

/// A fault injected into the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Fault {
    /// The store is healthy.
    #[default]
    None,
    /// Every operation takes this much longer.
    Slow(Duration),
    /// Every request takes this much longer, except lookups and attribute reads, which an NFS client caches.
    Latency(Duration),
    /// Every operation hangs until the fault is over, like an unreachable hard NFS mount.
    Hang,
    /// Every write fails with EROFS. If the store is a bucket, reads fail too.
    ReadOnly,
    /// Operations that need more space fail with ENOSPC.
    Full,
}

/// A task's claim to begin a generation, as read from the store.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Claim {
    #[cfg_attr(not(test), expect(dead_code, reason = "only tests read it"))]
    pub token: String,
    /// The ECS id of the claimant.
    pub task: String,
}

pub(crate) struct Efs {
    real: PathBuf,
    seen: PathBuf,
    gate: Arc<Gate>,
    session: Option<fuser::BackgroundSession>,
    bucket: Option<Bucket>,
}

impl Efs {
    /// Creates a store in a plain directory below `folder`, without fault injection.
    ///
    /// # Errors
    /// When the directory cannot be created.
    pub(crate) fn plain(folder: &Path) -> Result<Self> {
        let real = folder.join("efs");
        std::fs::create_dir_all(&real).context("make the store's directory")?;
        Ok(Self {
            seen: real.clone(),
            real,
            gate: Arc::default(),
            session: None,
            bucket: None,
        })
    }

    /// Creates a store in a directory mounted through FUSE, so that faults can be injected.
    ///
    /// # Errors
    /// The mount fails; check [`Efs::cannot_break`] first.
    pub(crate) fn breakable(folder: &Path) -> Result<Self> {
        let mut efs = Self::plain(folder)?;
        efs.seen = folder.join("efs-mount");
        std::fs::create_dir_all(&efs.seen).context("make the mount point")?;
        let files = Through::new(efs.real.clone(), efs.gate.clone());
        let mut config = fuser::Config::default();
        config.mount_options = vec![fuser::MountOption::FSName("rehearsal-efs".into())];
        // Tasks may run with their own group ids, and only root can give them access to the mount.
        if nix::unistd::geteuid().is_root() {
            config.acl = fuser::SessionACL::All;
        }
        config.n_threads = Some(32); // one hanging operation must not hold up another
        let session = fuser::spawn_mount(files, &efs.seen, &config).context("mount with FUSE")?;
        efs.session = Some(session);
        Ok(efs)
    }

    /// Creates a store in a bucket on a local S3 server. Scenarios read it through a slightly stale local mirror.
    ///
    /// # Errors
    /// The server is not installed or does not start.
    pub(crate) fn bucket(folder: &Path) -> Result<Self> {
        let mut efs = Self::plain(folder)?;
        efs.bucket = Some(Bucket::start(efs.records())?);
        Ok(efs)
    }

    /// Why this machine cannot provide a bucket, or `None` if it can.
    pub(crate) fn no_bucket() -> Option<String> {
        let test = || -> Result<()> {
            let folder = tempfile::tempdir().context("make a folder")?;
            Self::bucket(folder.path()).map(drop)
        };
        test().err().map(|error| format!("{error:#}"))
    }

    /// The store URL for the tasks.
    pub(crate) fn url(&self) -> String {
        match &self.bucket {
            Some(bucket) => bucket.url(),
            None => format!("file://{}", self.path().join("cluster").display()),
        }
    }

    /// The environment variables needed to reach the store.
    pub(crate) fn env(&self) -> Vec<(String, String)> {
        let env = self.bucket.as_ref().map(Bucket::env);
        env.unwrap_or_default()
    }

    /// Why this machine cannot inject store faults, or `None` if it can.
    pub(crate) fn cannot_break() -> Option<String> {
        let test = || -> Result<()> {
            if !Path::new("/dev/fuse").exists() {
                bail!("there is no /dev/fuse");
            }
            let folder = tempfile::tempdir().context("make a folder")?;
            let efs = Self::breakable(folder.path())?;
            std::fs::write(efs.path().join("test"), "x").context("write through FUSE")?;
            Ok(())
        };
        test().err().map(|error| format!("{error:#}"))
    }

    /// The store's directory, which the entrypoints create. This path bypasses injected faults; for a bucket it is the
    /// local mirror.
    pub(crate) fn records(&self) -> PathBuf {
        self.real.join("cluster")
    }

    /// The shared directory as the tasks see it.
    pub(crate) fn path(&self) -> &Path {
        &self.seen
    }

    /// Injects or clears a store fault. This has no effect on a plain directory.
    pub(crate) fn set(&self, fault: Fault) {
        self.gate.set(fault);
        if let Some(bucket) = &self.bucket {
            bucket.set(fault);
        }
    }

    /// Cuts processes of these groups off from the store, like a network partition, or reconnects them.
    pub(crate) fn cut_off(&self, groups: &[u32], cut: bool) {
        self.gate.cut_off(groups, cut);
    }

    /// Removes every record, as if an empty file system had been mounted.
    ///
    /// # Errors
    /// When a file or directory cannot be removed.
    pub(crate) fn wipe(&self) -> Result<()> {
        for entry in std::fs::read_dir(&self.real).context("list the store")? {
            let path = entry.context("list the store")?.path();
            let removed = if path.is_dir() {
                std::fs::remove_dir_all(&path)
            } else {
                std::fs::remove_file(&path)
            };
            // A running task may write files during the removal, so tolerate files that reappear.
            if let Err(error) = removed
                && error.kind() != std::io::ErrorKind::NotFound
                && error.kind() != std::io::ErrorKind::DirectoryNotEmpty
            {
                return Err(error).with_context(|| format!("remove {}", path.display()));
            }
        }
        Ok(())
    }

    /// Rewrites the owner in `identity.json`, as if another service's file system were mounted.
    /// Returns the previous content, for [`Efs::give_back`].
    ///
    /// # Errors
    /// When there is no readable identity.
    pub(crate) fn give_to(&self, service: &str) -> Result<String> {
        let path = self.records().join("identity.json");
        let text = std::fs::read_to_string(&path).context("read identity.json")?;
        let mut identity: Value = serde_json::from_str(&text).context("parse identity.json")?;
        let fields = identity
            .as_object_mut()
            .context("identity.json is no object")?;
        fields.insert("service".into(), service.into());
        fields.insert("store_id".into(), uuid::Uuid::new_v4().to_string().into());
        self.give_back(&identity.to_string())?;
        Ok(text)
    }

    /// Overwrites the store's `identity.json` with `identity`.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub(crate) fn give_back(&self, identity: &str) -> Result<()> {
        let path = self.records().join("identity.json");
        let fresh = path.with_extension("other");
        std::fs::write(&fresh, identity).context("write identity.json")?;
        std::fs::rename(&fresh, &path).context("replace identity.json")
    }

    /// The claim of a generation, if it exists.
    pub(crate) fn claim(&self, generation: u64) -> Option<Claim> {
        self.record(generation, "claim.json")
    }

    /// Whether the store records that this generation formed a cluster.
    pub(crate) fn formed(&self, generation: u64) -> bool {
        let outcome: Option<Value> = self.record(generation, "outcome.json");
        outcome.is_some_and(|outcome| outcome.get("formed").is_some())
    }

    /// Whether the store records that the attempt to begin this generation was abandoned.
    pub(crate) fn abandoned(&self, generation: u64) -> bool {
        let outcome: Option<Value> = self.record(generation, "outcome.json");
        outcome.is_some_and(|outcome| outcome.get("abandoned").is_some())
    }

    /// The numbers of all generations that formed a cluster, ascending.
    pub(crate) fn all_formed(&self) -> Vec<u64> {
        let entries = std::fs::read_dir(self.records().join("generations"))
            .into_iter()
            .flatten();
        let mut numbers: Vec<u64> = entries
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
            .filter(|number| self.formed(*number))
            .collect();
        numbers.sort_unstable();
        numbers
    }

    /// The paths of the store's files, relative to its folder.
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        files_below(&self.records())
    }

    /// The ids of the tasks that have a heartbeat record in the store's `members` directory.
    pub(crate) fn members(&self) -> BTreeSet<String> {
        let entries = std::fs::read_dir(self.records().join("members"));
        let names = entries.into_iter().flatten().flatten();
        names
            .filter_map(|entry| {
                Some(
                    entry
                        .file_name()
                        .to_str()?
                        .strip_suffix(".json")?
                        .to_owned(),
                )
            })
            .collect()
    }

    fn record<T: serde::de::DeserializeOwned>(&self, generation: u64, name: &str) -> Option<T> {
        let path = self
            .records()
            .join(format!("generations/{generation:06}"))
            .join(name);
        serde_json::from_str(&std::fs::read_to_string(path).ok()?).ok()
    }
}

impl Drop for Efs {
    fn drop(&mut self) {
        // Release the hanging operations, or the file system could never be unmounted.
        self.gate.set(Fault::None);
        if let Some(session) = self.session.take() {
            let _ = session.umount_and_join();
        }
    }
}

/// The paths of the files below `root`, relative to it. Those that disappear meanwhile are left out.
pub(crate) fn files_below(root: &Path) -> Vec<PathBuf> {
    fn below(root: &Path, folder: &Path) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(root.join(folder)).into_iter().flatten();
        let of_entry = |entry: std::fs::DirEntry| match entry.file_type() {
            Ok(kind) if kind.is_dir() => below(root, &folder.join(entry.file_name())),
            _ => vec![folder.join(entry.file_name())],
        };
        entries.flatten().flat_map(of_entry).collect()
    }
    below(root, Path::new(""))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A FUSE store if this machine supports it; otherwise prints why the test is skipped.
    fn breakable(folder: &Path) -> Option<Efs> {
        match Efs::cannot_break() {
            None => Some(Efs::breakable(folder).unwrap()),
            Some(why) => {
                eprintln!("skipped: {why}");
                None
            }
        }
    }

    #[test]
    fn what_the_store_protocol_needs_works_through_fuse() {
        let folder = tempfile::tempdir().unwrap();
        let Some(efs) = breakable(folder.path()) else {
            return;
        };
        let claim = efs.path().join("cluster/generations/000001/claim.json");
        let draft = efs.path().join("draft");
        std::fs::create_dir_all(claim.parent().unwrap()).unwrap();
        std::fs::write(&draft, r#"{"token":"a","task":"b"}"#).unwrap();
        std::fs::File::open(&draft).unwrap().sync_all().unwrap();
        std::fs::hard_link(&draft, &claim).unwrap();
        let again = std::fs::hard_link(&draft, &claim).unwrap_err();
        assert_eq!(again.kind(), std::io::ErrorKind::AlreadyExists);
        std::fs::remove_file(&draft).unwrap();
        assert_eq!(
            std::fs::read_to_string(&claim).unwrap(),
            r#"{"token":"a","task":"b"}"#
        );
        assert_eq!(efs.claim(1).unwrap().token, "a");
        let listed: Vec<_> = std::fs::read_dir(efs.path()).unwrap().flatten().collect();
        assert_eq!(listed.len(), 1);
    }

    #[test]
    fn a_replaced_file_is_stale_and_only_a_removed_name_is_not_found() {
        let folder = tempfile::tempdir().unwrap();
        let Some(efs) = breakable(folder.path()) else {
            return;
        };
        let record = efs.path().join("record");
        std::fs::write(&record, "old").unwrap();
        let opened = std::fs::File::open(&record).unwrap();
        std::fs::write(efs.real.join("draft"), "new").unwrap();
        std::fs::rename(efs.real.join("draft"), efs.real.join("record")).unwrap();
        let stale = opened.metadata().unwrap_err();
        assert_eq!(stale.kind(), std::io::ErrorKind::StaleNetworkFileHandle);
        assert_eq!(std::fs::read_to_string(&record).unwrap(), "new");

        std::fs::remove_file(efs.real.join("record")).unwrap();
        let missing = std::fs::read(&record).unwrap_err();
        assert_eq!(missing.kind(), std::io::ErrorKind::NotFound);
    }

    #[test]
    fn faults_do_what_they_say() {
        let folder = tempfile::tempdir().unwrap();
        let Some(efs) = breakable(folder.path()) else {
            return;
        };
        let file = efs.path().join("a");
        std::fs::write(&file, "1").unwrap();
        efs.set(Fault::ReadOnly);
        let refused = std::fs::write(&file, "2").unwrap_err();
        assert_eq!(refused.kind(), std::io::ErrorKind::ReadOnlyFilesystem);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "1");

        efs.set(Fault::Full);
        let refused = std::fs::write(efs.path().join("b"), "2").unwrap_err();
        assert_eq!(refused.kind(), std::io::ErrorKind::StorageFull);

        efs.set(Fault::Hang);
        let (done, finished) = std::sync::mpsc::channel();
        let path = file.clone();
        let reader = std::thread::spawn(move || {
            let _ = done.send(std::fs::read_to_string(path).ok());
        });
        let early = finished.recv_timeout(Duration::from_millis(300));
        assert!(early.is_err(), "a hanging store answered: {early:?}");
        efs.set(Fault::None);
        let answer = finished.recv_timeout(Duration::from_secs(10)).unwrap();
        assert_eq!(answer.as_deref(), Some("1"));
        reader.join().unwrap();
    }
}
