//! Warns operators before a replicated table is full.

use std::sync::Arc;
use std::time::Duration;

use crate::leader::{LeaderTask, Leadership};
use crate::limits::{BROADCASTERS_MAX, CHILD_NAME_BYTES_MAX, CHILD_OFFSETS_MAX, REGISTRATION_BYTES_MAX};
use crate::metadata::dynamic_config::DynamicConfigStore;
use crate::replica::Replica;

/// Interval at which the sizes of the replicated tables are checked.
const USAGE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A warning is logged when a table reaches this percentage of its size limit.
const USAGE_WARNING_PERCENT: usize = 80;

/// Number of entries in a table, with its limit.
#[derive(Clone, Copy, Debug)]
struct TableUsage {
    /// The warning's name for the items that `count` counts, such as "topics".
    what: &'static str,
    count: usize,
    limit: usize,
    /// The part of the warning that tells operators how to avoid reaching the limit.
    remedy: &'static str,
}

impl TableUsage {
    fn has_reached_warning_level(&self) -> bool {
        self.count.saturating_mul(100) >= self.limit.saturating_mul(USAGE_WARNING_PERCENT)
    }
}

/// Checks the sizes of the replicated tables while this member is the leader.
pub(crate) struct TableUsageMonitor {
    replica: Arc<Replica>,
    dynamic_config: Arc<DynamicConfigStore>,
}

impl LeaderTask for TableUsageMonitor {
    /// Warns once in a term about each nearly full table, and again only if its usage has dropped
    /// below the threshold in between.
    async fn lead(&self, leadership: Leadership) {
        let mut warned = Vec::new();
        loop {
            leadership.next_tick(USAGE_CHECK_INTERVAL).await;
            for TableUsage { what, count, limit, remedy } in
                tables_with_new_high_usage(&self.usages(), &mut warned)
            {
                tracing::warn!(
                    event = "table-limit",
                    count,
                    limit,
                    "the limit on {what} is nearly reached: {remedy}"
                );
            }
        }
    }
}

impl TableUsageMonitor {
    pub(crate) fn new(replica: Arc<Replica>, dynamic_config: Arc<DynamicConfigStore>) -> Self {
        Self { replica, dynamic_config }
    }

    fn usages(&self) -> [TableUsage; 9] {
        let state = self.replica.state();
        let limits = self.dynamic_config.current().tables;
        let (children, name_bytes) = self.replica.store().children().totals();
        [
            TableUsage {
                what: "topics",
                count: state.topics.count(),
                limit: limits.topics,
                remedy: "raise maxTopicCount, or have unused consumer groups deleted with their retry topics \
                     (unusedGroupReservedTime)",
            },
            TableUsage {
                what: "subscription groups",
                count: state.groups.count(),
                limit: limits.groups,
                remedy: "raise maxSubscriptionGroupCount, or have unused consumer groups deleted \
                     (unusedGroupReservedTime)",
            },
            TableUsage {
                what: "consumer offsets",
                count: state.offsets.count(),
                limit: limits.offsets,
                remedy: "raise maxConsumerOffsetCount, or have unused consumer groups deleted \
                     (unusedGroupReservedTime)",
            },
            TableUsage {
                what: "topics in a registration with the name servers, counted in bytes",
                count: state.topics.registration_bytes(),
                limit: REGISTRATION_BYTES_MAX,
                remedy: "delete unused topics, or have unused consumer groups deleted with their retry \
                    topics (unusedGroupReservedTime)",
            },
            TableUsage {
                what: "lite topics and light queues",
                count: children,
                limit: limits.children,
                remedy: "raise max_children, set lite.topic.expiration, or delete light queues",
            },
            TableUsage {
                what: "names of lite topics and light queues, counted in bytes",
                count: name_bytes,
                limit: CHILD_NAME_BYTES_MAX,
                remedy: "set lite.topic.expiration, or delete light queues",
            },
            TableUsage {
                what: "offsets in lite topics",
                count: state.offsets.children.count(),
                limit: CHILD_OFFSETS_MAX,
                remedy: "set lite.topic.expiration, or delete unused consumer groups",
            },
            TableUsage {
                what: "subscriptions to lite topics",
                count: state.lite_subscriptions.count(),
                limit: limits.lite_subscriptions,
                remedy: "raise max_lite_subscriptions, or let consumers unsubscribe",
            },
            TableUsage {
                what: "subscriptions of broadcasting consumers",
                count: state.broadcasters.count(),
                limit: BROADCASTERS_MAX,
                remedy: "forget the consumers that will not return, with `raftmq group forget-stopped GROUP`",
            },
        ]
    }
}

/// Returns the tables with high usage that are not in `warned`, and sets `warned` to all tables with high
/// usage.
fn tables_with_new_high_usage(usages: &[TableUsage], warned: &mut Vec<&'static str>) -> Vec<TableUsage> {
    let high = usages.iter().filter(|usage| usage.has_reached_warning_level());
    let new = high.clone().filter(|usage| !warned.contains(&usage.what)).copied().collect();
    *warned = high.map(|usage| usage.what).collect();
    new
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn high_usage_is_warned_of_once_until_it_was_low() {
        let mut warned = Vec::new();
        let mut warned_of = |count| {
            let topics = TableUsage { what: "topics", count, limit: 50, remedy: "" };
            let groups = TableUsage { what: "groups", count: 1, ..topics };
            tables_with_new_high_usage(&[topics, groups], &mut warned)
                .iter()
                .map(|usage| usage.what)
                .collect::<Vec<_>>()
        };
        assert!(warned_of(39).is_empty());
        assert_eq!(warned_of(40), ["topics"]);
        assert!(warned_of(60).is_empty() && warned_of(39).is_empty());
        assert_eq!(warned_of(41), ["topics"]);
    }
}
