//! The wall clock of the jobs. In a simulation it follows tokio's paused time.

use jiff::Timestamp;
use planner::time::Utc;

pub(crate) fn now() -> Timestamp {
    #[cfg(test)]
    if let Some(now) = simulated::now() {
        return now;
    }
    Timestamp::now()
}

/// The size from which the time that `bytes` take is derived. A simulation lets each stand for many.
pub(crate) fn timed_size(bytes: u64) -> u64 {
    #[cfg(test)]
    if simulated::now().is_some() {
        return bytes.saturating_mul(simulated::WEIGHT.get());
    }
    bytes
}

/// The current second, or `None` if it is before 1970 or too late for a backup id.
pub(crate) fn now_utc() -> Option<Utc> {
    Utc::from_unix(now().as_second().try_into().ok()?)
}

#[cfg(test)]
pub(crate) mod simulated {
    use std::cell::Cell;

    use jiff::Timestamp;
    use tokio::time::Instant;

    thread_local! {
        static START: Cell<Option<(Timestamp, Instant)>> = const { Cell::new(None) };
        pub(super) static WEIGHT: Cell<u64> = const { Cell::new(1) };
    }

    /// Runs `work` on paused time, which begins at `start`. Whatever it has spawned ends with it.
    pub(crate) fn run<T>(start: Timestamp, work: impl Future<Output = T>) -> T {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            START.set(Some((start, Instant::now())));
            let result = work.await;
            START.set(None);
            WEIGHT.set(1);
            result
        })
    }

    /// Until [`run`] ends, each byte takes as long as this many.
    pub(crate) fn set_weight(weight: u64) {
        WEIGHT.set(weight);
    }

    /// `None` outside [`run`].
    pub(crate) fn now() -> Option<Timestamp> {
        START.get().map(|(start, began)| start + began.elapsed())
    }
}
