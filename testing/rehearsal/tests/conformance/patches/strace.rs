//! Observes or delays a node's system calls. A test that cannot do so on this machine reports that it is skipped.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::subject::Node;

/// A running `strace`, which detaches on drop.
pub struct Tracer {
    child: Child,
    output: tempfile::NamedTempFile,
}

impl Tracer {
    /// Returns once `strace` has attached to this process or thread.
    pub fn attach(id: &str, options: &[&str]) -> Option<Self> {
        let output = tempfile::NamedTempFile::new().unwrap();
        let mut command = Command::new("strace");
        command
            .args(options)
            .args(["-p", id, "-o"])
            .arg(output.path());
        let Ok(child) = command.stderr(Stdio::piped()).spawn() else {
            eprintln!("skipped: strace is not installed");
            return None;
        };
        let (mut tracer, mut line) = (Self { child, output }, String::new());
        let stderr = tracer.child.stderr.as_mut().unwrap();
        BufReader::new(stderr).read_line(&mut line).unwrap();
        if !line.contains("attached") {
            eprintln!("skipped: {line}");
            return None;
        }
        Some(tracer)
    }

    /// The system calls so far, one per line.
    pub fn calls(&self) -> String {
        fs::read_to_string(self.output.path()).unwrap()
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        // It has exited already if it could not attach, or if the node has.
        let _ended = kill(Pid::from_raw(self.child.id() as i32), Signal::SIGTERM);
        let _status = self.child.wait();
    }
}

/// Pauses the thread that applies Raft entries whenever it has woken another thread. That widens the gap between an
/// entry's effects and its being applied.
pub fn slow_down_consensus(node: &Node) -> Option<Tracer> {
    delay_consensus(node, "futex,write", "100ms")
}

/// Pauses the thread that applies Raft entries after each of these system calls.
pub fn delay_consensus(node: &Node, calls: &str, time: &str) -> Option<Tracer> {
    let threads = fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap();
    let is_consensus = |thread: &fs::DirEntry| {
        fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name == "consensus\n")
    };
    let thread = threads.map(Result::unwrap).find(is_consensus).unwrap();
    let trace = format!("--trace={calls}");
    let inject = format!("--inject={calls}:delay_exit={time}");
    Tracer::attach(thread.file_name().to_str().unwrap(), &[&trace, &inject])
}
