//! Handles the calls of producers: sends, the ends of transactions, and recalls.

use raftmq_broker::Error;
use raftmq_broker::produce::send::{RecordBuffer, SendError, SendRequest, TopicCache};
use raftmq_broker::produce::transactions::PRODUCER_ID_PROPERTY;
use raftmq_broker::state::{MessageType, Topic};
use raftmq_grpc::pb::{self, Code, TransactionResolution};
use raftmq_grpc::records::{SentRecord, queue_of_message_group};
use raftmq_grpc::{ProtoMessage, name_of};
use raftmq_message::properties;
use raftmq_message::topic::validate_topic;
use raftmq_raft::{MessagePosition, ProposeError};
use raftmq_world::Mutation;
use tokio::sync::oneshot;

use super::call::{Call, CallResult, answer, answer_ok};
use super::failure::Failure;
use super::proxy_limits;
use super::queue_choice::{Place, QueueChoice};
use crate::group::group_context::GroupContext;
use crate::group::recalls::recall_message;

/// Stores no message unless all are valid. Those of one request go into one queue, in their order,
/// unless a message group, a priority or a lite topic chooses another.
pub(super) async fn send(call: &Call, request: &pb::SendMessageRequest) -> CallResult {
    let context = &call.context;
    let first = request
        .messages
        .first()
        .ok_or_else(|| Failure::new(Code::MessageCorrupted, "the request has no message"))?;
    let name = name_of(&first.topic);
    validate_topic(name).map_err(Error::from)?;
    let topic = context.state.topics.existing_topic(name)?;
    let records: Vec<_> =
        request.messages.iter().map(|message| check(context, &topic, message)).collect::<Result<_, _>>()?;
    let choice = Some(QueueChoice { call, topic: &topic, messages: &request.messages })
        .filter(|choice| !call.metadata.is_lookup && choice.is_open());
    let place = match &choice {
        Some(choice) => Box::pin(choice.settle()).await?,
        None if call.metadata.is_lookup => Place::Nowhere,
        None => Place::Here(topic.write_queues),
    };
    let bytes = request.messages.iter().map(|message| message.body.len()).sum();
    if matches!(place, Place::Here(_)) {
        context.admit_send(bytes, true)?;
    }
    let shared_queue = (records.len() > 1 && !topic.is_parent())
        .then(|| (context.process.world.random.number() % u64::from(topic.write_queues.max(1))) as u32);
    // A message may wait for the search for its earlier attempts, and the next one must not overtake it.
    let mut submissions = Vec::with_capacity(records.len());
    for (record, message) in records.iter().zip(&request.messages) {
        let queue_id = match place {
            Place::Here(queues) => {
                record.message_group.map(|group| queue_of_message_group(group, queues)).or(shared_queue)
            }
            _ => None,
        };
        let destination = Destination { topic: name, queue_id, place: &place, choice: choice.as_ref() };
        match submit(call, destination, record, message).await {
            Err(failure) if failure.needs_leader || !matches!(place, Place::Here(_)) => return Err(failure),
            submission => submissions.push(submission),
        }
    }
    let mut results = Vec::with_capacity(records.len());
    for (submission, record) in submissions.into_iter().zip(&records) {
        results.push(match submission {
            Ok(submission) => submission.into_entry(context, name, record).await,
            Err(failure) => Err(failure),
        });
    }
    if let Some(failure) = results
        .iter()
        .find_map(|result| result.as_ref().err().filter(|refusal| refusal.needs_leader || results.len() == 1))
    {
        return Err(failure.clone());
    }
    let entry = |(result, record): (Result<_, Failure>, &SentRecord<'_>)| pb::SendResultEntry {
        message_id: record.unique_key.to_owned(),
        ..result.unwrap_or_else(|failure| pb::SendResultEntry {
            status: Some(failure.status()),
            ..Default::default()
        })
    };
    let entries: Vec<_> = results.into_iter().zip(&records).map(entry).collect();
    answer(&pb::SendMessageResponse {
        status: Some(pb::Status::of_entries(entries.iter().flat_map(|entry| &entry.status))),
        entries,
    })
}

fn check<'a>(
    context: &GroupContext,
    topic: &Topic,
    message: &'a pb::Message,
) -> Result<SentRecord<'a>, Failure> {
    let config = context.broker.settings();
    let bytes = message.body.len();
    let bytes_max = config.message_bytes;
    // Only the first topic was checked against the caller's rights.
    if name_of(&message.topic) != topic.name {
        return Err(Failure::new(
            Code::MessageCorrupted,
            "the messages have different topics: send one request for each topic",
        ));
    } else if bytes == 0 {
        return Err(Failure::new(Code::MessageBodyEmpty, "the body is empty: send at least one byte"));
    } else if bytes > bytes_max {
        return Err(Failure::new(
            Code::MessageBodyTooLarge,
            format!("the body has {bytes} bytes, but max_message_size is {bytes_max}"),
        ));
    }
    if config.has_rocketmq_limits {
        proxy_limits::check_message(message, context.message_time_ms())?;
    }
    let record = SentRecord::of(message)?;
    let kind = MessageType::ALL.into_iter().find(|kind| kind.name() == record.message_type.as_str_name());
    topic.check_message_type(kind.unwrap_or(MessageType::Normal))?;
    Ok(record)
}

/// A message that has its place in the order of the log.
struct Submission {
    outcome: oneshot::Receiver<Result<MessagePosition, Error>>,
    is_timer: bool,
}

impl Submission {
    /// Waits until the message is stored.
    async fn into_entry(
        self,
        context: &GroupContext,
        topic: &str,
        record: &SentRecord<'_>,
    ) -> Result<pb::SendResultEntry, Failure> {
        let position = self.outcome.await.unwrap_or_else(|_| Err((&ProposeError::OutcomeUnknown).into()))?;
        let is_half = record.message_type == pb::MessageType::Transaction;
        Ok(pb::SendResultEntry {
            status: Some(pb::Status::ok()),
            message_id: String::new(),
            transaction_id: if is_half { record.unique_key.to_owned() } else { String::new() },
            offset: position.queue_offset.cast_signed(),
            recall_handle: match self.is_timer {
                true => context.recall_handle(topic, record.unique_key, position.queue_offset),
                false => String::new(),
            },
        })
    }
}

struct Destination<'a> {
    topic: &'a str,
    queue_id: Option<u32>,
    place: &'a Place,
    /// The choice that has led to `place`, if there was any.
    choice: Option<&'a QueueChoice<'a>>,
}

/// Submits one message to the log, or names the broker group that should store it, unless an earlier attempt is stored here.
/// A client gives each message a new id and keeps it for all attempts, so a
/// stored message with the same id and content is always an earlier attempt.
async fn submit(
    call: &Call,
    Destination { topic, queue_id, place, choice }: Destination<'_>,
    record: &SentRecord<'_>,
    message: &pb::Message,
) -> Result<Submission, Failure> {
    let context = &call.context;
    // These producers have no group, so only the client id tells who can answer a check.
    let with_producer = (record.message_type == pb::MessageType::Transaction)
        .then(|| properties::set(&record.properties, PRODUCER_ID_PROPERTY, &call.metadata.client_id));
    let send = SendRequest {
        topic,
        queue_id: queue_id.map_or(-1, u32::cast_signed),
        sys_flag: record.sys_flag,
        born_timestamp_ms: record.born_ms.unwrap_or_else(|| context.message_time_ms()),
        flag: 0,
        properties: with_producer.as_ref().unwrap_or(&record.properties),
        reconsume_times: 0,
        max_reconsume_times: None,
        is_batch: false,
        body: &message.body,
        born_host: call.peer,
    };
    // The send is in flight before its key is recorded, so that another attempt that finds the key waits for it.
    let mut in_flight = context.open_sends.begin();
    let mut records = RecordBuffer::default();
    let encoder = context.broker.send_encoder();
    let encoded = match place {
        Place::Here(_) => encoder.encode_send(&mut TopicCache::default(), &send, &mut records),
        _ => encoder.encode_for_comparison(&mut TopicCache::default(), &send, &mut records),
    };
    let encoded = encoded.map_err(|error| match error {
        SendError::Refused(error) => Failure::from(error),
        SendError::Missing(_) => Failure::no_topic(topic),
    })?;
    let (reply, outcome) = oneshot::channel();
    let mut key_lock = None;
    if encoded.may_be_duplicate && !Mutation::StoreEveryTry.is_on() {
        drop(in_flight);
        let attempt = Box::pin(context.recognise_attempt(records, |_| true)).await?;
        if let Some(stored) = attempt.stored {
            let _ = reply.send(Ok(stored.positions[0]));
            return Ok(Submission { outcome, is_timer: stored.is_timer });
        }
        if choice.map(QueueChoice::place).transpose()?.is_some_and(|present| present != *place) {
            return Err(Failure::moving());
        }
        records = attempt.records;
        key_lock = Some(attempt.key_lock);
        in_flight = context.open_sends.begin();
    }
    match place {
        Place::Here(_) => {}
        Place::Elsewhere(broker) => return Err(Failure::redirect_to(broker)),
        Place::Moving => return Err(Failure::moving()),
        Place::Nowhere => return Err(Failure::new(Code::MessageNotFound, "no earlier attempt is stored")),
    }
    // The message itself was counted when its call was admitted.
    context.charge(call.metadata.access_key(), records.bytes.len().saturating_sub(message.encoded_len()));
    context.replica.submit(context.batch_of_sends(records.bytes, 1, 1, 0, move |context, outcome, _| {
        // The message has stayed in flight even if its client has cancelled the call.
        drop(in_flight);
        let _ = reply.send(match outcome {
            Ok([position]) if position.is_in_queue() => Ok(*position),
            Ok(_) => Err(Error::TopicDeleted),
            Err(error) => Err(context.replica.store_error(error)),
        });
    }));
    drop(key_lock);
    Ok(Submission { outcome, is_timer: encoded.is_timer })
}

pub(super) async fn end_transaction(call: &Call, request: &pb::EndTransactionRequest) -> CallResult {
    let is_commit = match request.resolution() {
        TransactionResolution::Commit => true,
        TransactionResolution::Rollback => false,
        // The producer does not know the outcome yet and will be asked later.
        TransactionResolution::Unspecified => return answer_ok(),
    };
    if call
        .context
        .broker
        .end_transaction_by_key(name_of(&request.topic), &request.transaction_id, is_commit)
        .await?
    {
        return answer_ok();
    }
    Err(Failure::new(
        Code::InvalidTransactionId,
        "the topic has no transaction with this id: use the id in the result of the send",
    ))
}

pub(super) async fn recall(call: &Call, request: &pb::RecallMessageRequest) -> CallResult {
    let outcome = recall_message(&call.context, name_of(&request.topic), &request.recall_handle).await?;
    let message_id = outcome.map_err(|reason| Failure::new(Code::BadRequest, reason))?;
    answer(&pb::RecallMessageResponse { status: Some(pb::Status::ok()), message_id })
}
