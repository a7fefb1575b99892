//! Measures the tables against their limits, for the metrics and for a warning before a table is full.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raftmq_access::{RULES_MAX, USERS_MAX};
use raftmq_message::kv::KvLimits;
use raftmq_raft::CHANGE_BYTES_MAX;

use crate::clients::{ClientCounts, ClientRegistry, Connection};
use crate::leader::{LeaderTask, Leadership};
use crate::limits::{
    AWAITED_READERS_MAX, BROADCASTERS_MAX, CHILD_NAME_BYTES_MAX, CHILD_OFFSETS_MAX, FENCES_MAX,
    IN_FLIGHT_MESSAGES_MAX, ISOLATIONS_MAX, LEVEL_RECALLS_MAX, Limits, RECALLS_MAX, REGISTRATION_BYTES_MAX,
    TableLimits,
};
use crate::metadata::dynamic_config::DynamicConfigStore;
use crate::produce::transactions::HalfMessageLimit;
use crate::replica::Replica;
use crate::state::State;

/// Interval at which the sizes of the replicated tables are checked.
const USAGE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A warning is logged when a table reaches this percentage of its size limit.
const USAGE_WARNING_PERCENT: usize = 80;

/// Number of entries in a table, with its limit.
#[derive(Clone, Copy, Debug)]
pub struct TableUsage {
    /// The value of the label `table` in the metrics. A released value never changes.
    pub label: &'static str,
    /// The warning's name for the items that `count` counts, such as "topics".
    pub what: &'static str,
    pub count: usize,
    /// It is `None` if the table drops its oldest entries, and so may stay full.
    pub limit: Option<usize>,
    /// The part of the warning that tells operators how to avoid reaching the limit.
    pub remedy: &'static str,
}

impl TableUsage {
    const fn dropping_oldest(label: &'static str, count: usize) -> Self {
        Self { label, what: label, count, limit: None, remedy: "" }
    }

    pub fn has_reached_warning_level(&self) -> bool {
        self.limit.is_some_and(|limit| {
            self.count.saturating_mul(100) >= limit.saturating_mul(USAGE_WARNING_PERCENT)
        })
    }
}

/// Checks the sizes of the tables while this member is the leader.
pub(crate) struct TableUsageMonitor<C: Connection> {
    replica: Arc<Replica>,
    dynamic_config: Arc<DynamicConfigStore>,
    half_messages: Arc<HalfMessageLimit>,
    clients: Arc<ClientRegistry<C>>,
    limits: Limits,
}

impl<C: Connection> LeaderTask for TableUsageMonitor<C> {
    /// Warns once in a term about each nearly full table, and again only if its usage has dropped
    /// below the threshold in between.
    async fn lead(&self, leadership: Leadership) {
        let mut warned = Vec::new();
        loop {
            leadership.next_tick(USAGE_CHECK_INTERVAL).await;
            for TableUsage { what, count, limit, remedy, .. } in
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

impl<C: Connection> TableUsageMonitor<C> {
    pub(crate) fn new(
        replica: Arc<Replica>,
        dynamic_config: Arc<DynamicConfigStore>,
        half_messages: Arc<HalfMessageLimit>,
        clients: Arc<ClientRegistry<C>>,
        limits: &Limits,
    ) -> Self {
        Self { replica, dynamic_config, half_messages, clients, limits: limits.clone() }
    }

    pub(crate) fn usages(&self) -> Vec<TableUsage> {
        let limits = self.dynamic_config.current().tables;
        let (children, child_name_bytes) = self.replica.store().children().totals();
        let counts = OtherCounts { children, child_name_bytes, clients: self.clients.counts() };
        measure(self.replica.state(), limits, &self.limits, &counts, &self.half_messages)
    }
}

/// The sizes of the tables that are no part of [`State`].
#[derive(Default)]
struct OtherCounts {
    children: usize,
    child_name_bytes: usize,
    clients: ClientCounts,
}

/// Returns the usage of all tables that can grow.
fn measure(
    state: &State,
    limits: TableLimits,
    of_machine: &Limits,
    counts: &OtherCounts,
    half_messages: &HalfMessageLimit,
) -> Vec<TableUsage> {
    let (deferred_blocks, deferred_blocks_max) = state.deferred.usage();
    let (undecided_blocks, undecided_blocks_max) = state.deferred.undecided.usage();
    let (transactions, transactions_max) = half_messages.usage();
    let level_recalls = state
        .level_recalls
        .count_where(|recall| recall.offset >= state.delay.next_offset_of_level(recall.level));
    let directory = state.users.directory();
    let kv = state.kv.config();
    let mut usages = vec![
        TableUsage {
            label: "topics",
            what: "topics",
            count: state.topics.count(),
            limit: Some(limits.topics),
            remedy: "raise maxTopicCount, or have unused consumer groups deleted with their retry topics \
                (unusedGroupReservedTime)",
        },
        TableUsage {
            label: "groups",
            what: "subscription groups",
            count: state.groups.count(),
            limit: Some(limits.groups),
            remedy: "raise maxSubscriptionGroupCount, or have unused consumer groups deleted \
                (unusedGroupReservedTime)",
        },
        TableUsage {
            label: "offsets",
            what: "consumer offsets",
            count: state.offsets.count(),
            limit: Some(limits.offsets),
            remedy: "raise maxConsumerOffsetCount, or have unused consumer groups deleted \
                (unusedGroupReservedTime)",
        },
        TableUsage {
            label: "registration_bytes",
            what: "topics in a registration with the name servers, counted in bytes",
            count: state.topics.registration_bytes(),
            limit: Some(REGISTRATION_BYTES_MAX),
            remedy: "delete unused topics, or have unused consumer groups deleted with their retry topics \
                (unusedGroupReservedTime)",
        },
        TableUsage {
            label: "children",
            what: "lite topics and light queues",
            count: counts.children,
            limit: Some(limits.children),
            remedy: "raise max_children, set lite.topic.expiration, or delete light queues",
        },
        TableUsage {
            label: "child_name_bytes",
            what: "names of lite topics and light queues, counted in bytes",
            count: counts.child_name_bytes,
            limit: Some(CHILD_NAME_BYTES_MAX),
            remedy: "set lite.topic.expiration, or delete light queues",
        },
        TableUsage {
            label: "lite_offsets",
            what: "offsets in lite topics",
            count: state.offsets.children.count(),
            limit: Some(CHILD_OFFSETS_MAX),
            remedy: "set lite.topic.expiration, or delete unused consumer groups",
        },
        TableUsage {
            label: "lite_subscriptions",
            what: "subscriptions to lite topics",
            count: state.lite_subscriptions.count(),
            limit: Some(limits.lite_subscriptions),
            remedy: "raise max_lite_subscriptions, or let consumers unsubscribe",
        },
        TableUsage {
            label: "broadcasters",
            what: "subscriptions of broadcasting consumers",
            count: state.broadcasters.count(),
            limit: Some(BROADCASTERS_MAX),
            remedy: "forget the consumers that will not return, with `raftmq group forget-stopped GROUP`",
        },
        TableUsage {
            label: "awaited_readers",
            what: "readers that have begun a topic only on other broker groups",
            count: state.awaited_readers.count(),
            limit: Some(AWAITED_READERS_MAX),
            remedy: "delete unused consumer groups",
        },
        TableUsage {
            label: "fences",
            what: "rules of ended lanes in topics that their base groups have not read",
            count: state.fences.count(),
            limit: Some(FENCES_MAX),
            remedy: "delete the topics that only lanes read, or shorten their retention",
        },
        TableUsage {
            label: "isolations",
            what: "expressions of isolated lanes",
            count: state.isolations.count(),
            limit: Some(ISOLATIONS_MAX),
            remedy: "delete ended lanes, and wait until their messages expire",
        },
        TableUsage {
            label: "locks",
            what: "queue locks",
            count: state.locks.count(),
            limit: Some(of_machine.queue_locks),
            remedy: "stop unused orderly consumers, or give their topics fewer queues",
        },
        TableUsage {
            label: "unacknowledged_messages",
            what: "unacknowledged messages",
            count: state.pops.count(),
            limit: Some(IN_FLIGHT_MESSAGES_MAX),
            remedy: "repair the consumers that receive messages without acknowledging them",
        },
        TableUsage {
            label: "request_modes",
            what: "request modes",
            count: state.request_modes.count(),
            limit: Some(limits.groups),
            remedy: "raise max_groups, or delete unused consumer groups",
        },
        TableUsage {
            label: "deferred_blocks",
            what: "blocks of deferred messages",
            count: deferred_blocks,
            limit: Some(deferred_blocks_max),
            remedy: "let all consumers of a consumer group subscribe alike",
        },
        TableUsage {
            label: "undecided_blocks",
            what: "blocks of messages that lanes have skipped ahead of their base groups",
            count: undecided_blocks,
            limit: Some(undecided_blocks_max),
            remedy: "let base groups catch up, and reset them to the end of topics that only their lanes have read",
        },
        TableUsage {
            label: "recalls",
            what: "recalled messages",
            count: state.recalls.waiting_count(),
            limit: Some(RECALLS_MAX),
            remedy: "recall fewer messages until the recalled ones are due",
        },
        TableUsage {
            label: "level_recalls",
            what: "cancelled messages with a delay level",
            count: level_recalls,
            limit: Some(LEVEL_RECALLS_MAX),
            remedy: "cancel fewer messages until the cancelled ones are due",
        },
        TableUsage {
            label: "transactions",
            what: "open transactions",
            count: transactions,
            limit: Some(transactions_max),
            remedy: "repair the producers that leave transactions open, or end these with `raftmq transaction`",
        },
        TableUsage {
            label: "users",
            what: "users",
            count: directory.users().len(),
            limit: Some(USERS_MAX),
            remedy: "delete unused users",
        },
        TableUsage {
            label: "user_rules",
            what: "rules of users",
            count: directory.users().map(|user| user.rules.as_slice().len()).sum(),
            limit: Some(RULES_MAX),
            remedy: "delete unused rules, or use name prefixes in rules",
        },
        TableUsage {
            label: "kv_keys",
            what: "keys of the KV configuration",
            count: kv.namespaces().values().map(BTreeMap::len).sum(),
            limit: Some(KvLimits::default().keys as usize),
            remedy: "delete unused keys",
        },
        TableUsage {
            label: "producer_groups",
            what: "connected producer groups",
            count: counts.clients.producer_groups,
            limit: Some(of_machine.groups),
            remedy: "let the producers of an application share one producer group",
        },
        TableUsage {
            label: "connected_groups",
            what: "connected consumer groups",
            count: counts.clients.consumer_groups,
            limit: Some(of_machine.groups),
            remedy: "stop unused consumers",
        },
        TableUsage {
            label: "memberships",
            what: "memberships of clients in groups",
            count: counts.clients.memberships,
            limit: Some(of_machine.memberships),
            remedy: "look for an application that leaks clients, with `raftmq client list`",
        },
        TableUsage {
            label: "subscription_bytes",
            what: "subscriptions, counted in bytes",
            count: counts.clients.subscription_bytes,
            limit: Some(of_machine.subscription_bytes),
            remedy: "shorten long filters, or stop unused consumers",
        },
        TableUsage::dropping_oldest("journal", state.journal.count()),
        TableUsage::dropping_oldest("records", state.records.read(|stored| stored.set.droppable_count())),
        TableUsage::dropping_oldest("recent_deletions", state.recent_deletion_count()),
    ];
    usages.extend(measure_soft_limits(state, limits));
    usages
}

/// These tables take entries beyond their limits, because a refusal would lose messages, or block a revocation or a deletion.
/// Each limit is a size that fits the recommended memory.
fn measure_soft_limits(state: &State, limits: TableLimits) -> Vec<TableUsage> {
    vec![
        TableUsage {
            label: "changed_users",
            what: "records of changed and removed users",
            count: state.journal.kept_count().max(state.records.read(|stored| stored.set.kept_count())),
            limit: Some(100_000),
            remedy: "give users new secrets instead of new names",
        },
        TableUsage {
            label: "expired_topics",
            what: "topics whose messages expire before their segments",
            count: state.expiry_offsets.topic_count(),
            limit: Some(limits.topics),
            remedy: "delete unused topics",
        },
        TableUsage {
            label: "retry_cutoffs",
            what: "cancellations of waiting retries",
            count: state.retry_cutoffs.count(),
            limit: Some(100_000),
            remedy: "delete or reset fewer consumer groups until their retries are due",
        },
        TableUsage {
            label: "barriers",
            what: "unfinished changes of queues",
            count: state.barriers.all().len(),
            limit: Some(limits.topics),
            remedy: "start or delete the consumer groups that are behind in resized topics",
        },
        TableUsage {
            label: "past_barriers",
            what: "finished changes of queues",
            count: state.past_barriers.count(),
            limit: Some(1_000_000),
            remedy: "delete the topics that you no longer need",
        },
        TableUsage {
            label: "spreads",
            what: "topics whose queues on all broker groups are stored",
            count: state.spreads.count(),
            limit: Some(limits.topics),
            remedy: "delete unused topics",
        },
        TableUsage {
            label: "skip_bytes",
            what: "bytes in the record of skipped messages",
            count: state.offsets.skips.usage().0,
            limit: Some(state.offsets.skips.usage().1),
            remedy: "delete unused consumer groups, or let timelines forget the earlier messages",
        },
        TableUsage {
            label: "carried_records",
            what: "records of carried messages",
            count: state.carried.parcel_count(),
            limit: Some(1_000_000),
            remedy: "cancel delayed messages that are not needed, or add memory",
        },
        TableUsage {
            label: "archived_objects",
            what: "objects in the archive",
            count: state.archived.catalog.objects().all().count(),
            limit: Some(1_000_000),
            remedy: "shorten the retention of archived topics, or add memory",
        },
        TableUsage {
            label: "rescues",
            what: "deleted topics that the archive keeps",
            count: state.archived.catalog.deleted_topics().all().count(),
            limit: Some(100_000),
            remedy: "delete fewer topics until the archive has dropped the earlier ones",
        },
        TableUsage {
            label: "layout_bytes",
            what: "the layout, counted in bytes",
            count: state.layout.get().map_or(0, |layout| layout.text.len()),
            limit: Some(CHANGE_BYTES_MAX),
            remedy: "give new nodes and broker groups the ids and names of removed ones",
        },
        TableUsage {
            label: "handover_queues",
            what: "queues that retirements have copied",
            count: state.handover.copied_queue_count(),
            limit: Some(500_000),
            remedy: "delete unused consumer groups before you retire a broker group",
        },
    ]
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
    use std::collections::BTreeSet;

    use raftmq_raft::Table;

    use super::*;
    use crate::state::{
        DeferredCommand, NamedCommand, OffsetCommand, OffsetCommit, PopQueue, QueueLockRequest, Removal,
        RetryCutoff, SubscriptionGroup, Topic,
    };

    /// These tables have a fixed size. Every other table needs a metric, or that of a table that bounds it.
    const TABLES_WITHOUT_METRIC: [&str; 4] = ["events", "delay", "removals", "settings"];

    fn usages_of(state: &State) -> Vec<TableUsage> {
        measure(
            state,
            TableLimits::default(),
            &Limits::default(),
            &OtherCounts::default(),
            &HalfMessageLimit::new(1),
        )
    }

    /// Returns the limit and the labels of each table in the reference.
    fn documented_tables() -> BTreeMap<&'static str, (&'static str, Vec<&'static str>)> {
        let page = include_str!("../../../../docs/reference/limits.md");
        let section = page.split("\n## ").find(|section| section.starts_with("Tables\n")).unwrap();
        let mut tables = BTreeMap::new();
        for row in section.lines().filter(|line| line.starts_with("| ")).skip(1) {
            let cells: Vec<_> = row.split('|').map(str::trim).collect();
            tables.insert(cells[1], (cells[3], cells[4].split('`').skip(1).step_by(2).collect()));
        }
        tables
    }

    #[test]
    fn every_table_has_a_documented_limit() {
        let state = State::default();
        let documented = documented_tables();
        // The registry prints the names of its tables in quotes.
        let registry = format!("{:?}", state.tables());
        let names: Vec<_> = registry.split('"').skip(1).step_by(2).collect();
        assert!(names.contains(&"topics"), "{registry}");
        for name in names {
            let Some((limit, labels)) = documented.get(name) else {
                panic!("limits.md lacks the table {name}")
            };
            assert!(!limit.is_empty(), "limits.md states no limit for the table {name}");
            assert_eq!(
                labels.is_empty(),
                TABLES_WITHOUT_METRIC.contains(&name),
                "the metric of the table {name}"
            );
        }
        let listed: BTreeSet<_> =
            documented.values().flat_map(|(_, labels)| labels.iter().copied()).collect();
        let measured: BTreeSet<_> = usages_of(&state).iter().map(|usage| usage.label).collect();
        assert_eq!(listed, measured);
    }

    #[test]
    fn entries_go_with_their_topics_and_consumer_groups() {
        let state = State::default();
        let filled = || {
            let usages =
                usages_of(&state).into_iter().filter(|usage| usage.limit.is_some() && usage.count > 0);
            usages.map(|usage| usage.label).collect::<Vec<_>>()
        };
        let names: Vec<_> = (0..200).map(|number| format!("n{number}")).collect();
        for name in &names {
            state.topics.apply(NamedCommand::Put(Topic::new(name.clone(), 1, 6))).unwrap();
            state.groups.apply(NamedCommand::Put(SubscriptionGroup::new(name.clone()))).unwrap();
            let commit = OffsetCommit { group: name.clone(), topic: name.clone(), queue_id: 0, offset: 5 };
            state.offsets.apply(OffsetCommand::Commit(vec![commit])).unwrap();
            let queue = PopQueue::new(name, name, 0);
            state.deferred.apply(DeferredCommand::Add { queue, offsets: vec![1] }).unwrap();
            let lock = QueueLockRequest {
                group: name.clone(),
                client_id: "c".to_owned(),
                queues: vec![(name.clone(), 0)],
                now_ms: 0,
                lease_ms: 60_000,
            };
            state.locks.apply(lock).unwrap();
        }
        assert_eq!(
            filled(),
            ["topics", "groups", "offsets", "registration_bytes", "locks", "deferred_blocks"]
        );
        for name in &names {
            state.groups.apply(NamedCommand::Delete { name: name.clone() }).unwrap();
            state.offsets.apply(OffsetCommand::ForgetGroup(name.clone())).unwrap();
        }
        assert_eq!(filled(), ["topics", "registration_bytes", "locks"]);
        for name in names {
            state.removals.apply(Removal::Topic(name)).unwrap();
        }
        assert!(filled().is_empty(), "{:?}", filled());
    }

    #[test]
    fn every_table_is_warned_of_unless_it_drops_its_oldest_entries() {
        let state = State::default();
        let silent = usages_of(&state).into_iter().filter(|usage| usage.limit.is_none());
        assert_eq!(
            Vec::from_iter(silent.map(|usage| usage.label)),
            ["journal", "records", "recent_deletions"]
        );
        for number in 0..80_000 {
            let cutoff = RetryCutoff::new(&number.to_string(), None, 9);
            state.retry_cutoffs.apply(NamedCommand::Put(cutoff)).unwrap();
        }
        let high = tables_with_new_high_usage(&usages_of(&state), &mut Vec::new());
        assert_eq!(Vec::from_iter(high.iter().map(|usage| usage.label)), ["retry_cutoffs"]);
    }

    #[test]
    fn high_usage_is_warned_of_once_until_it_was_low() {
        let mut warned = Vec::new();
        let mut warned_of = |count| {
            let topics = TableUsage { label: "", what: "topics", count, limit: Some(50), remedy: "" };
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
