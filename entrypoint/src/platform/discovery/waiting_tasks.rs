//! Remembers tasks that asked for a node report while they wait to be admitted. The controller's
//! task then looks at once, and finds newcomers without DNS or store.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// So many addresses are remembered. Each is asked in every round.
const LIMIT: usize = 64;
/// Whoever has not knocked for so long does not wait any more.
const MEMORY: Duration = Duration::from_secs(10);

/// The waiting tasks that asked at one control port.
#[derive(Clone, Debug, Default)]
pub(crate) struct WaitingTasks {
    inner: Arc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    heard: Mutex<BTreeMap<IpAddr, Instant>>,
    news: Notify,
}

impl WaitingTasks {
    /// Somebody at this address waits.
    pub(crate) fn ask_port(&self, address: IpAddr) {
        let now = Instant::now();
        let mut heard = self.heard();
        heard.retain(|_, at| now.duration_since(*at) < MEMORY);
        if heard.len() < LIMIT || heard.contains_key(&address) {
            heard.insert(address, now);
            self.inner.news.notify_one();
        }
    }

    /// Who knocked lately.
    pub(crate) fn waiting(&self) -> Vec<IpAddr> {
        let now = Instant::now();
        let heard = self.heard();
        let lately = heard.iter();
        let lately = lately.filter(|(_, at)| now.duration_since(**at) < MEMORY);
        lately.map(|(address, _)| *address).collect()
    }

    /// Waits until a waiting task asks; one that came since the last wait ends it at once.
    pub(crate) async fn next(&self) {
        self.inner.news.notified().await;
    }

    fn heard(&self) -> std::sync::MutexGuard<'_, BTreeMap<IpAddr, Instant>> {
        self.inner
            .heard
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_knock_is_remembered_and_wakes() {
        let waiting_tasks = WaitingTasks::default();
        assert!(waiting_tasks.waiting().is_empty());
        let address: IpAddr = "10.0.0.7".parse().unwrap();
        waiting_tasks.ask_port(address);
        waiting_tasks.next().await;
        assert_eq!(waiting_tasks.waiting(), [address]);
    }

    #[test]
    fn there_is_room_for_so_many() {
        let waiting_tasks = WaitingTasks::default();
        for n in 0..=255 {
            waiting_tasks.ask_port(IpAddr::from([10, 0, 0, n]));
        }
        assert_eq!(waiting_tasks.waiting().len(), LIMIT);
    }
}
