//! Random numbers from the operating system's entropy or from a seed.

use std::sync::Arc;

use parking_lot::Mutex;

/// A random number generator that must not be used for secrets. Clones share its state.
#[derive(Clone, Debug)]
pub struct Random(Arc<Mutex<fastrand::Rng>>);

impl Random {
    /// Creates a generator that the operating system seeds.
    #[expect(clippy::disallowed_methods, reason = "where the operating system's randomness comes in")]
    pub fn from_os_entropy() -> Self {
        Self(Arc::new(Mutex::new(fastrand::Rng::new())))
    }

    /// The former name of [`from_os_entropy`](Self::from_os_entropy), kept for programs that use the client crate.
    #[deprecated(note = "use `from_os_entropy`")]
    pub fn unforeseeable() -> Self {
        Self::from_os_entropy()
    }

    /// Creates a generator that returns the same numbers for the same seed.
    pub fn seeded(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(fastrand::Rng::with_seed(seed))))
    }

    /// Returns a random number from the whole range of `u64`.
    pub fn number(&self) -> u64 {
        self.0.lock().u64(..)
    }

    pub fn shuffle<T>(&self, items: &mut [T]) {
        self.0.lock().shuffle(items);
    }

    /// Returns a random number below `end`, or 0 if `end` is 0.
    pub fn below(&self, end: u64) -> u64 {
        if end == 0 { 0 } else { self.0.lock().u64(..end) }
    }
}
