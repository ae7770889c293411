//! Makes writes that touch the same point wait for each other, in the order of arrival.
//!
//! Writes to different points commute, so replicas may apply them in any order and they run concurrently. A write by
//! filter can touch any point and runs alone.

use std::collections::HashMap;
use std::sync::Arc;

use segment::types::PointIdType;
use tokio::sync::{Mutex, OwnedMutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// A mutex that one write holds for as long as it is waiting or running. Later writes wait on it.
type Running = Arc<Mutex<()>>;

/// The locks of one shard.
#[derive(Default)]
pub struct PointLocks {
    shard: RwLock<()>,
    /// For each point, the mutex of the most recent write to it.
    last: parking_lot::Mutex<HashMap<PointIdType, Running>>,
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
    /// Not cancel safe: later writes wait only for this one, so canceling it would let them overtake earlier writes.
    pub async fn lock(&self, ids: Option<Vec<PointIdType>>) -> Locked<'_> {
        let Some(ids) = ids else {
            return Locked::Shard {
                _all: self.shard.write().await,
            };
        };
        let shard = self.shard.read().await;
        let own = Running::default();
        let running = Arc::clone(&own).lock_owned().await;
        let mut earlier: Vec<Running> = {
            let mut last = self.last.lock();
            let replaced = ids.iter().filter_map(|id| last.insert(*id, Arc::clone(&own)));
            replaced.filter(|write| !Arc::ptr_eq(write, &own)).collect()
        };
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
        let mut last = self.locks.last.lock();
        for id in &self.ids {
            if last.get(id).is_some_and(|write| Arc::ptr_eq(write, own)) {
                last.remove(id);
            }
        }
        if last.is_empty() {
            // Release the memory that a large batch may have allocated.
            last.shrink_to(1024);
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
        assert!(locks.last.lock().is_empty());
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
