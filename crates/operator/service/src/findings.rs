//! Says in words what needs attention, and what to do about it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftmq_api::Severity::{Critical, Info, Warning};
use raftmq_api::text::{counted, format_number, format_rate};
use raftmq_api::time::format_duration;
use raftmq_api::*;
use raftmq_broker::observe::tasks::Stall;
use raftmq_broker::retain::retention::{PAUSED_HOLD, is_routine_hold};
use raftmq_message::topic::RETRY_PREFIX;

use crate::archive;
use crate::call::MemberReport;
use crate::disks;
use crate::node::NodeParts;

/// The overview names this many consumer groups.
pub(crate) const OVERVIEW_GROUPS_MAX: usize = 10;
/// A group lags if its oldest unconsumed message has this age. Clients commit their offsets every 5 s.
const LAG_MS_MIN: u64 = 30_000;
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
        let text = format!("This node does not serve {}: {}", member.broker_name(), member.server().err()?);
        Some(Finding::new(
            Critical,
            text,
            "Read the node's log. The member starts again by itself once the cause is gone.",
        ))
    });
    let remedy = "Turn on TLS and access control, as docs/operate/security.md describes, or keep strangers away with a firewall.";
    stopped
        .chain(layout.iter().flat_map(|layout| layout.findings()))
        .chain(
            node.exposure.iter().map(|exposure| {
                Finding::new(Warning, format!("This node is not secured: {exposure}"), remedy)
            }),
        )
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
        let remedy = "Start its nodes, and check that this node can reach their client ports. RocketMQ and earlier releases do not report.";
        return vec![Finding::new(Critical, "No member reports.", remedy)];
    }
    if broker.members.is_empty() {
        let text = format!(
            "It has not been founded yet: {}",
            reports[0].waits.as_deref().unwrap_or("its nodes are starting")
        );
        return vec![Finding::new(
            Critical,
            text,
            "Start all its nodes, as docs/operate/deployment.md describes.",
        )];
    }
    if broker.leader.is_none() {
        let remedy = "An election takes less than a second. If this stays, start the nodes that are down \
                      or repair the network between them. If a majority is lost for good, follow \
                      docs/operate/recovery.md.";
        found.push(Finding::new(
            Critical,
            "There is no leader, so no message is stored or delivered.",
            remedy,
        ));
    }
    found.extend(broker.members.iter().flat_map(|member| {
        of_member(broker, member, reports.iter().find(|report| report.node == member.node))
    }));
    let leader = reports.iter().find(|report| broker.leader == Some(report.node));
    if let Some(busy) = leader.and_then(|leader| leader.busy.as_ref()) {
        found.push(Finding::new(
            Critical,
            format!("Sends are rejected: {busy}"),
            "Remove the cause that is named, or send less.",
        ));
    } else if broker.throughput.rejected > 0.0 {
        let text = format!("{} sends a second are rejected.", format_rate(broker.throughput.rejected));
        found.push(Finding::new(
            Warning,
            text,
            "The broker's page counts them by reason, and the log of its leader has examples.",
        ));
    }
    found.extend(archive::findings(broker, reports));
    let hold = leader.and_then(|leader| leader.retention_hold.as_deref());
    let hold = hold.filter(|hold| !is_routine_hold(hold));
    if hold == Some(PAUSED_HOLD) {
        found.push(Finding::new(
            Warning,
            "Expiry is paused, as after a restore: nothing is deleted, so the disks will fill.".to_owned(),
            "Check the retention, and then run `raftmq settings set expiry_paused false`.",
        ));
    } else if let Some(hold) = hold {
        found.push(Finding::new(
            Info,
            format!("Expired messages are kept, as their segment contains {hold}."),
            "Nothing is needed while the disks have space.",
        ));
    }
    for (group, messages) in leader.iter().flat_map(|leader| &leader.losses) {
        let group = Some(group.clone()).filter(|name| !name.is_empty());
        let messages = counted(*messages, "message");
        let text = match &group {
            Some(group) => format!("{messages} expired before the consumer group {group} got them."),
            None => format!("{messages} expired in lite topics that no consumer group had begun."),
        };
        let remedy = "Raise retention_hours or retain_unconsumed_hours, or consume faster. Lite topics also \
                      expire by lite.topic.expiration. A topic may have a retention time of its own.";
        let loss = Finding::new(Warning, text, remedy);
        found.push(Finding { group, ..loss });
    }
    if reports.iter().map(|report| &report.version).collect::<BTreeSet<_>>().len() > 1 {
        found.push(Finding::new(
            Info,
            "The members run different releases.",
            "Complete the upgrade, as docs/operate/upgrades.md describes.",
        ));
    }
    found.extend(
        broker
            .pending_changes
            .iter()
            .map(|change| Finding::new(Info, change, "The change completes by itself once the nodes run.")),
    );
    found
}

fn of_member(broker: &Broker, member: &Member, report: Option<&Arc<MemberReport>>) -> Vec<Finding> {
    let node = member.node;
    let mut found = Vec::new();
    if member.state == MemberState::Absent {
        let remedy = "Start the node, or check its network. If it is lost for good, replace it.";
        found.push(Finding::new(
            if broker.leader.is_some() { Warning } else { Critical },
            format!("Node {node} is down."),
            remedy,
        ));
    } else if let Some(waits) =
        report.and_then(|report| report.waits.as_ref()).filter(|_| broker.leader.is_some())
    {
        found.push(Finding::new(
            Warning,
            format!("Node {node} is not ready: {waits}"),
            "Wait. If this stays, read the node's log.",
        ));
    } else if let Some(lag) = member.lag.filter(|lag| *lag >= MEMBER_LAG_MIN) {
        let text = format!("Node {node} is {} log entries behind.", format_number(lag));
        found.push(Finding::new(
            Warning,
            text,
            "It catches up by itself. If it does not, check its disk and its network.",
        ));
    }
    if let Some(ahead_ms) = member.clock_ahead_ms.filter(|ms| ms.unsigned_abs() >= CLOCK_WARNING_MS) {
        let text = format!(
            "The clocks of node {node} and the leader differ by {}.",
            format_duration(ahead_ms.unsigned_abs())
        );
        found.push(Finding::new(
            Warning,
            text,
            "Synchronise the clocks, for example with NTP. Delays and retention depend on them.",
        ));
    }
    for Stall { task, effect, cause, remedy } in report.iter().flat_map(|report| &report.stalls) {
        let text = format!("The task {task} of node {node} makes no progress, so {effect}: {cause}");
        found.push(Finding::new(Critical, text, remedy));
    }
    for fault in report.iter().flat_map(|report| &report.certificate_faults) {
        let text = format!("The certificate of node {node} {fault}.");
        found.push(Finding::new(Warning, text, "Renew it, as docs/operate/tls.md describes."));
    }
    if let Some(parts) = report.map(|report| report.corrupt_parts).filter(|parts| *parts > 0) {
        let text = format!("The log of node {node} has {}.", counted(parts, "corrupt part"));
        found.push(Finding::new(
            Warning,
            text,
            "Other members repair it while they run. Check the node's disk.",
        ));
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
    let remedy = "If this stays, read the node's log, and give all nodes the same acl_key_file. Earlier \
                  releases do not report.";
    let finding = |member: &Member| {
        let text = format!("{}: Node {} does not report to this node.", broker.name, member.node);
        Finding { broker: Some(broker.name.clone()), ..Finding::new(Warning, text, remedy) }
    };
    broker.members.iter().filter(has_failed).map(finding).collect()
}

fn has_new_dead_letter(group: &GroupSummary, now_ms: i64) -> bool {
    group.last_dead_letter_ms.is_some_and(|stored_ms| now_ms - stored_ms < DEAD_LETTER_REPORT_MS)
}

pub(crate) fn needs_attention(group: &GroupSummary, now_ms: i64) -> bool {
    group.lag_ms >= LAG_MS_MIN
        || group.has_conflicts
        || group.is_paused
        || !group.unordered_topics.is_empty()
        || has_new_dead_letter(group, now_ms)
}

/// Returns the findings of the overview about consumer groups.
pub(crate) fn of_groups(mut groups: Vec<GroupSummary>, now_ms: i64) -> Vec<Finding> {
    groups.sort_by_key(|group| (group.consumers == 0, Reverse(group.lag_ms)));
    let of_group = |group: GroupSummary| {
        let mut found = evident_findings(&group, now_ms);
        if group.lag_ms >= LAG_MS_MIN && is_consuming(&group) {
            found.insert(
                0,
                Finding::new(
                    Warning,
                    format!("It is {} behind.", format_duration(group.lag_ms)),
                    "The consumer group's details name the cause.",
                ),
            );
        }
        let name = group.name;
        found.into_iter().map(move |one| Finding {
            text: format!("Consumer group {name}: {}", one.text),
            group: Some(name.clone()),
            ..one
        })
    };
    groups.into_iter().take(OVERVIEW_GROUPS_MAX).flat_map(of_group).collect()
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
        && group.deferred == 0
}

/// Returns the findings that need no details of a group.
fn evident_findings(group: &GroupSummary, now_ms: i64) -> Vec<Finding> {
    let mut found = Vec::new();
    let behind = format_duration(group.lag_ms);
    let backlog = if group.lag > 0 { format!("It is {behind} behind, because it") } else { "It".to_owned() };
    if !group.is_enabled {
        found.push(Finding::new(
            Warning,
            format!("{backlog} is disabled and gets no messages."),
            "Enable it in the consumer group's settings.",
        ));
    } else if is_ended_lane(group) {
        let remedy = "The base group gets a message as soon as it has running consumers and all their filters match that message. \
                      Messages in flight and waiting retries follow when they are due. To give the messages up instead, run \
                      `raftmq offset reset LANE TOPIC --to last`.";
        let text = "The lane has ended, and its base group has not taken over all its messages yet.";
        found.extend(
            (group.lag > 0)
                .then(|| Finding::new(if group.lag_ms < LAG_MS_MIN { Info } else { Warning }, text, remedy)),
        );
    } else if group.is_paused {
        let remedy = "Let it go on with `raftmq group change NAME --paused false`.";
        found.push(Finding::new(Warning, format!("{backlog} is paused and gets no messages."), remedy));
    } else if group.consumers == 0 && group.lag > 0 {
        let remedy = match group.lane {
            Some(_) => "Start its consumers, or end the lane so that its base group gets its messages.",
            None => "Start its consumers. If the consumer group is no longer needed, delete it.",
        };
        found.push(Finding::new(Warning, format!("{backlog} has no connected consumer."), remedy));
    }
    found.extend(of_subscriptions(group, now_ms));
    if has_new_dead_letter(group, now_ms) {
        let remedy = "Find out from the consumers' logs why they failed, and then resend them.";
        let resent = group.resent_dead_letters.unwrap_or(0);
        let besides = (resent > 0).then(|| format!(" besides {} resent", format_number(resent)));
        found.push(Finding::new(
            Warning,
            format!(
                "Messages have failed too often, and it has {}{}.",
                counted(group.dead_letters.saturating_sub(resent), "dead letter"),
                besides.unwrap_or_default()
            ),
            remedy,
        ));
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
            Warning,
            format!(
                "Its consumers have had different subscriptions for {}, so some messages wait.",
                format_duration(conflict_ms)
            ),
            "Give all its consumers the same topics and filters, or give them separate consumer groups.",
        ));
    } else if group.has_conflicts {
        found.push(Finding::new(
            Warning,
            "Its consumers have different subscriptions. A message that only some of them match may wait until they agree.",
            "Finish the deployment. An orderly consumer or a pull consumer stops at such a message, and so do the later \
             messages of its queue.",
        ));
    } else if group.deferred > 0 && group.consumers > 0 && !is_ended_lane(group) {
        found.push(Finding::new(
            Warning,
            format!("It has {} that its running consumers do not take.", counted(group.deferred, "deferred message")),
            "Start push or simple consumers whose subscription matches these messages, or give the messages up with `raftmq \
             group discard-deferred`.",
        ));
    }
    found.extend(group.unordered_topics.iter().map(|topic| {
        Finding::new(
            Warning,
            format!("It reads the FIFO topic {topic} but is not orderly, so messages with the same key can overtake each other."),
            "For gRPC consumers, run `raftmq group change NAME --orderly true`. Give other consumers an orderly listener.",
        )
    }));
    found
}

/// Returns the findings about single queues and topics that a deployment has left behind.
fn of_leftovers(group: &Group) -> Vec<Finding> {
    let mut found = Vec::new();
    let deferred = group.queues.iter().filter_map(|queue| Some((queue, queue.first_deferred?)));
    if let Some((queue, offset)) = deferred.max_by_key(|(queue, _)| queue.lag_ms) {
        let text =
            format!("One of the oldest deferred messages is {}/{offset} in {}.", queue.name(), queue.topic);
        found.push(Finding::new(Info, text, "Look at that message with `raftmq message show`."));
    }
    let has_pull_consumers = group.clients.iter().any(|client| client.role == ClientRole::PullConsumer);
    let may_wait = |queue: &&QueueProgress| {
        let is_pulled = has_pull_consumers && queue.pulled_ms.is_some();
        group.summary.has_conflicts
            && queue.lag > queue.deferred
            && (group.orderly || is_pulled || queue.locked_by.is_some())
    };
    if let Some(queue) = group.queues.iter().filter(may_wait).max_by_key(|queue| queue.lag_ms) {
        let text = format!(
            "Its consumers cannot defer messages, so the queue {} of {} may be waiting at offset {} for a consumer with another filter.",
            queue.name(),
            queue.topic,
            queue.max_offset - (queue.lag - queue.deferred)
        );
        found.push(Finding::new(Info, text, "Look at that message with `raftmq message show`."));
    }
    found.extend(group.lanes.iter().filter(|lane| lane.is_handing_back).map(|lane| {
        let text = format!("Its ended lane {} has not handed all messages back yet.", lane.name);
        Finding::new(
            Info,
            text,
            "Keep its consumers running, and look at that lane with `raftmq group show`.",
        )
    }));
    if !group.drains.is_empty() && group.drains.len() >= group.clients.len() {
        let remedy = "Start another consumer, or run `raftmq group change NAME --undrain CLIENT_ID`.";
        found.push(Finding::new(Warning, "All its consumers are drained, so it gets no messages.", remedy));
    }
    if group.is_deferring_suspended {
        found.push(Finding::new(
            Warning,
            "No further messages can be deferred, so consumers stop at each message that only other consumers match.",
            "Finish the deployment, or run `raftmq group discard-deferred` for the consumer groups with deferred messages.",
        ));
    }
    let is_dropped = |queue: &&QueueProgress| {
        queue.lag > 0
            && queue.lite_topic.is_none()
            && !queue.topic.starts_with(RETRY_PREFIX)
            && !group.subscriptions.is_empty()
            && !is_ended_lane(&group.summary)
            && group.subscriptions.iter().all(|known| known.topic != queue.topic)
    };
    let dropped: BTreeSet<_> = group.queues.iter().filter(is_dropped).map(|queue| &queue.topic).collect();
    found.extend(dropped.into_iter().map(|topic| {
        Finding::new(
            Info,
            format!("No running consumer subscribes to the topic {topic}, which still counts for the lag."),
            "If the application has dropped that topic, run `raftmq offset delete`.",
        )
    }));
    found
}

/// Adds the present lag to a group's history, and says why the group lags.
pub(crate) fn diagnosed(mut group: Group, now_ms: i64) -> Group {
    group.history.retain(|sample| sample.time_ms < now_ms);
    group.history.push(LagSample { time_ms: now_ms, lag: group.summary.lag });
    let mut found = evident_findings(&group.summary, now_ms);
    for topic in &group.unreadable_topics {
        found.push(Finding::new(
            Warning,
            format!("The permission of the topic {topic} does not allow reading."),
            "Change the permission of the topic or of its broker.",
        ));
    }
    if group.summary.lag_ms >= LAG_MS_MIN
        && is_consuming(&group.summary)
        && group.unreadable_topics.is_empty()
    {
        found.insert(0, cause_of_lag(&group));
    }
    for topic in group.held_topics.iter().filter(|_| group.summary.lag > 0) {
        let text = format!(
            "The queues of the topic {topic} have changed. Its newer messages wait until the older ones are consumed."
        );
        let remedy = "Nothing is needed while the lag falls. Otherwise look at the queue with the oldest message, and check that all broker groups are up.";
        found.insert(0, Finding::new(Info, text, remedy));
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
        let text = format!(
            "Some of its {} consumers are idle, as its topics have at most {}.",
            group.summary.consumers,
            counted(most, "queue")
        );
        found.push(Finding::new(Info, text, "Add queues. Each queue is consumed by one consumer."));
    }
    Group { findings: found, ..group }
}

/// Explains the lag of a group whose consumers are connected and allowed to consume.
fn cause_of_lag(group: &Group) -> Finding {
    let behind = format_duration(group.summary.lag_ms);
    let is_reached = |limit: &u64| group.consumed_per_second.is_some_and(|rate| rate >= *limit as f64 / 2.0);
    if let Some(limit) = group.summary.rate_limit.filter(is_reached) {
        let text =
            format!("It is {behind} behind, and is limited to {} a second.", counted(limit, "message"));
        return Finding::new(
            Info,
            text,
            "Raise or remove the limit with `raftmq group change NAME --rate-limit`.",
        );
    }
    if group.in_flight > 0 {
        return Finding::new(
            Warning,
            format!("It is {behind} behind, and has {} in flight.", counted(group.in_flight, "message")),
            "The lag counts from the oldest message in flight. List these messages, and check the consumer that has the oldest.",
        );
    }
    let used: Vec<_> = group
        .queues
        .iter()
        .filter(|queue| queue.max_offset > 0 && !queue.topic.starts_with(RETRY_PREFIX))
        .collect();
    let lagging: Vec<_> = used.iter().filter(|queue| queue.lag_ms >= LAG_MS_MIN).collect();
    match lagging.iter().max_by_key(|queue| queue.lag_ms) {
        None => Finding::new(
            Warning,
            format!("It is {behind} behind with its retries."),
            "Find out from the consumers' logs why messages fail.",
        ),
        Some(worst) if lagging.len() * 2 <= used.len() => {
            let holder = match (&worst.locked_by, &worst.consumer) {
                (Some(id), _) => format!(", which {id} has locked,"),
                (None, Some(id)) => format!(", which {id} consumes,"),
                (None, None) => String::new(),
            };
            let text = format!(
                "It is {behind} behind in {} of {} queues. The queue {} of {}{holder} waits at offset {}.",
                lagging.len(),
                used.len(),
                worst.name(),
                worst.topic,
                worst.max_offset - worst.lag
            );
            Finding::new(
                Warning,
                text,
                "One consumer hangs, a message blocks its queue, or this queue gets most messages. Look at that message and its consumer.",
            )
        }
        Some(_) => {
            let minute_ago = group
                .history
                .iter()
                .rev()
                .find(|sample| sample.time_ms + 60_000 <= group.history[group.history.len() - 1].time_ms);
            match minute_ago.or(group.history.first()).is_some_and(|before| before.lag > group.summary.lag) {
                true => Finding::new(
                    Info,
                    format!("It is {behind} behind, and is catching up."),
                    "Wait, or add consumers.",
                ),
                false => Finding::new(
                    Warning,
                    format!("It is {behind} behind in most queues, as its consumers are too slow or hang."),
                    "Rule out a fault of the brokers in the overview. Look for blocked threads in the \
                     consumers. Otherwise add consumers or threads, or skip messages with a reset.",
                ),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_broker::retain::retention::{CHILDREN_HOLD, UNARCHIVED_HOLD};

    use super::*;

    /// Returns the first finding of a group with one consumer, whose queues have these lags in minutes.
    fn cause(minutes: &[u64], change: impl FnOnce(&mut Group)) -> String {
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
        let summary = GroupSummary { consumers: 1, lag, lag_ms, is_enabled: true, ..Default::default() };
        let mut group =
            Group { summary, queues: minutes.iter().zip(0..).map(queue).collect(), ..Default::default() };
        change(&mut group);
        diagnosed(group, 1_000_000).findings.first().map(|finding| finding.text.clone()).unwrap_or_default()
    }

    #[test]
    fn each_cause_of_lag_is_named() {
        assert_eq!(cause(&[0, 0], |_| {}), "");
        assert_eq!(
            cause(&[5, 5], |group| group.summary.consumers = 0),
            "It is 5m behind, because it has no connected consumer."
        );
        assert!(cause(&[5, 5], |group| group.summary.is_enabled = false).contains("because it is disabled"));
        assert!(
            cause(&[5, 0], |group| group.summary.has_conflicts = true).contains("different subscriptions")
        );
        assert!(
            cause(&[5, 5], |group| group.unreadable_topics.push("T".into()))
                .contains("does not allow reading")
        );
        assert!(cause(&[0, 5, 0], |_| {}).ends_with("1 of 3 queues. The queue a/1 of T waits at offset 95."));
        assert!(
            cause(&[0, 5], |group| group.queues[1].consumer = Some("c".into())).contains("which c consumes")
        );
        let partly_resent = cause(&[0], |group| {
            group.summary.dead_letters = 5;
            group.summary.resent_dead_letters = Some(3);
            group.summary.last_dead_letter_ms = Some(0);
        });
        assert!(partly_resent.ends_with("2 dead letters besides 3 resent."), "{partly_resent}");
        assert!(cause(&[5, 5], |_| {}).contains("too slow"));
        assert!(
            cause(&[5, 5], |group| group.history.push(LagSample { time_ms: 0, lag: 11 }))
                .contains("catching up")
        );
        assert!(cause(&[0], |group| group.summary.consumers = 2).contains("consumers are idle"));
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
        assert_eq!(texts, ["a: Node 4 does not report to this node."]);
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
}
