//! Results of request handlers: a reply, or a refusal with the response code and the remark that the client gets.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use raftmq_broker::error::{AttributeError, MetadataError};
use raftmq_broker::{ChildError, Error, LimitReached, NotServing};
use raftmq_message::matched_texts::{OUTCOME_FIELD, is_outcome_unknown};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::encode::{encode_command, write_response};
use raftmq_remoting::fastjson::{self, BodyError};
use raftmq_remoting::{Command, Ext, FieldError, HeaderError, Serialization};
use serde::Serialize;

/// Extension fields and body of a successful response.
#[derive(Debug, Default)]
pub(crate) struct Reply {
    pub(crate) ext: Ext,
    pub(crate) body: Bytes,
}

/// Response code and remark of a failed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub code: i32,
    pub remark: Cow<'static, str>,
    /// True if nothing was done and the leader can serve the request instead.
    pub needs_leader: bool,
    pub reason: RefusalReason,
}

/// The class of a refusal in the metrics. It says more than the response code, which is the same for all temporary failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalReason {
    DiskFull,
    Busy,
    Unavailable,
    OutcomeUnknown,
    Corrupt,
    NoTopic,
    NoPermission,
    Invalid,
    Unsupported,
    Other,
}

impl RefusalReason {
    /// The label of each variant, in the same order.
    pub(crate) const LABELS: [&str; 10] = [
        "disk_full",
        "busy",
        "unavailable",
        "outcome_unknown",
        "corrupt",
        "no_topic",
        "no_permission",
        "invalid",
        "unsupported",
        "other",
    ];

    pub(crate) fn label(self) -> &'static str {
        Self::LABELS[self as usize]
    }

    pub(crate) fn from_label(label: &str) -> Self {
        use RefusalReason::*;
        let named = [
            DiskFull,
            Busy,
            Unavailable,
            OutcomeUnknown,
            Corrupt,
            NoTopic,
            NoPermission,
            Invalid,
            Unsupported,
        ];
        named.into_iter().find(|reason| reason.label() == label).unwrap_or(Other)
    }

    fn of_code(code: i32) -> Self {
        match code {
            response::SERVICE_NOT_AVAILABLE => Self::Unavailable,
            response::TOPIC_NOT_EXIST => Self::NoTopic,
            response::NO_PERMISSION => Self::NoPermission,
            response::MESSAGE_ILLEGAL | response::INVALID_PARAMETER => Self::Invalid,
            response::REQUEST_CODE_NOT_SUPPORTED => Self::Unsupported,
            _ => Self::Other,
        }
    }
}

pub(crate) type HandlerResult = Result<Reply, Refusal>;

impl Reply {
    pub(crate) fn empty() -> HandlerResult {
        Ok(Self::default())
    }

    pub(crate) fn with_fields(ext: Ext) -> HandlerResult {
        Ok(Self { ext, body: Bytes::new() })
    }

    /// Returns a successful reply with this body and no header fields.
    pub(crate) fn body(body: impl Into<Bytes>) -> HandlerResult {
        Ok(Self { ext: Ext::new(), body: body.into() })
    }
}

impl Refusal {
    pub(crate) fn new(code: i32, remark: impl Into<Cow<'static, str>>) -> Self {
        Self { code, remark: remark.into(), needs_leader: false, reason: RefusalReason::of_code(code) }
    }

    pub(crate) fn because(self, reason: RefusalReason) -> Self {
        Self { reason, ..self }
    }

    /// Returns a refusal with the response code that every client takes as "try again": the request itself is valid.
    pub(crate) fn unavailable(remark: impl Into<Cow<'static, str>>) -> Self {
        Self::new(response::SERVICE_NOT_AVAILABLE, remark)
    }

    /// Returns the refusal of a request that a lost leader may have executed.
    pub(crate) fn leader_gone() -> Self {
        Self::outcome_unknown("the leader is gone")
    }

    pub(crate) fn outcome_unknown(cause: &str) -> Self {
        Error::OutcomeUnknown(cause.to_owned()).into()
    }

    /// Returns another server's answer if it is a success, and its refusal otherwise.
    pub fn check(answer: Command) -> Result<Command, Self> {
        match answer.code {
            response::SUCCESS => Ok(answer),
            code => {
                let refusal = Self::new(code, answer.remark.unwrap_or_default());
                let is_unknown =
                    is_outcome_unknown(answer.ext.get(OUTCOME_FIELD.0).as_deref(), &refusal.remark);
                Err(if is_unknown { refusal.because(RefusalReason::OutcomeUnknown) } else { refusal })
            }
        }
    }

    /// Returns a "busy" refusal for a limit that is temporarily reached. Clients treat it as retryable.
    pub(crate) fn busy(reason: impl std::fmt::Display) -> Self {
        Self::unavailable(format!("[BUSY]{reason}")).because(RefusalReason::Busy)
    }

    pub fn invalid_parameter(remark: impl Into<Cow<'static, str>>) -> Self {
        Self::new(response::INVALID_PARAMETER, remark)
    }

    /// Returns a refusal with the response code `SYSTEM_ERROR`.
    pub fn error(remark: impl Into<Cow<'static, str>>) -> Self {
        Self::new(response::SYSTEM_ERROR, remark)
    }

    /// Returns the refusal for a missing topic, with RocketMQ's text.
    pub(crate) fn no_topic(name: &str) -> Self {
        Self::new(response::TOPIC_NOT_EXIST, format!("topic[{name}] not exist"))
    }

    /// Returns the answer to a pop that has got no message. The client pops again at once.
    pub(crate) fn no_popped_message() -> Self {
        Self::new(response::POLLING_TIMEOUT, "NO_MESSAGE_IN_QUEUE")
    }

    pub(crate) fn unsupported(remark: impl Into<Cow<'static, str>>) -> Self {
        Self::new(response::REQUEST_CODE_NOT_SUPPORTED, remark)
    }

    /// Returns true if this refusal must not be sent, because the client would misread it (see [`may_be_refused`]). With no
    /// answer, the client times out and repeats the request.
    pub(crate) fn is_withheld(&self, request_code: i32) -> bool {
        self.code == response::SERVICE_NOT_AVAILABLE && !may_be_refused(request_code)
    }

    /// Appends the refusal to `out` as the response to the request with this opaque.
    pub(crate) fn write(&self, out: &mut BytesMut, serialization: Serialization, opaque: i32) {
        let outcome = (self.reason == RefusalReason::OutcomeUnknown).then_some(OUTCOME_FIELD);
        if let Err(error) =
            write_response(out, serialization, opaque, self.code, Some(&self.remark), outcome.as_slice(), &[])
        {
            tracing::warn!(
                %error, code = self.code,
                "a refusal cannot be encoded, so the client gets no answer"
            );
        }
    }
}

/// Returns true if a remark is the text of one of RocketMQ's exceptions. The access control of RocketMQ 4 refuses
/// requests in that way, without a response code of its own.
pub(crate) fn is_rocketmq_exception(remark: &str) -> bool {
    remark.contains("org.apache.rocketmq")
}

/// Returns false if this request must not be answered with a temporary error, because clients would misread it. When Java clients
/// up to 4.x and C++ clients query a consumer group's offset, they take any error as "no offset is committed": they start at the
/// queue's end and skip all messages that the group has not consumed.
pub(crate) fn may_be_refused(request_code: i32) -> bool {
    request_code != request::QUERY_CONSUMER_OFFSET
}

impl From<HeaderError> for Refusal {
    fn from(error: HeaderError) -> Self {
        Self::error(error.to_string())
    }
}

impl From<FieldError> for Refusal {
    fn from(error: FieldError) -> Self {
        Self::error(error.to_string())
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let remark = error.to_string();
        match error {
            Error::LimitReached(LimitReached::Disk(_)) => {
                Self::unavailable(remark).because(RefusalReason::DiskFull)
            }
            Error::LimitReached(_) => Self::busy(remark),
            Error::NotServing(NotServing::Corrupt(_)) => {
                Self::unavailable(remark).because(RefusalReason::Corrupt)
            }
            Error::OutcomeUnknown(_) => Self::unavailable(remark).because(RefusalReason::OutcomeUnknown),
            Error::TermChanged { .. } => Self::unavailable(remark),
            Error::NotServing(_) => Self { needs_leader: true, ..Self::unavailable(remark) },
            Error::NoTopic(_) | Error::TopicDeleted => Self::new(response::TOPIC_NOT_EXIST, remark),
            Error::GroupMayNotConsume(_)
            | Error::TopicNotReadable(_)
            | Error::TopicDenied(_)
            | Error::TopicNotWritable(_)
            | Error::SendForbidden(_)
            | Error::Forbidden(_)
            | Error::TransactionsForbidden
            | Error::BroadcastForbidden(_) => Self::new(response::NO_PERMISSION, remark),
            Error::MessageIllegal { .. }
            | Error::WrongMessageType { .. }
            | Error::DelayLevel(_)
            | Error::InvalidDeliveryTime(_) => Self::new(response::MESSAGE_ILLEGAL, remark),
            Error::Unsupported(_) => Self::unsupported(remark),
            Error::NoMembers | Error::NoSubscription => Self::new(response::SUBSCRIPTION_NOT_EXIST, remark),
            Error::SubscriptionNotLatest => Self::new(response::SUBSCRIPTION_NOT_LATEST, remark),
            Error::Filter(_) => Self::new(response::SUBSCRIPTION_PARSE_FAILED, remark),
            Error::NoGroup(_) | Error::InvalidGroup(_) => {
                Self::new(response::SUBSCRIPTION_GROUP_NOT_EXIST, remark)
            }
            Error::Child(ChildError::TooManyChildren(_) | ChildError::NameBytes(_)) => {
                Self::new(response::LMQ_QUOTA_EXCEEDED, remark).because(RefusalReason::Busy)
            }
            Error::Child(ChildError::ClientQuota(_) | ChildError::TooManySubscriptions(_)) => {
                Self::new(response::LITE_SUBSCRIPTION_QUOTA_EXCEEDED, remark).because(RefusalReason::Busy)
            }
            Error::Metadata(error) => Self::new(code_of_broken_rule(&error), remark),
            Error::Setting { .. }
            | Error::Child(_)
            | Error::NoQueue { .. }
            | Error::TopicTooLong(_)
            | Error::NoReadQueue { .. }
            | Error::Name(_)
            | Error::GroupNameTooLong(_)
            | Error::TooManyQueues { .. }
            | Error::ClientId(_)
            | Error::InvalidPop(_)
            | Error::TooManyQueuesInRequest { .. } => Self::invalid_parameter(remark),
            // A producer's route may be from before the topic shrank. This code makes it try another queue.
            Error::NoSendQueue { .. } => Self::error(remark).because(RefusalReason::Invalid),
            Error::EndTransactionRejected(_)
            | Error::ChangeRejected(_)
            | Error::MissingFeatureLevel(_)
            | Error::OffsetOutOfRange { .. }
            | Error::Store(_)
            | Error::MessageNotFound(_) => Self::error(remark),
        }
    }
}

/// Returns the code with which RocketMQ refuses such a change.
fn code_of_broken_rule(error: &MetadataError) -> i32 {
    match error {
        MetadataError::RequestModeOfRetries(_) => response::NO_PERMISSION,
        MetadataError::RequestModeWithoutTopic(_) => response::TOPIC_NOT_EXIST,
        MetadataError::BlankTopic
        | MetadataError::SystemTopic(_)
        | MetadataError::LiteTopicDeletion
        | MetadataError::NoQueues { .. }
        | MetadataError::Permission(_)
        | MetadataError::Negative { .. }
        | MetadataError::TooManyRetryQueues { .. }
        | MetadataError::PriorityFactor(_)
        | MetadataError::DrainedId(_)
        | MetadataError::Attribute(AttributeError::Unsupported { .. }) => response::INVALID_PARAMETER,
        MetadataError::Attribute(_) => response::SYSTEM_ERROR,
    }
}

impl From<NotServing> for Refusal {
    fn from(error: NotServing) -> Self {
        Error::from(error).into()
    }
}

/// Returns a successful reply with `body` encoded as JSON.
pub(crate) fn json(body: &impl Serialize) -> HandlerResult {
    Reply::body(fastjson::to_vec(body).map_err(|error| Refusal::error(error.to_string()))?)
}

/// Turns the result of encoding a body into a reply, or into a refusal if the encoding failed.
pub(crate) fn body(written: Result<Vec<u8>, BodyError>) -> HandlerResult {
    Reply::body(written.map_err(|error| Refusal::error(error.to_string()))?)
}

/// Appends the response to `request`. A result that cannot be encoded becomes an error response.
pub(crate) fn write_result(out: &mut BytesMut, request: &Command, result: HandlerResult) {
    let answer = match result {
        Ok(reply) => {
            Command::response_to(request, response::SUCCESS).with_ext(reply.ext).with_body(reply.body)
        }
        Err(refusal) => return refusal.write(out, request.serialization, request.opaque),
    };
    if let Err(error) = encode_command(&answer, out) {
        Refusal::error(format!("the answer cannot be sent: {error}")).write(
            out,
            request.serialization,
            request.opaque,
        );
    }
}

#[cfg(test)]
mod tests {
    use raftmq_raft::ProposeError;
    use raftmq_remoting::frame::{FRAME_LEN_MAX, decode};

    use super::*;

    /// Decodes the first command in `out`.
    fn read(mut out: BytesMut) -> Command {
        Command::decode(decode(&mut out, FRAME_LEN_MAX).unwrap().unwrap()).unwrap()
    }

    #[test]
    fn reply_larger_than_frame_becomes_error() {
        let request = Command { opaque: 7, ..Command::request(21, Ext::new()) };
        let mut out = BytesMut::new();
        write_result(&mut out, &request, Reply::body(vec![0; FRAME_LEN_MAX]));
        let answer = read(out);
        assert_eq!((answer.code, answer.opaque), (response::SYSTEM_ERROR, 7));
        assert!(answer.remark.unwrap().contains("but the limit is"));
    }

    #[test]
    fn unknown_outcome_is_retryable() {
        let refusal = Refusal::from(Error::from(&ProposeError::OutcomeUnknown));
        assert_eq!(refusal.code, response::SERVICE_NOT_AVAILABLE);
        assert!(refusal.remark.contains("unknown"));
        let refusal = Refusal::from(Error::from(&ProposeError::Busy { bytes: 2, limit: 1 }));
        assert!(refusal.remark.starts_with("[BUSY]"));
    }

    #[test]
    fn unknown_outcome_keeps_its_reason_between_nodes() {
        let timeout = Error::OutcomeUnknown("not committed in 3s".to_owned());
        let reworded = Refusal::unavailable("perhaps").because(RefusalReason::OutcomeUnknown);
        for sent in
            [reworded, Refusal::leader_gone(), timeout.into(), Refusal::unavailable("this node is stopping")]
        {
            let mut out = BytesMut::new();
            sent.write(&mut out, Command::request(21, Ext::new()).serialization, 7);
            assert_eq!(Refusal::check(read(out)).unwrap_err(), sent);
        }
    }

    #[test]
    fn remarks_have_the_texts_that_released_programs_match() {
        use raftmq_message::matched_texts::*;
        let refusals = [
            Refusal::busy(""),
            NotServing::NotLeader { id: 1, address: None }.into(),
            NotServing::NoLeader.into(),
            NotServing::Stopping.into(),
            NotServing::NotReady.into(),
            NotServing::TransferringLeadership.into(),
            Error::from(LimitReached::Disk(String::new())).into(),
        ];
        for (refusal, start) in refusals.iter().zip(NOT_EXECUTED) {
            assert!(refusal.remark.starts_with(start), "{refusal:?}");
        }
        assert!(is_outcome_unknown(None, &Refusal::leader_gone().remark));
        assert!(
            Error::NoSendQueue { queue_id: 1, topic: String::new(), queues: 1 }
                .to_string()
                .contains(NO_SUCH_QUEUE)
        );
        assert!(Error::InvalidDeliveryTime(1).to_string().contains(DELAY_TOO_LONG));
    }

    #[test]
    fn offset_query_gets_no_temporary_error() {
        for refusal in [Refusal::busy("many"), NotServing::NoLeader.into(), NotServing::Stopping.into()] {
            assert!(refusal.is_withheld(request::QUERY_CONSUMER_OFFSET), "{refusal:?}");
            assert!(!refusal.is_withheld(request::GET_MAX_OFFSET));
        }
        let not_found = Refusal::new(response::QUERY_NOT_FOUND, "a new group");
        assert!(!not_found.is_withheld(request::QUERY_CONSUMER_OFFSET));
    }

    #[test]
    fn full_disk_error_is_retryable_and_worded_as_in_rocketmq() {
        let refusal = Refusal::from(Error::from(&ProposeError::DiskFull("7 bytes are free".into())));
        assert_eq!(refusal.code, response::SERVICE_NOT_AVAILABLE);
        assert!(refusal.remark.starts_with("service not available now."), "{}", refusal.remark);
        assert!(
            refusal.remark.contains("the broker's disk is full [7 bytes are free]"),
            "{}",
            refusal.remark
        );
    }
}
