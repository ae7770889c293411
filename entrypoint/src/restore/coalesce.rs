//! Shares one expensive read among the collections of a batch.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::Mutex;

use super::outcome::StepResult;

/// Coalesces concurrent reads: callers that arrive during a read share the result of the next one. The result always
/// comes from a read that began after the call, so it is never staler than a separate read would be.
pub(super) struct CoalescedRead<T>(Mutex<Option<(Instant, StepResult<Arc<T>>)>>);

impl<T> Default for CoalescedRead<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> CoalescedRead<T> {
    pub(super) async fn get(
        &self,
        read: impl Future<Output = StepResult<T>>,
    ) -> StepResult<Arc<T>> {
        let called = Instant::now();
        let mut last = self.0.lock().await;
        if let Some((began, value)) = &*last
            && *began > called
        {
            return value.clone();
        }
        let began = Instant::now();
        let value = read.await.map(Arc::new);
        *last = Some((began, value.clone()));
        value
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn callers_share_only_reads_that_began_after_they_called() {
        let (shared, reads) = (CoalescedRead::default(), Cell::new(0));
        let get = || {
            shared.get(async {
                let number = reads.replace(reads.get() + 1);
                tokio::task::yield_now().await;
                Ok(number)
            })
        };
        let all = futures::future::try_join_all([get(), get(), get()]).await;
        assert_eq!(all.unwrap(), [0, 1, 1].map(Arc::new));
        assert_eq!(*get().await.unwrap(), 2);
    }
}
