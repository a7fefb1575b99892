//! The methods of `MessagingService`, and their decoded requests.

use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message};

use crate::pb::{self, Code, Status};
use crate::values::name_of;

const PATH_PREFIX: &str = "/apache.rocketmq.v2.MessagingService/";
/// One request sends at most this many messages.
pub const SEND_MESSAGES_MAX: usize = 4096;
/// A request has at most this many bytes besides the bodies of its messages. Decoded, they can take fifty times as much memory.
const FIELD_BYTES_MAX: usize = 1024 * 1024;
/// The number of the field `body` in a message.
const BODY_FIELD: u32 = 4;

macro_rules! methods {
    ($($method:ident($request:ident),)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method {
            $($method,)*
        }

        /// The request of a call; for `Telemetry`, one command of its stream.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Request {
            $($method(Box<pb::$request>),)*
        }

        impl Method {
            pub const ALL: &[Self] = &[$(Self::$method,)*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$method => stringify!($method),)*
                }
            }

            fn decode(self, bytes: Bytes) -> Result<Request, DecodeError> {
                match self {
                    $(Self::$method => Message::decode(bytes).map(Request::$method),)*
                }
            }
        }
    };
}

methods! {
    QueryRoute(QueryRouteRequest),
    QueryAssignment(QueryAssignmentRequest),
    Heartbeat(HeartbeatRequest),
    Telemetry(TelemetryCommand),
    NotifyClientTermination(NotifyClientTerminationRequest),
    SendMessage(SendMessageRequest),
    EndTransaction(EndTransactionRequest),
    RecallMessage(RecallMessageRequest),
    ReceiveMessage(ReceiveMessageRequest),
    AckMessage(AckMessageRequest),
    ChangeInvisibleDuration(ChangeInvisibleDurationRequest),
    ForwardMessageToDeadLetterQueue(ForwardMessageToDeadLetterQueueRequest),
    PullMessage(PullMessageRequest),
    UpdateOffset(UpdateOffsetRequest),
    GetOffset(GetOffsetRequest),
    QueryOffset(QueryOffsetRequest),
    SyncLiteSubscription(SyncLiteSubscriptionRequest),
}

impl Method {
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|method| method.name() == name)
    }

    pub fn from_path(path: &str) -> Option<Self> {
        Self::from_name(path.strip_prefix(PATH_PREFIX)?)
    }

    pub fn path(self) -> String {
        format!("{PATH_PREFIX}{}", self.name())
    }
}

impl Request {
    /// # Errors
    /// The bytes are not a request of this method, or it has too many fields.
    pub fn decode(method: Method, bytes: Bytes) -> Result<Self, Status> {
        let invalid = |error| {
            Status::new(Code::BadRequest, format!("this is not a request for {}: {error}", method.name()))
        };
        let (messages, body_bytes) =
            if method == Method::SendMessage { count_messages(&bytes).map_err(invalid)? } else { (0, 0) };
        if messages > SEND_MESSAGES_MAX || bytes.len() - body_bytes > FIELD_BYTES_MAX {
            let limits =
                format!("{SEND_MESSAGES_MAX} messages, and {FIELD_BYTES_MAX} bytes besides their bodies");
            return Err(Status::new(
                Code::PayloadTooLarge,
                format!("a request can have at most {limits}: split the request"),
            ));
        }
        method.decode(bytes).map_err(invalid)
    }

    /// Returns the queue that the request is about.
    pub fn queue(&self) -> Option<&pb::MessageQueue> {
        match self {
            Self::ReceiveMessage(request) => request.message_queue.as_ref(),
            Self::PullMessage(request) => request.message_queue.as_ref(),
            Self::UpdateOffset(request) => request.message_queue.as_ref(),
            Self::GetOffset(request) => request.message_queue.as_ref(),
            Self::QueryOffset(request) => request.message_queue.as_ref(),
            _ => None,
        }
    }

    /// Returns the topic that the request is about, or an empty name. The topic of a send is that of its first message.
    pub fn topic(&self) -> &str {
        match self {
            Self::QueryRoute(request) => name_of(&request.topic),
            Self::QueryAssignment(request) => name_of(&request.topic),
            Self::SendMessage(request) => request.messages.first().map_or("", |first| name_of(&first.topic)),
            Self::EndTransaction(request) => name_of(&request.topic),
            Self::RecallMessage(request) => name_of(&request.topic),
            Self::AckMessage(request) => name_of(&request.topic),
            Self::ChangeInvisibleDuration(request) => name_of(&request.topic),
            Self::ForwardMessageToDeadLetterQueue(request) => name_of(&request.topic),
            Self::SyncLiteSubscription(request) => name_of(&request.topic),
            _ => self.queue().map_or("", |queue| name_of(&queue.topic)),
        }
    }

    /// Returns the consumer group that the request names, or an empty name.
    pub fn group(&self) -> &str {
        match self {
            Self::QueryAssignment(request) => name_of(&request.group),
            Self::Heartbeat(request) => name_of(&request.group),
            Self::NotifyClientTermination(request) => name_of(&request.group),
            Self::ReceiveMessage(request) => name_of(&request.group),
            Self::AckMessage(request) => name_of(&request.group),
            Self::ChangeInvisibleDuration(request) => name_of(&request.group),
            Self::ForwardMessageToDeadLetterQueue(request) => name_of(&request.group),
            Self::PullMessage(request) => name_of(&request.group),
            Self::UpdateOffset(request) => name_of(&request.group),
            Self::GetOffset(request) => name_of(&request.group),
            Self::SyncLiteSubscription(request) => name_of(&request.group),
            _ => "",
        }
    }

    /// Returns the response to this request if it fails.
    pub fn failure_response(&self, status: Status) -> Bytes {
        let status = Some(status);
        match self {
            // The Python and Go clients take the handle of the response even if the call has failed.
            Self::ChangeInvisibleDuration(request) => {
                pb::ChangeInvisibleDurationResponse { status, receipt_handle: request.receipt_handle.clone() }
                    .encode_to_vec()
            }
            _ => pb::StatusResponse { status }.encode_to_vec(),
        }
        .into()
    }
}

/// Returns the number of messages in an encoded send, and the size of their bodies.
fn count_messages(request: &[u8]) -> Result<(usize, usize), DecodeError> {
    let (mut messages, mut body_bytes) = (0, 0);
    for_each_value(request, 1, &mut |message| {
        messages += 1;
        for_each_value(message, BODY_FIELD, &mut |body| {
            body_bytes += body.len();
            Ok(())
        })
    })?;
    Ok((messages, body_bytes))
}

/// Calls `visit` with each value that an encoded message has for a field with a length.
fn for_each_value(
    mut rest: &[u8],
    field: u32,
    visit: &mut dyn FnMut(&[u8]) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    while !rest.is_empty() {
        let (number, wire_type) = decode_key(&mut rest)?;
        let start = rest;
        skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
        if number == field && wire_type == WireType::LengthDelimited {
            let mut value = &start[..start.len() - rest.len()];
            decode_varint(&mut value)?;
            visit(value)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_send(messages: Vec<pb::Message>) -> Result<Request, Status> {
        Request::decode(Method::SendMessage, pb::SendMessageRequest { messages }.encode_to_vec().into())
    }

    #[test]
    fn bodies_do_not_count_towards_the_limit_of_fields() {
        assert!(
            decode_send(vec![pb::Message {
                body: vec![0; 2 * FIELD_BYTES_MAX].into(),
                ..Default::default()
            }])
            .is_ok()
        );
    }

    #[test]
    fn request_that_would_grow_in_memory_is_not_decoded() {
        let keys = pb::SystemProperties { keys: vec![String::new(); FIELD_BYTES_MAX], ..Default::default() };
        let with_keys = pb::Message { system_properties: Some(keys), ..Default::default() };
        for messages in [vec![with_keys], vec![pb::Message::default(); SEND_MESSAGES_MAX + 1]] {
            assert_eq!(decode_send(messages).unwrap_err().code(), Code::PayloadTooLarge);
        }
    }
}
