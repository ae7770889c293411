//! Memory and processor time of this container, as its cgroup counts them. Knows both versions of cgroups;
//! what a file does not say is not known.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

/// Memory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// All that is counted, the cache of files included.
    pub used: u64,
    /// What the kernel may not take: the limit of this container, of the task around it, or the machine's.
    pub limit: Option<u64>,
    /// What is nobody's file: it can only be freed by the process.
    pub anonymous: Option<u64>,
    /// Files in memory.
    pub cache: Option<u64>,
    /// Of them, those that are mapped.
    pub mapped: Option<u64>,
    /// Of them, those that are given up first.
    pub inactive: Option<u64>,
}

impl Memory {
    /// As Kubernetes counts it: without the files that are given up first.
    pub fn working_set(&self) -> Option<u64> {
        Some(self.used.saturating_sub(self.inactive?))
    }
}

/// Processor time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cpu {
    /// Seconds that were used.
    pub used: f64,
    /// Periods in which there was a quota.
    pub periods: Option<u64>,
    /// Of them, those in which it was used up.
    pub throttled: Option<u64>,
    /// Seconds for which this container was held back.
    pub held_back: Option<f64>,
}

/// Where the files of our cgroups may be, the likeliest first.
#[derive(Debug)]
pub(crate) struct Cgroup {
    memory: Vec<PathBuf>,
    cpu: Vec<PathBuf>,
    proc: PathBuf,
}

impl Cgroup {
    /// Our own. `root` is `/` but in tests.
    pub(crate) fn find(root: &Path) -> Self {
        let mount = root.join("sys/fs/cgroup");
        let membership = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
        let below = |controller: &str| membership.lines().find_map(|line| path(line, controller));
        // Without a cgroup namespace the path is the host's, while the mount shows our own cgroup at its root.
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

    /// Our memory now.
    pub(crate) fn memory(&self) -> Option<Memory> {
        let used = number(&self.memory, &["memory.current", "memory.usage_in_bytes"])?;
        let stat = table(&self.memory, "memory.stat");
        let of = |names: &[&str]| names.iter().find_map(|name| stat.get(*name).copied());
        let own = number(&self.memory, &["memory.max", "memory.limit_in_bytes"]);
        let limits = [own, of(&["hierarchical_memory_limit"]), self.machine()];
        Some(Memory {
            used,
            limit: limits.into_iter().flatten().min(),
            anonymous: of(&["anon", "total_rss", "rss"]),
            cache: of(&["file", "total_cache", "cache"]),
            mapped: of(&["file_mapped", "total_mapped_file", "mapped_file"]),
            inactive: of(&["inactive_file", "total_inactive_file"]),
        })
    }

    /// Our processor time so far.
    pub(crate) fn cpu(&self) -> Option<Cpu> {
        let stat = table(&self.cpu, "cpu.stat");
        let micros = |name: &str| stat.get(name).map(|count| *count as f64 / 1e6);
        let nanos = |count: u64| count as f64 / 1e9;
        let old = || number(&self.cpu, &["cpuacct.usage"]).map(nanos);
        Some(Cpu {
            used: micros("usage_usec").or_else(old)?,
            periods: stat.get("nr_periods").copied(),
            throttled: stat.get("nr_throttled").copied(),
            held_back: micros("throttled_usec")
                .or_else(|| stat.get("throttled_time").copied().map(nanos)),
        })
    }

    /// A limit around the whole task is not to be seen from here, but its machine has no more than that.
    fn machine(&self) -> Option<u64> {
        let text = fs::read_to_string(self.proc.join("meminfo")).ok()?;
        let total = text
            .lines()
            .find_map(|line| line.strip_prefix("MemTotal:"))?;
        let kilobytes: u64 = total.trim().strip_suffix("kB")?.trim().parse().ok()?;
        Some(kilobytes.saturating_mul(1024))
    }
}

/// The path of the cgroup with this controller in a line of `/proc/self/cgroup`; "" is version 2.
fn path(line: &str, controller: &str) -> Option<PathBuf> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (controllers, path) = (fields.next()?, Path::new(fields.next()?));
    let path = path.strip_prefix("/").unwrap_or(path);
    let stays = !path.components().any(|part| part == Component::ParentDir);
    let ours = controllers.split(',').any(|one| one == controller);
    (stays && ours).then(|| path.to_owned())
}

/// The number in the first of these files that there is. "max" is none.
fn number(folders: &[PathBuf], names: &[&str]) -> Option<u64> {
    let files = folders
        .iter()
        .flat_map(|at| names.iter().map(move |name| at.join(name)));
    let text = files
        .into_iter()
        .find_map(|file| fs::read_to_string(file).ok())?;
    text.trim().parse().ok()
}

/// The lines `name number` of the first of these files that there is.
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
            "MemTotal:       8000000 kB\nMemFree: 1 kB\n",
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
        assert_eq!((memory.anonymous, memory.mapped), (Some(300), Some(200)));
        let cpu = cgroup.cpu().unwrap();
        assert_eq!((cpu.used, cpu.held_back), (2.5, Some(0.5)));
        assert_eq!((cpu.periods, cpu.throttled), (Some(10), Some(3)));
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
        let cpu = cgroup.cpu().unwrap();
        assert_eq!((cpu.used, cpu.held_back), (1.5, Some(1.0)));
    }

    #[test]
    fn without_a_limit_it_is_the_machines_and_without_files_nothing() {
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
