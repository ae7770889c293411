//! Reads this container's memory and CPU usage from cgroup v1 or v2. Values that are unavailable are `None`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The container's memory usage, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// Total usage, including the page cache.
    pub used: u64,
    /// The lowest of the container's limit, the task's limit and the machine's memory.
    pub limit: Option<u64>,
    /// Memory that is not backed by a file, which the kernel cannot reclaim.
    pub anonymous: Option<u64>,
    #[serde(rename = "cache")]
    pub page_cache: Option<u64>,
    #[serde(rename = "mapped")]
    pub mapped_page_cache: Option<u64>,
    /// The inactive part of the page cache, which the kernel reclaims first.
    #[serde(rename = "inactive")]
    pub inactive_page_cache: Option<u64>,
}

impl Memory {
    /// Usage minus the inactive page cache, as Kubernetes defines the working set.
    pub fn working_set(&self) -> Option<u64> {
        Some(self.used.saturating_sub(self.inactive_page_cache?))
    }
}

/// The container's cumulative CPU usage and throttling.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cpu {
    #[serde(rename = "used")]
    pub used_seconds: f64,
    /// The number of elapsed CPU quota periods.
    #[serde(rename = "periods")]
    pub quota_periods: Option<u64>,
    #[serde(rename = "throttled")]
    pub throttled_periods: Option<u64>,
    #[serde(rename = "held_back")]
    pub throttled_seconds: Option<f64>,
}

/// The candidate directories for this process's cgroup files, most likely first.
#[derive(Debug)]
pub(crate) struct Cgroup {
    memory: Vec<PathBuf>,
    cpu: Vec<PathBuf>,
    proc: PathBuf,
}

impl Cgroup {
    /// Locates this process's cgroups. `root` is `/` except in tests.
    pub(crate) fn find(root: &Path) -> Self {
        let mount = root.join("sys/fs/cgroup");
        let membership = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
        let below = |controller: &str| membership.lines().find_map(|line| path(line, controller));
        // Without a cgroup namespace the path is relative to the host, while the mount has our cgroup at its root.
        let places = |folders: &[&str], controller: &str| {
            let path = below(controller).or_else(|| below("")).unwrap_or_default();
            let folders = folders.iter().map(|folder| mount.join(folder));
            folders
                .flat_map(|folder| [folder.join(&path), folder])
                .collect()
        };
        Self {
            memory: places(&["memory", ""], "memory"),
            cpu: places(&["cpu,cpuacct", "cpu", "cpuacct", ""], "cpu"),
            proc: root.join("proc"),
        }
    }

    pub(crate) fn memory(&self) -> Option<Memory> {
        let used = number(&self.memory, &["memory.current", "memory.usage_in_bytes"])?;
        let stat = table(&self.memory, "memory.stat");
        let of = |names: &[&str]| names.iter().find_map(|name| stat.get(*name).copied());
        let own = number(&self.memory, &["memory.max", "memory.limit_in_bytes"]);
        // Only v1 shows the limit of the task around the container. Patch 0033 reads the same three.
        let limits = [
            own,
            of(&["hierarchical_memory_limit"]),
            self.machine("MemTotal:"),
        ];
        Some(Memory {
            used,
            limit: limits.into_iter().flatten().min(),
            anonymous: of(&["anon", "total_rss", "rss"]),
            page_cache: of(&["file", "total_cache", "cache"]),
            mapped_page_cache: of(&["file_mapped", "total_mapped_file", "mapped_file"]),
            inactive_page_cache: of(&["inactive_file", "total_inactive_file"]),
        })
    }

    /// The lower of what the machine has available and what the limit still allows.
    pub(crate) fn free_memory(&self) -> Option<u64> {
        let machine = self.machine("MemAvailable:")?;
        let allowed = self.memory().and_then(|memory| {
            let used = memory.working_set().unwrap_or(memory.used);
            Some(memory.limit?.saturating_sub(used))
        });
        Some(allowed.map_or(machine, |allowed| allowed.min(machine)))
    }

    pub(crate) fn cpu(&self) -> Option<Cpu> {
        let stat = table(&self.cpu, "cpu.stat");
        let micros = |name: &str| stat.get(name).map(|count| *count as f64 / 1e6);
        let nanos = |count: u64| count as f64 / 1e9;
        let old = || number(&self.cpu, &["cpuacct.usage"]).map(nanos);
        Some(Cpu {
            used_seconds: micros("usage_usec").or_else(old)?,
            quota_periods: stat.get("nr_periods").copied(),
            throttled_periods: stat.get("nr_throttled").copied(),
            throttled_seconds: micros("throttled_usec")
                .or_else(|| stat.get("throttled_time").copied().map(nanos)),
        })
    }

    /// A line of `/proc/meminfo`, in bytes.
    fn machine(&self, label: &str) -> Option<u64> {
        let text = fs::read_to_string(self.proc.join("meminfo")).ok()?;
        let value = text.lines().find_map(|line| line.strip_prefix(label))?;
        let kilobytes: u64 = value.trim().strip_suffix("kB")?.trim().parse().ok()?;
        Some(kilobytes.saturating_mul(1024))
    }
}

/// Extracts the cgroup path for `controller` from a line of `/proc/self/cgroup`. An empty controller matches v2.
fn path(line: &str, controller: &str) -> Option<PathBuf> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (controllers, path) = (fields.next()?, Path::new(fields.next()?));
    let path = path.strip_prefix("/").unwrap_or(path);
    let stays = !path.components().any(|part| part == Component::ParentDir);
    let ours = controllers.split(',').any(|one| one == controller);
    (stays && ours).then(|| path.to_owned())
}

/// Reads a number from the first of these files that exists. Returns `None` for "max".
fn number(folders: &[PathBuf], names: &[&str]) -> Option<u64> {
    let files = folders
        .iter()
        .flat_map(|at| names.iter().map(move |name| at.join(name)));
    let text = files
        .into_iter()
        .find_map(|file| fs::read_to_string(file).ok())?;
    text.trim().parse().ok()
}

/// Parses the `name number` lines of the file `name` in the first directory that contains it.
fn table(folders: &[PathBuf], name: &str) -> BTreeMap<String, u64> {
    let text = folders
        .iter()
        .find_map(|at| fs::read_to_string(at.join(name)).ok());
    let text = text.unwrap_or_default();
    let lines = text.lines().filter_map(|line| {
        let (name, value) = line.split_once(' ')?;
        Some((name.to_owned(), value.trim().parse().ok()?))
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let all = [(
            "proc/meminfo",
            "MemTotal:       8000000 kB\nMemFree: 1 kB\nMemAvailable:    4000 kB\n",
        )];
        for (name, text) in all.iter().chain(files) {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        root
    }

    #[test]
    fn version_2() {
        let root = machine(&[
            ("proc/self/cgroup", "0::/a\n"),
            ("sys/fs/cgroup/memory.current", "900\n"),
            ("sys/fs/cgroup/memory.max", "1000\n"),
            (
                "sys/fs/cgroup/memory.stat",
                "anon 300\nfile 600\nfile_mapped 200\ninactive_file 100\n",
            ),
            (
                "sys/fs/cgroup/cpu.stat",
                "usage_usec 2500000\nnr_periods 10\nnr_throttled 3\nthrottled_usec 500000\n",
            ),
        ]);
        let cgroup = Cgroup::find(root.path());
        let memory = cgroup.memory().unwrap();
        assert_eq!((memory.used, memory.limit), (900, Some(1000)));
        assert_eq!(memory.working_set(), Some(800));
        assert_eq!(
            (memory.anonymous, memory.mapped_page_cache),
            (Some(300), Some(200))
        );
        let cpu = cgroup.cpu().unwrap();
        assert_eq!((cpu.used_seconds, cpu.throttled_seconds), (2.5, Some(0.5)));
        assert_eq!(
            (cpu.quota_periods, cpu.throttled_periods),
            (Some(10), Some(3))
        );
    }

    #[test]
    fn version_1_with_the_limit_around_the_task() {
        let root = machine(&[
            (
                "proc/self/cgroup",
                "4:memory:/ecs/x\n3:cpu,cpuacct:/ecs/x\n0::/\n",
            ),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "900\n"),
            (
                "sys/fs/cgroup/memory/memory.limit_in_bytes",
                "9223372036854771712\n",
            ),
            (
                "sys/fs/cgroup/memory/memory.stat",
                "rss 300\nhierarchical_memory_limit 5000\ntotal_inactive_file 100\n",
            ),
            ("sys/fs/cgroup/cpu,cpuacct/cpuacct.usage", "1500000000\n"),
            (
                "sys/fs/cgroup/cpu,cpuacct/cpu.stat",
                "nr_periods 1\nnr_throttled 1\nthrottled_time 1000000000\n",
            ),
        ]);
        let cgroup = Cgroup::find(root.path());
        assert_eq!(cgroup.memory().unwrap().limit, Some(5000));
        assert_eq!(cgroup.free_memory(), Some(4200));
        let cpu = cgroup.cpu().unwrap();
        assert_eq!((cpu.used_seconds, cpu.throttled_seconds), (1.5, Some(1.0)));
    }

    #[test]
    fn free_memory_is_the_lower_of_the_machines_and_the_cgroups() {
        let free = |files: &[_]| Cgroup::find(machine(files).path()).free_memory();
        assert_eq!(free(&[("proc/meminfo", "")]), None);
        assert_eq!(free(&[]), Some(4_096_000));
        for (limit, expected) in [
            ("1000000\n", 500_000),
            ("max\n", 4_096_000),
            ("300000\n", 0),
        ] {
            let files = [
                ("sys/fs/cgroup/memory.max", limit),
                ("sys/fs/cgroup/memory.current", "900000\n"),
                (
                    "sys/fs/cgroup/memory.stat",
                    "anon 1\ninactive_file 400000\n",
                ),
            ];
            assert_eq!(free(&files), Some(expected), "{limit}");
        }
    }

    #[test]
    fn the_limit_defaults_to_machine_memory_and_missing_files_give_none() {
        let root = machine(&[
            ("sys/fs/cgroup/memory.current", "1\n"),
            ("sys/fs/cgroup/memory.max", "max\n"),
        ]);
        let cgroup = Cgroup::find(root.path());
        let memory = cgroup.memory().unwrap();
        assert_eq!(memory.limit, Some(8_192_000_000));
        assert_eq!((memory.anonymous, memory.working_set()), (None, None));
        assert_eq!(cgroup.cpu(), None);
        assert_eq!(Cgroup::find(machine(&[]).path()).memory(), None);
    }
}
