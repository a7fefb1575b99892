//! Remembers brokers, as name servers forget one at once when all its members are down.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_api::tr;
use raftmq_api::{Finding, FindingName, Severity};

/// A node looks for brokers at this interval, besides at each operation.
pub(crate) const LOOKUP_INTERVAL: Duration = Duration::from_secs(60);
/// A broker that has been missing for this long counts as taken out of service.
const REMEMBERED_MS: i64 = 24 * 3_600_000;

/// The brokers that this node has seen, each with the time since which it is missing.
#[derive(Default)]
pub(crate) struct KnownBrokers(Mutex<BTreeMap<String, Option<i64>>>);

impl KnownBrokers {
    pub(crate) fn forget(&self, name: &str) {
        self.0.lock().remove(name);
    }

    /// Records the brokers that are listed now, and returns a finding for each other one.
    pub(crate) fn vanished(&self, listed: &[&str], now_ms: i64) -> Vec<Finding> {
        let mut known = self.0.lock();
        known.retain(|_, since_ms| now_ms - *since_ms.get_or_insert(now_ms) < REMEMBERED_MS);
        known.extend(listed.iter().map(|name| ((*name).to_owned(), None)));
        let finding = |(name, _): (&String, _)| {
            Finding::new(
                FindingName::BrokerVanished,
                Severity::Critical,
                tr!("finding-broker-vanished", name),
                tr!("finding-broker-vanished-remedy"),
            )
        };
        known.iter().filter(|(_, since_ms)| since_ms.is_some()).map(finding).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_is_reported_until_it_returns_or_a_day_has_passed() {
        let known = KnownBrokers::default();
        assert!(known.vanished(&["a", "b", "c"], 0).is_empty());
        assert_eq!(known.vanished(&["a"], REMEMBERED_MS).len(), 2);
        assert!(known.vanished(&["a", "b"], REMEMBERED_MS + 1)[0].text.contains("lists c "));
        assert!(known.vanished(&["a", "b"], 2 * REMEMBERED_MS).is_empty());
    }
}
