//! Fuzz targets for the remoting protocol: frames, headers and bodies, and their handling in name servers and clients.

use bytes::{Bytes, BytesMut};
use raftmq_remoting::body::*;
use raftmq_remoting::encode::encode_command;
use raftmq_remoting::fastjson::{BodyError, parse, to_vec};
use raftmq_remoting::frame::{self, FRAME_LEN_MAX};
use raftmq_remoting::header::*;
use raftmq_remoting::{Command, Ext, HeaderError, RawFrame, Serialization};

use crate::input::Input;

/// Decodes the input as frames from a connection. The bytes arrive in two pieces.
pub(crate) fn fuzz_frames(data: &[u8]) {
    for command in decode_commands(data) {
        check_command(&command);
    }
}

fn decode_commands(data: &[u8]) -> Vec<Command> {
    let mut commands = Vec::new();
    let (first, rest) = data.split_at(data.len() / 2);
    let mut buffer = BytesMut::from(first);
    for chunk in [rest, &[]] {
        loop {
            frame::missing_bytes(&buffer);
            match frame::decode(&mut buffer, FRAME_LEN_MAX) {
                Ok(Some(frame)) => commands.extend(Command::decode(frame)),
                Ok(None) => break,
                Err(_) => return commands,
            }
        }
        buffer.extend_from_slice(chunk);
    }
    commands
}

/// Checks that a command is the same after encoding and decoding, and decodes its fields as every type of header.
fn check_command(command: &Command) {
    let mut out = BytesMut::new();
    if encode_command(command, &mut out).is_ok() {
        let frame = frame::decode(&mut out, FRAME_LEN_MAX)
            .expect("the frame is valid")
            .expect("the frame is complete");
        let decoded = Command::decode(frame).expect("an encoded command can be decoded");
        // Ext fields are compared only for JSON headers. The binary format is lossy: it drops empty values, and has only 16 bits
        // for the command's code.
        if command.serialization == Serialization::Json {
            let distinct: Ext = command
                .ext
                .iter()
                .map(|(key, value)| (key.to_owned(), value.into_owned()))
                .fold(Ext::new(), |mut ext, (key, value)| {
                    ext.set(&key, &value);
                    ext
                });
            for (key, value) in distinct.iter() {
                assert_eq!(decoded.ext.get(key), Some(value), "{key}");
            }
        }
        assert_eq!(
            (decoded.opaque, decoded.flag, decoded.body),
            (command.opaque, command.flag, command.body.clone())
        );
    }
    for round_trip in HEADER_ROUND_TRIPS {
        let Ok(fields) = round_trip(command) else { continue };
        let encoded = Command { ext: fields.clone(), ..command.clone() };
        assert_eq!(round_trip(&encoded), Ok(fields));
    }
}

type HeaderRoundTrip = fn(&Command) -> Result<Ext, HeaderError>;

macro_rules! headers {
    ($($ty:ident)*) => { &[$(|command| Ok($ty::decode(command)?.to_ext()),)*] };
}

/// One function per header type, which decodes a command's ext fields as that header and encodes them again.
const HEADER_ROUND_TRIPS: &[HeaderRoundTrip] = headers! {
    BrokerConsumeStatsHeader CloneOffsetsHeader ClusterHeader ConsumeStatsHeader ConsumerClientHeader ConsumerGroupHeader
    ConsumerStatusHeader CreateTopicHeader DeleteGroupHeader DeleteTopicRouteHeader EarliestStoreTimeResponse
    GroupConfigHeader GroupTopicHeader HeartbeatResponse OffsetResponse ProducerGroupHeader PullHeader PullResponse
    QueryConsumerOffsetHeader QueryMessageHeader QueryMessageResponse QuerySubscriptionHeader QueueHeader
    RegisterBrokerHeader RegisterBrokerResponse ResetOffsetHeader RouteHeader SearchOffsetHeader SendBackHeader TopicHeader
    UnregisterBrokerHeader UnregisterClientHeader UpdateConsumerOffsetHeader ViewMessageHeader
    AckHeader NotificationResponse PeekHeader PollingInfoResponse PopHeader PopResponse RecallHeader RecallResponse
};

/// Decodes `data` as a command's header and, if it is valid, asserts that it survives encoding and decoding again.
fn check_header(serialization: Serialization, data: &[u8]) {
    let frame = RawFrame { serialization, header: Bytes::copy_from_slice(data), body: Bytes::new() };
    let Ok(command) = Command::decode(frame) else { return };
    check_command(&command);
    let _ = SendResponse::decode(&command);
    for code in [10, 310] {
        let send = Command { code, ..command.clone() };
        let Ok(header) = SendHeader::decode(&send) else { continue };
        let ext = if code == 10 { header.to_ext_with_long_names() } else { header.to_ext() };
        assert_eq!(SendHeader::decode(&Command { ext, ..send.clone() }), Ok(header));
    }
}

/// Decodes the input as a JSON header.
pub(crate) fn fuzz_json_header(data: &[u8]) {
    check_header(Serialization::Json, data);
}

/// Decodes the input as a binary header.
pub(crate) fn fuzz_binary_header(data: &[u8]) {
    check_header(Serialization::RocketMq, data);
}

type BodyRoundTrip = fn(&[u8]) -> Result<Vec<u8>, BodyError>;

macro_rules! bodies {
    ($($ty:ident $(. $to_json:ident)?,)*) => { &[$(|text| bodies!(@ text $ty $($to_json)?)),*] };
    (@ $text:ident $ty:ident) => { to_vec(&parse::<$ty>($text)?) };
    (@ $text:ident $ty:ident $to_json:ident) => { parse::<$ty>($text)?.$to_json() };
}

/// One function per body type, which parses JSON as that type and encodes it again.
const BODY_ROUND_TRIPS: &[BodyRoundTrip] = bodies! {
    CheckClientRequest, ClientStatus.to_json, ClusterInfo, ConsumeMessageDirectlyResult, ConsumeStats.to_json,
    ConsumeTimeSpan, ConsumerConnection, ConsumerIdList, DataVersion, GroupList, HeartbeatData, KvTable, LockBatchRequest,
    LockBatchResponse, OffsetTable.to_json, ProducerConnection, ProducerTable, QuerySubscription, RegisterBrokerBody,
    SubscriptionGroupConfig, SubscriptionGroupList, SubscriptionGroupWrapper, TopicConfig, TopicConfigList,
    TopicConfigSerializeWrapper, TopicList, TopicRouteData, TopicStatsTable.to_json,
    AssignmentQuery, Assignments, BatchAckRequest, MessageRequestMode, MessageRequestModes,
};

/// Parses the input as a body. Its first byte selects the type.
pub(crate) fn fuzz_bodies(data: &[u8]) {
    let mut input = Input(data);
    let round_trip = BODY_ROUND_TRIPS[usize::from(input.take_u8()) % BODY_ROUND_TRIPS.len()];
    if let Ok(encoded) = round_trip(input.0) {
        let encoded_again = round_trip(&encoded).expect("an encoded body can be parsed");
        assert_eq!(String::from_utf8(encoded_again), String::from_utf8(encoded));
    }
    let _ = parse::<RunningSubscriptions>(input.0);
}

/// Decodes the input as frames from a connection, and passes them to a name server's request handler.
pub(crate) fn fuzz_name_server(data: &[u8]) {
    raftmq_namesrv::fuzzing::answer_requests(decode_commands(data));
}

/// Decodes the input as frames from a connection, and handles each as the reply to a pull.
pub(crate) fn fuzz_pull_reply(data: &[u8]) {
    decode_commands(data).into_iter().for_each(raftmq_client::fuzzing::pull_answer);
}

/// Decompresses the input as a message body. Its first byte selects the compression.
pub(crate) fn fuzz_compressed_body(data: &[u8]) {
    let mut input = Input(data);
    let compression_flag = i32::from(input.take_u8() % 5) << 8;
    raftmq_client::fuzzing::body(compression_flag, input.0);
}
