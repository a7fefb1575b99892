//! Tracks operations in flight, and lets a task wait for all that began before a given moment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// Interval at which [`wait_until`] polls its condition.
const CONDITION_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Operations that have begun and not ended yet.
#[derive(Debug, Default)]
pub(crate) struct InFlightOperations {
    started: Mutex<StartedOperations>,
    /// Notified when an operation ends.
    operation_ended: Notify,
}

#[derive(Debug, Default)]
struct StartedOperations {
    next_number: u64,
    /// Start times of the operations in flight, keyed by a sequence number that `begin` assigns.
    started_at: BTreeMap<u64, Instant>,
}

/// Counts an operation as in flight until the guard is dropped.
#[derive(Debug)]
pub(crate) struct InFlightGuard {
    in_flight: Arc<InFlightOperations>,
    number: u64,
}

impl InFlightOperations {
    /// Counts an operation as in flight until the returned guard is dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> InFlightGuard {
        let mut started = self.started.lock();
        let number = started.next_number;
        started.next_number += 1;
        started.started_at.insert(number, Instant::now());
        InFlightGuard { in_flight: self.clone(), number }
    }

    pub(crate) fn count(&self) -> usize {
        self.started.lock().started_at.len()
    }

    /// Returns the time since the oldest operation in flight began.
    pub(crate) fn oldest_age(&self) -> Option<Duration> {
        self.started.lock().started_at.first_key_value().map(|(_, began)| began.elapsed())
    }

    /// Waits up to `max_wait` for all operations that began before this call to end. Returns false on timeout.
    pub(crate) async fn wait_for_started(&self, max_wait: Duration) -> bool {
        let next = self.started.lock().next_number;
        let waiting = async {
            loop {
                // Created before the check, so that an operation that ends after the check is not missed.
                let ended = self.operation_ended.notified();
                if self.started.lock().started_at.first_key_value().is_none_or(|(first, _)| *first >= next) {
                    return;
                }
                ended.await;
            }
        };
        timeout(max_wait, waiting).await.is_ok()
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.in_flight.started.lock().started_at.remove(&self.number);
        self.in_flight.operation_ended.notify_waiters();
    }
}

/// Waits up to `max_wait` for `condition` to become true. Returns false on timeout.
pub(crate) async fn wait_until(max_wait: Duration, condition: impl Fn() -> bool) -> bool {
    let waiting = async {
        while !condition() {
            sleep(CONDITION_POLL_INTERVAL).await;
        }
    };
    timeout(max_wait, waiting).await.is_ok()
}
