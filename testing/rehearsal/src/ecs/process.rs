//! Spawns child processes that cannot outlive the rehearsal, and reads their statistics from `/proc`.
//!
//! The kernel delivers the parent-death signal when the forking *thread* exits (prctl(2), PR_SET_PDEATHSIG), so one
//! long-lived thread does all the forking. This executable re-runs itself as a guard that requests the signal and then
//! execs the child, which avoids an `unsafe` pre-exec hook.

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Instant;

use anyhow::{Context, Result, anyhow};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Serialize;
use tokio::sync::{oneshot, watch};

/// The hidden subcommand with which this program requests the parent-death signal and then execs a child.
pub(crate) const GUARD: &str = "__exec";

/// A child process to start, and where its output goes.
#[derive(Debug, Clone)]
pub(crate) struct Launch {
    pub program: PathBuf,
    pub args: Vec<OsString>,
    /// The child's entire environment; nothing is inherited.
    pub env: Vec<(String, String)>,
    pub cwd: PathBuf,
    /// File that stdout and stderr are appended to.
    pub log: PathBuf,
    /// The group id to run the child with, which nftables uses to identify its packets. If `None`, the child inherits
    /// the parent's group id.
    pub group: Option<u32>,
}

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct Exit {
    /// The exit code, if the process exited normally.
    pub code: Option<i32>,
    /// The signal number, if a signal terminated the process.
    pub signal: Option<i32>,
    /// When the exit was detected.
    #[serde(skip)]
    pub at: Instant,
}

impl std::fmt::Display for Exit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.code, self.signal) {
            (Some(code), _) => write!(f, "exit {code}"),
            (None, Some(signal)) => write!(f, "killed by signal {signal}"),
            (None, None) => write!(f, "exit status unknown"),
        }
    }
}

/// A child process, which may have exited.
#[derive(Debug, Clone)]
pub(crate) struct Spawned {
    /// The process id, which is also the process group id.
    pub pid: i32,
    exit: watch::Receiver<Option<Exit>>,
}

impl Spawned {
    /// The exit status, or `None` while the process is running.
    pub(crate) fn exit(&self) -> Option<Exit> {
        *self.exit.borrow()
    }

    /// Waits for the process to exit.
    pub(crate) async fn wait(&self) -> Option<Exit> {
        let mut exit = self.exit.clone();
        exit.wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|seen| *seen)
    }

    /// Empty once the process has exited, because its id may then be that of any other process.
    pub(crate) fn descendants(&self) -> Vec<i32> {
        match self.exit() {
            None => descendants(self.pid),
            Some(_) => Vec::new(),
        }
    }

    /// Signals the process but not its children. Does nothing if it has exited.
    pub(crate) fn signal(&self, signal: Signal) {
        if self.exit().is_none() {
            send(self.pid, signal);
        }
    }
}

type Order = (Launch, oneshot::Sender<Result<Spawned>>);

/// A handle to the long-lived thread that starts all child processes.
#[derive(Debug, Clone)]
pub(crate) struct Spawner {
    orders: mpsc::Sender<Order>,
}

impl Spawner {
    /// Starts the spawner thread. `guard` is this program's own executable.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub(crate) fn start(guard: PathBuf) -> Result<Self> {
        let (orders, inbox) = mpsc::channel::<Order>();
        std::thread::Builder::new()
            .name("spawner".into())
            .spawn(move || {
                for (launch, reply) in inbox {
                    let _ = reply.send(spawn(&guard, &launch));
                }
            })
            .context("start the spawner thread")?;
        Ok(Self { orders })
    }

    /// Starts a child process from the spawner thread.
    ///
    /// # Errors
    /// When the log file cannot be opened or the program cannot be started.
    pub(crate) async fn spawn(&self, launch: Launch) -> Result<Spawned> {
        let (reply, answer) = oneshot::channel();
        self.orders
            .send((launch, reply))
            .map_err(|_| anyhow!("the spawner thread has ended"))?;
        answer.await.context("the spawner thread has ended")?
    }
}

fn spawn(guard: &PathBuf, launch: &Launch) -> Result<Spawned> {
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .open(&launch.log)
        .with_context(|| format!("open {}", launch.log.display()))?;
    let mut command = Command::new(guard);
    if let Some(group) = launch.group {
        command.gid(group);
    }
    let mut child = command
        .arg(GUARD)
        .arg(std::process::id().to_string())
        .arg(&launch.program)
        .args(&launch.args)
        .env_clear()
        .envs(launch.env.iter().map(|(name, value)| (name, value)))
        .current_dir(&launch.cwd)
        .stdin(Stdio::null())
        .stdout(log.try_clone().context("share the log file")?)
        .stderr(log)
        .process_group(0)
        .spawn()
        .with_context(|| format!("start {}", launch.program.display()))?;
    let pid = i32::try_from(child.id()).context("process id out of range")?;
    let (tell, exit) = watch::channel(None);
    std::thread::Builder::new()
        .name(format!("wait-{pid}"))
        .spawn(move || {
            let status = child.wait().ok();
            let _ = tell.send(Some(Exit {
                code: status.and_then(|status| status.code()),
                signal: status.and_then(|status| status.signal()),
                at: Instant::now(),
            }));
        })
        .context("start a waiting thread")?;
    Ok(Spawned { pid, exit })
}

/// Requests SIGKILL on the parent's death, then execs the program. Returns only on failure.
///
/// # Errors
/// When the arguments are invalid, the parent has already exited, or the program cannot be executed.
pub(crate) fn become_guarded(args: &[OsString]) -> Result<()> {
    let [parent, program, rest @ ..] = args else {
        return Err(anyhow!("{GUARD} needs a parent process id and a program"));
    };
    let parent: i32 = parent
        .to_str()
        .and_then(|text| text.parse().ok())
        .context("parent id")?;
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL).context("set the parent-death signal")?;
    if nix::unistd::getppid().as_raw() != parent {
        return Err(anyhow!("the rehearsal has already exited"));
    }
    let failed = Command::new(program).args(rest).exec();
    Err(failed).with_context(|| format!("execute {}", program.display()))
}

/// Signals one process and ignores errors, for example if the process has already exited.
pub(crate) fn send(pid: i32, signal: Signal) {
    let _ = kill(Pid::from_raw(pid), signal);
}

/// All descendants of `pid`, breadth first. Processes that exit during the scan are omitted.
pub(crate) fn descendants(pid: i32) -> Vec<i32> {
    let mut pairs: Vec<(i32, i32)> = Vec::new();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(child) = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse::<i32>().ok())
        else {
            continue;
        };
        if let Some(parent) = stat(child)
            .ok()
            .and_then(|fields| fields.get(1)?.parse().ok())
        {
            pairs.push((parent, child));
        }
    }
    let mut found: Vec<i32> = Vec::new();
    let mut queue = std::collections::VecDeque::from([pid]);
    while let Some(parent) = queue.pop_front() {
        for (_, child) in pairs.iter().filter(|(of, _)| *of == parent) {
            found.push(*child);
            queue.push_back(*child);
        }
    }
    found
}

/// Whether a process exists and is not a zombie.
pub(crate) fn alive(pid: i32) -> bool {
    stat(pid).is_ok_and(|fields| {
        fields
            .first()
            .is_some_and(|state| state != "Z" && state != "X")
    })
}

/// Whether a process runs no more code, and the kernel is releasing its memory and files.
pub(crate) fn is_exiting(pid: i32) -> bool {
    const PF_EXITING: u64 = 4;
    let flags = stat(pid)
        .ok()
        .and_then(|fields| fields.get(6)?.parse::<u64>().ok());
    flags.is_some_and(|flags| flags & PF_EXITING != 0)
}

/// The fields of `/proc/PID/stat`, starting with the process state. Index 0 is the state, 1 the parent's pid, 11 the
/// user CPU ticks and 12 the system CPU ticks.
fn stat(pid: i32) -> io::Result<Vec<String>> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The process name may contain spaces and parentheses, so split at the last `)`.
    let rest = text
        .rsplit_once(')')
        .map(|(_, rest)| rest)
        .unwrap_or_default();
    Ok(rest.split_whitespace().map(str::to_owned).collect())
}

/// The CPU time that a process has used, in seconds, excluding its children.
pub(crate) fn cpu_seconds(pid: i32) -> Option<f64> {
    let fields = stat(pid).ok()?;
    let ticks: f64 = fields.get(11)?.parse::<f64>().ok()? + fields.get(12)?.parse::<f64>().ok()?;
    let hertz = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK).ok()??;
    Some(ticks / hertz as f64)
}

/// Resident memory of a process in KiB.
pub(crate) fn resident_kib(pid: i32) -> Option<u64> {
    status_kib(pid, "VmRSS:")
}

/// The part of a process's resident memory that no file backs, in KiB.
pub(crate) fn anonymous_kib(pid: i32) -> Option<u64> {
    status_kib(pid, "RssAnon:")
}

/// Peak resident memory of a process in KiB.
pub(crate) fn peak_kib(pid: i32) -> Option<u64> {
    status_kib(pid, "VmHWM:")
}

fn status_kib(pid: i32, name: &str) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exited_process_has_no_descendants_although_its_id_is_in_use_again() {
        let mut cat = std::process::Command::new("cat");
        let mut child = cat.stdin(std::process::Stdio::piped()).spawn().unwrap();
        let (end, exit) = watch::channel(None);
        let spawned = Spawned {
            pid: std::process::id() as i32,
            exit,
        };
        assert!(spawned.descendants().contains(&(child.id() as i32)));
        end.send_replace(Some(Exit {
            code: Some(0),
            signal: None,
            at: Instant::now(),
        }));
        assert_eq!(spawned.descendants(), [0; 0]);
        // It ends with its input.
        child.wait().unwrap();
    }
}
