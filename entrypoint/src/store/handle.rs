//! The store's records for async code: one read and one write at a time, each with a deadline.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::blocking::{Call, Pool};
use super::{Created, Key, Op, Prefix, Store, StoreError};

/// A cheap-to-clone, async view of a [`Store`] in which every call ends within the deadline.
///
/// Reads are done one at a time, in the order asked, and so are
/// writes. A future that is dropped early gives up the answer, not the call: a write that
/// had begun goes on.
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

/// How a write stands after its deadline or before.
#[derive(Debug)]
#[must_use]
pub(crate) enum Write<T> {
    /// It ended, with this.
    Written(T),
    /// It did not answer yet and may still take effect, at any time. Until it is decided every
    /// further write is answered [`StoreError::StillPending`].
    Pending(PendingWrite<T>),
}

/// A write without an answer. Dropping it forgets the answer but does not stop the write.
#[derive(Debug)]
pub(crate) struct PendingWrite<T> {
    call: Call,
    answer: oneshot::Receiver<Result<T, StoreError>>,
}

impl StoreHandle {
    /// Every call will be answered within about `deadline`.
    #[must_use]
    pub(crate) fn new(store: Arc<dyn Store>, deadline: Duration) -> Self {
        let shared = Shared {
            place: store.describe(),
            deadline,
            store,
            reader: Pool::resident("store-read"),
            writer: Pool::resident("store-write"),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Where the store is ([`Store::describe`]).
    #[must_use]
    pub(crate) fn describe(&self) -> &str {
        &self.shared.place
    }

    /// How long one call may take.
    #[must_use]
    pub(crate) fn deadline(&self) -> Duration {
        self.shared.deadline
    }

    /// The calls that are past their deadline now: none, one or two.
    #[cfg(test)]
    fn stuck(&self) -> Vec<super::Stuck> {
        [&self.shared.reader, &self.shared.writer]
            .into_iter()
            .flat_map(Pool::stuck)
            .collect()
    }

    /// [`Store::read`].
    ///
    /// # Errors
    /// Those of the store, [`StoreError::NoAnswer`] after the deadline, and [`StoreError::Busy`]
    /// when an earlier reading call hangs.
    pub(crate) async fn read(&self, key: &Key) -> Result<Option<Vec<u8>>, StoreError> {
        let call = self.call(Op::Read, key.as_str());
        let key = key.clone();
        self.ask(call, move |store| store.read(&key)).await
    }

    /// [`Store::list`].
    ///
    /// # Errors
    /// As [`StoreHandle::read`].
    pub(crate) async fn list(&self, prefix: &Prefix) -> Result<Vec<Key>, StoreError> {
        let call = self.call(Op::List, &prefix.to_string());
        let prefix = prefix.clone();
        self.ask(call, move |store| store.list(&prefix)).await
    }

    /// [`Store::shows`].
    ///
    /// # Errors
    /// As [`StoreHandle::read`].
    pub(crate) async fn shows(&self, key: &Key) -> Result<bool, StoreError> {
        let call = self.call(Op::List, key.as_str());
        let key = key.clone();
        self.ask(call, move |store| store.shows(&key)).await
    }

    /// [`Store::folders`].
    ///
    /// # Errors
    /// As [`StoreHandle::read`].
    pub(crate) async fn folders(&self, prefix: &Prefix) -> Result<Vec<String>, StoreError> {
        let call = self.call(Op::List, &prefix.to_string());
        let prefix = prefix.clone();
        self.ask(call, move |store| store.folders(&prefix)).await
    }

    /// [`Store::create`].
    ///
    /// # Errors
    /// Those of the store ([`StoreError::is_unclear`] tells whether it may have taken effect), and
    /// [`StoreError::StillPending`], not begun, when an earlier write has no answer.
    pub(crate) async fn create(
        &self,
        key: &Key,
        value: Vec<u8>,
    ) -> Result<Write<Created>, StoreError> {
        let call = self.call(Op::Create, key.as_str());
        let key = key.clone();
        self.send(call, move |store| store.create(&key, &value))
            .await
    }

    /// [`Store::put`].
    ///
    /// # Errors
    /// As [`StoreHandle::create`].
    pub(crate) async fn put(&self, key: &Key, value: Vec<u8>) -> Result<Write<()>, StoreError> {
        let call = self.call(Op::Put, key.as_str());
        let key = key.clone();
        self.send(call, move |store| store.put(&key, &value)).await
    }

    /// [`Store::remove`].
    ///
    /// # Errors
    /// As [`StoreHandle::create`].
    pub(crate) async fn remove(&self, key: &Key) -> Result<Write<bool>, StoreError> {
        let call = self.call(Op::Remove, key.as_str());
        let key = key.clone();
        self.send(call, move |store| store.remove(&key)).await
    }

    fn call(&self, op: Op, path: &str) -> Call {
        Call::new(op, path, self.shared.deadline)
    }

    async fn ask<T: Send + 'static>(
        &self,
        call: Call,
        work: impl FnOnce(&dyn Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let store = Arc::clone(&self.shared.store);
        self.shared.reader.read(call, move || work(&*store)).await
    }

    async fn send<T: Send + 'static>(
        &self,
        call: Call,
        work: impl FnOnce(&dyn Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<Write<T>, StoreError> {
        let store = Arc::clone(&self.shared.store);
        let begun = self
            .shared
            .writer
            .start(&call, move |_| work(&*store))
            .await;
        match begun.map_err(|why| call.not_begun(why)) {
            Ok(job) => {
                let (left, answer) = (call.left(), job.answer);
                PendingWrite { call, answer }.wait(left).await
            }
            Err(StoreError::Busy {
                op,
                path,
                hung,
                since,
            }) => Err(StoreError::StillPending {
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
    /// The key.
    #[must_use]
    pub(crate) fn path(&self) -> &str {
        &self.call.path
    }

    /// Waits up to `limit` for its end.
    ///
    /// # Errors
    /// Those of the write itself.
    pub(crate) async fn wait(mut self, limit: Duration) -> Result<Write<T>, StoreError> {
        match timeout(limit, &mut self.answer).await {
            Ok(Ok(result)) => result.map(Write::Written),
            Ok(Err(_)) => Err(self.call.crashed()),
            Err(_) => Ok(Write::Pending(self)),
        }
    }
}

#[cfg(test)]
mod tests;
