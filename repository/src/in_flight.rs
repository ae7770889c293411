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
