//! The intervals at which the leader scans for expired messages, and at which every member counts the pending ones.

use std::time::Duration;

/// The longest pause between two scans; RocketMQ's interval.
const RETENTION_SCAN_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// With a short retention time, the scan interval is the retention time divided by this number, but at least
/// `SCAN_INTERVAL_MIN`.
const SCAN_INTERVAL_DIVISOR: u32 = 8;
const SCAN_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// Pending messages that are not counted yet take at most the free space divided by this number.
const UNCOUNTED_SPACE_DIVISOR: u64 = 8;
/// A full disk must not cause a census for each entry.
const CENSUS_STEP_BYTES_MIN: u64 = 4096;

/// Returns true if a log that has grown by `bytes` in `time` fills a good part of a segment between two ordinary scans. A scan
/// could then expire several segments, of which a member recycles only one. Deleting the others slows the disk down.
pub(super) fn grows_fast(bytes: u64, time: Duration, segment_bytes: u64) -> bool {
    u128::from(bytes) * RETENTION_SCAN_INTERVAL_MAX.as_millis()
        > u128::from(segment_bytes / 4) * time.as_millis()
}

/// Returns the interval of scans for a retention time.
pub(crate) fn scan_interval(retention_time: Duration) -> Duration {
    RETENTION_SCAN_INTERVAL_MAX.min(retention_time / SCAN_INTERVAL_DIVISOR).max(SCAN_INTERVAL_MIN)
}

/// Returns the growth of the log after which the pending messages are counted again. It is at most a segment, because other
/// programs can take the free space meanwhile.
pub(super) fn census_step_bytes(free_bytes: u64, segment_bytes: u64) -> u64 {
    (free_bytes / UNCOUNTED_SPACE_DIVISOR).min(segment_bytes).max(CENSUS_STEP_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_grows_fast_from_a_quarter_of_a_segment_in_ten_seconds() {
        let is_fast = |mib: u64, seconds| grows_fast(mib << 20, Duration::from_secs(seconds), 1 << 30);
        assert!(is_fast(257, 10) && is_fast(26, 1));
        assert!(!is_fast(256, 10) && !is_fast(25, 1) && !is_fast(0, 0));
    }
}
