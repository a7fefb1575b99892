//! The definition of every metric. A row is the source of its samples, its help and its line in `docs/reference/metrics.md`.

use std::fmt;

use prometheus_client::metrics::MetricType::{self, Counter, Gauge, Histogram};
use raftmq_broker::counters::traffic::{TopicTraffic, TopicTrafficKind};
use raftmq_broker::observe::lag::TopicLag;
use raftmq_broker::retain::archiving::ArchiveStatus;
use raftmq_broker::state::FEATURE_LEVEL;
use raftmq_front::BudgetUsage;
use raftmq_message::topic::{group_of_dlq_topic, is_retry_queue, is_system_group, is_system_topic};
use raftmq_raft::{DiskStatus, MemberStatus, Role};
use raftmq_store::NO_PARENT;

use super::samples::{MemberFigures, NodeFigures, Samples};

/// A metric, which has a sample for each combination of its labels' values.
pub(super) struct Family {
    /// The name. Samples of a counter add `_total` to it.
    pub(super) name: &'static str,
    pub(super) kind: MetricType,
    /// The labels beside those that tell the group.
    pub(super) labels: &'static [&'static str],
    pub(super) help: &'static str,
    pub(super) source: Source,
}

/// Writes the samples of a metric, once for the node or once for each of its running members.
pub(super) enum Source {
    Node(fn(&NodeFigures, &mut Samples<'_, '_>) -> fmt::Result),
    Member(fn(&MemberFigures, &mut Samples<'_, '_>) -> fmt::Result),
}

const fn node(
    (name, kind, labels): (&'static str, MetricType, &'static [&'static str]),
    help: &'static str,
    write: fn(&NodeFigures, &mut Samples<'_, '_>) -> fmt::Result,
) -> Family {
    Family { name, kind, labels, help, source: Source::Node(write) }
}

const fn member(
    (name, kind, labels): (&'static str, MetricType, &'static [&'static str]),
    help: &'static str,
    write: fn(&MemberFigures, &mut Samples<'_, '_>) -> fmt::Result,
) -> Family {
    Family { name, kind, labels, help, source: Source::Member(write) }
}

const IN_LABELS: &[&str] = &["topic", "message_type", "is_system"];
const CONSUMER_LABELS: &[&str] = &["topic", "consumer_group", "is_system", "is_retry"];
const PEER_LABELS: &[&str] = &["peer", "voter"];
const STORAGE_LABELS: &[&str] = &["storage_type", "storage_medium"];
const STORAGE: &[&str] = &["local", "disk"];

#[rustfmt::skip]
pub(super) static FAMILIES: &[Family] = &[
    member(("rocketmq_messages_in", Counter, IN_LABELS), "Messages that were stored while this member was the leader",
        |m, out| write_stored(m, out, |traffic| traffic.messages)),
    member(("rocketmq_throughput_in", Counter, IN_LABELS), "Bytes of the messages that were stored while this member was the leader. Each message counts with its size in the log",
        |m, out| write_stored(m, out, |traffic| traffic.bytes)),
    member(("rocketmq_messages_out", Counter, CONSUMER_LABELS), "Messages that this member has given to consumers",
        |m, out| write_delivered(m, out, |traffic| traffic.messages)),
    member(("rocketmq_throughput_out", Counter, CONSUMER_LABELS), "Bytes of the messages that this member has given to consumers",
        |m, out| write_delivered(m, out, |traffic| traffic.bytes)),
    member(("rocketmq_message_size", Histogram, &["topic"]), "Sizes of message bodies in bytes, for the topics that the setting histogram_topics lists",
        |m, out| m.broker.topic_sizes.iter().try_for_each(|(topic, counts)| out.histogram(&[topic], counts))),
    member(("rocketmq_consumer_lag_messages", Gauge, CONSUMER_LABELS), "A consumer group's lag: the number of messages after its committed offsets. Leader only",
        |m, out| write_lags(m, out, |lag| Some(lag.messages))),
    member(("rocketmq_consumer_lag_latency_milliseconds", Gauge, CONSUMER_LABELS), "Age of the oldest message that a consumer group has not consumed. Leader only",
        |m, out| write_lags(m, out, |lag| lag.age_ms)),
    member(("rocketmq_consumer_inflight_messages", Gauge, CONSUMER_LABELS), "Popped messages that are not acknowledged yet. Left out if the number is 0. Leader only",
        |m, out| write_lags(m, out, |lag| Some(lag.in_flight).filter(|count| *count > 0))),
    member(("raftmq_consumer_deferred_messages", Gauge, CONSUMER_LABELS), "Unconsumed messages that are waiting for a consumer whose subscription matches them. Left out if the number is 0. Leader only",
        |m, out| write_lags(m, out, |lag| Some(lag.deferred).filter(|count| *count > 0))),
    member(("raftmq_consumer_lane_active", Gauge, &["consumer_group", "base_group"]), "1 for a lane that gets messages, and 0 for a lane that has ended. Leader only",
        |m, out| m.broker.controlled_groups.iter().try_for_each(|group| {
            group.lane().map_or(Ok(()), |lane| out.number(&[&group.name, lane.base], (!lane.has_ended).into()))
        })),
    member(("raftmq_consumer_rate_limit", Gauge, &["consumer_group"]), "A consumer group's rate limit for the whole cluster, in messages per second. The value is 0 while the consumer group is paused. Left out if the consumer group is neither limited nor paused. Leader only",
        |m, out| m.broker.controlled_groups.iter().try_for_each(|group| {
            let limit = if group.is_paused() { Some(0) } else { group.rate_limit() };
            limit.map_or(Ok(()), |limit| out.number(&[&group.name], limit))
        })),
    member(("rocketmq_send_to_dlq_messages", Counter, &["consumer_group", "is_system"]), "Dead letters that were stored while this member was the leader",
        write_dead_letters),
    member(("rocketmq_half_messages", Gauge, &["producer_group"]), "Transactions that are neither committed nor rolled back. Leader only",
        |m, out| m.broker.half_messages.iter().try_for_each(|(group, count)| out.number(&[group], *count))),
    member(("rocketmq_timer_enqueue_lag", Gauge, &[]), "Number of delayed messages that the broker has stored but has not scheduled for delivery yet. \
         Messages with a delay level are not counted. Leader only",
        |m, out| m.broker.unscanned_timers.map_or(Ok(()), |count| out.number(&[], count))),
    member(("rocketmq_producer_connections", Gauge, &["language", "version", "protocol_type"]), "Producers that are connected to any member. Leader only",
        |m, out| m.broker.producers.iter().try_for_each(|c| {
            out.number(&[&c.language.to_lowercase(), &c.version.to_string(), c.protocol], c.count)
        })),
    member(("rocketmq_consumer_connections", Gauge, &["consumer_group", "language", "version", "consume_mode", "protocol_type", "is_system"]),
        "Consumers that are connected to any member. Leader only",
        |m, out| m.broker.consumers.iter().try_for_each(|c| {
            let (language, version) = (c.language.to_lowercase(), c.version.to_string());
            out.number(&[&c.group, &language, &version, c.consume_mode, c.protocol, flag(is_system_group(&c.group))], c.count)
        })),
    member(("rocketmq_topic_number", Gauge, &[]), "Number of topics",
        |m, out| out.number(&[], m.broker.topic_count as u64)),
    member(("rocketmq_consumer_group_number", Gauge, &[]), "Number of consumer groups",
        |m, out| out.number(&[], m.broker.group_count as u64)),
    member(("rocketmq_broker_permission", Gauge, &[]), "The value of the setting named permission: 4 allows reading, 2 allows writing, and 6 allows both",
        |m, out| out.number(&[], m.broker.settings.permission.into())),
    member(("rocketmq_storage_size_bytes", Gauge, STORAGE_LABELS), "Size of the log",
        |m, out| out.number(STORAGE, m.status.max_physical_offset.saturating_sub(m.status.min_physical_offset))),
    member(("rocketmq_storage_flush_behind_bytes", Gauge, STORAGE_LABELS), "Bytes of the log that are not synced to disk yet",
        |m, out| out.number(STORAGE, m.status.max_physical_offset.saturating_sub(m.status.flushed_physical_offset))),
    member(("rocketmq_storage_dispatch_behind_bytes", Gauge, STORAGE_LABELS), "Bytes of the log that consumers cannot read yet",
        |m, out| out.number(STORAGE, m.status.max_physical_offset.saturating_sub(m.status.dispatched_physical_offset))),
    member(("rocketmq_storage_message_reserve_time_milliseconds", Gauge, STORAGE_LABELS), "Age of the oldest message in the log",
        |m, out| out.number(STORAGE, m.broker.oldest_message_age_ms)),

    node(("raftmq_build_info", Gauge, &["version", "node"]), "Always 1. The labels show the version and the node",
        |n, out| out.number(&[env!("CARGO_PKG_VERSION"), &n.node_id.to_string()], 1)),
    node(("raftmq_member_running", Gauge, &["cluster", "broker_name"]), "1 if this node's member of the broker group is running",
        |n, out| n.members.iter().try_for_each(|([cluster, name], figures)| out.number(&[cluster, name], figures.is_some().into()))),
    member(("raftmq_member_ready", Gauge, &[]), "1 if this member is ready, as /health/ready reports it",
        |m, out| out.number(&[], m.is_ready.into())),
    member(("raftmq_leader", Gauge, &[]), "1 if this member is the leader",
        |m, out| out.number(&[], (m.status.role == Role::Leader).into())),
    member(("raftmq_lease_held", Gauge, &[]), "1 if this member is the leader, and a majority of the voters has recently confirmed its \
         leadership. This confirmation is called the lease",
        |m, out| out.number(&[], m.holds_lease.into())),
    member(("raftmq_lease_losses", Counter, &[]), "Number of times that this member has lost or given up the leader's lease",
        |m, out| out.number(&[], m.raft.lease_losses)),
    member(("raftmq_term", Gauge, &[]), "The Raft term, which rises with each election",
        |m, out| out.number(&[], m.status.term)),
    member(("raftmq_last_index", Gauge, &[]), "Index of the last entry in this member's log",
        |m, out| out.number(&[], m.status.last_index.unwrap_or(0))),
    member(("raftmq_commit_index", Gauge, &[]), "Index of the last entry that this member knows to be committed",
        |m, out| out.number(&[], m.status.commit_index.unwrap_or(0))),
    member(("raftmq_applied_index", Gauge, &[]), "Index of the last entry that this member has applied",
        |m, out| out.number(&[], m.status.applied_index.unwrap_or(0))),
    member(("raftmq_voters", Gauge, &[]), "Members that vote",
        |m, out| out.number(&[], m.status.members.iter().filter(|peer| peer.voter).count() as u64)),
    member(("raftmq_peer_online", Gauge, PEER_LABELS), "1 if the peer answers and stores log entries. Leader only",
        |m, out| write_peers(m, out, |peer| Some(u8::from(peer.online == Some(true)).into()))),
    member(("raftmq_peer_lag_entries", Gauge, PEER_LABELS), "Number of log entries by which the peer is behind the leader. Leader only",
        |m, out| write_peers(m, out, |peer| Some(peer.lag? as f64))),
    member(("raftmq_peer_clock_ahead_seconds", Gauge, PEER_LABELS), "The peer's clock is ahead of the leader's clock by at least this time. Leader only",
        |m, out| write_peers(m, out, |peer| Some(peer.clock_ahead_ms? as f64 / 1000.0))),
    member(("raftmq_feature_level", Gauge, &[]), "The feature level that the broker group uses",
        |m, out| out.number(&[], m.status.feature_level.into())),
    member(("raftmq_highest_feature_level", Gauge, &[]), "The highest feature level that this release supports. During an upgrade, this value is higher than raftmq_feature_level until you finish the upgrade",
        |_, out| out.number(&[], FEATURE_LEVEL.into())),

    member(("raftmq_send_seconds", Histogram, &[]), "Time from when the leader validates a send request until the leader acknowledges it",
        |m, out| out.histogram(&[], &m.broker.send_times)),
    member(("raftmq_commit_seconds", Histogram, &[]), "Time from when the leader proposes a log entry that contains messages until the entry is committed",
        |m, out| out.histogram(&[], &m.raft.commit_times)),
    member(("raftmq_sync_seconds", Histogram, &[]), "Time that it takes to sync the log to disk",
        |m, out| out.histogram(&[], &m.raft.sync_times)),
    member(("raftmq_forward_seconds", Histogram, &[]), "Time until the leader answers a request that this member has forwarded. Pulls are not counted",
        |m, out| out.histogram(&[], &m.broker.forward_times)),
    member(("raftmq_delivery_seconds", Histogram, &[]), "Age of the first message in each non-empty answer to a pull or a pop, in whole ms",
        |m, out| out.histogram(&[], &m.broker.delivery_times)),
    member(("raftmq_topic_delivery_seconds", Histogram, &["topic"]), "Age of the first message in each non-empty answer to a pull or a pop, for the topics that the setting histogram_topics lists",
        |m, out| m.broker.topic_delivery_times.iter().try_for_each(|(topic, counts)| out.histogram(&[topic], counts))),
    member(("raftmq_refused_sends", Counter, &["reason"]), "Sends that this member has refused",
        |m, out| m.broker.refused_sends.iter().try_for_each(|(reason, count)| out.number(&[reason], *count))),
    member(("raftmq_refused_requests", Counter, &["reason"]), "Requests that this member has answered with an error. Sends are not counted",
        |m, out| m.broker.refused_requests.iter().try_for_each(|(reason, count)| out.number(&[reason], *count))),
    member(("raftmq_duplicate_sends", Counter, &[]), "Retried sends that were not stored a second time",
        |m, out| out.number(&[], m.broker.stats.totals.duplicates_skipped)),
    member(("raftmq_sent_back_messages", Counter, &["topic", "consumer_group"]), "Messages that consumers could not process",
        |m, out| m.broker.traffic.iter().try_for_each(|topic| match &topic.traffic.kind {
            TopicTrafficKind::SentBack(group) => out.number(&[&topic.traffic.topic, group], topic.traffic.messages),
            _ => Ok(()),
        })),
    member(("raftmq_delayed_messages", Gauge, &["level"]), "Messages that wait in a delay level, including retries. Leader only",
        |m, out| (1..).zip(&m.broker.delayed_messages).try_for_each(|(level, count): (u32, _)| out.number(&[&level.to_string()], *count))),
    member(("raftmq_connections", Gauge, &[]), "Connections of clients to this member",
        |m, out| out.number(&[], m.broker.stats.connections as u64)),
    member(("raftmq_held_pulls", Gauge, &[]), "Pull requests that are waiting for a new message",
        |m, out| out.number(&[], m.broker.stats.held_pulls as u64)),
    member(("raftmq_task_stalled_seconds", Gauge, &["task"]),
        "Time for which a background task has been failing or hanging. Times below 30 s are reported as 0",
        |m, out| m.broker.stall_times.iter().try_for_each(|(task, t)| out.number(&[task], t.as_secs()))),
    member(("raftmq_table_entries", Gauge, &["table"]),
        "Size of each table, in entries or in the unit that the label names",
        |m, out| m.broker.tables.iter().try_for_each(|table| out.number(&[table.label], table.count as u64))),
    member(("raftmq_table_entries_limit", Gauge, &["table"]),
        "Limit of each table, in the same unit as its size. Tables that drop their oldest entries are left out",
        |m, out| m.broker.tables.iter().filter_map(|table| Some((table.label, table.limit?)))
            .try_for_each(|(label, limit)| out.number(&[label], limit as u64))),
    member(("raftmq_lite_topics", Gauge, &["topic"]), "Number of lite topics in each parent topic. Topics without lite topics are left out",
        |m, out| m.broker.children.iter().filter(|(parent, _)| **parent != *NO_PARENT)
            .try_for_each(|(parent, count)| out.number(&[&**parent], *count as u64))),
    member(("raftmq_light_queues", Gauge, &[]), "Number of light queues",
        |m, out| out.number(&[], m.broker.children.iter().find(|(parent, _)| **parent == *NO_PARENT)
            .map_or(0, |(_, count)| *count as u64))),

    member(("raftmq_log_appended_bytes", Counter, &[]), "Bytes that were appended to the log since the broker group was created",
        |m, out| out.number(&[], m.status.flushed_physical_offset)),
    member(("raftmq_log_deleted_bytes", Counter, &[]), "Bytes that were deleted from the start of the log",
        |m, out| out.number(&[], m.status.min_physical_offset)),
    member(("raftmq_log_corrupt_frames", Gauge, &[]), "Corrupt entries of the log that wait for repair",
        |m, out| out.number(&[], m.status.corrupt_frames.len() as u64)),
    member(("raftmq_log_repaired_frames", Counter, &[]), "Corrupt entries that were repaired from other members",
        |m, out| out.number(&[], m.status.repaired_frames)),
    member(("raftmq_retention_held", Gauge, &[]), "1 if expired messages are not deleted yet, because delayed messages, transactions or consumers still need them",
        |m, out| out.number(&[], m.broker.is_retention_held.into())),
    member(("raftmq_expired_unconsumed_messages", Counter, &["topic", "consumer_group"]), "Messages that expired before a consumer group consumed them",
        |m, out| m.broker.unconsumed_losses.iter().try_for_each(|loss| out.number(&[&loss.topic, &loss.group], loss.messages))),
    member(("raftmq_priority_lag_messages", Gauge, &["topic", "consumer_group", "priority"]),
        "A consumer group's lag for each priority of a priority topic. The retries of these messages are \
         counted separately, under the name of their retry topic. Leader only", write_priority_lags),
    member(("raftmq_disk_size_bytes", Gauge, &[]), "Size of the data directory's disk",
        |m, out| write_disk(m, out, |disk| disk.total_bytes)),
    member(("raftmq_disk_free_bytes", Gauge, &[]), "Free space on the data directory's disk",
        |m, out| write_disk(m, out, |disk| disk.free_bytes)),
    member(("raftmq_disk_inodes", Gauge, &[]), "Total number of inodes on the data directory's disk. Left out if the file system has no limit on inodes",
        |m, out| m.broker.inodes.map_or(Ok(()), |inodes| out.number(&[], inodes.all))),
    member(("raftmq_disk_free_inodes", Gauge, &[]), "Free inodes of the data directory's disk",
        |m, out| m.broker.inodes.map_or(Ok(()), |inodes| out.number(&[], inodes.free))),
    member(("raftmq_disk_reserve_bytes", Gauge, &[]), "Disk space to keep free. This member refuses new messages about 64 MiB before its free space falls to this size",
        |m, out| write_disk(m, out, |disk| disk.reserve_bytes)),
    member(("raftmq_disk_full", Gauge, &[]), "1 if this member stores no new messages, either because its own disk is full or because too many members have full disks",
        |m, out| write_disk(m, out, |disk| disk.full.is_some().into())),

    member(("raftmq_archive_objects", Gauge, &[]), "Number of objects in the archive. Left out if there is no archive",
        |m, out| write_archive(m, out, |a| Some(a.objects))),
    member(("raftmq_archive_bytes", Gauge, &[]), "Size of the objects in the archive",
        |m, out| write_archive(m, out, |a| Some(a.bytes))),
    member(("raftmq_archive_lag_bytes", Gauge, &[]), "Size of the complete log segments that are not archived yet",
        |m, out| write_archive(m, out, |a| Some(a.lag_bytes))),
    member(("raftmq_archive_lag_seconds", Gauge, &[]), "How long the oldest complete log segment has been waiting to be archived, measured from its last message",
        |m, out| write_archive(m, out, |a| a.lag.map(|lag| lag.as_secs()))),
    member(("raftmq_archive_unconfirmed_bytes", Gauge, &[]), "Size of the log segments that are uploaded, but that no second member has found in the archive yet",
        |m, out| write_archive(m, out, |a| Some(a.unconfirmed_bytes))),
    member(("raftmq_archive_failing", Gauge, &[]), "1 if this member cannot use the broker group's archive, or was started without the setting named archive",
        |m, out| write_archive(m, out, |a| Some((a.location.is_none() || !a.problems.is_empty()).into()))),
    member(("raftmq_archive_damaged_objects", Gauge, &[]), "Objects of the archive that this member has found corrupt or missing",
        |m, out| write_archive(m, out, |a| Some(a.cache.damages.len() as u64))),
    member(("raftmq_archive_cache_bytes", Gauge, &[]), "Memory that this member uses to cache the archive",
        |m, out| write_archive(m, out, |a| Some(a.cache.cached_bytes))),
    member(("raftmq_archive_uploads", Counter, &[]), "Objects that this member has uploaded",
        |m, out| write_archive(m, out, |a| Some(a.uploads))),
    member(("raftmq_archive_failed_uploads", Counter, &[]), "Failed attempts of this member to archive a segment",
        |m, out| write_archive(m, out, |a| Some(a.failed_uploads))),
    member(("raftmq_archive_reads", Counter, &[]), "Reads of blocks and indexes from the archive by this member",
        |m, out| write_archive(m, out, |a| Some(a.cache.reads))),
    member(("raftmq_archive_failed_reads", Counter, &[]), "Failed reads from the archive by this member",
        |m, out| write_archive(m, out, |a| Some(a.cache.failed_reads))),

    node(("raftmq_log_events", Counter, &["event"]), "Number of logged events that need an operator's attention",
        |n, out| n.log_events.iter().try_for_each(|(event, count)| out.number(&[event], *count))),
    node(("raftmq_budget_used", Gauge, &["budget"]), "How much of a budget is in use. A budget is a limited resource that all clients share",
        |n, out| budgets(n).try_for_each(|usage| out.number(&[usage.budget], usage.used as u64))),
    node(("raftmq_budget_limit", Gauge, &["budget"]), "Limit of a budget. When the limit is exceeded, the node refuses the clients that use the largest part of the budget",
        |n, out| budgets(n).try_for_each(|usage| out.number(&[usage.budget], usage.limit as u64))),
    node(("raftmq_memory_bytes", Gauge, &[]), "Memory that the process uses, not counting memory-mapped files",
        |n, out| n.usage.memory_bytes.map_or(Ok(()), |bytes| out.number(&[], bytes))),
    node(("process_cpu_seconds", Counter, &[]), "CPU time of the process",
        |n, out| out.fraction(&[], n.usage.cpu_time.as_secs_f64())),
];

fn budgets(node: &NodeFigures) -> impl Iterator<Item = &BudgetUsage> {
    let running = node.members.iter().filter_map(|(_, figures)| figures.as_ref());
    running.take(1).flat_map(|figures| &figures.broker.budgets)
}

fn flag(is_set: bool) -> &'static str {
    if is_set { "true" } else { "false" }
}

fn write_stored(
    member: &MemberFigures,
    out: &mut Samples<'_, '_>,
    value: fn(&TopicTraffic) -> u64,
) -> fmt::Result {
    let mut stored = member.broker.traffic.iter().filter(|topic| topic.traffic.kind == TopicTrafficKind::Put);
    stored.try_for_each(|topic| {
        out.number(&[&topic.traffic.topic, topic.message_type, flag(topic.is_system)], value(&topic.traffic))
    })
}

fn write_delivered(
    member: &MemberFigures,
    out: &mut Samples<'_, '_>,
    value: fn(&TopicTraffic) -> u64,
) -> fmt::Result {
    member.broker.traffic.iter().try_for_each(|topic| match &topic.traffic.kind {
        TopicTrafficKind::Got(group) => {
            out.number(&consumer_labels(&topic.traffic.topic, group), value(&topic.traffic))
        }
        _ => Ok(()),
    })
}

fn write_lags(
    member: &MemberFigures,
    out: &mut Samples<'_, '_>,
    value: fn(&TopicLag) -> Option<u64>,
) -> fmt::Result {
    let mut known = member.broker.lags.iter().filter_map(|lag| Some((lag, value(lag)?)));
    known.try_for_each(|(lag, value)| out.number(&consumer_labels(&lag.topic, &lag.group), value))
}

fn write_priority_lags(member: &MemberFigures, out: &mut Samples<'_, '_>) -> fmt::Result {
    for lag in &member.broker.lags {
        for (priority, messages) in lag.by_priority.iter().enumerate() {
            out.number(&[&lag.topic, &lag.group, &priority.to_string()], *messages)?;
        }
    }
    Ok(())
}

/// Returns the values of [`CONSUMER_LABELS`].
fn consumer_labels<'a>(topic: &'a str, group: &'a str) -> [&'a str; 4] {
    [topic, group, flag(is_system_topic(topic) || is_system_group(group)), flag(is_retry_queue(topic))]
}

fn write_dead_letters(member: &MemberFigures, out: &mut Samples<'_, '_>) -> fmt::Result {
    let stored = member
        .broker
        .traffic
        .iter()
        .map(|topic| &topic.traffic)
        .filter(|topic| topic.kind == TopicTrafficKind::Put);
    let mut by_group = stored.filter_map(|topic| Some((group_of_dlq_topic(&topic.topic)?, topic.messages)));
    by_group.try_for_each(|(group, messages)| out.number(&[group, flag(is_system_group(group))], messages))
}

fn write_peers(
    member: &MemberFigures,
    out: &mut Samples<'_, '_>,
    value: fn(&MemberStatus) -> Option<f64>,
) -> fmt::Result {
    if member.status.role != Role::Leader {
        return Ok(());
    }
    // While a node's directory is being replaced, the node has two members. The voter counts, as a label may occur only once.
    let mut peers: Vec<_> = member.status.members.iter().collect();
    peers.sort_by_key(|peer| (peer.id, !peer.voter));
    peers.dedup_by_key(|peer| peer.id);
    let mut known = peers.into_iter().filter_map(|peer| Some((peer, value(peer)?)));
    known.try_for_each(|(peer, value)| out.fraction(&[&peer.id.to_string(), flag(peer.voter)], value))
}

fn write_archive(
    member: &MemberFigures,
    out: &mut Samples<'_, '_>,
    value: fn(&ArchiveStatus) -> Option<u64>,
) -> fmt::Result {
    member.archive.as_ref().and_then(value).map_or(Ok(()), |value| out.number(&[], value))
}

fn write_disk(
    member: &MemberFigures,
    out: &mut Samples<'_, '_>,
    value: fn(&DiskStatus) -> u64,
) -> fmt::Result {
    member.status.disk.as_ref().map_or(Ok(()), |disk| out.number(&[], value(disk)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generated_pages::check_page;

    #[test]
    fn document_lists_every_metric() {
        let row = |family: &Family| {
            let suffix = if matches!(family.kind, Counter) { "_total" } else { "" };
            let Family { name, kind, labels, help, .. } = family;
            format!("| `{name}{suffix}` | {} | {} | {help} |\n", kind.as_str(), labels.join(", "))
        };
        let rows: String = FAMILIES.iter().map(row).collect();
        check_page(
            "docs/reference/metrics.md",
            &format!("| metric | type | labels | meaning |\n|---|---|---|---|\n{rows}"),
        );
    }
}
