//! A cache of parsed filters, for pull requests that contain their filter expression.

use raftmq_world::hash::HashMap;

use parking_lot::Mutex;

use crate::error::FilterError;
use crate::limits::{CACHED_FILTER_BYTES_MAX, CACHED_FILTERS_MAX};
use crate::queue::filter::Filter;

/// A cache of parsed filters with a young and an old generation. When the young generation is full, the old one is discarded and
/// the young one takes its place. A filter found in the old generation is copied to the young one, so filters in use stay cached.
#[derive(Default)]
pub(crate) struct FilterCache {
    generations: Mutex<[CacheGeneration; 2]>,
}

#[derive(Default)]
struct CacheGeneration {
    /// Filters by expression type, then by expression.
    filters: HashMap<String, HashMap<String, Filter>>,
    len: usize,
    bytes: usize,
}

impl CacheGeneration {
    fn get(&self, expression_type: &str, expression: &str) -> Option<&Filter> {
        self.filters.get(expression_type)?.get(expression)
    }
}

impl FilterCache {
    /// Returns the result of [`Filter::parse`], from the cache if possible.
    pub(crate) fn parse(
        &self,
        expression: &str,
        expression_type: Option<&str>,
    ) -> Result<Filter, FilterError> {
        let key = expression_type.unwrap_or_default();
        {
            let mut generations = self.generations.lock();
            if let Some(filter) = generations[0].get(key, expression) {
                return Ok(filter.clone());
            }
            if let Some(filter) = generations[1].get(key, expression).cloned() {
                insert_into_young_generation(&mut generations, key, expression, &filter);
                return Ok(filter);
            }
        }
        let filter = Filter::parse(expression, expression_type)?;
        if filter != Filter::All {
            insert_into_young_generation(&mut self.generations.lock(), key, expression, &filter);
        }
        Ok(filter)
    }
}

/// Caches `filter` under the expression type `key`. If the young generation is full, it first replaces the old one, whose filters
/// are evicted.
fn insert_into_young_generation(
    generations: &mut [CacheGeneration; 2],
    key: &str,
    expression: &str,
    filter: &Filter,
) {
    let [young, old] = generations;
    if young.len >= CACHED_FILTERS_MAX || young.bytes + expression.len() > CACHED_FILTER_BYTES_MAX {
        *old = std::mem::take(young);
    }
    let replaced =
        young.filters.entry(key.to_owned()).or_default().insert(expression.to_owned(), filter.clone());
    if replaced.is_none() {
        young.len += 1;
        young.bytes += expression.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl FilterCache {
        /// Returns whether this tag expression is cached, and the total number of cached filters.
        fn contains_and_len(&self, expression: &str) -> (bool, usize) {
            let generations = self.generations.lock();
            let kept = generations.iter().any(|generation| generation.get("", expression).is_some());
            (kept, generations.iter().map(|generation| generation.len).sum())
        }
    }

    #[test]
    fn cache_keeps_used_filters_and_evicts_others() {
        let cache = FilterCache::default();
        let used = cache.parse("used", None);
        assert_eq!(used, Filter::parse("used", None));
        for n in 0..10 * CACHED_FILTERS_MAX {
            cache.parse(&format!("tag{n}"), None).unwrap();
            if n % 100 == 0 {
                assert_eq!(cache.parse("used", None), used);
            }
        }
        let (kept, count) = cache.contains_and_len("used");
        assert!(kept && count <= 2 * CACHED_FILTERS_MAX, "{count}");
        assert!(!cache.contains_and_len("tag0").0);
    }

    #[test]
    fn cache_bounds_bytes_and_skips_invalid_expressions() {
        let cache = FilterCache::default();
        for n in 0..100 {
            cache.parse(&format!("{n}{}", "x".repeat(16_000)), None).unwrap();
        }
        let bytes: usize = cache.generations.lock().iter().map(|generation| generation.bytes).sum();
        assert!(bytes <= 2 * CACHED_FILTER_BYTES_MAX, "{bytes}");
        for bad in ["||", &"x".repeat(1 << 20)] {
            assert!(cache.parse(bad, None).is_err());
            assert!(!cache.contains_and_len(bad).0);
        }
        assert_eq!(cache.parse("*", None), Ok(Filter::All));
        assert!(!cache.contains_and_len("*").0);
    }
}
