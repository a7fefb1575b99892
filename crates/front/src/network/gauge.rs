//! A counter that several threads raise and lower.

use std::sync::atomic::{AtomicUsize, Ordering};

/// An atomic counter that can go up and down. It uses relaxed ordering, since it does not synchronize any other data.
#[derive(Debug, Default)]
pub(crate) struct Gauge(AtomicUsize);

impl Gauge {
    /// Adds `n` and returns the new value.
    pub(crate) fn add(&self, n: usize) -> usize {
        self.0.fetch_add(n, Ordering::Relaxed) + n
    }

    pub(crate) fn sub(&self, n: usize) {
        self.0.fetch_sub(n, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}
