//! A simulated cgroup v2 directory, which a task with a [limited disk](super::disks) sees at `/sys/fs/cgroup`. It reports
//! a memory limit and CPU time, but enforces nothing.

use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use super::task::Task;

/// The variable of a task definition that gives the task this directory and sets its memory limit, in bytes. Only the
/// harness reads it.
pub(crate) const MEMORY: &str = "MEMORY_OF_THE_REHEARSAL";

impl Task {
    pub(super) fn cgroup(&self) -> PathBuf {
        self.disk.join("cgroup")
    }

    /// Creates the directory if the task definition has a memory limit.
    pub(super) fn create_cgroup(&self) -> io::Result<()> {
        let Some(limit) = self.variable(MEMORY) else {
            return Ok(());
        };
        fs::create_dir_all(self.cgroup())?;
        self.write_cgroup("memory.max", limit)?;
        self.write_cgroup("memory.current", "0")?;
        self.write_cgroup("memory.stat", "anon 0")
    }

    /// Reports that the task has used this much CPU time since it started.
    ///
    /// # Errors
    /// The task has no simulated cgroup.
    pub(crate) fn report_cpu_time(&self, used: Duration) -> io::Result<()> {
        self.write_cgroup("cpu.stat", &format!("usage_usec {}", used.as_micros()))
    }

    /// Like the kernel, never shows a partly written file.
    fn write_cgroup(&self, name: &str, line: &str) -> io::Result<()> {
        let temporary = self.cgroup().join("next");
        fs::write(&temporary, format!("{line}\n"))?;
        fs::rename(temporary, self.cgroup().join(name))
    }
}
