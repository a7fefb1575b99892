//! Errors of broker operations.

mod metadata;

use raftmq_archive::{BucketError, ReadError};
use raftmq_filter::SqlError;
use raftmq_message::child::LITE_NAME_RULE;
use raftmq_message::topic::{CONSUMER_GROUP_LEN_MAX, NameError};
use raftmq_raft::{ChangeError, MissingFeatureLevel, ProposeError};
use raftmq_store::{StoreError, UnreadableReason};

use crate::limits::{EXPRESSION_BYTES_MAX, SQL_EXPRESSION_OPERATIONS_MAX, SQL_OPERATIONS_PER_GROUP_MAX};

pub use metadata::{AttributeError, MetadataError};

/// Says why nobody knows whether a proposal was stored.
pub(crate) fn reason_of_unknown_outcome(error: &ProposeError) -> String {
    match error {
        ProposeError::OutcomeUnknown => "the leader changed".to_owned(),
        other => other.to_string(),
    }
}

/// The reasons for which this member refuses a request that only a leader can handle. Released clients decide by the
/// first words of these texts whether they may repeat a send, so these words must not change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotServing {
    #[error("this broker is stopping")]
    Stopping,
    /// This member was elected, but has no leases, or has not yet applied and dispatched all entries of earlier terms.
    #[error("this broker has just become the leader and is not ready yet, or it cannot reach a majority")]
    NotReady,
    #[error("this broker hands leadership over to another node")]
    TransferringLeadership,
    #[error("there is no leader at the moment")]
    NoLeader,
    /// Data is corrupt, or in an archive that is away. It can be read again later, as after a repair.
    #[error("this broker cannot read the requested data: {0}")]
    Corrupt(String),
    #[error("not the leader, the leader is node {id}{}", at_address(address.as_deref()))]
    NotLeader {
        /// The leader's node id.
        id: u64,
        /// The address at which clients reach the leader, if it is known.
        address: Option<String>,
    },
}

/// Returns " at ADDRESS" for an error message, or an empty string if the address is unknown.
fn at_address(address: Option<&str>) -> String {
    address.map(|address| format!(" at {address}")).unwrap_or_default()
}

/// A configured or built-in limit is reached. The same request can succeed later.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitReached {
    #[error("cannot create the topic: there are {0} topics, which is the limit set by maxTopicCount")]
    Topics(usize),
    /// No more topics fit into the broker's registration request to the name servers. The field is the number of bytes that the
    /// existing topics take up in it.
    #[error(
        "cannot add a topic, because the topic list that the broker registers with the name servers has \
         reached its size limit, at {0} bytes: delete unused topics"
    )]
    RegistrationBytes(usize),
    #[error(
        "cannot create the consumer group: there are already {0} consumer groups, which is the limit set \
         by maxSubscriptionGroupCount. To delete unused consumer groups automatically, set \
         unusedGroupReservedTime"
    )]
    Groups(usize),
    /// Too many committed offsets. There is one for each queue of each consumer group.
    #[error(
        "cannot store another offset: there are {0} consumer offsets, which is the limit set by \
         maxConsumerOffsetCount"
    )]
    Offsets(usize),
    #[error(
        "cannot store another offset: there are {0} offsets in lite topics, which is the limit. Delete \
         consumer groups, or let lite topics expire"
    )]
    ChildOffsets(usize),
    /// Too many consumer offsets are waiting to be proposed to the log.
    #[error(
        "cannot accept another offset now: {0} consumer offsets are waiting to be committed, which is the \
         limit"
    )]
    PendingOffsets(usize),
    /// Too many requests are waiting until their consumer offsets are in the log.
    #[error(
        "cannot accept the request now: {0} requests are waiting for consumer offsets to be stored, which \
         is the limit"
    )]
    OffsetRequests(usize),
    #[error("cannot lock another queue: there are {0} queue locks, which is the limit")]
    Locks(usize),
    #[error("cannot register another producer group: there are {0} producer groups, which is the limit")]
    ProducerGroups(usize),
    /// Too many consumer groups have connected members.
    #[error("cannot register another consumer group: {0} consumer groups are connected, which is the limit")]
    ConsumerGroups(usize),
    #[error(
        "cannot register the client: its consumer group or producer group has {0} clients, which is the \
         limit"
    )]
    ClientsPerGroup(usize),
    /// Too many memberships of clients in producer and consumer groups, over all connections.
    #[error(
        "cannot register the client: the broker allows at most {0} memberships, and has reached this \
         limit. A client has one membership for each of its consumer groups and producer groups"
    )]
    Memberships(usize),
    /// The clients of one connection have joined too many groups.
    #[error(
        "cannot register the client: this connection already belongs to {0} consumer groups and producer \
         groups, which is the limit"
    )]
    MembershipsPerConnection(usize),
    /// Too many half messages are waiting for a commit or rollback.
    #[error("cannot begin another transaction: {0} transactions are pending, which is the limit")]
    PendingHalfMessages(usize),
    #[error(
        "cannot accept the message: {0} take {1} % of the usable disk space, the limit. Wait, enlarge the \
         disks, or free space with `raftmq delay cancel` or `raftmq transaction`"
    )]
    WaitingBytes(&'static str, u8),
    /// Too many commits and rollbacks of transactions are waiting to be written to the log.
    #[error(
        "cannot end the transaction now: {0} commits and rollbacks of transactions are pending, which is \
         the limit"
    )]
    PendingEnds(usize),
    /// The subscriptions of all consumer groups together take too much memory.
    #[error(
        "cannot register the subscription: the subscriptions of all consumer groups take {0} bytes, which \
         is the limit"
    )]
    SubscriptionBytes(usize),
    #[error(
        "cannot accept another pop request: {0} pop requests are waiting for messages, which is the limit"
    )]
    WaitingReceives(usize),
    #[error("cannot deliver more messages: {0} popped messages are not acknowledged, which is the limit")]
    InFlightMessages(usize),
    #[error(
        "cannot recall another message: the broker remembers each recalled message until its delivery \
         time, and has reached its limit of {0} recalled messages"
    )]
    Recalls(usize),
    #[error(
        "cannot store another request mode (pull or pop): the broker already has {0} request modes, which \
         is the limit set by maxSubscriptionGroupCount. Delete unused consumer groups"
    )]
    RequestModes(usize),
    /// The log accepts no more proposals at the moment.
    #[error("{0}")]
    Log(String),
    /// Too little disk space. The text is RocketMQ's, because operators search for it.
    #[error(
        "service not available now. It may be caused by one of the following reasons: the broker's disk is full [{0}]"
    )]
    Disk(String),
}

/// A topic of the type MIXED has neither lite topics nor priorities, so it is no remedy for these.
fn type_remedy(own: &str, sent: &str) -> &'static str {
    match (own, sent) {
        ("LITE", _) => "set a lite topic on the message, or send the message to another topic",
        ("PRIORITY", _) => "give the message a priority, or send the message to another topic",
        (_, "LITE" | "PRIORITY") => "send the message to a topic of that type",
        _ => "send the message to another topic, or set the topic's message.type to MIXED",
    }
}

/// The reasons for which a request about lite topics or light queues is refused. It has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChildError {
    #[error("{LITE_NAME_RULE}")]
    IllegalName,
    #[error(
        "the consumer group {0} is not set up to consume lite topics: set its attribute lite.bind.topic \
         to their parent topic"
    )]
    Unbound(String),
    #[error(
        "the consumer group {0} has the attribute lite.bind.topic, so it can consume only lite topics: \
         use a lite consumer, or another consumer group"
    )]
    Bound(String),
    #[error(
        "the consumer group {group} is bound to the topic {parent}, so it can consume only the lite \
         topics of {parent}: use that topic, or another consumer group"
    )]
    OtherParent { group: String, parent: String },
    #[error("the topic {0} has no lite topics: set its attribute message.type to LITE")]
    NoParent(String),
    #[error(
        "cannot change the subscriptions, because the consumer group {0} has the attribute \
         lite.sub.wildcard, so it gets all lite topics without subscribing"
    )]
    Wildcard(String),
    #[error(
        "cannot create another lite topic or light queue, because max_children (maxLmqConsumeQueueNum) \
         allows only {0}: raise that setting, set lite.topic.expiration, or delete light queues"
    )]
    TooManyChildren(usize),
    #[error(
        "cannot create another lite topic or light queue: the names of all lite topics and light queues may \
         total at most {0} bytes. Set lite.topic.expiration, or delete light queues"
    )]
    NameBytes(usize),
    #[error(
        "cannot subscribe, because a client is limited to {0} lite topics: unsubscribe from some, or \
         raise the consumer group's lite.sub.client.quota"
    )]
    ClientQuota(usize),
    #[error(
        "cannot subscribe, because max_lite_subscriptions allows only {0} subscriptions for all clients \
         together: unsubscribe from some lite topics, or raise that setting"
    )]
    TooManySubscriptions(usize),
}

/// The reasons for which a broker operation fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The setting does not exist or cannot have the requested value.
    #[error("{name} is {values}")]
    Setting {
        name: String,
        /// Describes the values that the setting accepts.
        values: String,
    },
    /// The setting `rejectTransactionMessage` is on.
    #[error(
        "the broker sending transaction message is forbidden: the setting rejectTransactionMessage is on"
    )]
    TransactionsForbidden,
    /// The setting `brokerPermission` forbids clients to send, or to pull.
    #[error("the broker {0} message is forbidden")]
    Forbidden(&'static str),
    #[error(transparent)]
    NotServing(#[from] NotServing),
    /// The operation failed, but its entry might already be in the log, so it can still take effect.
    #[error("the outcome is unknown: {0}")]
    OutcomeUnknown(String),
    /// The term changed before the request was appended to the log. The request had no effect.
    #[error(
        "the request had no effect, because an election took place while the leader prepared it (the Raft \
         term has changed from {of} to {now}): try again"
    )]
    TermChanged {
        /// The term in which the operation was planned.
        of: u64,
        /// The current term.
        now: u64,
    },
    #[error(transparent)]
    LimitReached(#[from] LimitReached),
    #[error(transparent)]
    Child(#[from] ChildError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error("topic[{0}] not exist, apply first please!")]
    NoTopic(String),
    /// The topic was deleted after the send was accepted. The message was not stored.
    #[error("the topic was deleted while the message was being sent")]
    TopicDeleted,
    #[error("subscription group [{0}] does not exist")]
    NoGroup(String),
    /// The group does not exist and cannot be created, because its name is invalid.
    #[error(transparent)]
    InvalidGroup(Box<Error>),
    #[error("queueId[{queue_id}] is illegal, topic[{topic}] has {queues} queues")]
    NoQueue {
        topic: String,
        queue_id: i32,
        /// The number of queues that the topic has.
        queues: u32,
    },
    /// The queue does not exist, or the topic's configuration does not let clients read from it.
    #[error("queueId[{queue_id}] is illegal, topic:[{topic}] topicConfig.readQueueNums:[{queues}]")]
    NoReadQueue {
        topic: String,
        queue_id: i32,
        /// The number of readable queues.
        queues: u32,
    },
    /// The group's `consumeEnable` is off.
    #[error("subscription group no permission, {0}")]
    GroupMayNotConsume(String),
    /// The topic's permissions forbid clients to pull.
    #[error("the topic[{0}] pulling message is forbidden")]
    TopicNotReadable(String),
    /// The next message of a light queue is from a topic that a rule denies to the reader.
    #[error(
        "cannot read the queue: a rule denies this user `Sub` on `Topic:{0}`, the next message's \
         topic. Remove that rule, or move the consumer group's offset past the message"
    )]
    TopicDenied(String),
    /// The group's `consumeBroadcastEnable` is off.
    #[error("the consumer group[{0}] can not consume by broadcast way")]
    BroadcastForbidden(String),
    /// No member of the consumer group is connected.
    #[error("the consumer's group info not exist")]
    NoMembers,
    /// The consumer group has members, but none subscribes to the topic.
    #[error("the consumer's subscription not exist")]
    NoSubscription,
    /// The client has a newer version of the subscription than the broker.
    #[error("the consumer's subscription not latest")]
    SubscriptionNotLatest,
    /// The subscription's expression is invalid.
    #[error("parse the consumer's subscription failed: {0}")]
    Filter(#[from] FilterError),
    /// The queue does not exist, or the topic's configuration does not let clients send to it.
    #[error("request queueId[{queue_id}] is illegal, topic[{topic}] has {queues} queues")]
    NoSendQueue {
        topic: String,
        queue_id: i32,
        /// The number of writable queues.
        queues: u32,
    },
    /// Clients cannot send to this system topic.
    #[error("Sending message to topic[{0}] is forbidden.")]
    SendForbidden(String),
    /// The topic's permissions forbid clients to send.
    #[error("the topic[{0}] sending message is forbidden")]
    TopicNotWritable(String),
    /// The message is too large or malformed.
    #[error(
        "the message is illegal, maybe msg body or properties length not matched. msg body length limit {body_max}B, \
         msg properties length limit 32KB. {detail}"
    )]
    MessageIllegal {
        /// The largest message body, in bytes.
        body_max: usize,
        /// Describes the problem with the message.
        detail: String,
    },
    #[error(
        "the topic {topic} accepts only messages of the type {own}, but this message has the type {sent}: \
         {}",
        type_remedy(.own, .sent)
    )]
    WrongMessageType { topic: String, own: &'static str, sent: &'static str },
    /// A parameter of a pop or of an acknowledgement is invalid.
    #[error("{0}")]
    InvalidPop(String),
    /// The message's property `DELAY` is not a number.
    #[error("the delay level {0:?} is not a number")]
    DelayLevel(String),
    /// The delivery time is too far in the future or malformed. The field is the longest delay in ms.
    #[error(
        "timer message illegal, the delay time should not be bigger than the max delay {0}ms; or if set \
         del msg, the delay time should be bigger than the current time"
    )]
    InvalidDeliveryTime(u64),
    /// The topic's name is too long for the CommitLog record format.
    #[error("{0}")]
    TopicTooLong(String),
    /// The offset is outside the queue.
    #[error("Target offset {asked} not in consume queue range [{min}-{max}]")]
    OffsetOutOfRange {
        /// The offset in the request.
        asked: i64,
        min: u64,
        /// The offset after the last message.
        max: u64,
    },
    /// There is no message at this physical offset.
    #[error("look message by offset failed, {0}")]
    MessageNotFound(i64),
    /// A commit or rollback does not refer to a valid half message. The error text is the same as RocketMQ's.
    #[error("{0}")]
    EndTransactionRejected(&'static str),
    /// RaftMQ does not implement this operation.
    #[error("{0}")]
    Unsupported(&'static str),
    /// The name of a topic or group is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    #[error(
        "the name of the consumer group has {0} bytes, but the limit is {CONSUMER_GROUP_LEN_MAX}. With a \
         longer name, RocketMQ 4.x clients cannot read the retry topic"
    )]
    GroupNameTooLong(usize),
    #[error("a topic can have at most {max} queues, but the request asks for {queues}")]
    TooManyQueues {
        /// The requested number of queues.
        queues: u32,
        /// The largest number of queues of one topic.
        max: u32,
    },
    /// The client id is empty or too long.
    #[error("the client id has {0} bytes, so it is either empty or too long")]
    ClientId(usize),
    #[error("the request lists {queues} queues, but the limit is {max}")]
    TooManyQueuesInRequest {
        /// The number of queues in the request.
        queues: usize,
        /// The largest number of queues in one request.
        max: usize,
    },
    /// The log rejects the change, because not all members can read it yet.
    #[error(transparent)]
    MissingFeatureLevel(#[from] MissingFeatureLevel),
    /// The change is too large for the log, or the present state of the broker group does not allow it.
    #[error("{0}")]
    ChangeRejected(String),
    /// Reading from the store failed.
    #[error("{0}")]
    Store(String),
}

impl Error {
    /// Returns true if a consumer's wait has only ended early, so that it may ask again at once. With data
    /// that cannot be read, it would then spin and never learn the cause.
    pub fn is_interruption(&self) -> bool {
        matches!(self, Self::NotServing(reason) if !matches!(reason, NotServing::Corrupt(_)))
    }
}

impl From<AttributeError> for Error {
    fn from(error: AttributeError) -> Self {
        MetadataError::from(error).into()
    }
}

impl From<UnreadableReason> for Error {
    fn from(reason: UnreadableReason) -> Self {
        NotServing::Corrupt(reason.to_string()).into()
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        NotServing::Corrupt(error.to_string()).into()
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::Store(error.to_string())
    }
}

impl From<BucketError> for Error {
    fn from(error: BucketError) -> Self {
        Self::Store(error.to_string())
    }
}

impl From<ChangeError> for Error {
    fn from(error: ChangeError) -> Self {
        Self::ChangeRejected(error.to_string())
    }
}

impl From<&ProposeError> for Error {
    /// Converts `NotLeader` to [`NotServing::NoLeader`], without the leader's address.
    /// [`Replica::store_error`](crate::replica::Replica::store_error) adds the address.
    fn from(error: &ProposeError) -> Self {
        match error {
            ProposeError::Refused(reason) => LimitReached::Log(reason.clone()).into(),
            ProposeError::FeatureNotEnabled(missing) => missing.clone().into(),
            ProposeError::Busy { .. } => LimitReached::Log(error.to_string()).into(),
            ProposeError::DiskFull(what) => LimitReached::Disk(what.clone()).into(),
            ProposeError::OutcomeUnknown | ProposeError::Stopped(_) => {
                Self::OutcomeUnknown(reason_of_unknown_outcome(error))
            }
            ProposeError::NotLeader { .. } => NotServing::NoLeader.into(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error("the filter expression has {0} bytes, but the limit is {EXPRESSION_BYTES_MAX}")]
    TooLong(usize),
    #[error("the filter expression has {0} operations, but the limit is {SQL_EXPRESSION_OPERATIONS_MAX}")]
    TooManyOperations(usize),
    #[error(
        "the consumer group's filter expressions are too complex: in total, they may contain at most \
         {SQL_OPERATIONS_PER_GROUP_MAX} operations, such as comparisons"
    )]
    TooManyOperationsOfGroup,
    #[error("unknown expression type {0}")]
    UnknownType(String),
    #[error("the filter expression {0:?} names no tag: give at least one tag, or * for all messages")]
    NoTag(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_begin_with_the_words_that_released_clients_look_for() {
        for (refusal, words) in [
            (NotServing::Stopping, "this broker is stopping"),
            (NotServing::NotReady, "this broker has just become the leader"),
            (NotServing::TransferringLeadership, "this broker hands leadership over"),
            (NotServing::NoLeader, "there is no leader"),
            (NotServing::NotLeader { id: 1, address: None }, "not the leader"),
        ] {
            assert!(refusal.to_string().starts_with(words), "{refusal}");
        }
    }
}
