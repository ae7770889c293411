//! Retries transient errors, such as an unresponsive Qdrant or a brief loss of leadership. Restoring a collection can
//! take hours, so one failed request must not restart it. Retrying is safe: the Raft term reveals a leader change, and
//! the collection's uuid reveals changes by a stale leader. The uuid is checked before each change and after counting
//! the points, and is stored in the restore record.

use std::time::Duration;

use tokio::time::Instant;

use super::PAUSE;
use super::outcome::{StepError, StepResult};

pub(super) const TRANSIENT_RETRY_PERIOD: Duration = Duration::from_secs(15);

/// Retries transient errors for up to [`TRANSIENT_RETRY_PERIOD`].
pub(super) async fn retry_briefly<T, F>(what: impl Fn() -> F) -> StepResult<T>
where
    F: Future<Output = StepResult<T>>,
{
    retry_for(TRANSIENT_RETRY_PERIOD, what).await
}

/// Retries transient errors for up to `time`.
pub(super) async fn retry_for<T, F>(time: Duration, what: impl Fn() -> F) -> StepResult<T>
where
    F: Future<Output = StepResult<T>>,
{
    let began = Instant::now();
    loop {
        match what().await {
            Err(StepError::Transient(_)) if began.elapsed() < time => {
                tokio::time::sleep(PAUSE).await
            }
            done => return done,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use planner::restore::wait_reason::WaitReason;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_transient_errors_are_retried() {
        let began = Instant::now();
        let late = TRANSIENT_RETRY_PERIOD - Duration::from_secs(1);
        let done = retry_briefly(|| async {
            match began.elapsed() < late {
                true => Err(WaitReason::NotFormed.into()),
                false => Ok(()),
            }
        });
        assert!(done.await.is_ok());
        let never = retry_briefly::<(), _>(|| async { Err(WaitReason::NotLeader.into()) });
        assert!(never.await.is_err());
        assert!(began.elapsed() < 3 * TRANSIENT_RETRY_PERIOD);
        let again = Instant::now();
        let over = retry_briefly::<(), _>(|| async {
            Err(StepError::StateChangedConcurrently("over".to_owned()))
        });
        assert_matches!(over.await, Err(StepError::StateChangedConcurrently(_)));
        assert_eq!(again.elapsed(), Duration::ZERO);
    }
}
