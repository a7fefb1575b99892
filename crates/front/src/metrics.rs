//! Collects the figures of one group's broker for a scrape of the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raftmq_broker::clients::Client;
use raftmq_broker::clients::Connection;
use raftmq_broker::counters::traffic::TopicTraffic;
use raftmq_broker::metadata::dynamic_config::DynamicConfig;
use raftmq_broker::observe::lag::{TopicLag, consumer_lags};
use raftmq_broker::observe::table_usage::TableUsage;
use raftmq_broker::retain::retention::{UnconsumedLoss, is_routine_hold};
use raftmq_broker::state::SubscriptionGroup;
use raftmq_message::child::LIGHT_QUEUE_PREFIX;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC};
use raftmq_world::{HistogramCounts, InodeUsage};

use crate::group::group_context::GroupContext;
use crate::group::stats::BrokerStats;
use crate::network::client_connection::ClientConnection;
use crate::network::shares::BudgetUsage;

/// The figures of one group's broker on this node. Those that describe the whole group are filled in only by its leader, so that
/// a sum over all nodes counts them once.
#[derive(Debug)]
pub struct BrokerMetrics {
    pub stats: BrokerStats,
    /// The budgets of the whole process, which are the same for all its groups.
    pub budgets: Vec<BudgetUsage>,
    pub settings: Arc<DynamicConfig>,
    pub topic_count: usize,
    pub group_count: usize,
    pub tables: Vec<TableUsage>,
    /// The number of lite topics of each parent, and under `NO_PARENT` that of light queues.
    pub children: Vec<(Arc<str>, usize)>,
    /// The totals of the existing topics that have had traffic.
    pub traffic: Vec<TopicMetrics>,
    /// The number of refused sends, by reason.
    pub refused_sends: Vec<(&'static str, u64)>,
    /// The number of other refused requests, by reason.
    pub refused_requests: Vec<(&'static str, u64)>,
    pub send_times: HistogramCounts,
    pub forward_times: HistogramCounts,
    pub delivery_times: HistogramCounts,
    /// The delivery times of each topic that has histograms of its own.
    pub topic_delivery_times: Vec<(String, HistogramCounts)>,
    /// The body sizes of each topic that has histograms of its own.
    pub topic_sizes: Vec<(String, HistogramCounts)>,
    /// The age of the oldest message in the log, in ms.
    pub oldest_message_age_ms: u64,
    /// True if expired messages are kept because of delayed messages, transactions or consumers.
    pub is_retention_held: bool,
    pub unconsumed_losses: Vec<UnconsumedLoss>,
    /// The time for which each background task is stalled.
    pub stall_times: BTreeMap<&'static str, Duration>,
    /// `None` if the file system has no limit.
    pub inodes: Option<InodeUsage>,
    /// Leader only.
    pub lags: Vec<TopicLag>,
    /// The consumer groups that are lanes, are paused or have a rate limit.
    pub controlled_groups: Vec<Arc<SubscriptionGroup>>,
    /// Leader only.
    pub producers: Vec<ConnectionCount>,
    /// Leader only.
    pub consumers: Vec<ConnectionCount>,
    /// The number of undecided transactions by producer group; leader only.
    pub half_messages: Vec<(Arc<str>, u64)>,
    /// The number of messages that wait in each delay level, from level 1 on; leader only.
    pub delayed_messages: Vec<u64>,
    /// The number of messages with a delivery time that the scheduler has not read yet; leader only.
    pub unscanned_timers: Option<u64>,
}

/// The totals of one kind of traffic in one topic, with the properties of the topic that RocketMQ's metrics have as labels.
#[derive(Debug)]
pub struct TopicMetrics {
    pub traffic: TopicTraffic,
    pub is_system: bool,
    /// The topic's attribute `message.type` in lower case, or `normal`.
    pub message_type: &'static str,
}

/// The number of connected clients of one kind.
#[derive(Debug, PartialEq, Eq)]
pub struct ConnectionCount {
    /// The consumer group; empty for producers.
    pub group: String,
    /// `push` or `pull`; empty for producers.
    pub consume_mode: &'static str,
    pub language: &'static str,
    /// RocketMQ's number for the version of the client library.
    pub version: i32,
    /// `remoting` or `grpc`.
    pub protocol: &'static str,
    pub count: u64,
}

impl BrokerMetrics {
    /// May block on disk reads.
    pub(crate) fn collect(context: &GroupContext) -> Self {
        let broker = &context.broker;
        let state = &context.state;
        let histograms = &broker.traffic().histograms;
        let by_topic = || histograms.by_topic.iter().map(|(topic, histograms)| (topic.clone(), histograms));
        let mut metrics = Self {
            stats: context.stats(),
            budgets: context.process.shares.usage(),
            settings: broker.settings(),
            topic_count: state.topics.count(),
            group_count: state.groups.count(),
            tables: broker.table_usages(),
            children: broker.replica().store().children().parents(),
            traffic: topic_metrics(context),
            refused_sends: context.stats.refusals(true),
            refused_requests: context.stats.refusals(false),
            send_times: context.stats.send_times.counts(),
            forward_times: context.stats.forward_times.counts(),
            delivery_times: histograms.delivery_times.counts(),
            topic_delivery_times: by_topic()
                .map(|(topic, of_topic)| (topic, of_topic.delivery_times.counts()))
                .collect(),
            topic_sizes: by_topic().map(|(topic, of_topic)| (topic, of_topic.sizes.counts())).collect(),
            oldest_message_age_ms: oldest_message_age_ms(context),
            is_retention_held: broker.retention().hold().is_some_and(|hold| !is_routine_hold(&hold.by)),
            unconsumed_losses: broker.retention().unconsumed_losses(),
            stall_times: broker.replica().tasks().stall_times(),
            inodes: context.process.world.disk.inodes(&broker.replica().group().config().dir),
            lags: Vec::new(),
            controlled_groups: Vec::new(),
            producers: Vec::new(),
            consumers: Vec::new(),
            half_messages: Vec::new(),
            delayed_messages: Vec::new(),
            unscanned_timers: None,
        };
        if context.is_leader() {
            metrics.add_group_figures(context);
        }
        metrics
    }

    fn add_group_figures(&mut self, context: &GroupContext) {
        let broker = &context.broker;
        let delay = &context.state.delay;
        let stored = |topic, queue_id| broker.queues().offset_bounds(topic, queue_id).1;
        let waiting =
            |level| stored(SCHEDULE_TOPIC, level - 1).saturating_sub(delay.next_offset_of_level(level));
        self.lags = consumer_lags(&context.replica);
        self.controlled_groups = context.state.groups.all();
        self.controlled_groups
            .retain(|group| group.lane().is_some() || group.is_paused() || group.rate_limit().is_some());
        self.half_messages = broker.transactions().pending_by_group();
        self.delayed_messages = (1..=context.config.delay_levels.count()).map(waiting).collect();
        self.unscanned_timers = Some(stored(TIMER_TOPIC, 0).saturating_sub(delay.timer_progress().scanned));
        let producers = broker.clients().producers().into_iter().map(|(_, client, _)| client);
        self.producers = count_clients("", "", producers).collect();
        for group in broker.clients().consumer_groups() {
            let Some(settings) = broker.clients().consume_settings(&group) else { continue };
            let mode = if settings.kind.rocketmq_name() == "CONSUME_ACTIVELY" { "pull" } else { "push" };
            let clients = broker.clients().consumer_clients(&group).into_iter();
            self.consumers.extend(count_clients(&group, mode, clients));
        }
    }
}

/// Counts the clients of one group by language, version and protocol.
fn count_clients<'a>(
    group: &'a str,
    consume_mode: &'static str,
    clients: impl Iterator<Item = Client<ClientConnection>>,
) -> impl Iterator<Item = ConnectionCount> + 'a {
    let mut counts = BTreeMap::new();
    clients.for_each(|client| {
        *counts.entry((client.language, client.version, client.connection.is_grpc())).or_default() += 1
    });
    counts.into_iter().map(move |((language, version, is_grpc), count)| ConnectionCount {
        group: group.to_owned(),
        consume_mode,
        language,
        version,
        protocol: if is_grpc { "grpc" } else { "remoting" },
        count,
    })
}

fn topic_metrics(context: &GroupContext) -> Vec<TopicMetrics> {
    const MESSAGE_TYPES: [&str; 5] = ["fifo", "delay", "transaction", "priority", "lite"];
    let with_labels = |traffic: TopicTraffic| {
        let topic = context.state.topics.get(&traffic.topic);
        let is_system = context.broker.topics().is_system_topic(&traffic.topic);
        let attribute = topic.as_ref().and_then(|topic| topic.attributes.get("message.type"));
        let message_type = attribute
            .and_then(|stated| MESSAGE_TYPES.into_iter().find(|known| known.eq_ignore_ascii_case(stated)));
        (topic.is_some() || is_system || *traffic.topic == *LIGHT_QUEUE_PREFIX).then(|| TopicMetrics {
            traffic,
            is_system,
            message_type: message_type.unwrap_or("normal"),
        })
    };
    context.broker.traffic().by_topic().into_iter().filter_map(with_labels).collect()
}

fn oldest_message_age_ms(context: &GroupContext) -> u64 {
    let stored_ms = context.broker.queues().earliest_store_time();
    stored_ms.map_or(0, |stored_ms| context.message_time_ms().saturating_sub(stored_ms).max(0).unsigned_abs())
}
