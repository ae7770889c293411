//! Keeps ECS task protection in the state that the reconcile loop requests: acquires it, renews it after a third of its
//! duration, and releases it.
//!
//! This runs in the background because the agent endpoint can take seconds to respond. The expiry time is calculated on
//! our monotonic clock, starting just before the successful request was sent, so it is always earlier than the expiry
//! time in ECS.

use std::time::Duration;

use planner::records::ScaleInProtectionState;
use planner::shutdown::protection::DesiredProtection;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::protection::{ProtectionApi, ProtectionError};
use crate::events;

/// The delay after the first failed request. It doubles with each further failure.
const INITIAL_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// A shorter backoff limit for `DEPLOYMENT_BLOCKED`: protection becomes available as soon as another task stops, and
/// our replicas stay unprotected until the next retry.
const MAX_BACKOFF_WHILE_BLOCKED: Duration = Duration::from_secs(5);
/// The number of consecutive failed protection requests after which the failure is considered persistent.
const FAILURE_THRESHOLD: u32 = 3;
/// Protection is treated as expired this long before it really expires, because an action that relies on it may still
/// be in flight.
const MARGIN: Duration = Duration::from_secs(10);

/// The reconcile loop's handle to the background worker that maintains task protection.
#[derive(Debug)]
pub(crate) struct ProtectionKeeper {
    desired: watch::Sender<Option<DesiredProtection>>,
    state: watch::Receiver<ProtectionState>,
    _work: AbortOnDropHandle<()>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ProtectionState {
    /// The earliest time at which the task protection confirmed by ECS can expire.
    until: Option<Instant>,
    /// The number of consecutive failed task protection requests.
    refusals: u32,
    /// The number of consecutive protection requests that failed with `DEPLOYMENT_BLOCKED`.
    blocked: u32,
    /// The message of the last failure.
    why: String,
}

impl ProtectionState {
    fn holds(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }

    fn protection(&self, now: Instant) -> ScaleInProtectionState {
        if self.blocked >= FAILURE_THRESHOLD {
            ScaleInProtectionState::DeploymentBlocked
        } else if self.holds(now) {
            ScaleInProtectionState::Active
        } else if self.refusals > 0 {
            ScaleInProtectionState::RequestFailed
        } else {
            ScaleInProtectionState::Off
        }
    }

    fn confirmed(&mut self, until: Option<Instant>) {
        *self = Self {
            until,
            ..Self::default()
        };
    }

    fn refused(&mut self, error: &ProtectionError) {
        self.refusals = self.refusals.saturating_add(1);
        self.blocked = match error.is_deployment_blocked() {
            true => self.blocked.saturating_add(1),
            false => 0,
        };
        self.why = error.to_string();
    }
}

impl ProtectionKeeper {
    /// Spawns the worker, which requests protection for `minutes` at a time. Requires a tokio runtime.
    pub(crate) fn start(endpoint: impl ProtectionApi, minutes: u32) -> Self {
        let (desired, desired_rx) = watch::channel(None);
        let (state_tx, state) = watch::channel(ProtectionState::default());
        let work = Worker {
            endpoint,
            minutes,
            length: Duration::from_secs(60) * minutes,
            requested: None,
            desired_rx,
            state: state_tx,
        };
        Self {
            desired,
            state,
            _work: AbortOnDropHandle::new(tokio::spawn(work.run())),
        }
    }

    /// Sets the desired protection state. The worker wakes up only if the state has changed.
    pub(crate) fn set_desired(&self, decision: DesiredProtection) {
        self.desired.send_if_modified(|old| {
            let new = Some(decision);
            std::mem::replace(old, new) != new
        });
    }

    pub(crate) fn protection(&self) -> ScaleInProtectionState {
        self.state.borrow().protection(Instant::now())
    }

    /// The alarm text if this task should be protected but is not. `DEPLOYMENT_BLOCKED` raises no alarm, because every
    /// new task normally waits until an old task releases its protection.
    pub(crate) fn alarm(&self) -> Option<String> {
        let state = self.state.borrow();
        let unprotected = state.protection(Instant::now()) == ScaleInProtectionState::RequestFailed;
        (unprotected && state.refusals >= FAILURE_THRESHOLD).then(|| {
            format!(
                "this task holds data but has no ECS task protection ({}), so only readiness checks limit how fast a \
                 deployment replaces tasks; check that the task role allows ecs:UpdateTaskProtection and that the task \
                 can reach the ECS API",
                state.why
            )
        })
    }
}

struct Worker<E> {
    endpoint: E,
    minutes: u32,
    /// The duration of protection that each request asks for: `minutes` as a `Duration`.
    length: Duration,
    /// The time of the last protection request that ECS may have applied, including one that got no response.
    requested: Option<Instant>,
    desired_rx: watch::Receiver<Option<DesiredProtection>>,
    state: watch::Sender<ProtectionState>,
}

impl<E: ProtectionApi> Worker<E> {
    async fn run(mut self) {
        loop {
            let decision = *self.desired_rx.borrow_and_update();
            let pause = self.reconcile(decision).await;
            if !self.wait(pause).await {
                return;
            }
        }
    }

    /// Acquires, renews or releases protection as needed. Returns the delay until the next renewal or retry, if any.
    async fn reconcile(&mut self, decision: Option<DesiredProtection>) -> Option<Duration> {
        let decision = decision?;
        let done = match decision {
            DesiredProtection::Protect(_) => self.protect(decision).await,
            // Protection was never granted or has expired, so there is nothing to release.
            DesiredProtection::Unprotect(_) if !self.may_be_protected() => {
                self.state.send_replace(ProtectionState::default());
                Ok(())
            }
            DesiredProtection::Unprotect(_) => self.release(decision).await,
        };
        match (done, decision) {
            (Ok(()), DesiredProtection::Protect(_)) => Some(self.length / 3),
            (Ok(()), DesiredProtection::Unprotect(_)) => None,
            (Err(error), _) => {
                tracing::warn!(
                    event = events::PROTECTION_REFUSED,
                    "Cannot update task protection: {error}"
                );
                self.state.send_modify(|state| state.refused(&error));
                Some(self.backoff())
            }
        }
    }

    /// Waits until the desired state changes or `pause` elapses, and logs if protection expires in the meantime.
    /// Returns `false` if the handle was dropped.
    async fn wait(&mut self, pause: Option<Duration>) -> bool {
        let end = pause.map(|pause| Instant::now() + pause);
        loop {
            let until = self.state.borrow().until;
            if until.is_some_and(|until| until <= Instant::now()) {
                let why = self.state.borrow().why.clone();
                let why = if why.is_empty() { "none" } else { &why };
                tracing::warn!(
                    event = events::PROTECTION_LOST,
                    "Task protection expired before it was renewed or released; last error: {why}"
                );
                self.state.send_modify(|state| state.until = None);
                continue;
            }
            let Some(next) = until.into_iter().chain(end).min() else {
                return self.desired_rx.changed().await.is_ok();
            };
            if let Ok(changed) = timeout_at(next, self.desired_rx.changed()).await {
                return changed.is_ok();
            }
            if end.is_some_and(|end| end <= Instant::now()) {
                return true;
            }
        }
    }

    async fn protect(&mut self, decision: DesiredProtection) -> Result<(), ProtectionError> {
        let requested = Instant::now();
        let answer = self.endpoint.protect(self.minutes).await;
        if !matches!(answer, Err(ProtectionError::Refused { .. })) {
            self.requested = Some(requested);
        }
        answer?;
        let was_protected = self.state.borrow().holds(requested);
        let until = requested + self.length.saturating_sub(MARGIN);
        self.state.send_modify(|state| state.confirmed(Some(until)));
        if !was_protected {
            let minutes = self.minutes;
            tracing::info!(event = events::PROTECTION_HELD, minutes, "{decision}");
        }
        Ok(())
    }

    async fn release(&mut self, decision: DesiredProtection) -> Result<(), ProtectionError> {
        self.endpoint.release().await?;
        self.requested = None;
        self.state.send_modify(|state| state.confirmed(None));
        tracing::info!(event = events::PROTECTION_OFF, "{decision}");
        Ok(())
    }

    /// Whether ECS may still consider this task protected.
    fn may_be_protected(&self) -> bool {
        self.requested
            .is_some_and(|requested| Instant::now() < requested + self.length)
    }

    fn backoff(&self) -> Duration {
        let (refusals, blocked) = {
            let state = self.state.borrow();
            (state.refusals, state.blocked > 0)
        };
        let doubled = INITIAL_BACKOFF * 2_u32.saturating_pow(refusals.saturating_sub(1).min(8));
        doubled.min(match blocked {
            true => MAX_BACKOFF_WHILE_BLOCKED,
            false => MAX_BACKOFF,
        })
    }
}

#[cfg(test)]
#[path = "keep_protected_tests.rs"]
mod tests;
