//! Notices that this process has been frozen.
//!
//! Requests and disconnects queue up in the sockets of a frozen process. When it resumes, it reads old requests as if
//! they were new, and its tasks can run before the servers have seen that their clients are gone.

use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// How often the process records that it is running.
const HEARTBEAT: Duration = Duration::from_millis(200);

/// A longer gap between two heartbeats is a freeze.
const FROZEN: Duration = Duration::from_secs(1);

/// How long the servers get to read what has arrived during a freeze.
const READING: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
struct Freeze {
    began: Instant,
    input_read_at: Instant,
}

#[derive(Default)]
struct Heartbeats {
    latest: Option<Instant>,
    freeze: Option<Freeze>,
}

impl Heartbeats {
    /// Records a heartbeat, and returns the freeze whose input may still be unread.
    fn beat(&mut self, now: Instant) -> Option<Freeze> {
        if let Some(latest) = self.latest.replace(now).filter(|latest| now - *latest > FROZEN) {
            self.freeze = Some(Freeze {
                began: self.freeze.map_or(latest, |unread| unread.began),
                input_read_at: now + READING,
            });
        }
        self.freeze = self.freeze.filter(|freeze| now < freeze.input_read_at);
        self.freeze
    }
}

static HEARTBEATS: LazyLock<Mutex<Heartbeats>> = LazyLock::new(Mutex::default);

fn beat() -> Option<Freeze> {
    let mut heartbeats = HEARTBEATS.lock();
    heartbeats.beat(Instant::now())
}

/// Starts the heartbeat. Call it once, before the servers start.
///
/// # Errors
/// The thread cannot be started.
pub fn watch() -> std::io::Result<()> {
    let heartbeat = || {
        loop {
            beat();
            std::thread::sleep(HEARTBEAT);
        }
    };
    let _detached: std::thread::JoinHandle<()> = std::thread::Builder::new().name("freezes".into()).spawn(heartbeat)?;
    Ok(())
}

/// The earliest time at which a request that has just been read can have arrived.
pub fn earliest_arrival() -> Instant {
    beat().map_or_else(Instant::now, |freeze| freeze.began)
}

/// Returns at once, unless the process has just resumed.
pub async fn until_input_is_read() {
    while let Some(freeze) = beat() {
        sleep_until(freeze.input_read_at).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_freeze_counts_until_its_input_is_read() {
        let (mut heartbeats, start) = (Heartbeats::default(), Instant::now());
        let mut began = |millis| {
            let freeze = heartbeats.beat(start + Duration::from_millis(millis))?;
            Some((freeze.began - start).as_millis())
        };
        assert_eq!([0, 900, 5000, 5400].map(&mut began), [None, None, Some(900), Some(900)]);
        // A second freeze begins before the input of the first is read.
        assert_eq!([9000, 9500, 20_000].map(&mut began), [Some(900), None, Some(9500)]);
    }
}
