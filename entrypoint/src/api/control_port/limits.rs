//! The limits on the size and the rate of operators' requests.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::body::Bytes;
use axum::extract::Request;
use axum::http::header::{CONTENT_LENGTH, EXPECT};
use futures::TryStreamExt as _;

use super::refusal::Refusal;

pub(super) const MAX_BODY_KIB: usize = 64;
/// Qdrant's own limit for a request, which may have been sent here by mistake.
const MAX_DISCARDED_BYTES: usize = 32 << 20;
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const CHANGES_PER_MINUTE: u32 = 60;
pub(super) const STORE_READS_PER_MINUTE: u32 = 120;

const MINUTE: Duration = Duration::from_secs(60);

/// A task's rate limits. Clients with read access have their own, so that they cannot lock out an operator.
pub(super) struct RateLimiters {
    pub changes: RateLimiter,
    pub store_reads_of_managers: RateLimiter,
    pub store_reads_of_readers: RateLimiter,
}

impl Default for RateLimiters {
    fn default() -> Self {
        Self {
            changes: RateLimiter::new(CHANGES_PER_MINUTE),
            store_reads_of_managers: RateLimiter::new(STORE_READS_PER_MINUTE),
            store_reads_of_readers: RateLimiter::new(STORE_READS_PER_MINUTE),
        }
    }
}

/// A token bucket that holds one minute's requests.
pub(super) struct RateLimiter {
    per_minute: u32,
    full_at: Mutex<Instant>,
}

impl RateLimiter {
    fn new(per_minute: u32) -> Self {
        Self {
            per_minute,
            full_at: Mutex::new(Instant::now()),
        }
    }

    /// Counts a request, unless it is refused.
    pub(super) fn try_acquire(&self, now: Instant) -> Result<(), Refusal> {
        let mut full_at = self.full_at.lock().unwrap_or_else(PoisonError::into_inner);
        let next = now.max(*full_at) + MINUTE / self.per_minute;
        let wait = next.saturating_duration_since(now + MINUTE);
        if !wait.is_zero() {
            return Err(Refusal::RateLimited {
                per_minute: self.per_minute,
                retry_after: wait.as_secs() + u64::from(wait.subsec_nanos() > 0),
            });
        }
        *full_at = next;
        Ok(())
    }
}

/// Reads the whole body, within the limits on its size and time.
pub(super) async fn read_limited_body(request: Request) -> Result<Request<Bytes>, Refusal> {
    let (parts, body) = request.into_parts();
    let (limit, mut chunks) = (MAX_BODY_KIB * 1024, body.into_data_stream());
    let announced = parts.headers.get(CONTENT_LENGTH);
    let announced = announced.and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
    let is_announced_too_large = announced.is_some_and(|length| length > limit);
    // Such a client sends nothing before it has an answer.
    if is_announced_too_large && parts.headers.contains_key(EXPECT) {
        return Err(Refusal::BodyTooLarge);
    }
    let (mut kept, mut received) = (Vec::new(), 0);
    // Most clients read the response only after they have sent everything, and would see a broken pipe instead.
    let read = async {
        while received <= MAX_DISCARDED_BYTES {
            let Some(chunk) = chunks.try_next().await? else {
                break;
            };
            received += chunk.len();
            if received <= limit {
                kept.extend_from_slice(&chunk);
            }
        }
        Ok::<_, axum::Error>(())
    };
    let read = tokio::time::timeout(BODY_TIMEOUT, read).await;
    match read {
        _ if is_announced_too_large || received > limit => Err(Refusal::BodyTooLarge),
        Err(_) => Err(Refusal::BodyTimedOut),
        Ok(Err(error)) => Err(Refusal::BodyUnreadable(error.to_string())),
        Ok(Ok(())) => Ok(Request::from_parts(parts, kept.into())),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use axum::body::Body;

    use super::*;

    #[test]
    fn a_rate_allows_a_burst_and_refills_despite_refused_requests() {
        let rate = RateLimiter::new(6);
        let start = Instant::now();
        let wait = |second| match rate.try_acquire(start + Duration::from_secs(second)) {
            Ok(()) => 0,
            Err(Refusal::RateLimited { retry_after, .. }) => retry_after,
            Err(other) => panic!("{other}"),
        };
        assert_eq!([0; 7].map(wait), [0, 0, 0, 0, 0, 0, 10]);
        assert_eq!([9, 10, 10].map(wait), [1, 0, 10]);
        assert_eq!([3600; 7].map(wait), [0, 0, 0, 0, 0, 0, 10]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_of_unknown_length_is_limited_in_size_and_time() {
        type Piece = std::io::Result<&'static str>;
        let page = || std::io::Result::Ok(vec![b' '; 4096]);
        let endless = Body::from_stream(futures::stream::repeat_with(page));
        let refusal = read_limited_body(Request::new(endless)).await.unwrap_err();
        assert_matches!(refusal, Refusal::BodyTooLarge);
        let stalled = Body::from_stream(futures::stream::pending::<Piece>());
        let refusal = read_limited_body(Request::new(stalled)).await.unwrap_err();
        assert_matches!(refusal, Refusal::BodyTimedOut);
    }
}
