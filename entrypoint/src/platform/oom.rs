//! Detects whether the kernel's OOM killer has killed a process in our cgroup.
//!
//! The `oom_kill` counters of cgroup v1 and v2 count kills by any OOM killer, so they also cover a limit on the whole
//! ECS task (a parent cgroup). `memory.failcnt` is not used, because it covers only our own cgroup's limit and also
//! increases when nothing is killed.

use std::{
    fs,
    path::{Component, Path, PathBuf},
};

/// Whether a child process was killed by the OOM killer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OomKilled {
    /// The child died from SIGKILL, and the cgroup's OOM kill counter increased during its lifetime.
    Yes,
    /// The child exited for another reason.
    No,
    /// The child was killed, but the cgroup's counter could not be read.
    Unknown,
}

impl OomKilled {
    /// Classifies a child's exit by comparing the OOM kill counter before it started and after it exited. `killed`
    /// means that it died from a SIGKILL that we did not send.
    pub fn classify_exit(killed: bool, before: Option<u64>, after: Option<u64>) -> Self {
        match (killed, before, after) {
            (false, ..) => Self::No,
            (true, Some(before), Some(after)) if after > before => Self::Yes,
            (true, Some(_), Some(_)) => Self::No,
            (true, ..) => Self::Unknown,
        }
    }
}

/// The locations of the cgroup files. Only tests override the defaults.
#[derive(Debug, Clone)]
pub struct CgroupPaths {
    /// The file that lists this process's cgroups: `/proc/self/cgroup`.
    pub proc_cgroup_file: PathBuf,
    /// The cgroup mount point: `/sys/fs/cgroup`.
    pub mount: PathBuf,
}

impl Default for CgroupPaths {
    fn default() -> Self {
        Self {
            proc_cgroup_file: "/proc/self/cgroup".into(),
            mount: "/sys/fs/cgroup".into(),
        }
    }
}

impl CgroupPaths {
    /// The number of OOM kills in our cgroup so far, or `None` if no counter can be read.
    #[must_use]
    pub fn oom_kills(&self) -> Option<u64> {
        let membership = fs::read_to_string(&self.proc_cgroup_file).ok()?;
        let (root, path, file) = self.locate(&membership)?;
        // Without a cgroup namespace (the default with v1), `path` is relative to the host, while the mount has our
        // own cgroup at its root. Try both.
        [root.join(path), root]
            .iter()
            .find_map(|dir| counter(&dir.join(file)))
    }

    /// Locates the counter in the v1 memory hierarchy if there is one (as on hybrid hosts), otherwise in v2.
    fn locate<'a>(&self, membership: &'a str) -> Option<(PathBuf, &'a Path, &'static str)> {
        let mut v2 = None;
        for line in membership.lines() {
            let mut fields = line.splitn(3, ':').skip(1);
            let (controllers, path) = (fields.next()?, Path::new(fields.next()?));
            let path = path.strip_prefix("/").unwrap_or(path);
            if path.components().any(|c| c == Component::ParentDir) {
                continue;
            }
            if controllers.split(',').any(|c| c == "memory") {
                return Some((self.mount.join("memory"), path, "memory.oom_control"));
            }
            if controllers.is_empty() {
                v2 = Some((self.mount.clone(), path, "memory.events"));
            }
        }
        v2
    }
}

fn counter(file: &Path) -> Option<u64> {
    fs::read_to_string(file)
        .ok()?
        .lines()
        .find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(membership: &str, files: &[(&str, &str)]) -> (tempfile::TempDir, CgroupPaths) {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let file = dir.path().join("sys").join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        let paths = CgroupPaths {
            proc_cgroup_file: dir.path().join("cgroup"),
            mount: dir.path().join("sys"),
        };
        fs::write(&paths.proc_cgroup_file, membership).unwrap();
        (dir, paths)
    }

    const EVENTS: &str = "low 0\nhigh 0\nmax 7\noom 9\noom_kill 2\noom_group_kill 5\n";
    const CONTROL: &str = "oom_kill_disable 0\nunder_oom 0\noom_kill 3\n";

    #[test]
    fn version_2_at_its_path_or_at_the_root_of_the_mount() {
        let (_d, p) = paths("0::/a/b\n", &[("a/b/memory.events", EVENTS)]);
        assert_eq!(p.oom_kills(), Some(2));
        let (_d, p) = paths("0::/elsewhere\n", &[("memory.events", EVENTS)]);
        assert_eq!(p.oom_kills(), Some(2));
    }

    #[test]
    fn version_1_wins_on_a_hybrid_host() {
        let (_d, p) = paths(
            "4:memory:/docker/x\n1:cpu,cpuacct:/\n0::/\n",
            &[
                ("memory/memory.oom_control", CONTROL),
                ("memory.events", EVENTS),
            ],
        );
        assert_eq!(p.oom_kills(), Some(3));
    }

    #[test]
    fn an_unreadable_counter_is_unknown() {
        let (_d, p) = paths("0::/\n", &[]);
        assert_eq!(p.oom_kills(), None);
        let (_d, p) = paths("nonsense", &[("memory.events", EVENTS)]);
        assert_eq!(p.oom_kills(), None);
        let (_d, p) = paths("0::/../../etc\n", &[("memory.events", EVENTS)]);
        assert_eq!(p.oom_kills(), None);
        let old_kernel = "oom_kill_disable 0\nunder_oom 0\n";
        let (_d, p) = paths("4:memory:/\n", &[("memory/memory.oom_control", old_kernel)]);
        assert_eq!(p.oom_kills(), None);
        let (_d, mut p) = paths("0::/\n", &[("memory.events", EVENTS)]);
        p.proc_cgroup_file = "/nonexistent".into();
        assert_eq!(p.oom_kills(), None);
    }
}
