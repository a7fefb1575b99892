//! Hash maps whose iteration order depends on a seed.
//!
//! The maps of the standard library each have their own random order. That defends against clients who choose colliding keys, but
//! a simulated run could not be repeated with it. Here one seed applies to all maps that a thread creates: a random one per
//! process, or the one that the simulator has set.

#![expect(clippy::disallowed_types, reason = "the maps themselves, and where their seed comes from")]

use std::cell::Cell;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash, Hasher, RandomState};
use std::sync::OnceLock;

/// A hash map whose iteration order depends on the seed.
pub type HashMap<K, V> = std::collections::HashMap<K, V, SeededState>;
/// The former name, kept for programs that use the client crate.
#[deprecated(note = "use `SeededState`")]
pub type Seeded = SeededState;
/// A hash set whose iteration order depends on the seed.
pub type HashSet<K> = std::collections::HashSet<K, SeededState>;

thread_local! {
    static FIXED_SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Sets the seed of all maps that this thread creates from now on.
pub fn set_hash_seed(seed: u64) {
    FIXED_SEED.set(Some(seed));
}

/// Returns the hash of a value. It does not depend on the seed, so it is the same in every process of one build.
pub fn hash_of(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// Creates SipHash hashers that start with the seed.
#[derive(Clone, Copy, Debug)]
pub struct SeededState(u64);

impl Default for SeededState {
    fn default() -> Self {
        static PROCESS_SEED: OnceLock<u64> = OnceLock::new();
        Self(FIXED_SEED.get().unwrap_or_else(|| *PROCESS_SEED.get_or_init(|| RandomState::new().hash_one(0))))
    }
}

impl BuildHasher for SeededState {
    type Hasher = DefaultHasher;

    fn build_hasher(&self) -> DefaultHasher {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.0);
        hasher
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn iteration_order(seed: u64) -> Vec<u32> {
        set_hash_seed(seed);
        (0..100).collect::<HashSet<u32>>().into_iter().collect()
    }

    #[test]
    fn seed_decides_map_order() {
        assert_eq!(iteration_order(1), iteration_order(1));
        assert_ne!(iteration_order(1), iteration_order(2));
    }
}
