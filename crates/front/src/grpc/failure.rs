//! The status with which a call fails.

use std::borrow::Cow;

use raftmq_broker::{ChildError, Error, NotServing};
use raftmq_grpc::pb::{Code, Status};
use raftmq_remoting::codes::response;

use crate::reply::{Refusal, RefusalReason};

#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) code: Code,
    pub(super) message: Cow<'static, str>,
    pub(super) reason: RefusalReason,
    /// True if the leader has changed, or is about to. The next one can serve the call.
    pub(super) needs_leader: bool,
}

impl Failure {
    pub(super) fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        let reason = match code {
            Code::TopicNotFound => RefusalReason::NoTopic,
            Code::Unauthorized | Code::Forbidden => RefusalReason::NoPermission,
            Code::TooManyRequests => RefusalReason::Busy,
            Code::Unsupported => RefusalReason::Unsupported,
            Code::InternalServerError | Code::MessageNotFound => RefusalReason::Unavailable,
            _ => RefusalReason::Invalid,
        };
        Self { code, message: message.into(), reason, needs_leader: false }
    }

    pub(super) fn no_topic(name: &str) -> Self {
        Self::new(
            Code::TopicNotFound,
            format!("the topic {name} does not exist: create it with `raftmq topic create`"),
        )
    }

    /// Returns the end of a wait for messages that did not last its time. Clients take it for an empty answer, and ask again at once.
    pub(super) fn interrupted() -> Self {
        Self::new(
            Code::MessageNotFound,
            "no new message, because the leader has changed or is too slow, or this member is stopping",
        )
    }

    /// Tells the client's node which broker group should get a send. No client sees this.
    pub(super) fn redirect_to(broker: &str) -> Self {
        Self::new(Code::PreconditionFailed, broker.to_owned())
    }

    pub(super) fn redirection(&self) -> Option<&str> {
        (self.code == Code::PreconditionFailed).then_some(&self.message)
    }

    pub(super) fn moving() -> Self {
        let reason = "the topic's queues are changing, and not all its broker groups have confirmed that: send the message again";
        Self { needs_leader: true, ..Self::new(Code::InternalServerError, reason) }
    }

    pub(super) fn unreachable(broker: &str) -> Self {
        Self::new(
            Code::InternalServerError,
            format!("no member of {broker} can serve this call now: try again, or see `raftmq status`"),
        )
    }

    pub(super) fn status(&self) -> Status {
        Status::new(self.code, &*self.message)
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::new(status.code(), status.message)
    }
}

impl From<Refusal> for Failure {
    fn from(Refusal { code, remark, needs_leader, reason }: Refusal) -> Self {
        let code = match (reason, code) {
            (RefusalReason::Busy, _) => Code::TooManyRequests,
            (RefusalReason::NoTopic, _) => Code::TopicNotFound,
            (RefusalReason::NoPermission, _) => Code::Forbidden,
            (RefusalReason::Invalid, _) => Code::BadRequest,
            (RefusalReason::Unsupported, _) => Code::Unsupported,
            (_, response::SUBSCRIPTION_GROUP_NOT_EXIST) => Code::ConsumerGroupNotFound,
            (_, response::SUBSCRIPTION_PARSE_FAILED) => Code::IllegalFilterExpression,
            _ => Code::InternalServerError,
        };
        // Every call can be repeated: a second send of a message is recognized by its id.
        Self {
            code,
            message: remark,
            reason,
            needs_leader: needs_leader || reason == RefusalReason::OutcomeUnknown,
        }
    }
}

impl From<NotServing> for Failure {
    fn from(reason: NotServing) -> Self {
        Refusal::from(reason).into()
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match &error {
            Error::NoTopic(name) => return Self::no_topic(name),
            Error::WrongMessageType { .. } => Some(Code::MessagePropertyConflictWithType),
            Error::InvalidDeliveryTime(_) => Some(Code::IllegalDeliveryTime),
            Error::InvalidGroup(_) | Error::GroupNameTooLong(_) => Some(Code::IllegalConsumerGroup),
            Error::Name(_) | Error::TopicTooLong(_) | Error::SendForbidden(_) => Some(Code::IllegalTopic),
            Error::Child(error) => Some(code_of(error)),
            _ => None,
        };
        let is_of_old_term = matches!(error, Error::TermChanged { .. });
        let failure = Self::from(Refusal::from(error));
        Self {
            code: code.unwrap_or(failure.code),
            needs_leader: failure.needs_leader || is_of_old_term,
            ..failure
        }
    }
}

fn code_of(error: &ChildError) -> Code {
    match error {
        ChildError::IllegalName => Code::IllegalLiteTopic,
        ChildError::Unbound(_) | ChildError::Bound(_) | ChildError::Wildcard(_) => Code::IllegalConsumerGroup,
        ChildError::OtherParent { .. } | ChildError::NoParent(_) => Code::IllegalTopic,
        ChildError::TooManyChildren(_) | ChildError::NameBytes(_) => Code::LiteTopicQuotaExceeded,
        ChildError::ClientQuota(_) | ChildError::TooManySubscriptions(_) => {
            Code::LiteSubscriptionQuotaExceeded
        }
    }
}
