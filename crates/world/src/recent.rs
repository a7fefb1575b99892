//! A map that keeps its most recent entries.

use std::hash::Hash;

use crate::hash::HashMap;

/// Holds at most `MAX` entries, and at least the last `MAX / 2` that were inserted. It has two generations, and the newer one
/// replaces the older one when it is full.
#[derive(Debug)]
pub struct RecentMap<K, V, const MAX: usize> {
    newer: HashMap<K, V>,
    older: HashMap<K, V>,
}

impl<K, V, const MAX: usize> Default for RecentMap<K, V, MAX> {
    fn default() -> Self {
        Self { newer: HashMap::default(), older: HashMap::default() }
    }
}

impl<K: Hash + Eq, V, const MAX: usize> RecentMap<K, V, MAX> {
    pub fn get(&self, key: &K) -> Option<&V> {
        self.newer.get(key).or_else(|| self.older.get(key))
    }

    pub fn insert(&mut self, key: K, value: V) {
        if self.newer.len() >= MAX / 2 {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(key, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_entries_are_dropped_and_recent_ones_kept() {
        let mut map = RecentMap::<u32, u32, 4>::default();
        (0..5).for_each(|key| map.insert(key, key));
        assert_eq!(
            [0, 1, 2, 3, 4].map(|key| map.get(&key).copied()),
            [None, None, Some(2), Some(3), Some(4)]
        );
    }
}
