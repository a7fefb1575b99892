//! Decides where a pulling consumer starts in a queue in which it has no offset.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raftmq_broker::clients::ConsumeType;
use raftmq_broker::consume::old_offsets::Requester;
use raftmq_broker::queue::starts::Start;
use raftmq_broker::state::{BroadcasterKey, ReaderKey};
use raftmq_message::topic::is_retry_queue;
use raftmq_remoting::codes::response;
use raftmq_remoting::header::{PullHeader, QueryConsumerOffsetHeader, pull_flag};

use crate::group::group_context::GroupContext;
use crate::group::late_starts::{FirstPull, LateStart, Starter};
use crate::reply::Refusal;

/// Consumers have found a broker group this long after its return.
const ARRIVAL_TIME: Duration = Duration::from_secs(120);

/// May block on the disk.
fn start_of(context: &GroupContext, group: &str, topic: &str, queue_id: i32) -> Option<Start> {
    let id = context.broker.queues().existing_queue_id(topic, queue_id)?;
    let start = context.broker.start_of(group, topic, id);
    // Clients begin a retry queue at its start.
    start.filter(|start| matches!(start, Start::Fixed(_)) || !is_retry_queue(topic))
}

/// Returns the start of a broadcasting consumer that may have begun on a silent broker group while this one was away. May block
/// on the disk.
fn unreported_start(context: &GroupContext, topic: &str, queue_id: u32) -> Option<u64> {
    let is_arriving = context.in_contact_since.lock().elapsed() < ARRIVAL_TIME;
    context.broker.queues().unreported_offset(topic, queue_id).filter(|_| is_arriving)
}

/// Returns the answer to a query for an offset that is not stored, or `None` to leave the start to the consumer. May block on
/// the disk.
pub(super) fn start_offset(
    context: &GroupContext,
    connection: u64,
    header: &QueryConsumerOffsetHeader,
) -> Option<u64> {
    let QueryConsumerOffsetHeader { consumer_group: group, topic, queue_id, .. } = header;
    let late = match start_of(context, group, topic, *queue_id) {
        Some(Start::AtLatest(offset)) if !context.broker.clients().starts_at_queue_end(group, topic) => {
            Some(LateStart { group: group.to_string(), offset, awaits_time_since: None })
        }
        Some(start) => {
            context.broker.note_offset_query(connection, topic, queue_id.cast_unsigned(), start.offset());
            return Some(start.offset());
        }
        None => None,
    };
    context.late_starts.offer(Starter { connection, topic, queue_id: *queue_id }, late);
    None
}

/// Returns the offset to which a consumer has to go back. Also notes the start of a broadcasting consumer.
pub(super) async fn restart_of_first_pull(
    context: &Arc<GroupContext>,
    starter: Starter<'_>,
    header: &PullHeader<'_>,
    first: FirstPull,
    peer: SocketAddr,
) -> Result<Option<u64>, Refusal> {
    let group = &*header.consumer_group;
    let Starter { connection, topic, queue_id } = starter;
    let Ok(offset) = u64::try_from(header.queue_offset) else { return Ok(None) };
    let Some(queue_id) = context.broker.queues().existing_queue_id(topic, queue_id) else { return Ok(None) };
    let starts = &context.late_starts;
    let clients = context.broker.clients();
    let client_id = context.broker.consumer_id(group, connection);
    let is_lite = header.sys_flag & pull_flag::LITE_PULL != 0;
    let lacks_offset = starts.end_queries(starter) > 0 && !starts.has_sought(starter, group);
    let needs_heartbeat = header.sys_flag & pull_flag::SUBSCRIPTION == 0 || is_lite;
    let unnamed_id = &BroadcasterKey::unnamed_id(peer);
    let pull = StartingPull { context, unnamed_id, starter, group, queue_id, offset, is_lite, lacks_offset };
    let broadcaster = client_id.as_deref().filter(|_| clients.is_broadcasting(group));
    if is_lite && starts.has_sought(starter, group) {
        pull.replace_unnamed_start(broadcaster, offset);
    }
    if first == FirstPull::AfterSeek {
        return Ok(None);
    }
    // A pull consumer does not declare its start, but its queries show it.
    let defaults_to_end = is_lite && starts.has_chosen(starter) && lacks_offset;
    // The application of any other consumer chooses each offset itself.
    let is_managed = is_lite && lacks_offset
        || clients.subscription_version(group, topic).is_some() && (needs_heartbeat || pull.is_push());
    let start = match broadcaster {
        None if client_id.is_none() && !defaults_to_end => {
            let must_wait = needs_heartbeat && pull.has_known_broadcasters();
            // A lite pull consumer asks for its group's offset unless it broadcasts.
            let is_unnamed = is_lite && lacks_offset && !pull.has_group_offset();
            if !must_wait && !is_unnamed {
                return Ok(None);
            }
            let end = starts.begin_wait(starter, group, offset);
            if is_unnamed {
                pull.note_start(unnamed_id, Some(end));
            }
            if must_wait {
                return Err(Refusal::new(
                    response::SUBSCRIPTION_NOT_EXIST,
                    "the consumer has not registered yet",
                ));
            }
            pull.start_of_unnamed().await?
        }
        Some(client_id) if is_managed => pull.start_of_broadcaster(client_id).await?,
        None if is_managed && !pull.has_group_offset() => {
            pull.start_of_member(defaults_to_end || clients.starts_at_queue_end(group, topic)).await?
        }
        _ => {
            starts.end_wait(starter, group);
            offset
        }
    };
    starts.note_pull(starter, group);
    if start < offset {
        context.broker.note_offset_query(connection, topic, queue_id, start);
    }
    Ok((start < offset).then_some(start))
}

struct StartingPull<'a> {
    context: &'a Arc<GroupContext>,
    starter: Starter<'a>,
    group: &'a str,
    unnamed_id: &'a str,
    queue_id: u32,
    offset: u64,
    is_lite: bool,
    /// True if the client has asked for the end because it has no offset of its own.
    lacks_offset: bool,
}

impl StartingPull<'_> {
    fn is_push(&self) -> bool {
        let settings = self.context.broker.clients().consume_settings(self.group);
        settings.is_some_and(|settings| settings.kind == ConsumeType::Passively)
    }

    fn has_group_offset(&self) -> bool {
        self.context.broker.offsets().get(self.group, self.starter.topic, self.queue_id).is_some()
    }

    /// Returns true if an unregistered consumer may have to go back. Only its heartbeat tells which broadcasting consumer it is.
    fn has_known_broadcasters(&self) -> bool {
        let state = &self.context.state;
        state.awaited_readers.of_group(self.group).iter().any(|reader| reader.key().broadcaster.is_some())
            || self.lacks_offset && state.broadcast_places.has_named(self.group, self.starter.topic)
    }

    /// Returns the end that this consumer may have chosen before a heartbeat, over an earlier connection or in an earlier run.
    fn unnamed_start(&self, client_id: Option<&str>) -> Option<u64> {
        let start =
            self.context.broker.earliest_unnamed_start(self.key(self.unnamed_id), client_id, self.queue_id);
        start.filter(|_| self.is_lite && self.lacks_offset)
    }

    /// Ends any wait, and returns the end at which the consumer has first tried to begin.
    fn take_chosen_end(&self) -> u64 {
        let first = self.context.late_starts.end_wait(self.starter, self.group);
        first.filter(|_| self.lacks_offset).unwrap_or(self.offset).min(self.offset)
    }

    async fn start_of_unnamed(&self) -> Result<u64, Refusal> {
        let topic = self.starter.topic.to_owned();
        let queue_id = self.queue_id;
        let unreported = self
            .context
            .run_patient_lookup(move |context| unreported_start(context, &topic, queue_id))
            .await?;
        if unreported.is_some() {
            self.note_start(self.unnamed_id, unreported);
        }
        Ok(self.unnamed_start(None).into_iter().chain(unreported).fold(self.take_chosen_end(), u64::min))
    }

    async fn start_of_member(&self, starts_at_end: bool) -> Result<u64, Refusal> {
        let Self { context, starter, queue_id, .. } = *self;
        let connection = starter.connection;
        let group = self.group.to_owned();
        let topic = starter.topic.to_owned();
        let has_chosen = context.late_starts.has_chosen(starter);
        let end = self.take_chosen_end();
        let lookup = move |context: &GroupContext| {
            let start = match start_of(context, &group, &topic, queue_id.cast_signed()) {
                Some(Start::AtLatest(offset)) if !has_chosen => offset.min(end),
                _ => end,
            };
            if starts_at_end {
                keep_start(context, connection, &group, &topic, queue_id, start);
            }
            start
        };
        context.run_patient_lookup(lookup).await
    }

    async fn start_of_broadcaster(&self, client_id: &str) -> Result<u64, Refusal> {
        let Self { context, starter, group, queue_id, lacks_offset, .. } = *self;
        let key = self.key(client_id);
        if lacks_offset
            && context.broker.start_needs_report(self.key(self.unnamed_id), client_id)
            && context.late_starts.awaits_round(starter, group, self.offset)
        {
            self.note_start(self.unnamed_id, Some(self.offset));
            return Err(Refusal::new(
                response::SUBSCRIPTION_NOT_EXIST,
                "the consumer has not reported its start yet",
            ));
        }
        let [group, topic, id] = [group, starter.topic, client_id].map(str::to_owned);
        let is_push = self.is_push();
        let unnamed = self.unnamed_start(Some(client_id));
        let place = context.broker.broadcast_place(key, queue_id);
        // The place of a consumer that has waited can be the end that it chose just now.
        let has_read_here = place.is_some() && !context.late_starts.is_waiting(starter, self.group);
        let lookup = move |context: &GroupContext| {
            let queues = context.broker.queues();
            let awaited = queues
                .awaited_offset(ReaderKey { group: &group, topic: &topic, broadcaster: Some(&id) }, queue_id);
            if !lacks_offset {
                return awaited;
            }
            let key = BroadcasterKey { group: &group, topic: Some(&topic), client_id: &id };
            let uncommitted = if is_push { None } else { queues.start_in_closed_queue(key, queue_id) };
            let may_be_unreported = !has_read_here && uncommitted.or(awaited).is_none();
            let unreported = may_be_unreported.then(|| unreported_start(context, &topic, queue_id)).flatten();
            [place.or(unnamed), uncommitted, awaited, unreported].into_iter().flatten().min()
        };
        let owed = context.run_patient_lookup(lookup).await?;
        let start = self.take_chosen_end().min(owed.unwrap_or(u64::MAX));
        if lacks_offset {
            self.replace_unnamed_start(Some(client_id), start);
            // Only its report tells whether the start holds for its next run too.
            context.late_starts.round_wanted.notify_one();
        }
        Ok(start)
    }

    fn replace_unnamed_start(&self, client_id: Option<&str>, offset: u64) {
        if let Some(client_id) = client_id {
            self.note_start(client_id, Some(offset));
        }
        self.note_start(self.unnamed_id, None);
    }

    fn note_start(&self, client_id: &str, offset: Option<u64>) {
        self.context.broker.note_broadcast_start(self.key(client_id), self.queue_id, offset);
        self.context.late_starts.start_noted.notify_one();
    }

    fn key<'b>(&'b self, client_id: &'b str) -> BroadcasterKey<'b> {
        BroadcasterKey { group: self.group, topic: Some(self.starter.topic), client_id }
    }
}

/// Stores the start of a consumer group that has chosen the end of a queue, as a restart before its first commit would choose a
/// later end. The topic's other queues are begun too, or they would count as added ones. May block on the disk.
fn keep_start(context: &GroupContext, connection: u64, group: &str, topic: &str, queue_id: u32, offset: u64) {
    let broker = &context.broker;
    if !context.state.groups.has(group) {
        return;
    }
    let start = |id: u32| {
        let owed = start_of(context, group, topic, id.cast_signed()).map(Start::offset);
        owed.unwrap_or_else(|| broker.queues().offset_bounds(topic, id).1)
    };
    let queues = 0..context.state.topics.get(topic).map_or(0, |topic| topic.read_queues);
    let starts: Vec<_> = queues.map(|id| (id, if id == queue_id { offset } else { start(id) })).collect();
    for (id, offset) in starts.into_iter().filter(|(id, _)| broker.offsets().get(group, topic, *id).is_none())
    {
        if id != queue_id {
            broker.note_offset_query(connection, topic, id, offset);
        }
        if let Err(error) = broker.commit_offset(Requester::Anyone, connection, group, topic, id, offset) {
            return tracing::debug!(%error, group, topic, "the start of a consumer group cannot be stored");
        }
    }
}
