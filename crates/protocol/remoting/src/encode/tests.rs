//! Encodes commands and decodes them with this crate and with a JSON library.

use super::*;
use crate::frame;
use bytes::Bytes;
use proptest::prelude::*;

fn decode_frame(out: &mut BytesMut) -> Command {
    let frame = frame::decode(out, FRAME_LEN_MAX).unwrap().unwrap();
    Command::decode(frame).unwrap()
}

fn header_json(out: &[u8]) -> serde_json::Value {
    let len = usize::from(out[6]) << 8 | usize::from(out[7]);
    serde_json::from_slice(&out[8..8 + len]).unwrap()
}

const BOTH_SERIALIZATIONS: [Serialization; 2] = [Serialization::Json, Serialization::RocketMq];

#[test]
fn send_response_equals_the_recorded_one() {
    let fields = SendResponse {
        msg_id: "7F0000010000F5BF00000000000043E8".into(),
        queue_id: 2,
        queue_offset: 2,
        transaction_id: Some("FD00".into()),
        region: Some("DefaultRegion".into()),
        trace_on: true,
        recall_handle: None,
    };
    for serialization in BOTH_SERIALIZATIONS {
        let mut out = BytesMut::new();
        write_send_response(&mut out, serialization, 77, 10, Some("late\n"), &fields).unwrap();
        if serialization == Serialization::Json {
            let expected = serde_json::json!({
                "code": 10, "flag": 1, "language": "JAVA", "opaque": 77, "version": 493, "remark": "late\n",
                "serializeTypeCurrentRPC": "JSON",
                "extFields": {
                    "queueId": "2", "transactionId": "FD00", "msgId": "7F0000010000F5BF00000000000043E8",
                    "TRACE_ON": "true", "MSG_REGION": "DefaultRegion", "queueOffset": "2"
                }
            });
            assert_eq!(header_json(&out), expected);
        }
        let command = decode_frame(&mut out);
        assert!(out.is_empty() && command.is_response());
        assert_eq!((command.code, command.opaque, command.serialization), (10, 77, serialization));
        assert_eq!(command.remark.as_deref(), Some("late\n"));
        assert_eq!(SendResponse::decode(&command).unwrap(), fields);
    }
}

#[test]
fn pull_response_header_counts_its_body() {
    let fields = PullResponse {
        next_begin_offset: 6,
        max_offset: 6,
        topic_sys_flag: Some(0),
        group_sys_flag: Some(0),
        ..PullResponse::default()
    };
    for serialization in BOTH_SERIALIZATIONS {
        let mut out = BytesMut::from(&b"before"[..]);
        write_pull_response_header(&mut out, serialization, 5, 19, Some("OFFSET_OVERFLOW_ONE"), &fields, 3)
            .unwrap();
        assert_eq!(frame::decode(&mut out.split_off(6), FRAME_LEN_MAX), Ok(None));
        write_pull_response_header(&mut out, serialization, 5, 19, Some("OFFSET_OVERFLOW_ONE"), &fields, 3)
            .unwrap();
        out.put_slice(b"abc");
        assert_eq!(&out.split_to(6)[..], b"before");
        if serialization == Serialization::Json {
            let expected = serde_json::json!({
                "suggestWhichBrokerId": "0", "groupSysFlag": "0", "nextBeginOffset": "6", "maxOffset": "6",
                "minOffset": "0", "topicSysFlag": "0"
            });
            assert_eq!(header_json(&out)["extFields"], expected);
        }
        let command = decode_frame(&mut out);
        assert_eq!((command.code, &command.body[..]), (19, &b"abc"[..]));
        assert_eq!(PullResponse::decode(&command), Ok(fields));
    }
}

#[test]
fn unknown_request_gets_the_remark_of_java() {
    let mut out = BytesMut::new();
    write_not_supported(&mut out, Serialization::Json, 4, 9999).unwrap();
    let command = decode_frame(&mut out);
    assert_eq!((command.code, command.opaque), (3, 4));
    assert_eq!(command.remark.as_deref(), Some(" request type 9999 not supported"));
}

#[test]
fn codes_beyond_16_bits_make_a_binary_header_json() {
    let command = Command {
        serialization: Serialization::RocketMq,
        ..Command::request(request::POP_MESSAGE, Ext::new())
    };
    let mut out = BytesMut::new();
    encode_command(&command, &mut out).unwrap();
    let read = decode_frame(&mut out);
    assert_eq!((read.code, read.serialization), (request::POP_MESSAGE, Serialization::Json));
}

#[test]
fn oversized_command_leaves_the_buffer_unchanged() {
    let mut out = BytesMut::from(&b"before"[..]);
    let command = Command::request(1, Ext::new());
    let error = encode_header(&command, FRAME_LEN_MAX, &mut out).unwrap_err();
    assert!(matches!(error, EncodeError::FrameTooLong { .. }));
    let command = Command::request(1, Ext::new()).with_remark("x".repeat(HEADER_LEN_MAX));
    assert!(matches!(encode_command(&command, &mut out), Err(EncodeError::HeaderTooLong { .. })));
    let name = "n".repeat(40_000);
    let ext = [(name.as_str(), "")].into_iter().collect();
    let command = Command { serialization: Serialization::RocketMq, ..Command::request(1, ext) };
    assert_eq!(encode_command(&command, &mut out), Err(EncodeError::NameTooLong { len: 40_000 }));
    assert_eq!(&out[..], b"before");
}

fn any_command() -> impl Strategy<Value = Command> {
    let numbers = (any::<i16>(), 0_u8..14, any::<i16>(), any::<i32>(), any::<i32>());
    let remark = proptest::option::of("\\PC{1,8}[\u{0}-\u{7f}]{0,4}");
    // A binary header cannot have empty names or values, as Java reads them as null.
    let ext = proptest::collection::btree_map("\\PC{1,6}", "\\PC{1,8}[\u{0}-\u{7f}]{0,8}", 0..6);
    let body = proptest::collection::vec(any::<u8>(), 0..20);
    (numbers, remark, ext, body, any::<bool>()).prop_map(|(numbers, remark, ext, body, binary)| Command {
        code: i32::from(numbers.0),
        language: numbers.1,
        version: i32::from(numbers.2),
        opaque: numbers.3,
        flag: numbers.4,
        remark,
        ext: ext.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect(),
        body: Bytes::from(body),
        serialization: BOTH_SERIALIZATIONS[usize::from(binary)],
    })
}

proptest! {
    #[test]
    fn template_writes_the_same_send_response_as_the_general_encoder(
        (opaque, queue_id, queue_offset, trace_on) in any::<(i32, i32, i64, bool)>(),
        key in proptest::option::of("[0-9A-F]{0,40}[\u{0}-\u{ff}]?"),
    ) {
        let (msg_id, region) = ("7F0000010000F5BF00000000000043E8".into(), Some("DefaultRegion".into()));
        let fields = SendResponse { msg_id, queue_id, queue_offset, transaction_id: key.map(Into::into), region, trace_on, recall_handle: None };
        let [mut fast, mut general] = [(); 2].map(|()| BytesMut::from("earlier"));
        write_send_response(&mut fast, Serialization::Json, opaque, 0, None, &fields).unwrap();
        let fixed = FixedHeader::response(opaque, 0, None);
        write_send_response_by_fields(&mut general, Serialization::Json, &fixed, &fields).unwrap();
        prop_assert_eq!(fast, general);
    }

    #[test]
    fn commands_round_trip(command in any_command()) {
        let mut out = BytesMut::new();
        encode_command(&command, &mut out).unwrap();
        for cut in 0..out.len() {
            let cut = frame::decode(&mut BytesMut::from(&out[..cut]), FRAME_LEN_MAX);
            prop_assert_eq!(cut, Ok(None));
        }
        let again = decode_frame(&mut out.clone());
        prop_assert_eq!(&again, &command);
        for (key, value) in command.ext.iter() {
            let found = again.ext.get(key);
            prop_assert_eq!(found.as_deref(), Some(&*value));
        }
        // Encoding the decoded command, whose ext fields point into the received header, must reproduce the same bytes.
        let mut twice = BytesMut::new();
        encode_command(&again, &mut twice).unwrap();
        prop_assert_eq!(twice, out);
    }

    #[test]
    fn truncated_header_is_refused(command in any_command()) {
        let mut out = BytesMut::new();
        encode_command(&command, &mut out).unwrap();
        let whole = frame::decode(&mut out, FRAME_LEN_MAX).unwrap().unwrap();
        for cut in 0..whole.header.len() {
            let frame = frame::RawFrame { header: whole.header.slice(..cut), ..whole.clone() };
            prop_assert!(Command::decode(frame).is_err());
        }
    }
}
