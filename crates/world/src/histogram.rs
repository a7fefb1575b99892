//! Histograms with fixed buckets, which any thread updates without a lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper bounds of the buckets for durations, in µs: from 0.1 ms to an hour.
const DURATION_BOUNDS_US: [u64; 19] = [
    100,
    250,
    500,
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    60_000_000,
    600_000_000,
    3_600_000_000,
];

/// Counts values by size. The default has buckets for durations.
#[derive(Debug)]
pub struct Histogram {
    bounds: &'static [u64],
    /// One count for each bound, and a last one for larger values.
    counts: Box<[AtomicU64]>,
    sum: AtomicU64,
    /// The number of recorded units in one reported unit: durations are recorded in µs and reported in seconds.
    scale: f64,
}

/// The state of a [`Histogram`] at one moment. Durations are in seconds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HistogramCounts {
    /// Each bucket's upper bound, with the number of values above the previous bound and up to this one. The last bound is
    /// infinite.
    pub buckets: Vec<(f64, u64)>,
    pub sum: f64,
}

impl HistogramCounts {
    /// Returns the number of values in all buckets.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|(_, count)| count).sum()
    }
}

impl Default for Histogram {
    fn default() -> Self {
        Self { scale: 1e6, ..Self::with_bounds(&DURATION_BOUNDS_US) }
    }
}

impl Histogram {
    /// Creates a histogram for plain numbers. `bounds` must ascend.
    pub fn with_bounds(bounds: &'static [u64]) -> Self {
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds, counts, sum: AtomicU64::new(0), scale: 1.0 }
    }

    /// Records that `value` has occurred `times` times.
    pub fn record(&self, value: u64, times: u64) {
        self.counts[self.bounds.partition_point(|bound| *bound < value)].fetch_add(times, Ordering::Relaxed);
        self.sum.fetch_add(value.wrapping_mul(times), Ordering::Relaxed);
    }

    /// Records that `times` operations took `duration` each.
    pub fn record_duration(&self, duration: Duration, times: u64) {
        self.record(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX), times);
    }

    pub fn counts(&self) -> HistogramCounts {
        let bounds = self.bounds.iter().map(|bound| *bound as f64 / self.scale).chain([f64::INFINITY]);
        let counts = self.counts.iter().map(|count| count.load(Ordering::Relaxed));
        let sum = self.sum.load(Ordering::Relaxed) as f64 / self.scale;
        HistogramCounts { buckets: bounds.zip(counts).collect(), sum }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_on_a_bound_belongs_to_that_bucket() {
        let histogram = Histogram::with_bounds(&[10, 20]);
        [(0, 1), (10, 2), (11, 3), (21, 4)]
            .into_iter()
            .for_each(|(value, times)| histogram.record(value, times));
        let counts = histogram.counts();
        assert_eq!(counts.buckets, [(10.0, 3), (20.0, 3), (f64::INFINITY, 4)]);
        assert_eq!((counts.count(), counts.sum), (10, 137.0));
    }

    #[test]
    fn durations_are_reported_in_seconds() {
        let histogram = Histogram::default();
        histogram.record_duration(Duration::from_millis(2), 500);
        let counts = histogram.counts();
        assert!(counts.buckets.contains(&(0.0025, 500)), "{counts:?}");
        assert_eq!(counts.sum, 1.0);
    }
}
