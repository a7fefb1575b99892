//! The messages of a call in an HTTP/2 body. tonic frames them, and they stay encoded here, so that a member can pass them on.

use bytes::{Buf, BufMut, Bytes};
use futures_util::Stream;
use http::header::CONTENT_TYPE;
use http_body::Body;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBody, EncodeBuf, Encoder};
pub use tonic::{Code as RpcCode, Status as RpcStatus};

pub(crate) const GRPC_CONTENT_TYPE: http::HeaderValue = http::HeaderValue::from_static("application/grpc");
/// Buffers begin with this size instead of tonic's 8 KiB, as thousands of calls may wait.
const BUFFER_BYTES: usize = 512;
/// Messages are gathered into chunks of about this size.
const CHUNK_BYTES: usize = 64 * 1024;

/// The incoming messages of a call.
pub type Messages = tonic::Streaming<Bytes>;
pub type ResponseBody = tonic::body::Body;
pub type Response = http::Response<ResponseBody>;

pub(crate) struct Encoded;

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = RpcStatus;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), RpcStatus> {
        out.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, CHUNK_BYTES)
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = RpcStatus;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, RpcStatus> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, CHUNK_BYTES)
    }
}

/// Reads the messages in the body of a request. Each has at most `bytes_max` bytes.
pub fn read_messages<B>(body: B, bytes_max: usize) -> Messages
where
    B: Body<Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
{
    Messages::new_request(Encoded, body, None, Some(bytes_max))
}

/// Returns a copy of the only message in a body, so that a waiting call keeps no buffer of its connection.
pub fn only_message(mut body: impl Buf, bytes_max: usize) -> Result<Bytes, RpcStatus> {
    let not_one = || RpcStatus::invalid_argument("this method takes exactly one request");
    if body.try_get_u8().map_err(|_| not_one())? != 0 {
        return Err(RpcStatus::internal(
            "the request is marked as compressed, but has no header grpc-encoding",
        ));
    }
    let cut_off = || RpcStatus::internal("the request ends in the middle of a message");
    let len = body.try_get_u32().map_err(|_| cut_off())? as usize;
    if len > bytes_max {
        return Err(RpcStatus::out_of_range(format!(
            "the request has {len} bytes, but the limit is {bytes_max}"
        )));
    } else if len > body.remaining() {
        return Err(cut_off());
    } else if len < body.remaining() {
        return Err(not_one());
    }
    let mut message = Vec::with_capacity(len);
    message.put(body);
    Ok(message.into())
}

/// Returns the response with these messages. An error among them ends it with that gRPC status.
pub fn response(messages: impl Stream<Item = Result<Bytes, RpcStatus>> + Send + 'static) -> Response {
    let body = EncodeBody::new_server(Encoded, messages, None, Default::default(), None);
    let mut response = Response::new(ResponseBody::new(body));
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Returns a response without messages, for a call that breaks the rules of gRPC itself.
pub fn error_response(status: RpcStatus) -> Response {
    status.into_http()
}

/// Returns the answer to a request that is no gRPC call, or a compressed one, as gRPC's specification has it.
pub fn refuse_format(headers: &http::HeaderMap) -> Option<Response> {
    if !headers.get(CONTENT_TYPE).is_some_and(|own| own.as_bytes().starts_with(b"application/grpc")) {
        let text = "this port uses HTTP/2 only for gRPC: for other requests, use HTTP/1.1\n".to_owned();
        let mut response = Response::new(ResponseBody::new(text));
        *response.status_mut() = http::StatusCode::UNSUPPORTED_MEDIA_TYPE;
        return Some(response);
    }
    headers.get("grpc-encoding").filter(|own| *own != "identity")?;
    let mut response = error_response(RpcStatus::unimplemented(
        "compressed calls are not supported: turn off compression in the client",
    ));
    response.headers_mut().insert("grpc-accept-encoding", http::HeaderValue::from_static("identity"));
    Some(response)
}

/// Starts hyper's tasks in the log scope of their connection.
#[derive(Clone, Copy, Debug)]
pub struct Executor;

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        raftmq_world::spawn(task);
    }
}
