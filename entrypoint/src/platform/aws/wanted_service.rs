//! Polls ECS for the service's desired state and expires old responses.
//!
//! The result is only a hint: without it, tasks rely on each other's node reports. A failure is therefore logged once
//! and never raises an alarm.

use std::time::Duration;

use planner::records::WantedService;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::service_api::{Api, ApiError};
use crate::events;

/// Followers poll this many times less often than the leader. They still need the desired state in case they become
/// the leader, and to notice a scale-in to zero.
const FOLLOWER_POLL_FACTOR: u32 = 4;
/// A cached response expires after this many poll intervals.
const MAX_AGE_IN_POLLS: u32 = 3;

/// The source of the service's desired state, as a trait so that tests can script it.
pub(crate) trait Describes: Send + Sync + 'static {
    fn wanted(&self) -> impl Future<Output = Result<WantedService, ApiError>> + Send;
}

impl Describes for Api {
    async fn wanted(&self) -> Result<WantedService, ApiError> {
        Self::wanted(self).await
    }
}

/// The reconcile loop's handle to the background task that polls ECS for the service's desired state.
#[derive(Debug)]
pub(crate) struct Wanted {
    leads: watch::Sender<bool>,
    cached: watch::Receiver<Option<CachedResponse>>,
    poll: Duration,
    _work: AbortOnDropHandle<()>,
}

#[derive(Clone, Debug)]
struct CachedResponse {
    /// The service's desired state. If the desired revision is unknown, this is `Err` with only the desired task count.
    wanted: Result<WantedService, u32>,
    at: Instant,
    /// The poll interval in effect when this response was fetched.
    pause: Duration,
}

impl Wanted {
    /// Spawns the poller; `poll` is the leader's interval. Requires a tokio runtime.
    pub(crate) fn start(api: impl Describes, poll: Duration) -> Self {
        let (leads, leading) = watch::channel(false);
        let (cache, cached) = watch::channel(None);
        let work = Worker {
            api,
            poll,
            leading,
            cache,
            last_logged: None,
        };
        Self {
            leads,
            cached,
            poll,
            _work: AbortOnDropHandle::new(tokio::spawn(work.run())),
        }
    }

    /// Sets whether the local Qdrant is the Raft leader. A change triggers an immediate poll.
    pub(crate) fn leads(&self, leads: bool) {
        self.leads.send_if_modified(|old| {
            let changed = *old != leads;
            *old = leads;
            changed
        });
    }

    /// The service's desired state, if a recent response is available.
    pub(crate) fn now(&self) -> Option<WantedService> {
        self.cached()?.ok()
    }

    /// The desired task count, if it is known but the desired revision is not.
    pub(crate) fn undecided(&self) -> Option<u32> {
        self.cached()?.err()
    }

    fn cached(&self) -> Option<Result<WantedService, u32>> {
        let cached = self.cached.borrow();
        let cached = cached.as_ref()?;
        // Leadership may have changed since the response, so use the longer of the two intervals.
        let max_age = cached.pause.max(self.poll) * MAX_AGE_IN_POLLS;
        (cached.at.elapsed() < max_age).then(|| cached.wanted.clone())
    }
}

struct Worker<A> {
    api: A,
    poll: Duration,
    leading: watch::Receiver<bool>,
    cache: watch::Sender<Option<CachedResponse>>,
    /// The last logged result, kept to avoid repeating the message.
    last_logged: Option<Result<WantedService, ApiError>>,
}

impl<A: Describes> Worker<A> {
    async fn run(mut self) {
        loop {
            let pause = match *self.leading.borrow_and_update() {
                true => self.poll,
                false => self.poll * FOLLOWER_POLL_FACTOR,
            };
            let at = Instant::now();
            let answer = self.api.wanted().await;
            self.log_if_changed(&answer);
            let wanted = match answer {
                Ok(wanted) => Some(Ok(wanted)),
                Err(ApiError::Undecided { tasks, .. }) => Some(Err(tasks)),
                Err(_) => None,
            };
            if let Some(wanted) = wanted {
                self.cache
                    .send_replace(Some(CachedResponse { wanted, at, pause }));
            }
            if matches!(timeout(pause, self.leading.changed()).await, Ok(Err(_))) {
                return;
            }
        }
    }

    fn log_if_changed(&mut self, answer: &Result<WantedService, ApiError>) {
        let same = match (&self.last_logged, answer) {
            // Compare only the error kind, because the text contains times and numbers that vary.
            (Some(Err(before)), Err(now)) => {
                std::mem::discriminant(before) == std::mem::discriminant(now)
            }
            (last_logged, now) => last_logged.as_ref() == Some(now),
        };
        if same {
            return;
        }
        match answer {
            Ok(WantedService {
                revision, tasks, ..
            }) => {
                tracing::info!(
                    event = events::WANTED,
                    tasks,
                    "The ECS service's desired count is {tasks}, at revision {revision}"
                );
            }
            Err(why) => tracing::info!(
                event = events::WANTED_UNKNOWN,
                "The ECS service's desired state is unknown: {why}"
            ),
        }
        self.last_logged = Some(answer.clone());
    }
}

#[cfg(test)]
#[path = "wanted_service_tests.rs"]
mod tests;
