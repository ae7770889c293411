//! Lowers the CPU priority of background threads.

/// The default niceness.
pub(crate) const NORMAL: i32 = 0;
/// The lowest priority, for work that should use only otherwise idle CPU time.
pub(crate) const LOWEST: i32 = 19;
/// The niceness for background work, which gets about a tenth of a contended CPU and all of an idle one. Such work
/// yields to latency-sensitive work but still makes progress.
pub(crate) const BACKGROUND: i32 = 10;

/// Sets the niceness of the calling thread, which the threads and processes that it starts inherit. Lowering one's own
/// priority is always permitted, so there is no error to report. Async-signal-safe.
pub(crate) fn set_thread_niceness(niceness: i32) {
    // SAFETY: the call takes only integers, and a failure has no side effects. On Linux, `who = 0` refers to the
    // calling thread rather than the process (setpriority(2), "C library/kernel differences").
    #[allow(unsafe_code, reason = "the crate nix does not offer this call")]
    unsafe {
        nix::libc::setpriority(nix::libc::PRIO_PROCESS as _, 0, niceness);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads the calling thread's niceness from /proc.
    fn niceness() -> i32 {
        let text = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        let (_, after_name) = text.rsplit_once(") ").unwrap();
        after_name.split(' ').nth(16).unwrap().parse().unwrap()
    }

    #[test]
    fn only_the_calling_thread_is_affected() {
        let before = niceness();
        let lowered = std::thread::spawn(|| {
            set_thread_niceness(LOWEST);
            niceness()
        });
        assert_eq!(lowered.join().unwrap(), LOWEST);
        assert_eq!(niceness(), before);
    }
}
