//! Executes one client's sends by encoding them into a batch for the log. A retry of a send that is already stored is answered
//! with the position of the stored message instead.

use std::sync::Arc;

use raftmq_broker::produce::send::{EncodedSend, RecordBuffer, SendTimes, StoredDuplicate, TopicCache};
use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_remoting::Command;
use raftmq_remoting::header::{SendBackHeader, SendHeader};
use raftmq_remoting::signature::was_sent_one_way;
use raftmq_world::Mutation;
use raftmq_world::hash::hash_of;

use crate::group::dedup::DuplicateCandidate;
use crate::group::group_context::GroupContext;
use crate::limits::PRODUCER_GROUP_RECORD_INTERVAL;
use crate::network::channel::Channel;
use crate::remoting::hand_backs::Keeper;
use crate::remoting::handlers::send_batch::{SendAnswer, SendBatch};
use crate::remoting::handlers::sending::{
    SendRejection, convert_send, convert_send_back, create_missing_target, remove_spent_transaction,
};
use crate::remoting::repeated_key::{KeyRun, RepeatedKey};
use crate::remoting::requests::{Handler, RequestSpec};
use crate::reply::{Refusal, Reply, write_result};

/// Executes the sends of one client.
pub(crate) struct SendDispatcher {
    context: Arc<GroupContext>,
    channel: Arc<Channel>,
    topic: TopicCache,
    producer: LastProducer,
    repeated_key: RepeatedKey,
}

/// The producer group of the most recent send on this connection.
#[derive(Default)]
struct LastProducer {
    /// Hash of the group's name.
    group: u64,
    /// When the group was last recorded in the shared `ProducerGroups` table, in ms since the process started.
    recorded_ms: u64,
}

impl SendDispatcher {
    pub(crate) fn new(context: Arc<GroupContext>, channel: Arc<Channel>) -> Self {
        Self {
            context,
            channel,
            topic: TopicCache::default(),
            producer: LastProducer::default(),
            repeated_key: RepeatedKey::default(),
        }
    }

    /// Submits the batched sends to the log, and flushes the buffered answers to the client.
    pub(crate) fn finish(&self, sends: &mut SendBatch) {
        sends.submit(&self.context, &self.channel);
        self.channel.flush();
    }

    /// Adds a send to the batch, or answers it directly if there is nothing to store, as for a retry. Creates
    /// missing topics first.
    ///
    /// # Errors
    /// The send was not added to the batch. The client has not been answered yet.
    pub(crate) async fn send(
        &mut self,
        spec: &RequestSpec,
        command: &Command,
        sends: &mut SendBatch,
    ) -> Result<(), Refusal> {
        // A message that is sent back may need two new topics: its group's retry and dead-letter topics.
        for created in 0.. {
            match self.encode(spec, command, sends) {
                Ok(()) => return Ok(()),
                Err(SendRejection::Refused(refusal)) => return Err(refusal),
                Err(SendRejection::Missing(_)) if created == 2 => break,
                Err(SendRejection::Missing(missing)) => {
                    self.finish(sends);
                    Box::pin(create_missing_target(&self.context, command, &missing)).await?;
                }
                Err(SendRejection::PossibleDuplicate(records, encoded)) => {
                    return Box::pin(self.send_deduplicated(command, records, encoded, sends)).await;
                }
            }
        }
        Err(Refusal::unavailable("the topic was deleted while the message was sent"))
    }

    /// Defers the message of a refused send-back whose client would drop it, and answers with success. Returns false if the
    /// refusal stands.
    pub(crate) async fn defer_instead(&self, command: &Command) -> bool {
        let is_dropped = Keeper::of(command) == Some(Keeper::Broker);
        let Some(header) = SendBackHeader::decode(command).ok().filter(|_| is_dropped) else { return false };
        let deferred = self.context.broker.defer_failed_message(&convert_send_back(command, &header)).await;
        deferred.inspect(|()| self.channel.append(|out| write_result(out, command, Reply::empty()))).is_ok()
    }

    /// Checks a send and adds its records to the batch.
    fn encode(
        &mut self,
        spec: &RequestSpec,
        command: &Command,
        sends: &mut SendBatch,
    ) -> Result<(), SendRejection> {
        // The sends of a batch are proposed together, so one check covers all of them.
        if sends.is_empty() {
            self.context.leader_term().map_err(Refusal::from)?;
        }
        sends.admit_send(&self.context, command.body.len())?;
        match spec.handler {
            Handler::SendBack => self.encode_send_back(command, sends),
            _ => self.encode_message(command, sends),
        }
    }

    /// Handles a consumer's send-back: adds a copy of the failed message to the batch, for a retry or as a dead letter.
    fn encode_send_back(&self, command: &Command, sends: &mut SendBatch) -> Result<(), SendRejection> {
        // The log would refuse the copy too, but a held request would then copy its message at each attempt.
        if Keeper::of(command).is_some() {
            let replica = &self.context.replica;
            replica.group().check_disk_space().map_err(|full| Refusal::from(replica.store_error(&full)))?;
        }
        let records = sends.records(&self.context);
        let start = records.end();
        let header = SendBackHeader::decode(command).map_err(Refusal::from)?;
        let encoded =
            self.context.broker.send_encoder().send_back(&convert_send_back(command, &header), records)?;
        sends.add(&self.context, &self.channel, command, true, &encoded, start);
        Ok(())
    }

    /// Encodes the messages of a producer's send and adds them to the batch. If the send might be a duplicate, they are returned
    /// in `SendRejection::PossibleDuplicate` instead.
    fn encode_message(&mut self, command: &Command, sends: &mut SendBatch) -> Result<(), SendRejection> {
        let records = sends.records(&self.context);
        let start = records.end();
        let mut header = SendHeader::decode(command).map_err(Refusal::from)?;
        remove_spent_transaction(&mut header);
        self.record_producer(&header.producer_group);
        let send = convert_send(&header, &command.body, self.channel.peer);
        let encoded = self.context.broker.send_encoder().encode_send(&mut self.topic, &send, records)?;
        // Clients do not retry one-way sends, so these are never duplicates.
        if encoded.may_be_duplicate && !was_sent_one_way(command) && !Mutation::StoreEveryTry.is_on() {
            return Err(SendRejection::PossibleDuplicate(records.split_off(start), encoded));
        }
        sends.add(&self.context, &self.channel, command, false, &encoded, start);
        Ok(())
    }

    /// Records which producer group sends from the client's address, for duplicate detection. Does nothing if the same group was
    /// recorded within `PRODUCER_GROUP_RECORD_INTERVAL`.
    fn record_producer(&mut self, group: &str) {
        let group = hash_of(group);
        let now_ms = self.channel.last_activity_ms();
        let since_ms = now_ms.saturating_sub(self.producer.recorded_ms);
        if group == self.producer.group && since_ms < PRODUCER_GROUP_RECORD_INTERVAL.as_millis() as u64 {
            return;
        }
        self.producer = LastProducer { group, recorded_ms: now_ms };
        let replica = &self.context.replica;
        let log_end = replica.store().max_physical_offset();
        self.context.dedup.producer_groups.record(
            replica.role().term,
            log_end,
            now_ms,
            self.channel.peer,
            group,
        );
    }

    /// Handles a send that might be a duplicate. If it is a retry of a stored message, answers with that message's position;
    /// otherwise stores it as a new message.
    async fn send_deduplicated(
        &mut self,
        command: &Command,
        records: RecordBuffer,
        encoded: EncodedSend,
        sends: &mut SendBatch,
    ) -> Result<(), Refusal> {
        let dedup = &self.context.dedup;
        let first = RecordView::parse(&records.bytes).map_err(|error| Refusal::error(error.to_string()))?;
        let send_times = SendTimes { born_ms: first.born_timestamp_ms(), received_ms: self.last_read_ms() };
        let key = hash_of((first.topic(), first.property(names::UNIQ_KEY)));
        let run = KeyRun { key, reply_lapses: self.channel.reply_lapses() };
        if self.repeated_key.rules_out_retry(run, send_times) {
            self.repeated_key.record(run, send_times);
            self.add_encoded(command, &records, &encoded, sends);
            return Ok(());
        }
        let candidate = dedup.new_candidate(send_times, self.producer.group);
        self.finish(sends);
        let connections = &self.context.connections;
        let is_retry_of = |earlier: &StoredDuplicate| {
            !dedup.is_intentional(earlier, &self.channel, connections, &candidate)
        };
        let attempt = self.context.recognise_attempt(records, is_retry_of).await?;
        let records = attempt.records;
        if let Some(stored) = &attempt.stored {
            self.reply_to_retry(command, &records.keys, &candidate, stored);
            return Ok(());
        }
        self.repeated_key.record(run, send_times);
        self.add_encoded(command, &records, &encoded, sends);
        // The message is submitted at once, so that the next search for duplicates finds it.
        self.finish(sends);
        Ok(())
    }

    /// Adds a send to the batch whose records were taken out of it as a possible duplicate.
    fn add_encoded(
        &self,
        command: &Command,
        records: &RecordBuffer,
        encoded: &EncodedSend,
        sends: &mut SendBatch,
    ) {
        let start = sends.records(&self.context).end();
        sends.records(&self.context).append(records);
        sends.add(&self.context, &self.channel, command, false, encoded, start);
    }

    /// Returns when the client's socket was last read, on the clock used for message timestamps. This is the current request's
    /// arrival time, which can be well before now if earlier requests from the same read were slow.
    pub(crate) fn last_read_ms(&self) -> i64 {
        let process = &self.context.process;
        let since_ms = process.uptime_ms().saturating_sub(self.channel.last_activity_ms());
        self.context.message_time_ms().saturating_sub_unsigned(since_ms)
    }

    /// Answers a retried send with the position of the message that an earlier attempt has stored.
    fn reply_to_retry(
        &self,
        command: &Command,
        key: &str,
        candidate: &DuplicateCandidate,
        stored: &StoredDuplicate,
    ) {
        let StoredDuplicate { queue_id, positions, .. } = stored;
        self.context.dedup.record_duplicate_reply(
            positions[0].physical_offset,
            &self.channel,
            candidate,
            self.context.message_time_ms(),
        );
        let trace_on = self.context.broker.settings().trace_on;
        let timer_topic = SendHeader::topic(command).filter(|_| stored.is_timer);
        let answer =
            SendAnswer { queue_id: *queue_id, positions, key, trace_on, timer_topic: timer_topic.as_deref() };
        self.channel.append(|out| {
            if let Err(error) = answer.write(&self.context, out, command.serialization, command.opaque) {
                tracing::warn!(%error, "the answer to a duplicate send cannot be encoded");
            }
        });
    }
}
