//! Turns an answer into the body of an HTTP/2 response. Large message bodies stay in the log, and are passed
//! to the connection in chunks, one in each turn.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::stream;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::encoding::{WireType, encode_key, encode_varint};
use raftmq_grpc::framing::{Response, ResponseBody, RpcStatus};
use raftmq_grpc::{ProtoMessage, pb};
use raftmq_message::RecordView;

use super::input::PREFIX_BYTES;
use crate::limits::{BULK_BYTES_MIN, TURN_BYTES_MAX};
use crate::network::grpc_outlet::Outlet;
use crate::network::pieces::Piece;

/// The number of the field `message`, in the responses to both receives and pulls.
const MESSAGE_FIELD: u32 = 2;
/// The number of the field `body` of a message.
const BODY_FIELD: u32 = 4;
/// The key and the length of one of these fields take at most this many bytes.
const FIELD_START_BYTES_MAX: usize = 6;

/// Encodes the response to a receive or pull that carries `message`, whose `record` is within `stored`.
/// A copy from the archive is encoded whole, as it takes memory and no follower has it in its log.
pub(super) fn message_response(
    mut message: pb::Message,
    stored: &Bytes,
    record: &RecordView<'_>,
    is_copy: bool,
) -> Piece {
    let start_field = |field, len: usize, out: &mut Vec<u8>| {
        encode_key(field, WireType::LengthDelimited, out);
        encode_varint(len as u64, out);
    };
    let len = message.encoded_len();
    let is_in_log = !is_copy && std::ptr::eq(&*message.body, record.body());
    let body = (is_in_log && message.body.len() >= BULK_BYTES_MIN).then(|| std::mem::take(&mut message.body));
    let mut head = Vec::with_capacity(FIELD_START_BYTES_MAX + len - body.as_ref().map_or(0, Bytes::len));
    start_field(MESSAGE_FIELD, len, &mut head);
    message.encode_raw(&mut head);
    body.iter().for_each(|body| start_field(BODY_FIELD, body.len(), &mut head));
    Piece { head: head.into(), record: body.map(|_| stored.slice_ref(record.bytes())) }
}

/// Returns the response with one gRPC message for each piece. All of it counts as output from now on.
pub(super) fn response_with(answer: &[Piece], outlet: &Arc<Outlet>) -> Response {
    let mut chunks = Vec::new();
    for run in answer.split_inclusive(|piece| piece.record.is_some()) {
        let memory = run.iter().map(|piece| PREFIX_BYTES + piece.head.len()).sum();
        let mut heads = BytesMut::with_capacity(memory);
        let mut body = Bytes::new();
        for piece in run {
            body = piece.body();
            // The message is not compressed, and far shorter than 4 GiB.
            heads.put_u8(0);
            heads.put_u32((piece.head.len() + body.len()) as u32);
            heads.put_slice(&piece.head);
        }
        chunks.push(outlet.count(heads.freeze(), memory));
        chunks.extend(body.chunks(TURN_BYTES_MAX).map(|chunk| outlet.count(body.slice_ref(chunk), 0)));
    }
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(RpcStatus::GRPC_STATUS, HeaderValue::from_static("0"));
    let frames = chunks.into_iter().map(Frame::data).chain([Frame::trailers(trailers)]);
    let paced = stream::unfold((frames, outlet.account.clone()), |(mut frames, account)| async move {
        let frame = frames.next()?;
        if frame.data_ref().is_some_and(|chunk| chunk.len() >= BULK_BYTES_MIN) {
            account.wait_for_turn().await;
        }
        Some((Ok::<_, RpcStatus>(frame), (frames, account)))
    });
    let mut response = Response::new(ResponseBody::new(StreamBody::new(paced)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
