//! Polls ECS for the service's desired state and expires old responses.
//!
//! The result is only a hint: without it, tasks rely on each other's node reports. A failure is therefore logged once
//! and never raises an alarm.

use std::time::Duration;

use planner::records::DesiredServiceState;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::service_api::{ApiError, EcsApi};
use crate::events;

/// Followers poll this many times less often than the leader. They still need the desired state in case they become
/// the leader, and to notice a scale-in to zero.
const FOLLOWER_POLL_FACTOR: u32 = 4;
/// A cached response expires after this many poll intervals.
const MAX_AGE_IN_POLLS: u32 = 3;

/// The source of the service's desired state, as a trait so that tests can script it.
pub(crate) trait DesiredStateSource: Send + Sync + 'static {
    fn wanted(&self) -> impl Future<Output = Result<DesiredServiceState, ApiError>> + Send;
}

impl DesiredStateSource for EcsApi {
    async fn wanted(&self) -> Result<DesiredServiceState, ApiError> {
        Self::fetch_desired_state(self).await
    }
}

/// The reconcile loop's handle to the background task that polls ECS for the service's desired state.
#[derive(Debug)]
pub(crate) struct ServicePoller {
    is_leader: watch::Sender<bool>,
    cached: watch::Receiver<Option<CachedResponse>>,
    poll: Duration,
    _work: AbortOnDropHandle<()>,
}

#[derive(Clone, Debug)]
struct CachedResponse {
    /// The service's desired state. If the desired revision is unknown, this is `Err` with only the desired task count.
    desired: Result<DesiredServiceState, u32>,
    at: Instant,
    /// The poll interval in effect when this response was fetched.
    pause: Duration,
}

impl ServicePoller {
    /// Spawns the poller; `poll` is the leader's interval. Requires a tokio runtime.
    pub(crate) fn start(api: impl DesiredStateSource, poll: Duration) -> Self {
        let (is_leader, leading) = watch::channel(false);
        let (cache, cached) = watch::channel(None);
        let work = Worker {
            api,
            poll,
            leading,
            cache,
            last_logged: None,
        };
        Self {
            is_leader,
            cached,
            poll,
            _work: AbortOnDropHandle::new(tokio::spawn(work.run())),
        }
    }

    /// Sets whether the local Qdrant is the Raft leader. A change triggers an immediate poll.
    pub(crate) fn set_leader(&self, leads: bool) {
        self.is_leader.send_if_modified(|old| {
            let changed = *old != leads;
            *old = leads;
            changed
        });
    }

    /// The service's desired state, if a recent response is available.
    pub(crate) fn latest(&self) -> Option<DesiredServiceState> {
        self.cached()?.ok()
    }

    /// The desired task count, if it is known but the desired revision is not.
    pub(crate) fn count_if_revision_unknown(&self) -> Option<u32> {
        self.cached()?.err()
    }

    fn cached(&self) -> Option<Result<DesiredServiceState, u32>> {
        let cached = self.cached.borrow();
        let cached = cached.as_ref()?;
        // Leadership may have changed since the response, so use the longer of the two intervals.
        let max_age = cached.pause.max(self.poll) * MAX_AGE_IN_POLLS;
        (cached.at.elapsed() < max_age).then(|| cached.desired.clone())
    }
}

struct Worker<A> {
    api: A,
    poll: Duration,
    leading: watch::Receiver<bool>,
    cache: watch::Sender<Option<CachedResponse>>,
    /// The last logged result, kept to avoid repeating the message.
    last_logged: Option<Result<DesiredServiceState, ApiError>>,
}

impl<A: DesiredStateSource> Worker<A> {
    async fn run(mut self) {
        loop {
            let pause = match *self.leading.borrow_and_update() {
                true => self.poll,
                false => self.poll * FOLLOWER_POLL_FACTOR,
            };
            let at = Instant::now();
            let answer = self.api.wanted().await;
            self.log_if_changed(&answer);
            let desired = match answer {
                Ok(desired) => Some(Ok(desired)),
                Err(ApiError::AmbiguousRevision { tasks, .. }) => Some(Err(tasks)),
                Err(_) => None,
            };
            if let Some(desired) = desired {
                self.cache
                    .send_replace(Some(CachedResponse { desired, at, pause }));
            }
            if matches!(timeout(pause, self.leading.changed()).await, Ok(Err(_))) {
                return;
            }
        }
    }

    fn log_if_changed(&mut self, answer: &Result<DesiredServiceState, ApiError>) {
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
            Ok(DesiredServiceState {
                revision,
                task_count: tasks,
                ..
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
