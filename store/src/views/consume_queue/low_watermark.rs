//! The low watermark of a queue: the physical offset below which its messages have expired.
//!
//! The log has one low watermark and each topic has another; the higher of the two applies. Both are replicated, and together
//! with a queue's units they determine the queue's minimum offset. So that offset is the same on every member.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::error::StoreError;

/// The low watermark of one queue.
#[derive(Debug, Default)]
pub(crate) struct LowWatermark {
    /// The low watermark of the log, which all queues share.
    log: Arc<AtomicU64>,
    /// The low watermark of the queue's topic.
    topic: AtomicU64,
    cached: Mutex<CachedFirstOffset>,
}

/// The result of the last search for the first message at or above a low watermark.
#[derive(Clone, Copy, Debug, Default)]
struct CachedFirstOffset {
    /// The low watermark at the time of the search.
    physical_offset: u64,
    /// All messages below this queue offset have expired.
    queue_offset: u64,
    /// False if the queue had no message at `queue_offset` yet.
    exists: bool,
}

impl LowWatermark {
    pub(crate) fn new(log: Arc<AtomicU64>, topic: u64) -> Self {
        Self { log, topic: topic.into(), cached: Mutex::default() }
    }

    /// Raises the low watermark of the topic.
    pub(super) fn raise(&self, physical_offset: u64) {
        self.topic.fetch_max(physical_offset, Ordering::AcqRel);
    }

    /// Returns the first offset in `first..end` whose message has not expired; `end` if there is none. `is_expired(offset,
    /// limit)` is true if the message at that offset is below the physical offset `limit`, or is missing.
    pub(super) fn first_offset(
        &self,
        first: u64,
        end: u64,
        is_expired: impl Fn(u64, u64) -> Result<bool, StoreError>,
    ) -> u64 {
        let physical_offset = self.log.load(Ordering::Acquire).max(self.topic.load(Ordering::Acquire));
        if physical_offset == 0 {
            return first;
        }
        let mut cached = self.cached.lock();
        if cached.physical_offset != physical_offset || !cached.exists {
            let from = cached.queue_offset.max(first);
            match find_first_unexpired(from, end, |offset| is_expired(offset, physical_offset)) {
                Ok(queue_offset) => {
                    *cached = CachedFirstOffset { physical_offset, queue_offset, exists: queue_offset < end };
                }
                Err(error) => {
                    tracing::error!(event = "disk-failure", %error, "cannot tell where a consume queue begins")
                }
            }
        }
        cached.queue_offset.max(first).min(end)
    }
}

/// Returns the first offset in `low..high` that has not expired; `high` if there is none.
pub(super) fn find_first_unexpired(
    mut low: u64,
    mut high: u64,
    is_expired: impl Fn(u64) -> Result<bool, StoreError>,
) -> Result<u64, StoreError> {
    // Usually nothing has expired since the last search.
    if low < high && !is_expired(low)? {
        return Ok(low);
    }
    while low < high {
        let middle = low + (high - low) / 2;
        if is_expired(middle)? {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    Ok(low)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_message_above_low_watermark_is_found_and_cached() {
        let log = Arc::<AtomicU64>::default();
        let low_watermark = LowWatermark::new(log.clone(), 0);
        let lookups = AtomicU64::new(0);
        // The records are 10 bytes apart.
        let first = |first, end| {
            lookups.store(0, Ordering::Relaxed);
            low_watermark.first_offset(first, end, |offset, limit| {
                lookups.fetch_add(1, Ordering::Relaxed);
                Ok(offset * 10 < limit)
            })
        };
        assert_eq!((first(3, 100), lookups.load(Ordering::Relaxed)), (3, 0));
        log.store(501, Ordering::Relaxed);
        assert_eq!(first(0, 100), 51);
        assert_eq!((first(0, 200), lookups.load(Ordering::Relaxed)), (51, 0));
        low_watermark.raise(700);
        low_watermark.raise(600);
        assert_eq!(first(0, 100), 70);
        // The messages below queue offset 200 expire. That is all of them, until the queue grows past 200.
        log.store(2000, Ordering::Relaxed);
        assert_eq!(first(0, 100), 100);
        assert_eq!((first(0, 150), first(0, 300), first(250, 300)), (150, 200, 250));
    }
}
