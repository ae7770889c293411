//! Detects when a disk or memory is nearly full, based on its usage and growth rate.
//!
//! The caller passes in the time. The thresholds have hysteresis, so that a value near a threshold does not make the
//! alarm flap.

pub mod scale_out;
pub mod update_time;

use core::time::Duration;
use std::collections::VecDeque;

use crate::records::Usage;

/// The usage at which the alarm is raised, and the usage below which it clears.
const HIGH: (f64, f64) = (0.80, 0.75);
/// The projected time until full at which the alarm is raised, and the time above which it clears.
const SOON: (Duration, Duration) = (hours(6), hours(12));
/// The period over which the growth rate is measured.
const WINDOW: Duration = hours(1);
/// Samples that span less than this give no reliable growth rate.
const MIN_WINDOW: Duration = Duration::from_secs(20 * 60);
/// The minimum interval between stored samples.
const SAMPLE: Duration = Duration::from_secs(60);
/// A disk with fewer free bytes than this, or less than `RESERVE_PART` of its size free, counts as full.
const RESERVE: u64 = 512 << 20;
const RESERVE_PART: f64 = 0.02;

const fn hours(count: u64) -> Duration {
    Duration::from_secs(count * 3600)
}

/// The alarm conditions that currently apply to a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsageAlarmConditions {
    /// Usage is above the high threshold.
    pub is_usage_high: bool,
    /// The resource will soon be full at the current growth rate.
    pub fills_soon: bool,
    /// Almost no space is left.
    pub full: bool,
}

/// The usage history of one disk, or of memory.
#[derive(Clone, Debug, Default)]
pub struct UsageHistory {
    samples: VecDeque<(Duration, u64)>,
    pressure: UsageAlarmConditions,
}

impl UsageHistory {
    /// Records the usage at time `at`, which may come from any monotonic clock.
    pub fn observe(&mut self, at: Duration, level: Usage) -> UsageAlarmConditions {
        let due = |(last, _): &(Duration, u64)| at.saturating_sub(*last) >= SAMPLE;
        if self.samples.back().is_none_or(due) {
            self.samples.push_back((at, level.used_bytes));
        }
        while let Some((first, _)) = self.samples.front()
            && at.saturating_sub(*first) > WINDOW
        {
            self.samples.pop_front();
        }
        let part = level.used_fraction();
        let left = self.full_in(level);
        let limit = if self.pressure.fills_soon {
            SOON.1
        } else {
            SOON.0
        };
        self.pressure = UsageAlarmConditions {
            is_usage_high: part
                >= if self.pressure.is_usage_high {
                    HIGH.1
                } else {
                    HIGH.0
                },
            fills_soon: left.is_some_and(|left| left <= limit),
            full: level.total_bytes > 0
                && (level.free_bytes() < RESERVE || part > 1.0 - RESERVE_PART),
        };
        self.pressure
    }

    /// The projected time until full; `None` if usage is not growing or there are too few samples.
    fn full_in(&self, level: Usage) -> Option<Duration> {
        let (first, last) = (self.samples.front()?, self.samples.back()?);
        if last.0.saturating_sub(first.0) < MIN_WINDOW {
            return None;
        }
        let rate = slope(&self.samples)?;
        let seconds = level.free_bytes() as f64 / rate;
        // Ignore projections of decades or more, which could also overflow a `Duration`.
        (rate > 0.0 && seconds < 1e9).then(|| Duration::from_secs_f64(seconds))
    }
}

/// The growth in bytes per second. A least-squares fit keeps a single spike, such as a segment merge, from dominating.
fn slope(samples: &VecDeque<(Duration, u64)>) -> Option<f64> {
    let count = samples.len() as f64;
    let points = || {
        samples
            .iter()
            .map(|(at, used)| (at.as_secs_f64(), *used as f64))
    };
    let (x, y) = points().fold((0.0, 0.0), |(x, y), point| (x + point.0, y + point.1));
    let (x, y) = (x / count, y / count);
    let spread: f64 = points().map(|point| (point.0 - x).powi(2)).sum();
    let along: f64 = points().map(|point| (point.0 - x) * (point.1 - y)).sum();
    (spread > 0.0).then(|| along / spread)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn at(used_bytes: u64) -> Usage {
        Usage {
            used_bytes,
            total_bytes: 100 * GIB,
        }
    }

    fn minutes(count: u64) -> Duration {
        Duration::from_secs(60 * count)
    }

    #[test]
    fn high_is_raised_at_eighty_percent_and_clears_with_hysteresis() {
        let mut disk = UsageHistory::default();
        let mut high = |minute, part| disk.observe(minutes(minute), at(part * GIB)).is_usage_high;
        assert!(!high(0, 79));
        assert!(high(1, 80));
        assert!(high(2, 76), "stays raised just below the threshold");
        assert!(!high(3, 74));
    }

    #[test]
    fn steady_growth_is_projected() {
        let mut disk = UsageHistory::default();
        // At 100 MiB per minute, 60 GiB fill up in ten hours and 30 GiB in five.
        let mut soon = None;
        for minute in 0..600 {
            let pressure = disk.observe(minutes(minute), at(40 * GIB + minute * (100 << 20)));
            if pressure.fills_soon && soon.is_none() {
                soon = Some(minute);
            }
        }
        let soon = soon.unwrap();
        assert!((240..280).contains(&soon), "{soon}");
    }

    #[test]
    fn a_short_history_or_flat_usage_projects_no_growth() {
        let mut disk = UsageHistory::default();
        assert!(!disk.observe(minutes(0), at(10 * GIB)).fills_soon);
        assert!(
            !disk.observe(minutes(5), at(50 * GIB)).fills_soon,
            "five minutes"
        );
        let mut still = UsageHistory::default();
        for minute in 0..120 {
            assert!(!still.observe(minutes(minute), at(70 * GIB)).fills_soon);
        }
    }

    #[test]
    fn almost_no_free_space_counts_as_full_at_any_disk_size() {
        let mut disk = UsageHistory::default();
        assert!(!disk.observe(minutes(0), at(97 * GIB)).full);
        assert!(disk.observe(minutes(1), at(99 * GIB)).full);
        let small = Usage {
            used_bytes: GIB,
            total_bytes: GIB + (400 << 20),
        };
        assert!(UsageHistory::default().observe(minutes(0), small).full);
        let none = Usage {
            used_bytes: 0,
            total_bytes: 0,
        };
        assert_eq!(
            UsageHistory::default().observe(minutes(0), none),
            UsageAlarmConditions::default()
        );
    }
}
