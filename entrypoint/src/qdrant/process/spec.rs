//! The specification of a child process.

use crate::platform::oom::CgroupPaths;
use std::{ffi::OsString, os::fd::OwnedFd, path::PathBuf};

/// A program to start, with its arguments, environment and standard streams.
#[derive(Debug)]
pub struct SpawnSpec {
    /// The program's path. A name without a slash is looked up in `PATH`.
    pub program: PathBuf,
    /// The arguments, without the program name.
    pub args: Vec<OsString>,
    pub env: Environment,
    /// The working directory; `None` inherits the parent's.
    pub cwd: Option<PathBuf>,
    pub stdin: Stdin,
    /// The destination of standard output and standard error.
    pub output: Output,
    /// Whether the child runs at the lowest CPU priority.
    pub lowest_priority: bool,
    /// The cgroup files from which the OOM kill counter is read.
    pub cgroup: CgroupPaths,
}

impl SpawnSpec {
    /// Creates a spec with empty standard input, and the parent's output streams and working directory.
    #[must_use]
    pub fn new(program: PathBuf, args: Vec<OsString>, env: Environment) -> Self {
        Self {
            program,
            args,
            env,
            cwd: None,
            stdin: Stdin::Null,
            output: Output::Inherited,
            lowest_priority: false,
            cgroup: CgroupPaths::default(),
        }
    }
}

/// The environment of a child.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Environment {
    /// These variables and no others.
    Exactly(Vec<(OsString, OsString)>),
    /// The parent's environment, plus these variables, which take precedence.
    InheritedPlus(Vec<(OsString, OsString)>),
}

/// The standard input of a child.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stdin {
    /// Reads from `/dev/null`.
    Null,
    /// Shares the parent's standard input.
    Inherited,
}

/// Where the standard output and error of a child go.
#[derive(Debug)]
pub enum Output {
    /// The child writes directly to the parent's streams, so a slow reader cannot block the parent.
    Inherited,
    /// Both streams go to this file or pipe.
    Redirected(OwnedFd),
}
