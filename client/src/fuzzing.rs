//! Entry points through which fuzzers call the decoders of this crate. They accept any bytes and must never panic.

use raftmq_remoting::body::TopicRouteData;
use raftmq_remoting::{Command, fastjson};

use crate::TopicRoute;
use crate::pull_request::decode_pull_response;
use raftmq_message::compression::decompress;

/// Decodes a command as the response to a pull.
pub fn pull_answer(answer: Command) {
    if let Ok(pulled) = decode_pull_response("127.0.0.1:10911", 0, "broker-a", answer) {
        for message in &pulled.messages {
            let _ = (message.tags(), message.keys(), message.offset_message_id());
        }
    }
}

/// Parses `data` as a name server's route response, and asserts that the route's queue lists are consistent.
pub fn route(data: &[u8]) {
    let Ok(body) = fastjson::parse::<TopicRouteData>(data) else { return };
    let route = TopicRoute::from_body(body);
    let writable = route.writable().count();
    for n in [0, 1, writable, usize::MAX] {
        assert_eq!(route.nth_writable(n).is_some(), writable > 0);
    }
    let readable = route.readable().count();
    let fewer = route.for_new_topic(4);
    assert!(fewer.readable().count() <= readable);
}

/// Decompresses `data` as a message body, with the algorithm that the sysFlag bits in `flags` select.
pub fn body(flags: i32, data: &[u8]) {
    let _ = decompress(flags, data);
}
