//! The code that runs between fork and exec, kept in its own module because it needs `unsafe`.

use nix::{
    errno::Errno,
    sys::{
        prctl,
        signal::{SigHandler, SigSet, Signal, signal},
    },
    unistd::{Pid, getppid},
};
use std::{io, os::unix::process::CommandExt, process::Command};

use crate::platform::priority;

/// Makes the child lead its own process group, die with its parent, and start with no signal blocked or ignored, even
/// if the entrypoint was started under `nohup`.
///
/// The parent is the calling *thread*: the child is killed when that thread ends, even if the process continues. Spawn
/// `command` from a thread that outlives the child. The kernel clears this setting on exec of a set-uid file or one
/// with file capabilities; the Qdrant binary is neither.
pub(super) fn set_up_child_before_exec(command: &mut Command, yields: bool) {
    command.process_group(0);
    let parent = Pid::this();
    let between = move || {
        if yields {
            priority::set_thread_niceness(priority::LOWEST);
        }
        between_fork_and_exec(parent)
    };
    // SAFETY: after a multi-threaded process forks, only async-signal-safe calls are sound, so the closure must not
    // allocate or lock. It owns two plain values, makes only system calls (prctl, getppid, setpriority, sigaction,
    // rt_sigprocmask), and converts error numbers to `io::Error`, which does not allocate.
    #[allow(
        unsafe_code,
        reason = "pre_exec is unsafe; the closure is async-signal-safe, see above"
    )]
    unsafe {
        command.pre_exec(between);
    }
}

fn between_fork_and_exec(parent: Pid) -> io::Result<()> {
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    // If the parent died before `set_pdeathsig`, the parent-death signal will never arrive.
    if getppid() != parent {
        return Err(Errno::ESRCH.into());
    }
    for s in Signal::iterator() {
        if matches!(s, Signal::SIGKILL | Signal::SIGSTOP) {
            continue;
        }
        // SAFETY: this installs the default action, not a handler.
        #[allow(
            unsafe_code,
            reason = "nix marks it unsafe because of handlers; none is installed"
        )]
        unsafe {
            signal(s, SigHandler::SigDfl)?;
        }
    }
    SigSet::empty().thread_set_mask()?;
    Ok(())
}
