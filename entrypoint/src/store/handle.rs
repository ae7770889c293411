//! Async access to the store's records: one read and one write at a time, each with a deadline.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::blocking::{Call, Pool, from_thread};
use super::{CreateOutcome, Key, Op, Prefix, Store, StoreError};

/// A cheap-to-clone, async view of a [`Store`] in which every call ends within the deadline.
///
/// Reads run one at a time in FIFO order, and so do writes. Dropping a future discards the result but does not cancel
/// the call: a write that has started continues.
#[derive(Clone)]
pub(crate) struct StoreHandle {
    shared: Arc<Shared>,
}

struct Shared {
    place: String,
    deadline: Duration,
    store: Arc<dyn Store>,
    reader: Pool,
    writer: Pool,
}

/// The state of a write when it completes or its deadline expires.
#[derive(Debug)]
#[must_use]
pub(crate) enum WriteState<T> {
    /// The write completed with this result.
    Written(T),
    /// The write has not returned and may still take effect at any time. Until it returns, every further write fails
    /// with [`StoreError::EarlierWritePending`].
    Pending(PendingWrite<T>),
}

/// A write that has not returned yet. Dropping it discards the result but does not cancel the write.
#[derive(Debug)]
pub(crate) struct PendingWrite<T> {
    call: Call,
    answer: oneshot::Receiver<Result<T, StoreError>>,
}

impl StoreHandle {
    /// Wraps `store` so that every call returns within about `deadline`.
    #[must_use]
    pub(crate) fn new(store: Arc<dyn Store>, deadline: Duration) -> Self {
        let shared = Shared {
            place: store.describe(),
            deadline,
            store,
            reader: Pool::with_permanent_thread("store-read"),
            writer: Pool::with_permanent_thread("store-write"),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// The store's URL, from [`Store::describe`].
    #[must_use]
    pub(crate) fn url(&self) -> &str {
        &self.shared.place
    }

    #[must_use]
    pub(crate) fn call_timeout(&self) -> Duration {
        self.shared.deadline
    }

    /// The calls that are past their deadline: at most one read and one write.
    #[cfg(test)]
    fn stuck(&self) -> Vec<super::HungCall> {
        [&self.shared.reader, &self.shared.writer]
            .into_iter()
            .flat_map(Pool::hung_calls)
            .collect()
    }

    /// Async version of [`Store::read`].
    ///
    /// # Errors
    /// Any store error, [`StoreError::Timeout`] on timeout, or [`StoreError::EarlierCallHung`] if an earlier read is hung.
    pub(crate) async fn read(&self, key: &Key) -> Result<Option<Vec<u8>>, StoreError> {
        let call = self.call(Op::Read, key.as_str());
        let key = key.clone();
        self.run_read(call, move |store| store.read(&key)).await
    }

    /// Async version of [`Store::list`]. Fails like [`StoreHandle::read`].
    pub(crate) async fn list(&self, prefix: &Prefix) -> Result<Vec<Key>, StoreError> {
        let call = self.call(Op::List, &prefix.to_string());
        let prefix = prefix.clone();
        self.run_read(call, move |store| store.list(&prefix)).await
    }

    /// Async version of [`Store::is_listed`]. Fails like [`StoreHandle::read`].
    pub(crate) async fn is_listed(&self, key: &Key) -> Result<bool, StoreError> {
        let call = self.call(Op::List, key.as_str());
        let key = key.clone();
        self.run_read(call, move |store| store.is_listed(&key))
            .await
    }

    /// Async version of [`Store::folders`]. Fails like [`StoreHandle::read`].
    pub(crate) async fn folders(&self, prefix: &Prefix) -> Result<Vec<String>, StoreError> {
        let call = self.call(Op::List, &prefix.to_string());
        let prefix = prefix.clone();
        self.run_read(call, move |store| store.folders(&prefix))
            .await
    }

    /// Async version of [`Store::create`].
    ///
    /// # Errors
    /// Any store error; [`StoreError::may_have_succeeded`] indicates whether the write may have taken effect. Returns
    /// [`StoreError::EarlierWritePending`] without starting if an earlier write has not returned.
    pub(crate) async fn create(
        &self,
        key: &Key,
        value: Vec<u8>,
    ) -> Result<WriteState<CreateOutcome>, StoreError> {
        let call = self.call(Op::Create, key.as_str());
        let key = key.clone();
        self.run_write(call, move |store| store.create(&key, &value))
            .await
    }

    /// Async version of [`Store::put`]. Fails like [`StoreHandle::create`].
    pub(crate) async fn put(
        &self,
        key: &Key,
        value: Vec<u8>,
    ) -> Result<WriteState<()>, StoreError> {
        let call = self.call(Op::Put, key.as_str());
        let key = key.clone();
        self.run_write(call, move |store| store.put(&key, &value))
            .await
    }

    /// Async version of [`Store::remove`]. Fails like [`StoreHandle::create`].
    pub(crate) async fn remove(&self, key: &Key) -> Result<WriteState<bool>, StoreError> {
        let call = self.call(Op::Remove, key.as_str());
        let key = key.clone();
        self.run_write(call, move |store| store.remove(&key)).await
    }

    fn call(&self, op: Op, path: &str) -> Call {
        Call::new(op, path, self.shared.deadline)
    }

    async fn run_read<T: Send + 'static>(
        &self,
        call: Call,
        work: impl FnOnce(&dyn Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let store = Arc::clone(&self.shared.store);
        self.shared.reader.read(call, move || work(&*store)).await
    }

    async fn run_write<T: Send + 'static>(
        &self,
        call: Call,
        work: impl FnOnce(&dyn Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<WriteState<T>, StoreError> {
        let store = Arc::clone(&self.shared.store);
        let begun = self
            .shared
            .writer
            .start(&call, move |_| work(&*store))
            .await;
        match begun.map_err(|why| call.not_started_error(why)) {
            Ok(job) => {
                let (left, answer) = (call.time_left(), job.result_receiver);
                PendingWrite { call, answer }.wait(left).await
            }
            Err(StoreError::EarlierCallHung {
                op,
                path,
                hung,
                since,
            }) => Err(StoreError::EarlierWritePending {
                op,
                path,
                hung,
                since,
            }),
            Err(error) => Err(error),
        }
    }
}

impl<T> PendingWrite<T> {
    /// The key that is being written.
    #[must_use]
    pub(crate) fn path(&self) -> &str {
        &self.call.path
    }

    /// Waits up to `limit` for the write to complete, and returns its result or error.
    pub(crate) async fn wait(mut self, limit: Duration) -> Result<WriteState<T>, StoreError> {
        match timeout(limit, from_thread(&mut self.answer)).await {
            Ok(Ok(result)) => result.map(WriteState::Written),
            Ok(Err(_)) => Err(self.call.panic_error()),
            Err(_) => Ok(WriteState::Pending(self)),
        }
    }
}

#[cfg(test)]
mod tests;
