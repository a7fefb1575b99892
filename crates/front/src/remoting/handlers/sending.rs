//! Converts sends (requests 10, 310 and 320) and consumers' send-backs (request 36) from their wire format, and creates the
//! topics that they need.

use std::net::SocketAddr;

use raftmq_broker::metadata::TopicToCreate;
use raftmq_broker::produce::send::{
    EncodedSend, MissingTarget, RecordBuffer, SendBack, SendError, SendRequest,
};
use raftmq_message::properties::{self, names};
use raftmq_message::record::sys_flag;
use raftmq_remoting::Command;
use raftmq_remoting::command::language;
use raftmq_remoting::header::{SendBackHeader, SendHeader};

use crate::group::group_context::GroupContext;
use crate::reply::Refusal;

/// The oldest client version (3.4.9) that includes the maximum number of retries in its requests.
const MAX_RECONSUME_TIMES_VERSION_MIN: i32 = 121;

/// Reason why a send was not added to a batch.
pub(crate) enum SendRejection {
    /// The client gets this refusal.
    Refused(Refusal),
    /// A topic or group is missing and can be created automatically.
    Missing(MissingTarget),
    /// The message may have been stored before. Contains its encoded form.
    PossibleDuplicate(RecordBuffer, EncodedSend),
}

impl From<Refusal> for SendRejection {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<SendError> for SendRejection {
    fn from(problem: SendError) -> Self {
        match problem {
            SendError::Refused(error) => Self::Refused(error.into()),
            SendError::Missing(missing) => Self::Missing(missing),
        }
    }
}

/// Converts a send from its wire format to the broker crate's `SendRequest`.
pub(crate) fn convert_send<'a>(
    header: &'a SendHeader<'_>,
    body: &'a [u8],
    born_host: SocketAddr,
) -> SendRequest<'a> {
    SendRequest {
        topic: &header.topic,
        queue_id: header.queue_id,
        sys_flag: header.sys_flag,
        born_timestamp_ms: header.born_timestamp_ms,
        flag: header.flag,
        properties: &header.properties,
        reconsume_times: header.reconsume_times,
        max_reconsume_times: header.max_reconsume_times,
        is_batch: header.batch,
        body,
        born_host,
    }
}

/// Makes an ordinary message of a committed one that a consumer passes on. Clients flag it as a half message again, because it
/// still has the properties of its transaction, and its first producer would be asked about a message that it has never sent.
pub(crate) fn remove_spent_transaction(header: &mut SendHeader<'_>) {
    if header.sys_flag & sys_flag::TRANSACTION_PREPARED == 0 {
        return;
    }
    // A new transaction names its own producer group, and only a received message names a cluster.
    if let [Some(group), Some(_)] = properties::get_each(&header.properties, [names::PGROUP, names::CLUSTER])
        && group != header.producer_group
    {
        header.sys_flag &= !sys_flag::TRANSACTION_MASK;
        header.properties =
            properties::remove_all(&header.properties, &[names::TRAN_MSG, names::PGROUP]).into();
    }
}

/// Converts a consumer's send-back request from its wire format to the broker crate's `SendBack`.
pub(crate) fn convert_send_back<'a>(command: &Command, header: &'a SendBackHeader) -> SendBack<'a> {
    let has_max_reconsume_times = command.version >= MAX_RECONSUME_TIMES_VERSION_MIN;
    SendBack {
        group: &header.group,
        offset: header.offset,
        delay_level: header.delay_level,
        needs_subscribed_topic: command.language == language::GO,
        max_reconsume_times: header.max_reconsume_times.filter(|_| has_max_reconsume_times),
    }
}

/// Creates the topic or the consumer group that a send needs, if automatic creation is allowed.
pub(crate) async fn create_missing_target(
    context: &GroupContext,
    command: &Command,
    missing: &MissingTarget,
) -> Result<(), Refusal> {
    let created = match missing {
        MissingTarget::Topic => {
            let header = SendHeader::decode(command)?;
            let named = TopicToCreate {
                name: &header.topic,
                default_topic: &header.default_topic,
                queues: header.default_topic_queue_nums,
                producer_group: &header.producer_group,
            };
            context.create_topic_for_send(named).await
        }
        MissingTarget::Retry(group) => {
            context.change_topics(context.broker.consumer_groups().create_retry_topic(group)).await
        }
        MissingTarget::DeadLetters(group) => {
            context.change_topics(context.broker.topics().create_dead_letter_topic(group)).await
        }
    };
    Ok(created?)
}
