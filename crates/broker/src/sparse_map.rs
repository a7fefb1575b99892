//! Returns the memory of hash maps, which keep their largest capacity when entries are removed.

use std::hash::Hash;

use raftmq_world::hash::HashMap;

/// A map may keep this capacity, so that one with a few changing entries does not allocate again and again.
const KEPT_CAPACITY: usize = 64;

/// Shrinks a map that is less than an eighth full. The map keeps room to double, so the average cost of a removal stays
/// constant.
pub(crate) fn shrink_if_sparse<K: Eq + Hash, V>(map: &mut HashMap<K, V>) {
    if map.capacity() > KEPT_CAPACITY && map.len() < map.capacity() / 8 {
        map.shrink_to(2 * map.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn emptied_map_returns_its_capacity() {
        let mut map: HashMap<u32, u32> = (0..10_000).map(|key| (key, key)).collect();
        for key in 0..10_000 {
            assert_eq!(map.remove(&key), Some(key));
            shrink_if_sparse(&mut map);
        }
        assert!(map.capacity() <= KEPT_CAPACITY, "{}", map.capacity());
    }
}
