//! Describes how a child process exited.

use crate::platform::oom::OomKilled;
use nix::sys::signal::Signal;
use std::{
    fmt,
    os::unix::process::ExitStatusExt,
    process::ExitStatus,
    time::{Duration, SystemTime},
};

/// How and when a child process exited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exit {
    /// The exit code, if the process exited normally.
    pub code: Option<i32>,
    /// The terminating signal, if any. If both this and `code` are `None`, the exit status was lost.
    pub signal: Option<i32>,
    /// Whether the kernel's OOM killer terminated the process.
    pub oom: OomKilled,
    /// The entrypoint sent SIGKILL, for example because the grace period expired.
    pub killed_by_us: bool,
    /// How long the process ran, on the monotonic clock.
    pub uptime: Duration,
    /// The wall-clock time of the exit, for display only.
    pub at: SystemTime,
}

/// The exit code for SIGKILL (128 + 9), which an intermediate shell also reports.
const KILLED: i32 = 128 + Signal::SIGKILL as i32;
/// The exit code if the child's exit status is unknown. It differs from all of Qdrant's own codes (0, 1, 2, 101).
const LOST: i32 = 255;

impl Exit {
    pub(super) fn from_status(
        status: Option<ExitStatus>,
        killed_by_us: bool,
        oom_kills: (Option<u64>, Option<u64>),
        uptime: Duration,
    ) -> Self {
        let mut exit = Self {
            code: status.and_then(|s| s.code()),
            signal: status.and_then(|s| s.signal()),
            oom: OomKilled::No,
            killed_by_us,
            uptime,
            at: SystemTime::now(),
        };
        exit.oom = if status.is_none() {
            OomKilled::Unknown
        } else {
            OomKilled::classify_exit(exit.was_killed() && !killed_by_us, oom_kills.0, oom_kills.1)
        };
        exit
    }

    /// The exit code to pass on: the child's own, 128 + n for signal n, or 255 if the status was lost.
    #[must_use]
    pub fn code_to_propagate(&self) -> i32 {
        self.code.or(self.signal.map(|n| 128 + n)).unwrap_or(LOST)
    }

    /// Whether the process was terminated by SIGKILL, or a wrapper script exited with code 137.
    #[must_use]
    pub fn was_killed(&self) -> bool {
        self.code_to_propagate() == KILLED
    }

    /// Whether the process exited normally with code 0.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.code == Some(0)
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.code, self.signal) {
            (Some(code), _) => write!(f, "exited with code {code}")?,
            (None, Some(n)) => match Signal::try_from(n) {
                Ok(name) => write!(f, "terminated by {name}")?,
                Err(_) => write!(f, "terminated by signal {n}")?,
            },
            (None, None) => f.write_str("exited with an unknown status")?,
        }
        write!(f, " after {:?}", self.uptime)?;
        if self.was_killed() {
            f.write_str(match (self.killed_by_us, self.oom) {
                (true, _) => ", killed by the entrypoint",
                (_, OomKilled::Yes) => ", out of memory",
                (_, OomKilled::No) => ", not an OOM kill",
                (_, OomKilled::Unknown) => ", possibly an OOM kill",
            })?;
        }
        Ok(())
    }
}

/// The result of [`Child::stop`](super::Child::stop).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopOutcome {
    pub exit: Exit,
    /// The child did not exit within the grace period, so its process group was killed.
    pub killed_after_grace_period: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit(raw: i32, by_us: bool, counters: (Option<u64>, Option<u64>)) -> Exit {
        let mut e = Exit::from_status(
            Some(ExitStatus::from_raw(raw)),
            by_us,
            counters,
            Duration::ZERO,
        );
        e.uptime = Duration::from_millis(1500);
        e
    }

    #[test]
    fn codes_and_signals_follow_the_shells_convention() {
        assert_eq!(exit(3 << 8, false, (None, None)).code_to_propagate(), 3);
        assert_eq!(exit(15, false, (None, None)).code_to_propagate(), 143);
        assert_eq!(exit(9, false, (None, None)).code_to_propagate(), 137);
        assert_eq!(
            Exit::from_status(None, false, (None, None), Duration::ZERO).code_to_propagate(),
            255
        );
    }

    #[test]
    fn a_kill_by_the_entrypoint_is_never_an_oom_kill() {
        assert_eq!(exit(9, false, (Some(1), Some(2))).oom, OomKilled::Yes);
        assert_eq!(
            exit(137 << 8, false, (Some(1), Some(2))).oom,
            OomKilled::Yes
        );
        assert_eq!(exit(9, false, (Some(1), Some(1))).oom, OomKilled::No);
        assert_eq!(exit(9, false, (None, Some(1))).oom, OomKilled::Unknown);
        assert_eq!(exit(9, true, (Some(1), Some(2))).oom, OomKilled::No);
        assert_eq!(exit(101 << 8, false, (Some(1), Some(2))).oom, OomKilled::No);
        assert_eq!(
            Exit::from_status(None, false, (Some(1), Some(1)), Duration::ZERO).oom,
            OomKilled::Unknown
        );
    }

    #[test]
    fn the_message_names_the_cause() {
        let text = |e: Exit| e.to_string();
        assert_eq!(
            text(exit(0, false, (None, None))),
            "exited with code 0 after 1.5s"
        );
        assert_eq!(
            text(exit(9, false, (Some(0), Some(1)))),
            "terminated by SIGKILL after 1.5s, out of memory"
        );
        assert_eq!(
            text(exit(9, true, (None, None))),
            "terminated by SIGKILL after 1.5s, killed by the entrypoint"
        );
        assert_eq!(
            text(exit(9, false, (None, None))),
            "terminated by SIGKILL after 1.5s, possibly an OOM kill"
        );
    }
}
