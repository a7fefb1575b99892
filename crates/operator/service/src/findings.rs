//! Says in words what needs attention, and what to do about it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftmq_api::Severity::{Critical, Info, Warning};
use raftmq_api::language::NameKind;
use raftmq_api::text::{counted, format_number, format_rate, name_of, visible_value};
use raftmq_api::time::format_duration;
use raftmq_api::*;
use raftmq_broker::counters::tasks::Stall;
use raftmq_broker::retain::retention::{PAUSED_HOLD, is_routine_hold};
use raftmq_cluster::IgnoredSetting;
use raftmq_cluster::call::{FillingTable, MemberReport};
use raftmq_message::topic::{is_retry_queue, retry_topic};

use crate::archive;
use crate::disks;
use crate::node::NodeParts;

/// The overview names this many consumer groups.
pub(crate) const OVERVIEW_GROUPS_MAX: usize = 10;
/// A transaction without a producer is reported from this age on. A restart of its producer takes less time.
const UNDECIDED_MS_MIN: u64 = 300_000;
/// Giving up a topic is advised only if it has been unread for this long. Its consumers restart or reconnect in less time.
const ABANDONED_MS_MIN: u64 = 300_000;
/// A dead letter is reported for this long.
const DEAD_LETTER_REPORT_MS: i64 = 86_400_000;
/// Consumers that subscribe differently for longer than this are hardly being deployed.
const DEPLOYMENT_MS_MAX: u64 = 3_600_000;
const CLOCK_WARNING_MS: u64 = 1000;
const MEMBER_LAG_MIN: u64 = 1000;

pub(crate) fn of_node(node: &NodeParts) -> Vec<Finding> {
    let layout = node.layout();
    let is_moving =
        |broker: &str| layout.as_ref().is_some_and(|layout| layout.is_moving(broker, node.node_id));
    let members = node.members().into_iter().filter(|member| !is_moving(member.broker_name()));
    let stopped = members.filter_map(|member| {
        let text =
            tr!("finding-member-stopped", broker = member.broker_name(), cause = member.server().err()?);
        Some(Finding::new(FindingName::MemberStopped, Critical, text, tr!("finding-member-stopped-remedy")))
    });
    let remedy = tr!("finding-unsecured-remedy");
    stopped
        .chain(layout.iter().flat_map(|layout| layout.findings()))
        .chain(node.exposure.iter().map(|exposure| {
            Finding::new(FindingName::Unsecured, Warning, tr!("finding-unsecured", exposure), &remedy)
        }))
        .collect()
}

/// A node often has members of several brokers, so equal findings are reported once with the names of their brokers.
pub(crate) fn of_brokers<'a>(
    brokers: impl Iterator<Item = (&'a Broker, &'a [Arc<MemberReport>])>,
) -> Vec<Finding> {
    let mut found: Vec<(Finding, Vec<&str>)> = Vec::new();
    let brokers: Vec<_> = brokers.collect();
    let all: Vec<_> = brokers.iter().map(|(broker, _)| *broker).collect();
    for (broker, reports) in brokers {
        let of_disks = broker.members.iter().filter_map(|member| {
            let report = reports.iter().find(|report| report.node == member.node)?;
            disks::finding(member, report.retention_hold.as_deref(), &all)
        });
        for new in of_disks.chain(of_broker(broker, reports)) {
            match found.iter_mut().find(|(known, _)| known.text == new.text) {
                Some((_, names)) => names.push(&broker.name),
                None => {
                    found.push((Finding { broker: Some(broker.name.clone()), ..new }, vec![&broker.name]))
                }
            }
        }
    }
    found
        .into_iter()
        .map(|(finding, names)| Finding {
            text: format!("{}: {}", names.join(", "), finding.text),
            ..finding
        })
        .collect()
}

fn of_broker(broker: &Broker, reports: &[Arc<MemberReport>]) -> Vec<Finding> {
    let mut found = Vec::new();
    if reports.is_empty() {
        let remedy = tr!("finding-broker-silent-remedy");
        return vec![Finding::new(FindingName::BrokerSilent, Critical, tr!("finding-broker-silent"), remedy)];
    }
    if broker.members.is_empty() {
        let text = tr!(
            "finding-not-bootstrapped",
            cause = reports[0].waits.clone().unwrap_or_else(|| tr!("finding-not-bootstrapped-default-cause"))
        );
        return vec![Finding::new(
            FindingName::NotBootstrapped,
            Critical,
            text,
            tr!("finding-not-bootstrapped-remedy"),
        )];
    }
    for other in reports.iter().flat_map(|report| &report.unmerged) {
        let text = tr!("finding-restore-unconfirmed", other);
        let remedy = tr!("finding-restore-unconfirmed-remedy", other);
        found.push(Finding::new(FindingName::RestoreUnconfirmed, Warning, text, remedy));
    }
    for (lane, base) in reports.iter().flat_map(|report| &report.refused_lanes) {
        let text = tr!("finding-lane-refused", lane, base);
        let remedy = tr!("finding-lane-refused-remedy", lane);
        found.push(Finding::new(FindingName::SettingDiffers, Warning, text, remedy));
    }
    for FillingTable { what, count, limit, remedy } in
        reports.iter().flat_map(|report| &report.filling_tables)
    {
        let text = tr!("finding-table-limit", what, count, limit);
        found.push(Finding::new(
            FindingName::TableLimit,
            Warning,
            text,
            tr!("finding-table-limit-remedy", remedy),
        ));
    }
    if broker.leader.is_none() {
        let remedy = tr!("finding-no-leader-remedy");
        found.push(Finding::new(FindingName::NoLeader, Critical, tr!("finding-no-leader"), remedy));
    }
    found.extend(broker.members.iter().flat_map(|member| {
        of_member(broker, member, reports.iter().find(|report| report.node == member.node))
    }));
    let leader = reports.iter().find(|report| broker.leader == Some(report.node));
    if let Some(busy) = leader.and_then(|leader| leader.busy.as_ref()) {
        found.push(Finding::new(
            FindingName::SendsRefused,
            Critical,
            tr!("finding-sends-refused-busy", busy),
            tr!("finding-sends-refused-busy-remedy"),
        ));
    } else if broker.throughput.rejected > 0.0 {
        let text = tr!("finding-sends-refused", rate = format_rate(broker.throughput.rejected));
        found.push(Finding::new(
            FindingName::SendsRefused,
            Warning,
            text,
            tr!("finding-sends-refused-remedy"),
        ));
    }
    found.extend(archive::findings(broker, reports));
    found.extend(of_ignored_settings(reports));
    let hold = leader.and_then(|leader| leader.retention_hold.as_deref());
    let hold = hold.filter(|hold| !is_routine_hold(hold));
    if hold == Some(PAUSED_HOLD) {
        found.push(Finding::new(
            FindingName::ExpiryPaused,
            Warning,
            tr!("finding-expiry-paused"),
            tr!("finding-expiry-paused-remedy"),
        ));
    } else if let Some(hold) = hold {
        found.push(Finding::new(
            FindingName::ExpiryHeld,
            Info,
            tr!("finding-expiry-held", hold),
            tr!("finding-expiry-held-remedy"),
        ));
    }
    for (group, messages) in leader.iter().flat_map(|leader| &leader.losses) {
        let group = Some(group.clone()).filter(|name| !name.is_empty());
        let messages = counted(*messages, "message");
        let text = match &group {
            Some(group) => tr!("finding-unconsumed-expired", messages, group),
            None => tr!("finding-unconsumed-expired-lite-topics", messages),
        };
        let remedy = tr!("finding-unconsumed-expired-remedy");
        let loss = Finding::new(FindingName::UnconsumedExpired, Warning, text, remedy);
        found.push(Finding { group, ..loss });
    }
    if reports.iter().map(|report| &report.version).collect::<BTreeSet<_>>().len() > 1 {
        found.push(Finding::new(
            FindingName::UpgradeUnfinished,
            Info,
            tr!("finding-upgrade-unfinished"),
            tr!("finding-upgrade-unfinished-remedy"),
        ));
    }
    found.extend(broker.pending_changes.iter().map(|change| {
        Finding::new(FindingName::MembershipStalled, Info, change, tr!("finding-membership-stalled-remedy"))
    }));
    found
}

/// Reports each value that nodes were started with and that their broker group does not use.
fn of_ignored_settings(reports: &[Arc<MemberReport>]) -> Vec<Finding> {
    let mut nodes_by_setting: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for report in reports {
        for setting in &report.ignored_settings {
            nodes_by_setting.entry(setting).or_default().insert(report.node);
        }
    }
    let findings =
        nodes_by_setting.into_iter().map(|(IgnoredSetting { key, given, actual, command }, nodes)| {
            let nodes = Vec::from_iter(nodes.iter().map(u64::to_string)).join(", ");
            let actual = visible_value(actual);
            let given = visible_value(given);
            let text = tr!("finding-setting-differs", key, actual, given, nodes);
            Finding::new(
                FindingName::SettingDiffers,
                Warning,
                text,
                tr!("finding-setting-differs-remedy", command),
            )
        });
    findings.collect()
}

fn of_member(broker: &Broker, member: &Member, report: Option<&Arc<MemberReport>>) -> Vec<Finding> {
    let node = member.node;
    let mut found = Vec::new();
    if member.state == MemberState::Absent {
        let remedy = tr!("finding-member-unreachable-remedy");
        found.push(Finding::new(
            FindingName::MemberUnreachable,
            if broker.leader.is_some() { Warning } else { Critical },
            tr!("finding-member-unreachable", node),
            remedy,
        ));
    } else if let Some(waits) =
        report.and_then(|report| report.waits.as_ref()).filter(|_| broker.leader.is_some())
    {
        found.push(Finding::new(
            FindingName::MemberNotReady,
            Warning,
            tr!("finding-member-not-ready", node, waits),
            tr!("finding-member-not-ready-remedy"),
        ));
    } else if let Some(lag) = member.lag.filter(|lag| *lag >= MEMBER_LAG_MIN) {
        let text = tr!("finding-member-behind", node, count = format_number(lag));
        found.push(Finding::new(
            FindingName::MemberBehind,
            Warning,
            text,
            tr!("finding-member-behind-remedy"),
        ));
    }
    if let Some(ahead_ms) = member.clock_ahead_ms.filter(|ms| ms.unsigned_abs() >= CLOCK_WARNING_MS) {
        let text = tr!("finding-clock-skew", node, time = format_duration(ahead_ms.unsigned_abs()));
        found.push(Finding::new(FindingName::ClockSkew, Warning, text, tr!("finding-clock-skew-remedy")));
    }
    for Stall { task, effect, cause, remedy } in report.iter().flat_map(|report| &report.stalls) {
        let effect = NameKind::StallEffect.translate(task, &[]).unwrap_or(effect.clone());
        let remedy = NameKind::StallRemedy.translate(task, &[]).unwrap_or(remedy.clone());
        let text = tr!("finding-task-stalled", task, node, effect, cause);
        found.push(Finding::new(FindingName::TaskStalled, Critical, text, remedy));
    }
    for fault in report.iter().flat_map(|report| &report.certificate_faults) {
        let text = tr!("finding-certificate", node, fault);
        found.push(Finding::new(FindingName::Certificate, Warning, text, tr!("finding-certificate-remedy")));
    }
    if let Some(parts) = report.map(|report| report.corrupt_parts).filter(|parts| *parts > 0) {
        let text = tr!("finding-corrupt-data", node, corrupt_parts = counted(parts, "corrupt part"));
        found.push(Finding::new(FindingName::CorruptData, Warning, text, tr!("finding-corrupt-data-remedy")));
    }
    found
}

/// Names the members that run, but whose reports have failed. Those at the addresses `late` may still answer.
pub(crate) fn of_unreported_members(broker: &Broker, late: &[String]) -> Vec<Finding> {
    let has_failed = |member: &&Member| {
        member.state != MemberState::Absent
            && member.version.is_none()
            && member.client_address.as_ref().is_some_and(|address| !late.contains(address))
    };
    let remedy = tr!("finding-member-silent-remedy");
    let finding = |member: &Member| {
        let text = tr!("finding-member-silent", broker = broker.name, node = member.node);
        Finding {
            broker: Some(broker.name.clone()),
            ..Finding::new(FindingName::MemberSilent, Warning, text, &remedy)
        }
    };
    broker.members.iter().filter(has_failed).map(finding).collect()
}

fn has_new_dead_letter(group: &GroupSummary, now_ms: i64) -> bool {
    // The base group takes over those of an ended lane.
    !is_ended_lane(group)
        && group.last_dead_letter_ms.is_some_and(|stored_ms| now_ms - stored_ms < DEAD_LETTER_REPORT_MS)
}

pub(crate) fn needs_attention(group: &GroupSummary, now_ms: i64) -> bool {
    group.lag_ms >= LAG_MS_MIN
        || group.has_conflicts
        || group.is_paused
        || !group.shrunk_topics.is_empty()
        || !group.unordered_topics.is_empty()
        || has_new_dead_letter(group, now_ms)
}

/// Returns the consumer groups that the overview names, the most urgent first.
pub(crate) fn most_urgent(mut groups: Vec<GroupSummary>) -> Vec<GroupSummary> {
    groups.sort_by_key(|group| match group.consumers {
        _ if group.lag_ms < LAG_MS_MIN && !group.has_conflicts => (2, 0),
        // The oldest lags without a consumer are those of abandoned groups.
        0 => (1, group.lag_ms),
        _ => (0, u64::MAX - group.lag_ms),
    });
    groups.truncate(OVERVIEW_GROUPS_MAX);
    groups
}

/// Returns true if a consumer group lags, and only its details tell why.
pub(crate) fn needs_diagnosis(group: &GroupSummary) -> bool {
    group.lag_ms >= LAG_MS_MIN
        && (!group.is_oldest_in_lane || group.lag > group.lane_lag)
        && is_consuming(group)
}

/// Returns the findings of the overview about a consumer group. `details` are `None` if they are not needed, or were late.
pub(crate) fn of_group(group: &GroupSummary, details: Option<Group>, now_ms: i64) -> Vec<Finding> {
    let mut found = match details {
        Some(details) => causes_of_lag(&with_present_lag(details, now_ms), now_ms),
        None if needs_diagnosis(group) && group.deferred == 0 => vec![Finding::new(
            FindingName::ConsumerLag,
            Warning,
            tr!("finding-consumer-lag", group = group.name, time = format_duration(group.lag_ms)),
            tr!("finding-consumer-lag-remedy"),
        )],
        None => Vec::new(),
    };
    found.extend(evident_findings(group, now_ms));
    found.into_iter().map(|one| Finding { group: Some(group.name.clone()), ..one }).collect()
}

/// Reports the transactions that a broker group has given up within the last day. `topic` is its part of the topic in which
/// their messages are kept.
pub(crate) fn of_given_up_transactions(broker: &str, topic: &Topic, now_ms: i64) -> Option<Finding> {
    let last_ms = topic.queue_offsets.iter().filter_map(|queue| queue.last_stored_ms).max()?;
    let text = tr!(
        "finding-transaction-discarded",
        broker,
        transactions = counted(topic.summary.messages, "transaction"),
        time = format_duration(now_ms.saturating_sub(last_ms).max(0).unsigned_abs())
    );
    let remedy = tr!("finding-transaction-discarded-remedy");
    let finding = Finding::new(FindingName::TransactionDiscarded, Warning, text, remedy)
        .with_next_step(NextStep::ListGivenUpTransactions);
    (now_ms - last_ms < DEAD_LETTER_REPORT_MS).then(|| Finding { broker: Some(broker.to_owned()), ..finding })
}

/// Reports the oldest open transaction of a broker group if it has waited long, and nobody can be asked about it.
pub(crate) fn of_open_transaction(oldest: &Transaction, now_ms: i64) -> Option<Finding> {
    let age_ms = now_ms.saturating_sub(oldest.stored_ms).max(0).unsigned_abs();
    let text = tr!(
        "finding-transaction-waiting",
        broker = oldest.broker,
        time = format_duration(age_ms),
        group = oldest.producer_group
    );
    let finding =
        Finding::new(FindingName::TransactionWaiting, Info, text, tr!("finding-transaction-waiting-remedy"))
            .with_next_step(NextStep::ListTransactions);
    (age_ms >= UNDECIDED_MS_MIN && !oldest.has_producer)
        .then(|| Finding { broker: Some(oldest.broker.clone()), ..finding })
}

fn is_ended_lane(group: &GroupSummary) -> bool {
    group.lane.as_ref().is_some_and(|lane| lane.has_ended)
}

fn is_consuming(group: &GroupSummary) -> bool {
    group.is_enabled
        && group.consumers > 0
        && !group.has_conflicts
        && !group.is_paused
        && !is_ended_lane(group)
        && group.lag > group.deferred
}

/// Returns the findings that need no details of a group.
fn evident_findings(group: &GroupSummary, now_ms: i64) -> Vec<Finding> {
    let mut found = Vec::new();
    let name = shell_word(&group.name);
    let behind = format_duration(group.lag_ms);
    let backlog = match group.lag {
        0 => String::new(),
        _ => tr!("finding-consumer-lag-clause", behind),
    };
    if !group.is_enabled {
        found.push(
            Finding::new(
                FindingName::GroupDisabled,
                Warning,
                tr!("finding-group-disabled", group = group.name, backlog),
                tr!("finding-group-disabled-remedy", name),
            )
            .with_next_step(NextStep::EnableGroup),
        );
    } else if is_ended_lane(group) {
        let remedy = match group.deferred > 0 && !group.is_deferred_matched {
            true => tr!("finding-lane-ended-deferred-remedy", name),
            false => tr!("finding-lane-ended-remedy"),
        };
        let text = tr!("finding-lane-ended", group = group.name);
        let (text, remedy) = match group.lane.as_ref().is_some_and(|lane| lane.is_isolated) {
            true => (
                tr!("finding-lane-ended-isolated", group = group.name),
                tr!("finding-lane-ended-isolated-remedy", name),
            ),
            false => (text, remedy),
        };
        found.extend((group.lag > 0).then(|| {
            Finding::new(
                FindingName::LaneEnded,
                if group.lag_ms < LAG_MS_MIN { Info } else { Warning },
                text,
                remedy,
            )
        }));
    } else if group.is_paused {
        let remedy = tr!("finding-group-paused-remedy", name);
        found.push(
            Finding::new(
                FindingName::GroupPaused,
                Warning,
                tr!("finding-group-paused", group = group.name, backlog),
                remedy,
            )
            .with_next_step(NextStep::ResumeGroup),
        );
    } else if group.consumers == 0 && group.lag > group.lane_lag {
        let remedy = match &group.lane {
            Some(lane) if lane.is_isolated => tr!("finding-no-consumers-isolated-remedy"),
            Some(_) => tr!("finding-no-consumers-lane-remedy"),
            None => tr!("finding-no-consumers-remedy"),
        };
        found.push(Finding::new(
            FindingName::NoConsumers,
            Warning,
            tr!("finding-no-consumers", group = group.name, backlog),
            remedy,
        ));
    }
    found.extend(of_subscriptions(group, now_ms));
    found.extend(group.shrunk_topics.iter().map(|topic| {
        let text = tr!("finding-topic-shrunk", group = group.name, topic);
        Finding::new(FindingName::TopicUnreadable, Warning, text, tr!("finding-topic-shrunk-remedy"))
    }));
    if has_new_dead_letter(group, now_ms) {
        let remedy = tr!("finding-dead-letters-remedy", name);
        let resent = group.resent_dead_letters.unwrap_or(0);
        let dead_letters = counted(group.dead_letters.saturating_sub(resent), "dead letter");
        let text = match resent {
            0 => tr!("finding-dead-letters", group = group.name, dead_letters),
            _ => tr!(
                "finding-dead-letters-resent",
                group = group.name,
                dead_letters,
                count = format_number(resent)
            ),
        };
        found.push(
            Finding::new(FindingName::DeadLetters, Warning, text, remedy)
                .with_next_step(NextStep::ListDeadLetters),
        );
    }
    found
}

/// Returns the findings about what the consumers of a group subscribe to.
fn of_subscriptions(group: &GroupSummary, now_ms: i64) -> Vec<Finding> {
    let mut found = Vec::new();
    let conflict_ms =
        group.conflicts_since_ms.map_or(0, |since_ms| (now_ms - since_ms).max(0).unsigned_abs());
    if group.has_conflicts && conflict_ms > DEPLOYMENT_MS_MAX {
        found.push(Finding::new(
            FindingName::SubscriptionConflict,
            Warning,
            tr!(
                "finding-subscription-conflict-lasting",
                group = group.name,
                time = format_duration(conflict_ms)
            ),
            tr!("finding-subscription-conflict-lasting-remedy"),
        ));
    } else if group.has_conflicts {
        found.push(Finding::new(
            FindingName::SubscriptionConflict,
            Warning,
            tr!("finding-subscription-conflict", group = group.name),
            tr!("finding-subscription-conflict-remedy"),
        ));
    } else if group.deferred > 0 && !group.is_deferred_matched && group.consumers > 0 && !is_ended_lane(group)
    {
        found.push(Finding::new(
            FindingName::DeferredMessages,
            Warning,
            tr!(
                "finding-deferred-messages",
                group = group.name,
                deferred_messages = counted(group.deferred, "deferred message")
            ),
            tr!("finding-deferred-messages-remedy"),
        ));
    }
    found.extend(group.unordered_topics.iter().map(|topic| {
        Finding::new(
            FindingName::FifoUnordered,
            Warning,
            tr!("finding-fifo-unordered", group = group.name, topic),
            tr!("finding-fifo-unordered-remedy"),
        )
    }));
    found
}

/// Returns the findings about single queues and topics that a deployment has left behind.
fn of_leftovers(group: &Group) -> Vec<Finding> {
    let mut found = Vec::new();
    // `message show` takes no position in a light queue.
    let deferred = group
        .queues
        .iter()
        .filter(|queue| queue.lite_topic.is_none())
        .filter_map(|queue| Some((queue, queue.first_deferred?)));
    if let Some((queue, offset)) = deferred.max_by_key(|(queue, _)| queue.lag_ms) {
        let text = tr!(
            "finding-deferred-messages-oldest",
            group = group.summary.name,
            queue = queue.name(),
            offset,
            topic = queue.topic
        );
        let finding = Finding::new(
            FindingName::DeferredMessages,
            Info,
            text,
            tr!("finding-deferred-messages-oldest-remedy"),
        );
        found.push(Finding { message: message_at(queue, offset), ..finding });
    }
    found.extend(group.lanes.iter().filter(|lane| lane.is_handing_back).map(|lane| {
        let text = tr!("finding-lane-ended-base", name = lane.name);
        Finding::new(FindingName::LaneEnded, Info, text, tr!("finding-lane-ended-base-remedy"))
    }));
    if group.is_deferring_suspended {
        found.push(Finding::new(
            FindingName::DeferringSuspended,
            Warning,
            tr!("finding-deferring-suspended", group = group.summary.name),
            tr!("finding-deferring-suspended-remedy"),
        ));
    }
    found.extend(group.awaited_filters.iter().filter(|_| group.summary.lag > 0).map(|filter| {
        let text = tr!("finding-filter-awaited", group = group.summary.name, filter);
        Finding::new(FindingName::DeferringSuspended, Warning, text, tr!("finding-filter-awaited-remedy"))
    }));
    found.extend(group.topics_with_too_many_filters.iter().map(|topic| {
        Finding::new(
            FindingName::TooManyFilters,
            Warning,
            tr!("finding-too-many-filters", group = group.summary.name, topic),
            tr!("finding-too-many-filters-remedy"),
        )
    }));
    found
}

/// Subscriptions can outlast their connections for a moment, and then say nothing about the consumers that are connecting again.
fn is_dropped(group: &Group, queue: &QueueProgress) -> bool {
    queue.lag > 0
        && group.summary.consumers > 0
        && queue.lite_topic.is_none()
        && !is_retry_queue(&queue.topic)
        && !group.subscriptions.is_empty()
        && !is_ended_lane(&group.summary)
        && group.subscriptions.iter().all(|known| known.topic != queue.topic)
}

fn of_dropped_topics(group: &Group, now_ms: i64) -> Vec<Finding> {
    let mut dropped: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for queue in group.queues.iter().filter(|queue| is_dropped(group, queue)) {
        dropped.entry(&queue.topic).or_default().push(queue);
    }
    let has_lanes = group.summary.lane.is_some() || group.lanes.iter().any(|lane| !lane.has_ended);
    let finding = |(topic, queues): (&String, Vec<&QueueProgress>)| {
        let waiting_ms = queues.iter().map(|queue| queue.lag_ms).max().unwrap_or(0);
        let since_pulls = queues.iter().filter_map(|queue| Some(now_ms.abs_diff(queue.pulled_ms?)));
        let remedy = if since_pulls.fold(waiting_ms, u64::min) < ABANDONED_MS_MIN {
            tr!("finding-topic-unsubscribed-recent-remedy")
        } else if has_lanes {
            tr!("finding-topic-unsubscribed-lane-remedy")
        } else {
            tr!("finding-topic-unsubscribed-remedy")
        };
        let text = tr!("finding-topic-unsubscribed", group = group.summary.name, topic);
        Finding::new(FindingName::TopicUnsubscribed, Info, text, remedy)
    };
    dropped.into_iter().map(finding).collect()
}

/// Returns a sentence about the queue that different subscriptions may block, because its consumer cannot defer messages.
fn blocked_queue(group: &Group) -> Option<String> {
    let has_pull_consumers = group.clients.iter().any(|client| client.role == ClientRole::PullConsumer);
    let may_wait = |queue: &&QueueProgress| {
        let is_pulled = has_pull_consumers && queue.pulled_ms.is_some();
        group.summary.has_conflicts
            && queue.lag > queue.deferred
            && (group.orderly || is_pulled || queue.locked_by.is_some())
    };
    let queue = group.queues.iter().filter(may_wait).max_by_key(|queue| queue.lag_ms)?;
    let offset = queue.max_offset - (queue.lag - queue.deferred);
    Some(tr!("finding-subscription-conflict-queue-remedy", queue = queue.name(), topic = queue.topic, offset))
}

/// Consumers cannot register while a broker group has no leader, so their absence is then no finding of its own.
pub(crate) fn holds_without_leader(finding: &Finding) -> bool {
    finding.name != text::name_of(&FindingName::NoConsumers)
}

fn with_present_lag(mut group: Group, now_ms: i64) -> Group {
    group.history.retain(|sample| sample.time_ms < now_ms);
    group.history.push(LagSample { time_ms: now_ms, lag: group.summary.lag });
    group
}

/// Returns the causes of a lag that only the details of a consumer group show. A queue is suspected only if the cluster, the
/// settings and the connections explain nothing.
fn causes_of_lag(group: &Group, now_ms: i64) -> Vec<Finding> {
    let mut found = Vec::new();
    for topic in &group.unreadable_topics {
        found.push(Finding::new(
            FindingName::TopicUnreadable,
            Warning,
            tr!("finding-topic-unreadable", group = group.summary.name, topic),
            tr!("finding-topic-unreadable-remedy"),
        ));
    }
    if !group.drains.is_empty() && group.drains.len() >= group.clients.len() {
        let remedy = tr!("finding-consumers-drained-remedy", name = shell_word(&group.summary.name));
        found.push(Finding::new(
            FindingName::ConsumersDrained,
            Warning,
            tr!("finding-consumers-drained", group = group.summary.name),
            remedy,
        ));
    }
    if group.is_order_blocked_by_lanes {
        found.push(Finding::new(
            FindingName::OrderBlockedByLanes,
            Warning,
            tr!("finding-order-blocked-by-lanes", group = group.summary.name),
            tr!("finding-order-blocked-by-lanes-remedy"),
        ));
    }
    let behind = format_duration(group.summary.lag_ms);
    if !group.leaderless_brokers.is_empty() && group.summary.lag > 0 {
        let text = tr!(
            "finding-no-leader-lag",
            group = group.summary.name,
            behind,
            brokers = group.leaderless_brokers.join(", ")
        );
        found.insert(
            0,
            Finding::new(FindingName::NoLeader, Warning, text, tr!("finding-no-leader-lag-remedy")),
        );
    }
    let divides_queues = group.popped_topics.is_empty() && !group.summary.is_broadcasting;
    if let Some(id) = group.shared_client_id.as_ref().filter(|_| divides_queues) {
        found.push(Finding::new(
            FindingName::SharedClientId,
            Warning,
            tr!("finding-shared-client-id", group = group.summary.name, id),
            tr!("finding-shared-client-id-remedy"),
        ));
    }
    let rest = without_explained_lag(group);
    let reached: BTreeSet<_> = group.clients.iter().flat_map(|client| &client.brokers).collect();
    let is_unreached = |queue: &&QueueProgress| {
        queue.lag_ms >= LAG_MS_MIN && !reached.is_empty() && !reached.contains(&queue.broker)
    };
    if let Some(queue) =
        rest.queues.iter().find(is_unreached).filter(|_| found.is_empty() && needs_diagnosis(&rest.summary))
    {
        let text = tr!("finding-no-consumers-at-broker", group = group.summary.name, broker = queue.broker);
        found.push(Finding::new(FindingName::NoConsumers, Warning, text, tr!("finding-no-consumers-remedy")));
    }
    if needs_diagnosis(&rest.summary) && found.is_empty() {
        found.push(cause_of_lag(&rest));
    }
    found.extend(of_dropped_topics(group, now_ms));
    found
}

/// Takes out the deferred messages, the dropped topics and the lanes, as they say nothing about the pace of the consumers.
fn without_explained_lag(group: &Group) -> Group {
    let mut rest = group.clone();
    rest.queues.retain(|queue| !is_dropped(group, queue));
    if rest.summary.deferred > 0 || rest.summary.is_oldest_in_lane || rest.queues.len() < group.queues.len() {
        for queue in rest.queues.iter_mut().filter(|queue| queue.deferred > 0) {
            queue.lag -= queue.deferred;
            queue.lag_ms = queue.undeferred_lag_ms.unwrap_or(0);
        }
        rest.summary.lag_ms = rest.queues.iter().map(|queue| queue.lag_ms).max().unwrap_or(0);
    }
    rest
}

/// Adds the present lag to a group's history, and says why the group lags.
pub(crate) fn diagnosed(group: Group, now_ms: i64) -> Group {
    let group = with_present_lag(group, now_ms);
    let mut found = causes_of_lag(&group, now_ms);
    found.extend(evident_findings(&group.summary, now_ms));
    found.retain(|finding| group.leaderless_brokers.is_empty() || holds_without_leader(finding));
    for topic in group.held_topics.iter().filter(|_| group.summary.lag > 0) {
        let text = tr!("finding-queues-changed", group = group.summary.name, topic);
        let remedy = tr!("finding-queues-changed-remedy");
        found.insert(0, Finding::new(FindingName::QueuesChanged, Info, text, remedy));
    }
    if let Some(conflict) =
        found.iter_mut().find(|one| one.name == name_of(&FindingName::SubscriptionConflict))
    {
        conflict.remedy.push_str(&blocked_queue(&group).unwrap_or_default());
    }
    found.extend(of_leftovers(&group));
    let mut queues = BTreeMap::new();
    // Consumers that pop share the queues.
    group
        .queues
        .iter()
        .filter(|_| group.popped_topics.is_empty())
        .for_each(|queue| *queues.entry(&queue.topic).or_insert(0) += 1);
    if let Some(most) = queues.into_values().max().filter(|most| *most < group.summary.consumers) {
        let text = tr!(
            "finding-consumers-idle",
            group = group.summary.name,
            consumers = group.summary.consumers,
            queues = counted(most, "queue")
        );
        found.push(Finding::new(
            FindingName::ConsumersIdle,
            Info,
            text,
            tr!("finding-consumers-idle-remedy"),
        ));
    }
    Group { findings: found, ..group }
}

/// Returns the query for the message at an offset. A lite topic's messages have other offsets in their own topic.
fn message_at(queue: &QueueProgress, offset: u64) -> Option<GetMessage> {
    let QueueProgress { topic, broker, queue, lite_topic, .. } = queue.clone();
    lite_topic.is_none().then_some(GetMessage { topic, broker, queue, offset })
}

/// Writes a name as a word of a command. Of the characters that names may have, only `|` means something to a shell.
fn shell_word(name: &str) -> String {
    if name.contains('|') { format!("'{name}'") } else { name.to_owned() }
}

/// Explains the lag of a group whose consumers are connected and allowed to consume.
fn cause_of_lag(group: &Group) -> Finding {
    let name = shell_word(&group.summary.name);
    let behind = format_duration(group.summary.lag_ms);
    let is_reached = |limit: &u64| group.consumed_per_second.is_some_and(|rate| rate >= *limit as f64 / 2.0);
    if let Some(limit) = group.summary.rate_limit.filter(is_reached) {
        let text = tr!(
            "finding-consumer-lag-rate-limit",
            group = group.summary.name,
            behind,
            messages = counted(limit, "message")
        );
        return Finding::new(
            FindingName::ConsumerLag,
            Info,
            text,
            tr!("finding-consumer-lag-rate-limit-remedy", name),
        );
    }
    if group.in_flight > 0 {
        return Finding::new(
            FindingName::ConsumerLag,
            Warning,
            tr!(
                "finding-consumer-lag-in-flight",
                group = group.summary.name,
                behind,
                messages = counted(group.in_flight, "message")
            ),
            tr!("finding-consumer-lag-in-flight-remedy", name),
        )
        .with_next_step(NextStep::ListInFlight);
    }
    let used: Vec<_> =
        group.queues.iter().filter(|queue| queue.max_offset > 0 && !is_retry_queue(&queue.topic)).collect();
    let lagging: Vec<_> = used.iter().filter(|queue| queue.lag_ms >= LAG_MS_MIN).collect();
    let is_minute_old = |sample: &&LagSample| {
        group.history.last().is_some_and(|latest| sample.time_ms + 60_000 <= latest.time_ms)
    };
    let before = group.history.iter().rfind(is_minute_old).or(group.history.first());
    let is_catching_up = before.is_some_and(|before| before.lag > group.summary.lag);
    match lagging.iter().max_by_key(|queue| queue.lag_ms) {
        None => {
            let retries = retry_topic(&name);
            let has_unread_retries = group.queues.iter().any(|queue| queue.topic == retries && queue.lag > 0)
                && group.popped_topics.is_empty()
                && group.subscriptions.iter().all(|subscription| subscription.topic != retries);
            let remedy = match has_unread_retries {
                true => tr!("finding-consumer-lag-unread-retries-remedy", topic = retries),
                false => tr!("finding-consumer-lag-logs-remedy"),
            };
            Finding::new(
                FindingName::ConsumerLag,
                Warning,
                tr!("finding-consumer-lag-retries", group = group.summary.name, behind),
                remedy,
            )
            .with_next_step(NextStep::ListRetries)
        }
        Some(worst) if lagging.len() * 2 <= used.len() || (used.len() == 1 && !is_catching_up) => {
            let offset = worst.max_offset - worst.lag;
            let holder = match (&worst.locked_by, &worst.consumer) {
                (Some(id), _) => tr!("finding-consumer-lag-queue-lock", id),
                (None, Some(id)) => tr!("finding-consumer-lag-queue-assignee", id),
                (None, None) => String::new(),
            };
            let text = tr!(
                "finding-consumer-lag-queue",
                group = group.summary.name,
                behind,
                lagging = lagging.len(),
                used = used.len(),
                queue = worst.name(),
                topic = worst.topic,
                offset
            );
            let message = message_at(worst, offset);
            let position = format!("{} {}/{offset}", worst.topic, worst.name());
            let remedy = match message {
                Some(_) => {
                    tr!("finding-consumer-lag-queue-remedy", show = format!("raftmq message show {position}"))
                }
                None => tr!("finding-consumer-lag-logs-remedy"),
            };
            Finding {
                message,
                ..Finding::new(FindingName::ConsumerLag, Warning, text, format!("{remedy}{holder}"))
            }
        }
        Some(_) if is_catching_up => Finding::new(
            FindingName::ConsumerLag,
            Info,
            tr!("finding-consumer-lag-falling", group = group.summary.name, behind),
            tr!("finding-consumer-lag-falling-remedy"),
        ),
        Some(_) => Finding::new(
            FindingName::ConsumerLag,
            Warning,
            tr!("finding-consumer-lag-widespread", group = group.summary.name, behind),
            tr!("finding-consumer-lag-widespread-remedy"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use raftmq_broker::retain::retention::{CHILDREN_HOLD, UNARCHIVED_HOLD};

    use super::*;

    /// Returns the first finding of a group with one consumer, whose queues have these lags in minutes.
    fn first_finding(minutes: &[u64], change: impl FnOnce(&mut Group)) -> Finding {
        let queue = |(minutes, queue): (&u64, u32)| {
            let (topic, broker, lag) = ("T".to_owned(), "a".to_owned(), *minutes);
            QueueProgress {
                topic,
                broker,
                queue,
                max_offset: 100,
                lag,
                lag_ms: lag * 60_000,
                ..Default::default()
            }
        };
        let (lag, lag_ms) = (minutes.iter().sum(), minutes.iter().max().unwrap() * 60_000);
        let summary = GroupSummary {
            name: "g".into(),
            consumers: 1,
            lag,
            lag_ms,
            is_enabled: true,
            ..Default::default()
        };
        let mut group =
            Group { summary, queues: minutes.iter().zip(0..).map(queue).collect(), ..Default::default() };
        change(&mut group);
        diagnosed(group, 1_000_000).findings.first().cloned().unwrap_or_default()
    }

    fn cause(minutes: &[u64], change: impl FnOnce(&mut Group)) -> String {
        first_finding(minutes, change).text
    }

    #[test]
    fn conflict_names_the_queue_that_it_may_block() {
        let found = first_finding(&[0, 5], |group| {
            group.summary.has_conflicts = true;
            group.orderly = true;
        });
        assert_eq!(found.name, "subscription-conflict");
        assert!(found.remedy.ends_with(". The queue a/1 of T may be blocked at offset 95."), "{found:?}");
    }

    #[test]
    fn transaction_is_reported_once_it_has_waited_long_without_a_producer() {
        for (has_producer, now_ms, is_reported) in
            [(false, 299_000, false), (false, 300_000, true), (true, 900_000, false)]
        {
            let oldest = Transaction { has_producer, ..Transaction::default() };
            assert_eq!(of_open_transaction(&oldest, now_ms).is_some(), is_reported);
        }
    }

    #[test]
    fn filters_beyond_the_limit_are_reported() {
        let text = cause(&[0], |group| group.topics_with_too_many_filters.push("T".into()));
        assert!(text.contains("more different filters for T"), "{text}");
    }

    #[test]
    fn each_cause_of_lag_is_named() {
        assert_eq!(cause(&[0, 0], |_| {}), "");
        assert_eq!(
            cause(&[5, 5], |group| group.summary.consumers = 0),
            "Consumer group g has no connected consumer, and is 5m behind."
        );
        assert!(cause(&[5, 5], |group| group.summary.is_enabled = false).contains("group g is disabled"));
        assert!(
            cause(&[5, 0], |group| group.summary.has_conflicts = true).contains("different subscriptions")
        );
        assert!(
            cause(&[5, 5], |group| group.unreadable_topics.push("T".into()))
                .contains("does not allow reading")
        );
        assert!(cause(&[0, 5, 0], |_| {}).ends_with("1 of 3 queues: a/1 of T waits at offset 95."));
        assert!(
            first_finding(&[0, 5], |group| group.queues[1].consumer = Some("c".into()))
                .remedy
                .contains("assigned to the consumer c")
        );
        let partly_resent = cause(&[0], |group| {
            group.summary.dead_letters = 5;
            group.summary.resent_dead_letters = Some(3);
            group.summary.last_dead_letter_ms = Some(0);
        });
        assert!(partly_resent.contains("2 dead letters, besides 3 already resent"), "{partly_resent}");
        assert_eq!(cause(&[5, 5], |_| {}), "Consumer group g is 5m behind in most queues.");
        assert!(first_finding(&[5, 5], |_| {}).remedy.contains("may be too slow"));
        assert!(cause(&[5], |_| {}).ends_with("1 of 1 queues: a/0 of T waits at offset 95."));
        let shrinks = |group: &mut Group| group.history.push(LagSample { time_ms: 0, lag: 6 });
        assert!(cause(&[5], shrinks).contains("catching up"));
        assert!(
            cause(&[5, 5], |group| group.history.push(LagSample { time_ms: 0, lag: 11 }))
                .contains("catching up")
        );
        assert!(cause(&[0], |group| group.summary.consumers = 2).contains("are idle"));
    }

    #[test]
    fn outer_causes_come_before_a_queue_and_deferred_messages_hide_none() {
        assert!(
            cause(&[0, 5], |group| group.leaderless_brokers.push("a".into())).ends_with("a has no leader.")
        );
        assert!(
            cause(&[0, 5], |group| group.shared_client_id = Some("c".into())).ends_with("same client id c.")
        );
        assert!(cause(&[0, 5], |group| group.drains.push(Drain::default())).contains("are drained"));
        let beside_deferred = |age_ms| {
            cause(&[0, 5], |group| {
                group.summary.deferred = 1;
                group.summary.is_deferred_matched = true;
                group.queues[1].deferred = 1;
                group.queues[1].undeferred_lag_ms = Some(age_ms);
            })
        };
        assert_eq!(beside_deferred(1000), "");
        assert!(beside_deferred(60_000).ends_with("waits at offset 96."));
    }

    #[test]
    fn outage_and_dropped_topic_give_one_finding_each() {
        let names = |change: fn(&mut Group)| {
            let queue = QueueProgress { max_offset: 1, lag: 1, lag_ms: 60_000, ..Default::default() };
            let summary =
                GroupSummary { consumers: 1, lag: 1, lag_ms: 60_000, is_enabled: true, ..Default::default() };
            let mut group = Group { summary, queues: vec![queue], ..Default::default() };
            change(&mut group);
            Vec::from_iter(diagnosed(group, 0).findings.into_iter().map(|finding| finding.name))
        };
        assert_eq!(
            names(|group| (group.leaderless_brokers, group.summary.consumers) = (vec!["a".into()], 0)),
            ["no-leader"]
        );
        assert_eq!(
            names(|group| group.subscriptions.push(Subscription { topic: "U".into(), ..Default::default() })),
            ["topic-unsubscribed"]
        );
        let of_departed = names(|group| {
            group.subscriptions.push(Subscription { topic: "U".into(), ..Default::default() });
            group.summary.consumers = 0;
        });
        assert_eq!(of_departed, ["no-consumers"]);
    }

    #[test]
    fn deleting_offsets_is_advised_only_for_a_topic_that_has_been_unread_for_minutes() {
        let is_advised = |lag_ms, pulled_ms| {
            let group = Group {
                summary: GroupSummary { consumers: 1, ..Default::default() },
                subscriptions: vec![Subscription { topic: "U".into(), ..Default::default() }],
                queues: vec![QueueProgress { lag: 1, lag_ms, pulled_ms, ..Default::default() }],
                ..Default::default()
            };
            of_dropped_topics(&group, 1_000_000)[0].remedy.contains("offset delete")
        };
        assert!(is_advised(600_000, None));
        assert!(is_advised(600_000, Some(500_000)));
        assert!(!is_advised(2000, None), "its consumers may be reconnecting");
        assert!(!is_advised(600_000, Some(998_000)), "its consumers were behind until a moment ago");
    }

    #[test]
    fn stalled_task_is_named_with_cause_and_remedy() {
        let [task, effect, cause, remedy] =
            ["timers", "all is late", "no space", "Free it."].map(String::from);
        let report =
            MemberReport { stalls: vec![Stall { task, effect, cause, remedy }], ..Default::default() };
        let member = Member { node: 3, state: MemberState::Leader, ..Member::default() };
        let found = of_member(&Broker::default(), &member, Some(&Arc::new(report)));
        assert_eq!(found[0].text, "The task timers of node 3 makes no progress, so all is late: no space");
        assert_eq!(found[0].remedy, "Free it.");
    }

    #[test]
    fn running_member_without_a_report_is_named_unless_it_is_late() {
        let member = |node: u64, state, version: Option<&str>| Member {
            node,
            state,
            version: version.map(str::to_owned),
            client_address: Some(format!("host:{node}")),
            ..Member::default()
        };
        let members = vec![
            member(1, MemberState::Leader, Some("0.2.0")),
            member(2, MemberState::Absent, None),
            member(3, MemberState::Follower, None),
            member(4, MemberState::Follower, None),
        ];
        let broker = Broker { name: "a".to_owned(), members, ..Broker::default() };
        let found = of_unreported_members(&broker, &["host:3".to_owned()]);
        let texts: Vec<_> = found.iter().map(|finding| &finding.text).collect();
        assert_eq!(texts, ["a: Node 4 does not report its state to the node that you are connected to."]);
    }

    #[test]
    fn segment_that_waits_for_its_upload_is_no_finding() {
        let member = Member { state: MemberState::Leader, ..Member::default() };
        let broker = Broker { leader: Some(0), members: vec![member], ..Broker::default() };
        for (hold, count) in [(UNARCHIVED_HOLD, 0), (CHILDREN_HOLD, 0), ("an open transaction", 1)] {
            let report = MemberReport { retention_hold: Some(hold.to_owned()), ..Default::default() };
            assert_eq!(of_broker(&broker, &[Arc::new(report)]).len(), count, "{hold}");
        }
    }

    #[test]
    fn finding_about_a_node_names_all_its_brokers_once() {
        let member = Member { node: 3, state: MemberState::Absent, ..Member::default() };
        let brokers = ["a", "b"].map(|name| Broker {
            name: name.into(),
            leader: Some(1),
            members: vec![member.clone()],
            ..Broker::default()
        });
        let reports = [Arc::default()];
        let found = of_brokers(brokers.iter().map(|broker| (broker, &reports[..])));
        assert_eq!(found.iter().map(|finding| &*finding.text).collect::<Vec<_>>(), ["a, b: Node 3 is down."]);
    }

    #[test]
    fn broker_group_without_a_consumer_is_named_before_any_message() {
        let client = raftmq_api::Client { brokers: vec!["b".into()], ..Default::default() };
        assert!(cause(&[5], |group| group.clients.push(client)).contains("lags on a, to which none"));
    }

    #[test]
    fn fresh_outage_outranks_dead_letters_and_abandoned_groups() {
        let group = |consumers, lag_ms| GroupSummary { consumers, lag_ms, ..Default::default() };
        let groups =
            [vec![group(1, 0); 10], vec![group(0, 999 * LAG_MS_MIN); 10], vec![group(0, LAG_MS_MIN)]];
        assert_eq!(most_urgent(groups.concat())[0].lag_ms, LAG_MS_MIN);
    }

    #[test]
    fn older_message_of_a_lane_does_not_hide_the_lag_of_its_base_group() {
        let with_lane = |group: &mut Group| {
            group.summary = GroupSummary {
                lag: group.summary.lag + 1,
                lane_lag: 1,
                lag_ms: 900_000,
                is_oldest_in_lane: true,
                ..group.summary.clone()
            };
        };
        assert_eq!(first_finding(&[5], with_lane).name, "consumer-lag");
        assert_eq!(first_finding(&[0], with_lane).name, "");
    }

    #[test]
    fn empty_value_of_a_setting_is_visible() {
        let setting = IgnoredSetting {
            key: "delete_when".into(),
            given: "4;16".into(),
            actual: String::new(),
            command: String::new(),
        };
        let report = MemberReport { node: 1, ignored_settings: vec![setting], ..Default::default() };
        let found = of_ignored_settings(&[Arc::new(report)]);
        assert_eq!(found[0].text, r#"The value of delete_when is "", although 4;16 was given to node 1."#);
    }
}
