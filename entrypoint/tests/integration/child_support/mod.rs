//! Helpers for the child supervision tests. All children are /bin/sh scripts.

use entrypoint::qdrant::process::{Child, Environment, Output, SpawnSpec, spawn};
use std::{
    ffi::OsString,
    fmt::Debug,
    io::{self, BufRead, BufReader},
    path::Path,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// A timeout that is generous even on a loaded machine.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// A shell script whose environment has only `PATH`, and `dir` as `$DIR`.
pub fn script(text: &str, dir: &Path) -> SpawnSpec {
    let env = vec![
        (
            "PATH".into(),
            std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into()),
        ),
        ("DIR".into(), dir.into()),
    ];
    let args = vec![OsString::from("-c"), text.into()];
    SpawnSpec::new("/bin/sh".into(), args, Environment::Exactly(env))
}

/// Starts a script and returns its output lines.
pub async fn start(text: &str, dir: &Path) -> (Child, mpsc::Receiver<String>) {
    let mut spec = script(text, dir);
    let lines = capture_output(&mut spec);
    (spawn(spec).await.expect("start"), lines)
}

/// Redirects the child's output to a channel of lines, which closes when the last writer has exited.
pub fn capture_output(spec: &mut SpawnSpec) -> mpsc::Receiver<String> {
    let (from, to) = io::pipe().expect("a pipe");
    spec.output = Output::Redirected(to.into());
    let (tx, rx) = mpsc::channel(1000);
    std::thread::spawn(move || {
        for line in BufReader::new(from).lines() {
            if tx.blocking_send(line.expect("text")).is_err() {
                break;
            }
        }
    });
    rx
}

/// Returns the next line, and panics on timeout or end of output.
pub async fn line(lines: &mut mpsc::Receiver<String>) -> String {
    let next = tokio::time::timeout(TIMEOUT, lines.recv()).await;
    next.expect("a line in time")
        .expect("a line before the end")
}

/// Polls until `done` accepts the value. On timeout, panics with the last value.
pub fn until<T: Debug>(what: &str, poll: impl Fn() -> T, done: impl Fn(&T) -> bool) -> T {
    let start = Instant::now();
    loop {
        let seen = poll();
        if done(&seen) {
            return seen;
        }
        assert!(
            start.elapsed() < TIMEOUT,
            "{what}: not within {TIMEOUT:?}, last seen {seen:?}"
        );
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// The process state from /proc/PID/stat (`R`, `S`, `T`, `Z`, …), or `None` if the process does not exist.
pub fn state(pid: u32) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next()
}

/// Waits until the process is gone, or is a zombie that another parent has yet to reap.
pub fn until_dead(what: &str, pid: u32) {
    until(what, || state(pid), |s| matches!(s, None | Some('Z' | 'X')));
}
