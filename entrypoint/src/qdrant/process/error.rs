//! Why a child could not be started.

use nix::errno::Errno;
use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};
use thiserror::Error;

/// Why a program could not be started. Each message is one line, with a remedy where there is one.
#[derive(Debug, Error)]
pub enum SpawnError {
    #[error("cannot start {}: no such file; set ENTRYPOINT_QDRANT_BIN to the path of the Qdrant binary", program.display())]
    ProgramNotFound {
        /// The program's path.
        program: PathBuf,
    },
    /// The program exists, but its dynamic loader or interpreter does not.
    #[error("cannot start {}: its loader or interpreter is missing; the binary was built for another base image (libc), use one built for this one", program.display())]
    NoLoader {
        /// The program's path.
        program: PathBuf,
    },
    /// The current user may not execute the program.
    #[error("cannot start {}: permission denied; it must be an executable file (chmod 755) on a file system mounted without noexec, reachable by uid {uid}", program.display())]
    NotExecutable {
        /// The program's path.
        program: PathBuf,
        /// The entrypoint's effective user id.
        uid: u32,
    },
    /// The file is not an executable, or was built for another architecture.
    #[error("cannot start {}: not a program for this machine ({}); use the binary for this CPU architecture", program.display(), std::env::consts::ARCH)]
    WrongFormat {
        /// The program's path.
        program: PathBuf,
    },
    /// The working directory is missing or inaccessible.
    #[error("cannot start {}: working directory {} is missing or cannot be entered", program.display(), cwd.display())]
    WorkingDirectory {
        /// The program's path.
        program: PathBuf,
        /// The requested working directory.
        cwd: PathBuf,
    },
    /// Any other failure, such as a memory or process limit, or a NUL byte in an argument.
    #[error("cannot start {}", program.display())]
    System {
        /// The program's path.
        program: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The parent thread could not be created, or died before the child started.
    #[error("cannot start {}: its supervisor thread failed", program.display())]
    ParentThreadFailed {
        /// The program's path.
        program: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
}

/// The number of leading bytes of an ELF file that hold its class, byte order and machine type (elf(5)).
const ELF_HEADER: usize = 20;

impl SpawnError {
    /// Rejects files that the kernel cannot execute. Otherwise `execvp` passes them to /bin/sh, and a binary for
    /// another CPU fails with a confusing shell syntax error.
    pub(super) fn check_executable(program: &Path, cwd: Option<&Path>) -> Result<(), Self> {
        let path = cwd.unwrap_or(Path::new("")).join(program);
        // An unreadable file may still be executable, so leave the decision to exec.
        let (Some(theirs), Some(ours)) = (head(&path), head(Path::new("/proc/self/exe"))) else {
            return Ok(());
        };
        let same = |part: std::ops::Range<usize>| {
            theirs
                .get(part.clone())
                .is_some_and(|bytes| Some(bytes) == ours.get(part))
        };
        if theirs.starts_with(b"#!") || (same(0..6) && same(18..ELF_HEADER)) {
            return Ok(());
        }
        Err(Self::WrongFormat {
            program: program.to_path_buf(),
        })
    }

    /// Classifies a failed fork or exec, checking the file system where the error number is ambiguous.
    pub(super) fn from_os_error(program: &Path, cwd: Option<&Path>, source: io::Error) -> Self {
        let program = program.to_path_buf();
        let errno = source.raw_os_error().map(Errno::from_raw);
        if let (Some(cwd), Some(Errno::ENOENT | Errno::EACCES | Errno::ENOTDIR)) = (cwd, errno)
            && std::fs::read_dir(cwd.join(".")).is_err()
        {
            return Self::WorkingDirectory {
                program,
                cwd: cwd.to_path_buf(),
            };
        }
        match errno {
            Some(Errno::ENOENT) if cwd.unwrap_or(Path::new("")).join(&program).exists() => {
                Self::NoLoader { program }
            }
            Some(Errno::ENOENT | Errno::ENOTDIR) => Self::ProgramNotFound { program },
            Some(Errno::EACCES | Errno::EPERM) => Self::NotExecutable {
                program,
                uid: nix::unistd::geteuid().as_raw(),
            },
            Some(Errno::ENOEXEC) => Self::WrongFormat { program },
            _ => Self::System { program, source },
        }
    }

    /// The exit code that a shell uses for this error: 127 when the program is missing, otherwise 126.
    #[must_use]
    pub fn exit_code(&self) -> i32 {
        match self {
            Self::ProgramNotFound { .. } | Self::NoLoader { .. } => 127,
            _ => 126,
        }
    }
}

fn head(path: &Path) -> Option<Vec<u8>> {
    let file = File::open(path)
        .ok()
        .filter(|f| f.metadata().is_ok_and(|m| m.is_file()))?;
    let mut head = Vec::new();
    file.take(ELF_HEADER as u64).read_to_end(&mut head).ok()?;
    Some(head)
}
