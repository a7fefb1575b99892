//! Hash tables whose keys are numbers that the broker counts up, such as the ids of connections. No client chooses these
//! keys, so one multiplication is enough to spread them.

use std::hash::{BuildHasherDefault, Hasher};

/// This is 2^64 divided by the golden ratio.
const MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;

#[expect(clippy::disallowed_types, reason = "the order of this table is the same in every run")]
pub(super) type IdMap<V> = std::collections::HashMap<u64, V, BuildHasherDefault<IdHasher>>;
#[expect(clippy::disallowed_types, reason = "the order of this table is the same in every run")]
pub(super) type IdSet = std::collections::HashSet<u64, BuildHasherDefault<IdHasher>>;

#[derive(Default)]
pub(super) struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write_u64(&mut self, id: u64) {
        // The table takes its slot from the low bits, and the high bits of a product are the best mixed.
        self.0 = (self.0 ^ id).wrapping_mul(MULTIPLIER).rotate_left(26);
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
