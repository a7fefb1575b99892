//! The client's errors. Each tells whether the broker may have executed the request in spite of the error.

use raftmq_message::matched_texts::NOT_EXECUTED;
use raftmq_remoting::codes::response;
use raftmq_remoting::{CallError, Command, HeaderError};

#[derive(Debug, Clone, thiserror::Error)]
pub enum ClientError {
    /// The request got no response.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The response has an error code.
    #[error("{addr} answered code {code}: {remark}")]
    Refused {
        addr: String,
        /// One of [`raftmq_remoting::codes::response`].
        code: i32,
        /// The error message of the broker or name server.
        remark: String,
    },
    /// No name server has answered the request.
    #[error("name server: {reason}")]
    NameServer {
        /// The error of the name server that was tried last.
        reason: String,
    },
    /// The topic has no route at the name server.
    #[error("no route to topic {topic}: {reason}")]
    NoRoute {
        topic: String,
        /// The answer of the name server.
        reason: String,
    },
    /// The route lacks a leader for the broker name, or a queue that accepts messages.
    #[error("the route of topic {topic} has no {what}")]
    Unroutable {
        topic: String,
        /// The missing part of the route.
        what: String,
    },
    /// The response cannot be decoded.
    #[error("the response of {addr} cannot be decoded: {reason}")]
    Malformed {
        addr: String,
        /// The error of the decoder.
        reason: String,
    },
    /// The file with the offsets of a broadcast group cannot be read or written.
    #[error("the offset file {} cannot be used: {reason}", path.display())]
    OffsetFile {
        path: std::path::PathBuf,
        /// Describes the invalid content or the I/O error.
        reason: String,
    },
    /// The arguments or settings are invalid.
    #[error("{0}")]
    Invalid(String),
}

impl ClientError {
    /// Creates the error for a response whose code is not a success.
    pub(crate) fn from_refusal(addr: &str, answer: Command) -> Self {
        Self::Refused {
            addr: addr.to_owned(),
            code: answer.code,
            remark: answer.remark.unwrap_or_else(|| "no remark".to_owned()),
        }
    }

    pub(crate) fn from_header_error(addr: &str, error: &HeaderError) -> Self {
        Self::Malformed { addr: addr.to_owned(), reason: error.to_string() }
    }

    /// Returns true if the broker may have executed the request. That includes the response codes `SYSTEM_ERROR` and
    /// `SERVICE_NOT_AVAILABLE`, which brokers also return if they lose leadership or quorum after they have appended the message.
    /// For the latter, the response's remark can show that the request was not executed.
    pub fn may_have_been_executed(&self) -> bool {
        match self {
            Self::Call(error) => error.may_have_been_executed(),
            Self::Refused { code: response::SYSTEM_ERROR, .. } => true,
            Self::Refused { code: response::SERVICE_NOT_AVAILABLE, remark, .. } => {
                !NOT_EXECUTED.iter().any(|reason| remark.starts_with(reason))
            }
            Self::Refused { .. } => false,
            Self::Malformed { .. } => true,
            Self::NameServer { .. }
            | Self::NoRoute { .. }
            | Self::Unroutable { .. }
            | Self::OffsetFile { .. }
            | Self::Invalid(_) => false,
        }
    }

    /// Returns true if the request may succeed on a retry, perhaps at another broker.
    pub(crate) fn is_retryable(&self) -> bool {
        match self {
            Self::Call(CallError::Encode { .. })
            | Self::Invalid(_)
            | Self::Malformed { .. }
            | Self::OffsetFile { .. } => false,
            Self::Call(_) | Self::NameServer { .. } | Self::NoRoute { .. } | Self::Unroutable { .. } => true,
            Self::Refused { code, .. } => RETRIED_CODES.contains(code),
        }
    }

    /// Returns true if the broker refused the request for a reason that is unlikely to go away by itself. Such requests are
    /// retried only a few times.
    pub(crate) fn is_persistent(&self) -> bool {
        const TRANSIENT_CODES: [i32; 3] =
            [response::SERVICE_NOT_AVAILABLE, response::SYSTEM_BUSY, response::GO_AWAY];
        matches!(self, Self::Refused { code, .. } if !TRANSIENT_CODES.contains(code))
    }
}

/// The codes on which the Java client's synchronous producer (5.x) retries a send.
const RETRIED_CODES: [i32; 8] = [
    response::SYSTEM_ERROR,
    response::SYSTEM_BUSY,
    response::SERVICE_NOT_AVAILABLE,
    response::NO_PERMISSION,
    response::TOPIC_NOT_EXIST,
    response::NO_BUYER_ID,
    response::NOT_IN_CURRENT_UNIT,
    response::GO_AWAY,
];

/// Tells if a message may have been stored although its send has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendOutcome {
    /// The message was definitely not stored.
    NotStored,
    /// At least one try may have stored the message.
    Unknown,
}

/// The error that a send returns once the producer has given up retrying.
#[derive(Debug, Clone, thiserror::Error)]
#[error("send failed after {tries} tries ({outcome:?}): {source}")]
pub struct SendError {
    /// `Unknown` if the message may have been stored.
    pub outcome: SendOutcome,
    /// Number of tries.
    pub tries: u32,
    /// The error of the last try.
    #[source]
    pub source: ClientError,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remark_can_rule_out_that_the_message_was_written() {
        let may = |code, remark: &str| {
            let remark = remark.to_owned();
            ClientError::Refused { addr: "a:1".into(), code, remark }.may_have_been_executed()
        };
        assert!(may(14, "the outcome is unknown: the leader changed"));
        assert!(may(14, "service not available now"));
        assert!(may(1, "[BUSY]"));
        assert!(!may(14, "[BUSY]other topics and groups are being changed"));
        assert!(!may(14, "not the leader, the leader is node 2 at 10.0.0.2:10911"));
        assert!(!may(14, "there is no leader at the moment"));
        assert!(!may(14, "this broker is stopping"));
        assert!(!may(2, "system busy"));
    }
}
