//! The columns of every result.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use raftmq_message::child::{LIGHT_QUEUE_PREFIX, is_light_queue};
use raftmq_message::properties::names;

use crate::archive::Archive;
use crate::clients::Client;
use crate::cluster::{Broker, Disk, Member, MemberState, Rejection, Severity};
use crate::groups::{Drain, Group, GroupSummary, LAG_MS_MIN, Lane, QueueProgress, QueueReset, Subscription};
use crate::language::term;
use crate::leases::InFlightMessage;
use crate::lite_topics::LiteTopic;
use crate::messages::{Body, Event, EventKind, Skip, SkipReason};
use crate::messages::{Consumption, ConsumptionState, GetMessage, Message, MessageDetails};
use crate::pending::{Content, DelayedMessage, Transaction};
use crate::settings::Setting;
use crate::table::Cell::{self, Bytes, Count, Duration, Id, Rate, State, Time};
use crate::table::{Link, Row, Table};
use crate::text::{format_bytes, format_number, name_of, shortened, word_of};
use crate::topics::{Queue, TopicConfig, TopicConsumer, TopicSummary};
use crate::tr;
use crate::users::{AuditEntry, User};

/// Lists show this many characters of a body.
const BODY_CHARS_MAX: usize = 200;
const LAGGING_TOPICS_MAX: usize = 5;
const LISTED_NAMES_MAX: usize = 5;

fn link(name: &str, to: fn(String) -> Link) -> Cell {
    Cell::Link(name.to_owned(), to(name.to_owned()))
}

fn joined(items: impl IntoIterator<Item = impl ToString>) -> Cell {
    let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() { Cell::Empty } else { Cell::Text(items.join(", ")) }
}

fn first_names(names: &[String]) -> Cell {
    match names.len() {
        ..=LISTED_NAMES_MAX => joined(names),
        count => Cell::Text(format!("{}, … ({count})", names[..LISTED_NAMES_MAX].join(", "))),
    }
}

fn retention_cell(ms: i64) -> Cell {
    u64::try_from(ms).map_or_else(|_| Cell::Phrase(tr!("cell-unlimited")), Duration)
}

fn body_cell(body: &Body) -> Cell {
    Cell::Text(if body.is_base64 { tr!("cell-binary") } else { shortened(&body.readable(), BODY_CHARS_MAX) })
}

/// Returns a cell of a pending message's content, which the caller may not be allowed to see.
fn of_content(content: Option<&Content>, cell: fn(&Content) -> Cell) -> Cell {
    content.map_or_else(unknown, cell)
}

fn unknown() -> Cell {
    Cell::Phrase(tr!("cell-unknown"))
}

/// The figures of a broker group are unknown if none of its members has reported.
fn reported(broker: &Broker, figure: Cell) -> Cell {
    if broker.members.is_empty() { unknown() } else { figure }
}

fn yes_no(is_true: bool) -> Cell {
    Cell::Phrase(if is_true { tr!("cell-yes") } else { tr!("cell-no") })
}

/// Returns the name of a message's state in a consumer group, unless a lane or a deferral says more.
fn delivery_state(name: String, owner: Option<&String>, is_deferred: bool) -> String {
    match owner {
        Some(owner) if name == name_of(&ConsumptionState::Filtered) => tr!("cell-owner", owner),
        Some(lane) => tr!("cell-state-in-lane", state = delivery_state(name, None, is_deferred), lane),
        None if is_deferred => tr!("cell-deferred"),
        None => term(&name),
    }
}

/// Implements [`Row`] for types, each with the name of its value and its columns.
macro_rules! rows {
    ($($type:ty, $row:ident { $($name:literal: $cell:expr,)* })*) => {$(
        impl Row for $type {
            fn cells(&self) -> Vec<(&'static str, Cell)> {
                let $row = self;
                vec![$(($name, $cell)),*]
            }
        }
    )*};
}

rows! {
    Broker, broker {
        "Broker": link(&broker.name, Link::Broker),
        "Leader": broker.leader
            .map_or(State(tr!("cell-none"), Some(Severity::Critical)), |node| Cell::Phrase(tr!("cell-node", node))),
        "Members": reported(broker, Count(broker.members.len() as u64)),
        "Down": reported(broker, broker.nodes_down()),
        "Topics": reported(broker, Count(broker.topics)),
        "Consumer groups": reported(broker, Count(broker.groups)),
        "Connections": reported(broker, Count(broker.connections)),
        "Stored/s": reported(broker, Rate(broker.throughput.stored)),
        "Delivered/s": reported(broker, Rate(broker.throughput.delivered)),
        "Rejected/s": reported(broker, Rate(broker.throughput.rejected)),
    }
    Member, member {
        "Node": Id(member.node),
        "State": State(member.state.label(), member.state.severity()),
        "Votes": yes_no(member.votes),
        "Behind": Cell::of(member.lag.filter(|_| member.state != MemberState::Absent), Count),
        "Disk": Cell::of(member.disk.as_ref(), disk_cell),
        "Clock": Cell::of(member.clock_ahead_ms, |ms| Cell::text(format!("{ms:+} ms"))),
        "Version": Cell::of(member.version.as_ref(), Cell::text),
        "Clients": Cell::of(member.client_address.as_ref(), Cell::text),
        "HTTP": Cell::of(member.http_address.as_ref(), Cell::text),
    }
    Archive, archive {
        "Broker": link(&archive.broker, Link::Broker),
        "Node": Id(archive.node),
        "State": archive_state(archive),
        "Location": Cell::of(archive.location.as_ref(), Cell::text),
        "Objects": Count(archive.objects),
        "Size": Bytes(archive.bytes),
        "Oldest message": Cell::of(archive.oldest_ms, Time),
        "To upload": Bytes(archive.lag_bytes),
        "Upload lag": archive.lag_ms.map_or(unknown(), Duration),
        "Predecessors": joined(&archive.predecessors),
    }
    Rejection, rejection {
        "Reason": Cell::Phrase(term(&rejection.reason.replace('_', " "))),
        "Sends": Count(rejection.sends),
    }
    TopicSummary, topic {
        "Topic": link(&topic.name, Link::Topic),
        "Queues": Count(topic.queues),
        "Messages": Count(topic.messages),
        "Stored/s (1 min)": Rate(topic.stored_per_second),
        "Brokers": joined(&topic.brokers),
        "Size": topic.bytes.map_or(unknown(), Bytes),
        "Type": topic.message_type.as_ref().map_or(unknown(), Cell::text),
        "Retention": topic.retention_ms.map_or(unknown(), retention_cell),
        "Consumer groups": topic.consumer_groups.as_deref().map_or(unknown(), first_names),
    }
    TopicConfig, config {
        "Broker": link(&config.broker, Link::Broker),
        "Read queues": Count(config.read_queues.into()),
        "Write queues": Count(config.write_queues.into()),
        "Permission": Cell::Phrase(word_of(&config.permission)),
        "Ordered": yes_no(config.ordered),
        "Attributes": joined(config.attributes.iter().map(|(name, value)| format!("{name}={value}"))),
        "Retention": match config.retention_ms {
            Some(ms) => retention_cell(ms),
            None if config.is_light_queue => Cell::Phrase(tr!("cell-inherited-from-topic")),
            None => unknown(),
        },
        "Only in archive": config.archived_messages.map_or(unknown(), Count),
    }
    Queue, queue {
        "Queue": Cell::text(format!("{}/{}", queue.broker, queue.queue)),
        "Min offset": Id(queue.min_offset),
        "Max offset": Id(queue.max_offset),
        "Last stored": Cell::of(queue.last_stored_ms, Time),
    }
    LiteTopic, child {
        "Name": Cell::text(&child.name),
        "Broker": link(&child.broker, Link::Broker),
        "Min offset": Id(child.min_offset),
        "Max offset": Id(child.max_offset),
        "Last stored": Cell::of(child.last_stored_ms, Time),
        "Consumer offset": Cell::of(child.committed, Id),
        "Lag": Cell::of(child.lag, Count),
        "Subscribers": Count(child.subscriber_count),
        "Consumer": joined(&child.subscribers),
    }
    TopicConsumer, consumer {
        "Consumer group": link(&consumer.group, Link::Group),
        "Lag": Count(consumer.lag),
    }
    Message, message {
        "Position": message.link(),
        "Stored": Time(message.stored_ms),
        "Topic": link(&message.topic, Link::Topic),
        "Tag": Cell::of(message.tag.as_ref(), Cell::text),
        "Keys": joined(&message.keys),
        "Size": Bytes(message.body.body_bytes),
        "Body": body_cell(&message.body),
    }
    MessageDetails, details {
        "Topic": link(&details.message.topic, Link::Topic),
        "Position": Cell::Text(details.message.position()),
        "Id": Cell::text(&details.message.id),
        "Offset id": Cell::text(&details.message.offset_id),
        "Tag": Cell::of(details.message.tag.as_ref(), Cell::text),
        "Keys": joined(&details.message.keys),
        "Stored": Time(details.message.stored_ms),
        "Born": Time(details.message.born_ms),
        "Born host": Cell::text(&details.message.born_host),
        "Reconsume times": Cell::text(details.message.reconsume_times),
        "Size": Bytes(details.message.body.body_bytes),
    }
    Consumption, consumption {
        "Consumer group": link(&consumption.group, Link::Group),
        "State": consumption.state_cell(),
        "Consumer": consumption.consumer.as_ref().map_or(unknown(), Cell::text),
        "Time": consumption.consumed_ms.map_or(unknown(), Time),
        "Result": consumption.succeeded
            .map_or(unknown(), |is_success| Cell::Phrase(if is_success { tr!("cell-success") } else { tr!("cell-failure") })),
    }
    Event, event {
        "Time": event.time_ms.map_or(Cell::Phrase(tr!("cell-now")), Time),
        "Event": event.kind_cell(),
        "Consumer group": Cell::of(event.group.as_ref(), |group| link(group, Link::Group)),
        "Attempt": Cell::of(event.attempt, |attempt| Id(attempt.into())),
        "Consumer": Cell::of(event.consumer.as_ref(), Cell::text),
        "Message": Cell::of(event.message.clone(), |to| {
            Cell::Link(format!("{} {}/{}/{}", to.topic, to.broker, to.queue, to.offset), Link::Message(to))
        }),
    }
    GroupSummary, group {
        "Consumer group": link(&group.name, Link::Group),
        "State": group.state(),
        "Consumers": Count(group.consumers),
        "Lag": Count(group.lag),
        "Lag in time": Duration(group.lag_ms),
        "Dead letters": match group.dead_letters {
            0 => Count(0),
            count => Cell::Link(count.to_string(), Link::DeadLetters(group.name.clone())),
        },
        "Of these resent": group.resent_dead_letters.map_or(unknown(), Count),
        "Lane of": Cell::of(group.lane.as_ref(), |lane| link(&lane.base, Link::Group)),
    }
    Lane, lane {
        "Lane": link(&lane.name, Link::Group),
        "Base group": link(&lane.base, Link::Group),
        "State": if lane.has_ended { State(tr!("cell-ended"), Some(Severity::Info)) } else { State(tr!("cell-active"), None) },
        "Rule": Cell::text(&if lane.is_isolated { tr!("cell-isolated-rule", rule = lane.rule) } else { lane.rule.clone() }),
        "Ends when idle for": Cell::of(lane.idle_ms, Duration),
    }
    Drain, drain {
        "Drained consumer": Cell::text(&drain.consumer),
        "State": if drain.is_done { State(tr!("cell-drained"), None) } else { State(tr!("cell-finishing"), Some(Severity::Info)) },
    }
    Group, group {
        "State": group.summary.state(),
        "Consumers": Count(group.summary.consumers),
        "Lag": Count(group.summary.lag),
        "Lag in time": Duration(group.summary.lag_ms),
        "Lagging topics": joined(group.lag_by_topic().into_iter().take(LAGGING_TOPICS_MAX).map(|(topic, lag)| format!("{topic} ({})", format_number(lag))).chain(group.lag_of_lanes())),
        "Incoming/s (1 min)": Rate(group.stored_per_second),
        "Consumed/s (1 min)": group.consumed_per_second.map_or(unknown(), Rate),
        "Time to catch up": match (group.catch_up_ms, group.summary.lag) {
            (None, 1..) => Cell::Phrase(tr!("cell-catch-up-never")),
            (ms, _) => Duration(ms.unwrap_or(0)),
        },
        "Dead letters": Cell::Link(group.summary.dead_letters.to_string(), Link::DeadLetters(group.summary.name.clone())),
        "Of these resent": group.summary.resent_dead_letters.map_or(unknown(), Count),
        "Popped topics": joined(&group.popped_topics),
        "In flight": Count(group.in_flight),
        "Deferred": Count(group.summary.deferred),
        "Rate limit/s": Cell::of(group.summary.rate_limit, Count),
        "Max retries": Cell::text(group.max_retries),
        "Orderly": yes_no(group.orderly),
        "Priority factor": group.priority_factor.map_or(unknown(), Count),
        "Attributes": joined(group.attributes.iter().map(|(name, value)| format!("{name}={value}"))),
        "Brokers": joined(&group.summary.brokers),
    }
    Subscription, subscription {
        "Topic": link(&subscription.topic, Link::Topic),
        "Filter": Cell::text(&subscription.kind),
        "Expression": Cell::text(&subscription.expression),
        "Consumers": first_names(&subscription.consumers),
    }
    QueueProgress, queue {
        "Topic": match queue.lite_topic.as_ref() == Some(&queue.topic) {
            true => Cell::text(&queue.topic),
            false => link(&queue.topic, Link::Topic),
        },
        "Queue": Cell::Text(queue.name()),
        "Consumer offset": Cell::of(queue.committed, Id),
        "Max offset": Id(queue.max_offset),
        "Lag": Count(queue.lag),
        "Lag in time": Duration(queue.lag_ms),
        "Locked by": Cell::of(queue.locked_by.as_ref(), Cell::text),
        "Consumer": Cell::of(queue.consumer.as_ref(), Cell::text),
        "Last pull": Cell::of(queue.pulled_ms, Time),
    }
    QueueReset, queue {
        "Queue": Cell::Text(queue_name(&queue.broker, queue.queue, queue.lite_topic.as_deref())),
        "Offset before": Cell::of(queue.before, Id),
        "Offset after": Id(queue.after),
        "Lag after": Count(queue.lag_after),
    }
    DelayedMessage, message {
        "Due": Time(message.due_ms),
        "Topic": link(&message.topic, Link::Topic),
        "Id": Cell::text(&message.id),
        "Broker": link(&message.broker, Link::Broker),
        "Stored": Time(message.stored_ms),
        "Level": Cell::of(message.level, |level| Id(level.into())),
        "Retries": Count(message.reconsume_times.unsigned_abs().into()),
        "Tag": of_content(message.content.as_ref(), |content| Cell::of(content.tag.as_ref(), Cell::text)),
        "Keys": of_content(message.content.as_ref(), |content| joined(&content.keys)),
        "Body": of_content(message.content.as_ref(), |content| content.body.as_ref().map_or(unknown(), body_cell)),
    }
    InFlightMessage, message {
        "Topic": link(&message.topic, Link::Topic),
        "Position": if message.is_gone { Cell::Text(message.position()) } else { Cell::Link(message.position(), Link::Message(GetMessage {
            topic: message.topic.clone(), broker: message.broker.clone(), queue: message.queue, offset: message.offset,
        })) },
        "Id": if message.is_gone { Cell::Phrase(tr!("cell-message-gone")) } else { Cell::text(&message.id) },
        "Stored": if message.is_gone { unknown() } else { Time(message.stored_ms) },
        "Attempts": Count(message.attempts.into()),
        "Owner": Cell::of(message.owner.as_ref(), Cell::text),
        "Popped": Time(message.popped_ms),
        "Visible again": Time(message.visible_ms),
        "Lite topic": Cell::of(message.lite_topic.as_ref(), Cell::text),
        "Tag": of_content(message.content.as_ref(), |content| Cell::of(content.tag.as_ref(), Cell::text)),
        "Keys": of_content(message.content.as_ref(), |content| joined(&content.keys)),
        "Body": of_content(message.content.as_ref(), |content| content.body.as_ref().map_or(unknown(), body_cell)),
    }
    Transaction, transaction {
        "Position": Cell::text(format!("{}/{}", transaction.broker, transaction.offset)),
        "Topic": link(&transaction.topic, Link::Topic),
        "Producer group": Cell::text(&transaction.producer_group),
        "Id": Cell::text(&transaction.id),
        "Stored": Time(transaction.stored_ms),
        "Checks": Count(transaction.checks.into()),
        "Producer": if transaction.has_producer { State(tr!("cell-connected"), None) } else { State(tr!("cell-absent"), Some(Severity::Warning)) },
        "Tag": of_content(transaction.content.as_ref(), |content| Cell::of(content.tag.as_ref(), Cell::text)),
        "Keys": of_content(transaction.content.as_ref(), |content| joined(&content.keys)),
        "Body": of_content(transaction.content.as_ref(), |content| content.body.as_ref().map_or(unknown(), body_cell)),
    }
    Client, client {
        "Client id": Cell::text(&client.id),
        "Role": Cell::Phrase(term(&name_of(&client.role).replace('_', " "))),
        "Client group": if client.role == crate::clients::ClientRole::Producer {
            Cell::text(&client.group)
        } else {
            link(&client.group, Link::Group)
        },
        "Address": Cell::text(&client.address),
        "Language": Cell::text(&client.language),
        "Version": Cell::text(&client.version),
        "Brokers": joined(&client.brokers),
    }
    Setting, setting {
        "Setting": Cell::text(&setting.key),
        "Value": Cell::text(&setting.value),
        "Default": Cell::text(&setting.default),
        "Origin": Cell::Phrase(term(&setting.origin)),
        "Brokers": joined(&setting.brokers),
        "RocketMQ": Cell::of(setting.rocketmq_name.as_ref(), Cell::text),
        "Meaning": Cell::text(&setting.meaning),
    }
    User, user {
        "User": link(&user.name, Link::User),
        "Role": Cell::Phrase(word_of(&user.role)),
        "State": if user.is_enabled { State(tr!("effect-enabled"), None) } else { State(tr!("effect-disabled"), Some(Severity::Warning)) },
        "Rules": Cell::Text(user.rules.join("; ")),
        "Trusted addresses": joined(&user.trusted_addresses),
        "Requests/s": Cell::of(Some(user.requests_per_second).filter(|rate| *rate > 0), Count),
        "Bytes/s": Cell::of(Some(user.bytes_per_second).filter(|rate| *rate > 0), Bytes),
        "Brokers": joined(&user.brokers),
    }
    AuditEntry, entry {
        "Time": Time(entry.time_ms),
        "Node": Id(entry.node),
        "User": Cell::text(&entry.user),
        "Address": Cell::text(&entry.address),
        "Outcome": State(term(&entry.outcome), (entry.outcome != "done").then_some(Severity::Warning)),
        "Request": Cell::text(&entry.request),
        "Reason": Cell::text(&entry.reason),
    }
}

fn queue_name(broker: &str, queue: u32, child: Option<&str>) -> String {
    child.map_or_else(|| format!("{broker}/{queue}"), |name| format!("{broker}/{name}"))
}

impl Consumption {
    pub fn state_cell(&self) -> Cell {
        let name =
            self.skipped.map_or_else(|| name_of(&self.state), |skip| name_of(&skip.cause).replace('_', " "));
        let severity = match self.state {
            ConsumptionState::Consumed => None,
            ConsumptionState::Dead => Some(Severity::Warning),
            _ => Some(severity_of(self.skipped)),
        };
        State(delivery_state(name, self.owner.as_ref(), self.is_deferred), severity)
    }
}

impl Event {
    pub fn kind_cell(&self) -> Cell {
        let detail = self.outcome.as_ref().map(name_of).or(self.skipped.map(|skip| name_of(&skip.cause)));
        let name = detail.unwrap_or_else(|| name_of(&self.kind)).replace('_', " ");
        let severity = match self.kind {
            EventKind::Consumed | EventKind::ListenerSucceeded => None,
            EventKind::Failed | EventKind::ListenerFailed => Some(Severity::Warning),
            EventKind::DeadLetter => Some(Severity::Critical),
            _ => Some(severity_of(self.skipped)),
        };
        State(delivery_state(name, self.owner.as_ref(), self.is_deferred), severity)
    }
}

fn severity_of(skipped: Option<Skip>) -> Severity {
    match skipped.map(|skip| skip.cause) {
        None | Some(SkipReason::SkippedAtStart) => Severity::Info,
        Some(_) => Severity::Warning,
    }
}

impl QueueProgress {
    /// Returns BROKER/QUEUE, with the name of a lite topic in place of a number.
    pub fn name(&self) -> String {
        queue_name(&self.broker, self.queue, self.lite_topic.as_deref())
    }
}

fn archive_state(archive: &Archive) -> Cell {
    if !archive.cache.damages.is_empty() {
        State(tr!("cell-damaged"), Some(Severity::Critical))
    } else if archive.is_failing() {
        State(tr!("cell-failing"), Some(Severity::Warning))
    } else {
        State(tr!("cell-working"), None)
    }
}

fn disk_cell(disk: &Disk) -> Cell {
    match disk.is_full {
        true => State(tr!("cell-full"), Some(Severity::Critical)),
        false => Cell::Phrase(tr!(
            "cell-disk-usage",
            percent = disk.used_percent(),
            free = format_bytes(disk.free_bytes)
        )),
    }
}

impl Broker {
    fn nodes_down(&self) -> Cell {
        let down = self.members.iter().filter(|member| member.state == MemberState::Absent);
        let nodes: Vec<_> = down.map(|member| tr!("cell-node", node = member.node)).collect();
        if nodes.is_empty() { Cell::Empty } else { Cell::Phrase(nodes.join(", ")) }
    }
}

impl MemberState {
    /// Returns the word for people.
    pub fn label(self) -> String {
        if self == Self::Absent { tr!("cell-down") } else { word_of(&self) }
    }

    pub fn severity(self) -> Option<Severity> {
        match self {
            Self::Absent => Some(Severity::Critical),
            Self::Leaderless => Some(Severity::Warning),
            Self::Leader => None,
            Self::Follower | Self::Learner => Some(Severity::Info),
        }
    }
}

impl Group {
    fn lag_of_lanes(&self) -> Option<String> {
        let lag = self.summary.lane_lag;
        (lag > 0).then(|| format!("{} ({})", tr!("ui-lanes-word"), format_number(lag)))
    }

    /// Returns the topics with unconsumed messages and their numbers, the largest first.
    pub fn lag_by_topic(&self) -> Vec<(&str, u64)> {
        let mut lags = BTreeMap::new();
        self.queues
            .iter()
            .filter(|queue| queue.lag > 0 && queue.lite_topic.is_none())
            .for_each(|queue| *lags.entry(queue.topic.as_str()).or_default() += queue.lag);
        // Only some children are listed, so their lag is the rest.
        if let Some(child) = self.queues.iter().find(|queue| queue.lag > 0 && queue.lite_topic.is_some()) {
            let rest = self.summary.lag.saturating_sub(self.summary.lane_lag + lags.values().sum::<u64>());
            let topic = child.topic.as_str();
            lags.insert(if is_light_queue(topic) { LIGHT_QUEUE_PREFIX } else { topic }, rest);
        }
        let mut lags = Vec::from_iter(lags);
        lags.sort_by_key(|(_, lag)| Reverse(*lag));
        lags
    }
}

impl Group {
    /// Returns the table of the lanes of a base group, or of the one lane that this consumer group is.
    pub fn lane_table(&self) -> Table {
        Table::of(if self.lanes.is_empty() { self.summary.lane.as_slice() } else { &self.lanes })
    }
}

impl GroupSummary {
    pub fn state(&self) -> Cell {
        match self {
            Self { is_enabled: false, .. } => State(tr!("effect-disabled"), Some(Severity::Warning)),
            Self { lane: Some(Lane { has_ended: true, .. }), .. } => {
                State(tr!("cell-ended"), Some(Severity::Info))
            }
            Self { is_paused: true, .. } => State(tr!("cell-paused"), Some(Severity::Warning)),
            Self { has_conflicts: true, .. } => State(tr!("cell-conflicting"), Some(Severity::Warning)),
            Self { consumers: 0, lag, .. } => {
                State(tr!("cell-offline"), Some(if *lag > 0 { Severity::Warning } else { Severity::Info }))
            }
            Self { is_broadcasting: true, .. } => State(tr!("cell-broadcasting"), None),
            _ => State(tr!("cell-online"), (self.lag_ms >= LAG_MS_MIN).then_some(Severity::Warning)),
        }
    }

    /// Like [`Self::state`], whose words programs read, but says so if a running consumer group lags.
    pub fn health(&self) -> Cell {
        match self.state() {
            State(text, severity @ Some(_)) if text == tr!("cell-online") => {
                State(tr!("cell-behind"), severity)
            }
            other => other,
        }
    }
}

impl Message {
    fn link(&self) -> Cell {
        Cell::Link(self.position(), Link::Message(self.query()))
    }

    pub fn property_table(&self) -> Table {
        let rows = self.properties.iter().map(|(name, value)| vec![Cell::text(name), Cell::text(value)]);
        Table { columns: vec!["Property", "Value"], rows: rows.collect() }
    }
}

impl Table {
    /// Lists dead letters with the topics to which they were first sent.
    pub fn of_dead_letters(messages: &[Message]) -> Self {
        let mut table = Self::of(messages).without(&["Topic", "Size"]);
        table.columns.splice(2..2, ["Resent", "Topic"]);
        for (row, message) in table.rows.iter_mut().zip(messages) {
            let origin =
                Cell::of(message.properties.get(names::RETRY_TOPIC), |topic| link(topic, Link::Topic));
            row.splice(2..2, [message.resent_ms.map_or(yes_no(false), Time), origin]);
        }
        table
    }
}
