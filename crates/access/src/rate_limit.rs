//! Limits the requests and the bytes per second of each user, with token buckets that hold one second's worth.

use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::hash::HashMap;

use crate::directory::User;

/// From this many users on, those without recent requests are forgotten.
const USERS_MAX: usize = 20_000;
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// The amount that was used and is not paid off yet. It can exceed the rate, as a large message is admitted whole.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Bucket {
    used: f64,
    updated: Duration,
}

impl Bucket {
    /// Returns true if more may be used now. A rate of 0 is no limit.
    pub(crate) fn has_room(&mut self, rate: u64, now: Duration) -> bool {
        self.pay_off(rate, now);
        rate == 0 || self.used + 1.0 <= rate as f64
    }

    fn pay_off(&mut self, rate: u64, now: Duration) {
        let paid = now.saturating_sub(self.updated).as_secs_f64() * rate as f64;
        *self = Self { used: if rate == 0 { 0.0 } else { (self.used - paid).max(0.0) }, updated: now };
    }

    pub(crate) fn take(&mut self, amount: u64) {
        self.used += amount as f64;
    }
}

#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    /// The buckets for requests and for bytes, by user.
    buckets: Mutex<HashMap<String, [Bucket; 2]>>,
}

impl RateLimiter {
    pub(crate) fn has_bytes_left(&self, user: &User, now: Duration) -> bool {
        let rate = user.limits.bytes_per_second;
        self.buckets.lock().get_mut(&user.name).is_none_or(|[_, volume]| volume.has_room(rate, now))
    }

    pub(crate) fn charge(&self, user: &User, bytes: u64, now: Duration) {
        if let Some([_, volume]) = self.buckets.lock().get_mut(&user.name) {
            // The time for which the request has waited must not pay for its bytes.
            volume.pay_off(user.limits.bytes_per_second, now);
            volume.take(bytes);
        }
    }

    pub(crate) fn admit(&self, user: &User, bytes: u64, now: Duration) -> Result<(), String> {
        let mut all = self.buckets.lock();
        if all.len() >= USERS_MAX {
            all.retain(|_, [requests, _]| now < requests.updated + FORGET_AFTER);
        }
        let [requests, volume] = match all.get_mut(&user.name) {
            Some(buckets) => buckets,
            None => all.entry(user.name.clone()).or_default(),
        };
        let exceeded = |rate, unit| {
            format!(
                "the user {} is limited to {rate} {unit} per second: slow down, or raise the user's limit",
                user.name
            )
        };
        if !requests.has_room(user.limits.requests_per_second, now) {
            return Err(exceeded(user.limits.requests_per_second, "requests"));
        }
        if !volume.has_room(user.limits.bytes_per_second, now) {
            return Err(exceeded(user.limits.bytes_per_second, "bytes"));
        }
        requests.take(1);
        volume.take(bytes);
        Ok(())
    }
}
