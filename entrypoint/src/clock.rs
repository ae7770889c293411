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
    }

    /// Runs `work` on paused time, which begins at `start`. Whatever it has spawned ends with it.
    pub(crate) fn run<T>(start: Timestamp, work: impl Future<Output = T>) -> T {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            START.set(Some((start, Instant::now())));
            let result = work.await;
            START.set(None);
            result
        })
    }

    /// `None` outside [`run`].
    pub(crate) fn now() -> Option<Timestamp> {
        START.get().map(|(start, began)| start + began.elapsed())
    }
}
