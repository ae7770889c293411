//! Runs blocking store calls concurrently, so that their latencies overlap.

use std::collections::VecDeque;
use std::thread::{Builder, JoinHandle};

use super::Error;

/// A queue of store calls, each running on its own thread. Results are returned in the order the calls started.
///
/// Dropping it joins all threads. A hung store therefore blocks the owner's thread, which has a timeout, and threads
/// cannot accumulate unnoticed.
pub(crate) struct InFlight<T>(VecDeque<JoinHandle<T>>);

impl<T: Send + 'static> InFlight<T> {
    pub(crate) fn new() -> Self {
        Self(VecDeque::new())
    }

    /// Runs `calls` with at most `limit` in flight, and yields their results in order. Calls start only while the
    /// iterator is advanced. An item is an error if a thread cannot be started.
    pub(crate) fn bounded<F>(
        limit: usize,
        mut calls: impl Iterator<Item = F>,
    ) -> impl Iterator<Item = Result<T, Error>>
    where
        F: FnOnce() -> T + Send + 'static,
    {
        let mut running = Self::new();
        std::iter::from_fn(move || {
            while running.len() < limit
                && let Some(call) = calls.next()
            {
                if let Err(error) = running.start(call) {
                    return Some(Err(error));
                }
            }
            running.wait().map(Ok)
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn start(&mut self, call: impl FnOnce() -> T + Send + 'static) -> Result<(), Error> {
        let thread = Builder::new().name("repository-io".to_owned()).spawn(call);
        let failed = |error| format!("cannot start a thread for the backup repository: {error}");
        let thread = thread.map_err(|error| Error::Files(failed(error).into()))?;
        self.0.push_back(thread);
        Ok(())
    }

    /// Whether [`InFlight::wait`] would return a result without blocking.
    pub(crate) fn is_ready(&self) -> bool {
        self.0.front().is_some_and(JoinHandle::is_finished)
    }

    /// Waits for the result of the oldest call. Returns `None` if no call is in flight.
    pub(crate) fn wait(&mut self) -> Option<T> {
        let result = self.0.pop_front()?.join();
        Some(result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    }
}

impl<T> Drop for InFlight<T> {
    fn drop(&mut self) {
        // The queue's owner has failed or was canceled, so these results are not needed.
        self.0.drain(..).for_each(|thread| drop(thread.join()));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn bounded_calls_fill_the_limit_and_return_in_order() {
        let started = Cell::new(0_usize);
        let calls = (0..5_usize).map(|n| {
            started.set(n + 1);
            move || n
        });
        let results = InFlight::bounded(3, calls).map(|n| (n.unwrap(), started.get()));
        let results: Vec<_> = results.collect();
        assert_eq!(results, [(0, 3), (1, 4), (2, 5), (3, 5), (4, 5)]);
    }
}
