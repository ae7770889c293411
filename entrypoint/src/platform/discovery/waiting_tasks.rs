//! Tracks tasks that requested a node report while waiting for admission. Such a request wakes the controller's
//! reconcile loop immediately, and lets it find new tasks without DNS or the store.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// The maximum number of tracked addresses. It is bounded because each one is probed in every iteration.
const LIMIT: usize = 64;
/// A task that has not sent a request for this long is no longer considered waiting.
const TTL: Duration = Duration::from_secs(10);

/// The tasks that recently asked this task's control port for admission.
#[derive(Clone, Debug, Default)]
pub(crate) struct WaitingTasks {
    inner: Arc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    last_seen: Mutex<BTreeMap<IpAddr, Instant>>,
    notify: Notify,
}

impl WaitingTasks {
    /// Records that the task at `address` is waiting for admission, and wakes the reconcile loop.
    pub(crate) fn record_admission_request(&self, address: IpAddr) {
        let now = Instant::now();
        let mut last_seen = self.last_seen();
        last_seen.retain(|_, at| now.duration_since(*at) < TTL);
        if last_seen.len() < LIMIT || last_seen.contains_key(&address) {
            last_seen.insert(address, now);
            self.inner.notify.notify_one();
        }
    }

    /// The addresses of the tasks that asked for admission within the last [`TTL`].
    pub(crate) fn addresses(&self) -> Vec<IpAddr> {
        let now = Instant::now();
        let last_seen = self.last_seen();
        let recent = last_seen.iter();
        let recent = recent.filter(|(_, at)| now.duration_since(**at) < TTL);
        recent.map(|(address, _)| *address).collect()
    }

    /// Waits for the next request from a waiting task. Returns immediately if one arrived since the last call.
    pub(crate) async fn wait_for_request(&self) {
        self.inner.notify.notified().await;
    }

    fn last_seen(&self) -> std::sync::MutexGuard<'_, BTreeMap<IpAddr, Instant>> {
        self.inner
            .last_seen
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_is_recorded_and_wakes_the_waiter() {
        let waiting_tasks = WaitingTasks::default();
        assert!(waiting_tasks.addresses().is_empty());
        let address: IpAddr = "10.0.0.7".parse().unwrap();
        waiting_tasks.record_admission_request(address);
        waiting_tasks.wait_for_request().await;
        assert_eq!(waiting_tasks.addresses(), [address]);
    }

    #[test]
    fn the_number_of_addresses_is_bounded() {
        let waiting_tasks = WaitingTasks::default();
        for n in 0..=255 {
            waiting_tasks.record_admission_request(IpAddr::from([10, 0, 0, n]));
        }
        assert_eq!(waiting_tasks.addresses().len(), LIMIT);
    }
}
