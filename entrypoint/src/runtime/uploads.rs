//! What a task knows about uploads: their recent failures, and on the leader its copy of the queue.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use planner::records::QueuedUpload;
use tokio::sync::OwnedMutexGuard;

/// Nothing is left to mend after a failure, so its alarm ends by itself.
const SHOWN_FOR: Duration = Duration::from_secs(15 * 60);
const MOST_SHOWN: usize = 10;

#[derive(Clone, Debug, Default)]
pub(crate) struct Uploads {
    read_in_term: Arc<tokio::sync::Mutex<Option<u64>>>,
    known: Arc<Mutex<Known>>,
}

#[derive(Debug, Default)]
struct Known {
    queue: Vec<QueuedUpload>,
    failures: Vec<(Instant, String)>,
}

impl Uploads {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Held by whoever changes the queue. It has the Raft term in which the copy was read.
    pub(crate) async fn lock(&self) -> OwnedMutexGuard<Option<u64>> {
        Arc::clone(&self.read_in_term).lock_owned().await
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut Vec<QueuedUpload>)) {
        let queue = &mut self.known().queue;
        change(queue);
        queue.sort_by_key(|it| it.number);
    }

    /// In their order.
    pub(crate) fn all(&self) -> Vec<QueuedUpload> {
        self.known().queue.clone()
    }

    /// Those that wait, and the one that is being restored.
    pub(crate) fn unfinished(&self) -> Vec<QueuedUpload> {
        let known = self.known();
        known
            .queue
            .iter()
            .filter(|it| it.end.is_none())
            .cloned()
            .collect()
    }

    /// Notes a failure that no client may have heard of.
    pub(crate) fn raise(&self, why: String) {
        let failures = &mut self.known().failures;
        failures.retain(|(at, earlier)| at.elapsed() < SHOWN_FOR && *earlier != why);
        failures.push((Instant::now(), why));
    }

    pub(crate) fn alarm(&self) -> Option<String> {
        let known = self.known();
        let recent = known
            .failures
            .iter()
            .rev()
            .filter(|(at, _)| at.elapsed() < SHOWN_FOR);
        let mut recent: Vec<_> = recent.map(|(_, why)| why.clone()).collect();
        if recent.len() > MOST_SHOWN {
            let more = recent.split_off(MOST_SHOWN).len();
            recent.push(format!("{more} more uploads have failed"));
        }
        (!recent.is_empty()).then(|| recent.join("; and "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alarm_names_every_recent_failure_once() {
        let uploads = Uploads::default();
        assert_eq!(uploads.alarm(), None);
        for why in ["a", "b", "a"] {
            uploads.raise(why.to_owned());
        }
        assert_eq!(uploads.alarm().unwrap(), "a; and b");
        (0..MOST_SHOWN).for_each(|number| uploads.raise(number.to_string()));
        assert!(
            uploads
                .alarm()
                .unwrap()
                .ends_with("0; and 2 more uploads have failed")
        );
    }
}
