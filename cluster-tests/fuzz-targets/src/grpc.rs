//! Targets for gRPC: requests with their messages and handles, the headers of a call, and HTTP/2 frames.

use bytes::{Bytes, BytesMut};
use raftmq_grpc::records::{SentRecord, message_of, queue_of_message_group};
use raftmq_grpc::{AuthorityMask, Metadata, Method, ProtoMessage, ReceiptHandle, Request, pb};
use raftmq_message::{RecordParts, RecordView};

use crate::input::Input;

/// The first byte selects the method.
pub(crate) fn fuzz_request(data: &[u8]) {
    let Some((method, encoded)) = data.split_first() else { return };
    let method = Method::ALL[usize::from(*method) % Method::ALL.len()];
    let Ok(request) = Request::decode(method, Bytes::copy_from_slice(encoded)) else { return };
    let _ = (request.topic(), request.group(), request.failure_response(pb::Status::ok()));
    match request {
        Request::SendMessage(send) => send.messages.iter().for_each(store_and_deliver),
        Request::QueryRoute(query) => drop(query.endpoints.map(|endpoints| endpoints.is_portable())),
        Request::ChangeInvisibleDuration(change) => {
            raftmq_grpc::duration_from(change.invisible_duration);
            if let Some(handle) = ReceiptHandle::parse(&change.receipt_handle) {
                assert_eq!(ReceiptHandle::parse(&handle.to_string()), Some(handle));
            }
        }
        _ => {}
    }
}

/// A consumer has to get an accepted message as it was sent.
fn store_and_deliver(sent: &pb::Message) {
    let Ok(record) = SentRecord::of(sent) else { return };
    assert!(queue_of_message_group(record.message_group.unwrap_or_default(), 8) < 8);
    let (host, mut stored) = (([127, 0, 0, 1], 1).into(), BytesMut::new());
    let parts = RecordParts {
        topic: "T",
        queue_id: 0,
        flag: 0,
        sys_flag: record.sys_flag,
        born_timestamp_ms: record.born_ms.unwrap_or(0),
        born_host: host,
        store_host: host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body: &sent.body,
        properties: &[&record.properties],
    };
    parts.encode_into(&mut stored).expect("the properties fit into a record");
    let stored = stored.freeze();
    let received = message_of(
        &stored,
        &RecordView::parse(&stored).expect("a record that was just encoded"),
        "T",
        &[0; 16],
    );
    let (before, after) =
        (sent.system_properties.clone().unwrap_or_default(), received.system_properties.unwrap_or_default());
    assert_eq!((&received.body, after.message_id, after.tag), (&sent.body, before.message_id, before.tag));
    assert!(
        received.user_properties.iter().all(|(name, value)| sent.user_properties.get(name) == Some(value))
    );
}

/// The input is the value of `authorization` and of `grpc-timeout`, or headers as a member forwards them.
pub(crate) fn fuzz_headers(data: &[u8]) {
    let mut input = Input(data);
    let timeout_len = input.take_u8();
    let timeout = input.take_bytes(usize::from(timeout_len % 16));
    let authorization = String::from_utf8_lossy(input.take_bytes(usize::MAX)).into_owned();
    let mut headers = Metadata { authorization, ..Metadata::default() }.to_headers();
    if let Ok(timeout) = timeout.try_into() {
        headers.insert("grpc-timeout", timeout);
    }
    for metadata in [Metadata::from_headers(&headers), Metadata::decode(data).unwrap_or_default()] {
        let _ = (metadata.access_key(), metadata.is_signed_with("secret"), metadata.timeout());
    }
}

/// The first byte is the size of the reads, and the rest follows the preface of a connection. That size must not change the result.
pub(crate) fn fuzz_frames(data: &[u8]) {
    let Some((size, frames)) = data.split_first() else { return };
    let masked = |size: usize| {
        let (mut bytes, mut mask) = ([&[0; 24], frames].concat(), AuthorityMask::new(()));
        bytes.chunks_mut(size).for_each(|chunk| mask.mask(chunk));
        bytes
    };
    assert_eq!(masked(usize::from(*size) + 1), masked(usize::MAX));
}
