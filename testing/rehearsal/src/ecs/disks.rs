//! Ephemeral storage of a limited size: a tmpfs in a mount namespace of the task's own, which disappears with the task.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nix::sys::statvfs::statvfs;

use super::task::Task;

/// The variable of a task definition that limits the task's storage, in bytes. Only the harness reads it.
pub(crate) const SIZE: &str = "DISK_OF_THE_REHEARSAL";
/// Like [`SIZE`], but limits only the directory of test restores.
pub(crate) const SCRATCH_SIZE: &str = "SCRATCH_DISK_OF_THE_REHEARSAL";
const UNSHARE: &str = "unshare";

/// The arguments with which `unshare` mounts a disk of `bytes` at `storage`, mounts the directory `cgroup` if it exists,
/// and then becomes `program`.
fn arguments(bytes: &str, [storage, cgroup, program]: [&Path; 3]) -> Vec<OsString> {
    let script = r#"set -e
        mkdir -p "$2"
        mount -t tmpfs -o "size=$1" tmpfs "$2"
        if [ -d "$3" ]; then mount --bind "$3" /sys/fs/cgroup; fi
        exec "$4""#;
    let words = [
        "--map-root-user",
        "--mount",
        "sh",
        "-c",
        script,
        "sh",
        bytes,
    ];
    let words = words.into_iter().map(OsString::from);
    let paths = [storage, cgroup, program].map(OsString::from);
    words.chain(paths).collect()
}

/// The reason why this machine cannot limit a task's storage, if any.
pub(crate) fn cannot_limit() -> Option<String> {
    let probe = || {
        let storage = tempfile::tempdir()?;
        let arguments = arguments("4096", [storage.path(), storage.path(), Path::new("true")]);
        let output = Command::new(UNSHARE).args(arguments).output();
        let output = output.context("run unshare")?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}", stderr.trim());
        Ok(())
    };
    probe().err().map(|why| format!("{why:#}"))
}

impl Task {
    /// The program and arguments that start the task.
    pub(super) fn command(&self) -> (PathBuf, Vec<OsString>) {
        let limited = |variable, folder| Some((self.variable(variable)?, folder));
        match limited(SIZE, "storage").or_else(|| limited(SCRATCH_SIZE, "storage.proof")) {
            Some((bytes, folder)) => {
                let (storage, cgroup) = (self.disk.join(folder), self.cgroup());
                (
                    UNSHARE.into(),
                    arguments(bytes, [&storage, &cgroup, &self.program]),
                )
            }
            None => (self.program.clone(), Vec::new()),
        }
    }

    /// The percentage of the task's limited storage that is in use.
    ///
    /// # Errors
    /// The task is not running, or its storage is not mounted.
    pub(crate) fn disk_percent(&self) -> Result<u64> {
        let pid = self.process().context("the task has not started")?.pid;
        let stat = statvfs(format!("/proc/{pid}/root{}/storage", self.disk.display()).as_str())?;
        let size = (stat.blocks() * stat.fragment_size()).to_string();
        ensure!(
            self.variable(SIZE) == Some(&size),
            "the disk is not mounted"
        );
        Ok(100 - stat.blocks_available() * 100 / stat.blocks())
    }
}
