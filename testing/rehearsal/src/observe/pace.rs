//! Spaces the samples of the observer, the watcher and a scenario that polls.

use std::time::Duration;

/// The longest pause, in intervals. A sample that has waited for a frozen task has used no CPU.
const LONGEST: u32 = 5;

/// The pause after a sample. A sample is slow if the machine is busy, and taking the next one at once would starve the
/// cluster under test, so sampling then gets a third of the time.
pub(crate) fn pause_after(took: Duration, interval: Duration) -> Duration {
    let relief = (took * 2).min(interval * LONGEST);
    interval.saturating_sub(took).max(relief)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slow_samples_are_taken_less_often() {
        let ms = Duration::from_millis;
        let pauses = [5, 15, 40, 500].map(|took| pause_after(ms(took), ms(50)));
        assert_eq!(pauses, [45, 35, 80, 250].map(ms));
    }
}
