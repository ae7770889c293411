//! Makes writes that touch the same point wait for each other, in the order of arrival.
//!
//! Writes to different points commute, so replicas may apply them in any order and they run concurrently. A write by
//! filter can touch any point and runs alone.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use segment::types::PointIdType;
use smallvec::SmallVec;
use tokio::sync::{Mutex, OwnedMutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// A mutex that one write holds for as long as it is waiting or running. Later writes wait on it.
type Running = Arc<Mutex<()>>;

/// The locks of one shard.
#[derive(Default)]
pub struct PointLocks {
    shard: RwLock<()>,
    /// For each point, the writes that are running or waiting, in the order of arrival.
    queues: parking_lot::Mutex<HashMap<PointIdType, SmallVec<[Running; 1]>>>,
}

/// Guard that blocks conflicting writes until it is dropped.
pub enum Locked<'a> {
    Shard { _all: RwLockWriteGuard<'a, ()> },
    Points { _some: Points<'a> },
}

pub struct Points<'a> {
    locks: &'a PointLocks,
    ids: Vec<PointIdType>,
    running: OwnedMutexGuard<()>,
    _shard: RwLockReadGuard<'a, ()>,
}

impl PointLocks {
    /// Waits for all earlier writes to these points; `None` stands for every point.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: a write waits for each earlier one, not only for the last.
    pub async fn lock(&self, ids: Option<Vec<PointIdType>>) -> Locked<'_> {
        let Some(ids) = ids else {
            return Locked::Shard {
                _all: self.shard.write().await,
            };
        };
        let shard = self.shard.read().await;
        let own = Running::default();
        let running = Arc::clone(&own).lock_owned().await;
        let mut earlier: Vec<Running> = Vec::new();
        {
            let mut queues = self.queues.lock();
            for id in &ids {
                let queue = queues.entry(*id).or_default();
                // A write can name a point twice.
                if !queue.last().is_some_and(|last| Arc::ptr_eq(last, &own)) {
                    earlier.extend(queue.iter().cloned());
                    queue.push(Arc::clone(&own));
                }
            }
        }
        earlier.dedup_by(|a, b| Arc::ptr_eq(a, b));
        let points = Points {
            locks: self,
            ids,
            running,
            _shard: shard,
        };
        for write in earlier {
            drop(write.lock().await);
        }
        Locked::Points { _some: points }
    }
}

impl Drop for Points<'_> {
    fn drop(&mut self) {
        let own = OwnedMutexGuard::mutex(&self.running);
        let mut queues = self.locks.queues.lock();
        for id in &self.ids {
            if let Entry::Occupied(mut queue) = queues.entry(*id) {
                queue.get_mut().retain(|write| !Arc::ptr_eq(write, own));
                if queue.get().is_empty() {
                    queue.remove();
                }
            }
        }
        if queues.is_empty() {
            // Release the memory that a large batch may have allocated.
            queues.shrink_to(1024);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn ids(ids: &[u64]) -> Option<Vec<PointIdType>> {
        Some(ids.iter().copied().map(PointIdType::NumId).collect())
    }

    #[tokio::test]
    async fn only_writes_to_the_same_point_wait() {
        let locks = PointLocks::default();
        let first = locks.lock(ids(&[1, 2, 2])).await;
        assert!(locks.lock(ids(&[3])).now_or_never().is_some());
        let mut second = Box::pin(locks.lock(ids(&[2, 4])));
        let mut third = Box::pin(locks.lock(ids(&[4])));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(third.as_mut().now_or_never().is_none(), "no overtaking");
        drop(first);
        drop(second.await);
        drop(third.await);
        assert!(locks.queues.lock().is_empty());
    }

    #[tokio::test]
    async fn a_canceled_write_lets_none_overtake() {
        let locks = PointLocks::default();
        let first = locks.lock(ids(&[1])).await;
        let mut canceled = Box::pin(locks.lock(ids(&[1])));
        let mut queued = Box::pin(locks.lock(ids(&[1])));
        assert!(canceled.as_mut().now_or_never().is_none() && queued.as_mut().now_or_never().is_none());
        drop(canceled);
        assert!(queued.now_or_never().is_none() && locks.lock(ids(&[1])).now_or_never().is_none());
        drop(first);
        assert!(locks.queues.lock().is_empty());
    }

    #[tokio::test]
    async fn a_write_by_filter_runs_alone() {
        let locks = PointLocks::default();
        let first = locks.lock(ids(&[1])).await;
        let mut by_filter = Box::pin(locks.lock(None));
        let mut later = Box::pin(locks.lock(ids(&[2])));
        assert!(by_filter.as_mut().now_or_never().is_none());
        drop(first);
        let by_filter = by_filter.await;
        assert!(later.as_mut().now_or_never().is_none());
        drop(by_filter);
        later.await;
    }
}
