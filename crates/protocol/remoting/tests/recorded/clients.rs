//! Tests that frames sent by real clients are decoded correctly by the decoders that the broker uses.
//!
//! `clients/*.jsonl` contains frames that clients sent with their default settings, recorded by `scripts/compat/record-frames`. Some
//! lines in `dotnet.jsonl` and `php.jsonl` were not recorded but derived from the client's source code, which they cite. Each
//! line has the original header and the body, with message bodies shortened. The test compares each decoded field with the value
//! in the line. [`OTHER_UNREAD_MEMBERS`] lists the fields that no decoder reads.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, BytesMut};
use raftmq_message::batch::BatchIter;
use raftmq_message::properties;
use raftmq_remoting::body::*;
use raftmq_remoting::command::language;
use raftmq_remoting::fastjson::{BodyError, parse, to_vec};
use raftmq_remoting::frame::{self, FRAME_LEN_MAX};
use raftmq_remoting::header::*;
use raftmq_remoting::{Command, Ext};
use serde_json::{Map, Value, json};

/// Each client's name, its recorded frames, and the request codes that the frames must cover. A code with a minus sign stands for
/// the client's answer to that request from the broker.
const CLIENTS: &[(&str, &str, &str)] = &[
    ("java-4.2.0", include_str!("../clients/java-4.2.0.jsonl"), "11 14 15 34 35 38 105 310 320 -307"),
    ("java-4.9.7", include_str!("../clients/java-4.9.7.jsonl"), "11 14 15 34 35 36 38 41 42 46 105 310 -307"),
    ("java-5.4.0", include_str!("../clients/java-5.4.0.jsonl"), "11 14 15 34 35 36 38 41 42 46 105 310 -307"),
    ("java-5.5.0", include_str!("../clients/java-5.5.0.jsonl"), "11 14 15 34 35 36 38 41 42 46 105 310 -307"),
    ("cpp", include_str!("../clients/cpp.jsonl"), "11 14 15 34 35 36 38 41 105"),
    ("go", include_str!("../clients/go.jsonl"), "10 11 14 15 34 36 38 41 42 105"),
    ("node", include_str!("../clients/node.jsonl"), "11 14 15 34 35 36 38 105"),
    ("dotnet", include_str!("../clients/dotnet.jsonl"), "11 15 34 35 36 41 310"),
    ("php", include_str!("../clients/php.jsonl"), "10 11 34 36 41 206"),
];

/// Decodes a command's header fields and encodes them again.
type FieldDecoder = fn(&Command) -> Result<Ext, HeaderError>;
/// Decodes a body and encodes it again.
type BodyDecoder = fn(&[u8]) -> Result<Vec<u8>, BodyError>;

macro_rules! fields {
    ($($code:literal)* => $ty:ident) => { fields!($($code)* => $ty to_ext) };
    ($($code:literal)* => $ty:ident $to_ext:ident) => {
        (&[$($code),*] as &[i32], (|command| Ok($ty::decode(command)?.$to_ext())) as FieldDecoder)
    };
}

/// The decoders for the fields of requests, by code.
const FIELD_DECODERS: &[(&[i32], FieldDecoder)] = &[
    fields!(10 324 => SendHeader to_ext_with_long_names),
    fields!(310 320 325 => SendHeader),
    fields!(11 361 => PullHeader),
    fields!(12 => QueryMessageHeader),
    fields!(14 => QueryConsumerOffsetHeader),
    fields!(15 => UpdateConsumerOffsetHeader),
    fields!(17 => CreateTopicHeader),
    fields!(29 => SearchOffsetHeader),
    fields!(30 31 32 => QueueHeader),
    fields!(33 => ViewMessageHeader),
    fields!(35 => UnregisterClientHeader),
    fields!(36 => SendBackHeader),
    fields!(38 203 => ConsumerGroupHeader),
    fields!(105 => RouteHeader),
    fields!(202 215 300 351 => TopicHeader),
    fields!(204 => ProducerGroupHeader),
    fields!(207 => DeleteGroupHeader),
    fields!(208 => ConsumeStatsHeader),
    fields!(216 => DeleteTopicRouteHeader),
    fields!(222 => ResetOffsetHeader),
    fields!(223 => ConsumerStatusHeader),
    fields!(224 => ClusterHeader),
    fields!(303 => GroupTopicHeader),
    fields!(307 309 => ConsumerClientHeader),
    fields!(314 => CloneOffsetsHeader),
    fields!(317 => BrokerConsumeStatsHeader),
    fields!(343 352 => GroupConfigHeader),
    fields!(345 => QuerySubscriptionHeader),
];

macro_rules! body {
    ($($code:literal)* => $ty:ident) => { (&[$($code),*] as &[i32], (|text| to_vec(&parse::<$ty>(text)?)) as BodyDecoder) };
    ($($code:literal)* => $ty:ident $to_json:ident) => {
        (&[$($code),*] as &[i32], (|text| parse::<$ty>(text)?.$to_json()) as BodyDecoder)
    };
}

/// The decoders for the JSON bodies of requests, by code.
const BODY_DECODERS: &[(&[i32], BodyDecoder)] = &[
    body!(18 => TopicConfigList),
    body!(34 => HeartbeatData),
    body!(41 42 => LockBatchRequest),
    body!(46 => CheckClientRequest),
    body!(200 => SubscriptionGroupConfig),
    body!(225 => SubscriptionGroupList),
];

/// The decoders for the bodies of clients' answers, by the request's code.
const ANSWER_DECODERS: &[(&[i32], BodyDecoder)] = &[
    (&[221], (|text| parse::<ClientStatus>(text)?.to_json()) as BodyDecoder),
    (&[307], |text| {
        Ok(serde_json::to_vec(
            &json!({"subscriptionSet": parse::<RunningSubscriptions>(text)?.subscription_set}),
        )?)
    }),
    body!(309 => ConsumeMessageDirectlyResult),
];

/// Codes of requests whose fields no decoder reads.
const CODES_WITHOUT_FIELD_DECODER: &[i32] =
    &[18, 21, 26, 28, 34, 41, 42, 43, 45, 46, 106, 200, 201, 206, 225, 319];

/// Enumeration values that are not Java's names: numbers from C++ clients, words from PHP clients. Each entry has the field name,
/// the value sent, and the Java name that it must decode to.
const NONSTANDARD_ENUM_VALUES: &[(&str, &str, &str)] = &[
    ("consumeFromWhere", "0", "CONSUME_FROM_LAST_OFFSET"),
    ("consumeFromWhere", "4", "CONSUME_FROM_FIRST_OFFSET"),
    ("consumeType", "1", "CONSUME_PASSIVELY"),
    ("consumeType", "PUSH", "CONSUME_PASSIVELY"),
    ("messageModel", "0", "BROADCASTING"),
    ("messageModel", "1", "CLUSTERING"),
];

/// Fields that no decoder reads in any request: signatures (C++ clients always sign), `ReqT` (5.x clients mark their
/// own connections with it), and the broker's name, which only proxies need.
const ALWAYS_UNREAD_FIELDS: &[&str] = &["AccessKey", "OnsChannel", "Signature", "ReqT", "bname"];

/// All other header and body fields that no decoder reads. Each entry is a request code (negative for an answer)
/// and a field path.
const OTHER_UNREAD_MEMBERS: &[&str] = &[
    "-307 /jstack",
    "-307 /mqPopTable",
    "-307 /mqTable",
    "-307 /properties",
    "-307 /statusTable",
    "-307 /userConsumerInfo",
    "17 force",
    "30 consumerGroup",
    "307 jstackEnable",
    "351 lo",
];

/// One recorded frame, parsed from a line of `clients/*.jsonl`.
struct RecordedFrame<'a> {
    location: String,
    header: Vec<u8>,
    body: Vec<u8>,
    line: &'a Map<String, Value>,
}

impl<'a> RecordedFrame<'a> {
    fn new(client: &str, number: usize, line: &'a Map<String, Value>) -> Self {
        let bytes = |name: &str| match (line.get(name), line.get(&format!("{name}Hex"))) {
            (Some(text), None) => text.as_str().unwrap().as_bytes().to_vec(),
            (None, Some(digits)) => from_hex(digits.as_str().unwrap()),
            (None, None) => Vec::new(),
            _ => panic!("{client}, line {number}: {name} twice"),
        };
        let location = format!("{client}, line {number}, code {}", line["code"]);
        Self { location, header: bytes("header"), body: bytes("body"), line }
    }

    /// Returns true if the frame's header uses RocketMQ's binary serialization instead of JSON.
    fn is_binary(&self) -> bool {
        self.line.get("serialization").is_some_and(|name| name == "ROCKETMQ")
    }

    /// Reassembles the frame's bytes and decodes them with the decoder under test.
    fn decode(&self) -> Command {
        let mut bytes = BytesMut::new();
        bytes.put_u32((4 + self.header.len() + self.body.len()) as u32);
        bytes.put_u32(self.header.len() as u32 | u32::from(self.is_binary()) << 24);
        bytes.put_slice(&self.header);
        bytes.put_slice(&self.body);
        let frame = frame::decode(&mut bytes, FRAME_LEN_MAX).unwrap().unwrap();
        assert!(bytes.is_empty());
        Command::decode(frame).unwrap_or_else(|error| panic!("{}: {error}", self.location))
    }

    /// Returns the expected header fields, parsed independently of the decoder under test.
    fn expected_header(&self) -> Value {
        if !self.is_binary() {
            return serde_json::from_slice(&self.header).unwrap();
        }
        let (mut rest, mut ext) = (BinaryHeaderReader(&self.header), Map::new());
        let mut expected_header = json!({
            "code": rest.number(2), "language": language::language_name(rest.number(1) as u8), "version": rest.number(2),
            "opaque": rest.number(4), "flag": rest.number(4),
        });
        let remark = rest.number(4);
        expected_header["remark"] = rest.text(remark).into();
        let _ = rest.number(4);
        while !rest.0.is_empty() {
            let len = rest.number(2);
            let key = rest.text(len);
            let len = rest.number(4);
            ext.insert(key, rest.text(len).into());
        }
        expected_header["extFields"] = ext.into();
        expected_header
    }
}

struct BinaryHeaderReader<'a>(&'a [u8]);

impl BinaryHeaderReader<'_> {
    /// Consumes a big-endian integer of `len` bytes.
    fn number(&mut self, len: usize) -> i64 {
        let (number, rest) = self.0.split_at(len);
        self.0 = rest;
        number.iter().fold(0, |sum, byte| sum << 8 | i64::from(*byte))
    }

    /// Consumes a string of `len` bytes.
    fn text(&mut self, len: i64) -> String {
        let (text, rest) = self.0.split_at(len as usize);
        self.0 = rest;
        String::from_utf8(text.to_vec()).unwrap()
    }
}

fn from_hex(digits: &str) -> Vec<u8> {
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

/// Formats a JSON value as an ext field would hold it: a string without quotes, anything else as JSON.
fn field_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Collects the header fields and JSON body members that no decoder reads.
struct UnreadMembers {
    code: String,
    found: BTreeSet<String>,
}

impl UnreadMembers {
    fn add(&mut self, path: &str) {
        self.found.insert(format!("{} {path}", self.code));
    }

    /// Checks that each ext field was decoded to the value that was sent, and collects those that our header type lacks.
    fn fields(&mut self, frame: &RecordedFrame<'_>, sent: &Map<String, Value>, ours: &Ext) {
        for (key, value) in sent.iter().filter(|(_, value)| !value.is_null()) {
            let Some(ours) = ours.get(key) else {
                if !ALWAYS_UNREAD_FIELDS.contains(&&**key) {
                    self.add(key);
                }
                continue;
            };
            let text = field_text(value);
            let is_bool = matches!(&*ours, "true" | "false");
            let same =
                if is_bool { (ours == "true") == (text.to_lowercase() == "true") } else { ours == text };
            assert!(same, "{}: field {key} is {text:?}, decoded {ours:?}", frame.location);
        }
    }

    /// Checks the members of a body like [`Self::fields`], including nested ones.
    fn members(&mut self, frame: &RecordedFrame<'_>, path: &str, sent: &Value, ours: &Value) {
        match (sent, ours) {
            (Value::Object(sent), Value::Object(ours)) => {
                for (key, value) in sent.iter().filter(|(_, value)| !value.is_null()) {
                    let name = if key.starts_with('{') { "*" } else { key };
                    let path = format!("{path}/{name}");
                    match ours.iter().find(|(ours, _)| ours.eq_ignore_ascii_case(key)) {
                        Some((_, ours)) => self.members(frame, &path, value, ours),
                        None => self.add(&path),
                    }
                }
            }
            (Value::Array(sent), Value::Array(ours)) => {
                assert_eq!(sent.len(), ours.len(), "{}: elements of {path}", frame.location);
                for (sent, ours) in sent.iter().zip(ours) {
                    self.members(frame, path, sent, ours);
                }
            }
            _ => {
                let (sent, ours) = (field_text(sent), field_text(ours));
                let member = path.rsplit('/').next().unwrap();
                let java =
                    NONSTANDARD_ENUM_VALUES.iter().find(|(name, text, _)| *name == member && *text == sent);
                let means = java.map_or(&*sent, |(_, _, java)| *java);
                assert_eq!(means, ours, "{}: member {path}", frame.location);
            }
        }
    }
}

/// Parses a body whose keys may be objects or numbers. Such keys are converted to strings.
fn parse_with_any_names(text: &[u8]) -> Value {
    let text = std::str::from_utf8(text).unwrap();
    serde_json::from_str(text).unwrap_or_else(|_| {
        let mut out = String::new();
        quote_names(text, &mut out);
        serde_json::from_str(&out).unwrap_or_else(|error| panic!("{error}: {out}"))
    })
}

/// Copies `text` to `out`, turning keys that are objects or numbers into JSON strings.
fn quote_names(text: &str, out: &mut String) {
    let mut rest = text;
    let mut at_name = false;
    while let Some(next) = rest.chars().next() {
        let piece = match next {
            '"' => &rest[..2 + rest[1..].find('"').unwrap()],
            '{' if at_name => &rest[..=rest.find('}').unwrap()],
            '0'..='9' if at_name => &rest[..rest.find(':').unwrap()],
            _ => &rest[..next.len_utf8()],
        };
        match piece.chars().next() {
            Some('{') if piece.len() > 1 => {
                // Sorts the fields of the key object, so that equal keys give the same string.
                let name: BTreeMap<String, Value> = serde_json::from_str(piece).unwrap();
                out.push_str(&json!(json!(name).to_string()).to_string());
            }
            Some('0'..='9') if at_name => out.push_str(&format!("\"{piece}\"")),
            _ => out.push_str(piece),
        }
        at_name = piece == "{" || piece == "," && is_member_name_next(out);
        rest = &rest[piece.len()..];
    }
}

/// Returns true if the comma at the end of `text` separates members of an object, not elements of an array.
fn is_member_name_next(text: &str) -> bool {
    let mut open = Vec::new();
    let mut in_string = false;
    let mut escaped = false;
    for char in text.chars() {
        match char {
            _ if escaped => escaped = false,
            '\\' if in_string => escaped = true,
            '"' => in_string = !in_string,
            '{' | '[' if !in_string => open.push(char),
            '}' | ']' if !in_string => drop(open.pop()),
            _ => {}
        }
    }
    open.last() == Some(&'{')
}

/// Returns the value of the first row whose list of codes contains `code`.
fn find_by_code<T: Copy>(table: &[(&[i32], T)], code: i32) -> Option<T> {
    table.iter().find(|(codes, _)| codes.contains(&code)).map(|(_, found)| *found)
}

fn parse_lines(text: &str) -> Vec<Map<String, Value>> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Checks a decoded command's fixed header fields, raw ext fields and body bytes against the recorded frame.
fn check_header(frame: &RecordedFrame<'_>, command: &Command, expected_header: &Value) {
    let number = |name: &str| expected_header[name].as_i64().unwrap() as i32;
    let found = (command.code, command.version, command.opaque, command.flag);
    let expected = (number("code"), number("version"), number("opaque"), number("flag"));
    assert_eq!(found, expected, "{}", frame.location);
    assert_eq!(
        language::language_name(command.language),
        expected_header["language"].as_str().unwrap(),
        "{}",
        frame.location
    );
    let remark = expected_header["remark"].as_str().filter(|remark| !remark.is_empty());
    assert_eq!(command.remark.as_deref(), remark, "{}", frame.location);
    let sent = expected_header["extFields"].as_object().cloned().unwrap_or_default();
    for (key, value) in sent.iter().filter(|(_, value)| !value.is_null()) {
        assert_eq!(command.ext.get(key).as_deref(), Some(&*field_text(value)), "{}: {key}", frame.location);
    }
    assert_eq!(command.body, frame.body);
}

#[test]
fn client_frames_are_decoded_with_their_values() {
    let mut unread = BTreeSet::new();
    for (client, text, codes) in CLIENTS {
        let mut seen = BTreeSet::new();
        for (at, line) in parse_lines(text).iter().enumerate() {
            let frame = RecordedFrame::new(client, at + 1, line);
            let (command, expected_header) = (frame.decode(), frame.expected_header());
            check_header(&frame, &command, &expected_header);
            let answers = line.get("answers").map(|code| code.as_i64().unwrap() as i32);
            let code = answers.map_or_else(|| command.code.to_string(), |code| format!("-{code}"));
            let mut members = UnreadMembers { code: code.clone(), found: BTreeSet::new() };
            if answers.is_none() {
                check_fields(&frame, &command, &expected_header, &mut members);
            }
            let body = match answers {
                Some(code) => find_by_code(ANSWER_DECODERS, code),
                None => find_by_code(BODY_DECODERS, command.code),
            };
            if let Some(body) = body.filter(|_| !command.body.is_empty()) {
                let ours = body(&command.body).unwrap_or_else(|error| panic!("{}: {error}", frame.location));
                members.members(
                    &frame,
                    "",
                    &parse_with_any_names(&command.body),
                    &parse_with_any_names(&ours),
                );
            }
            unread.append(&mut members.found);
            seen.insert(code);
        }
        let missing: Vec<_> = codes.split(' ').filter(|code| !seen.contains(*code)).collect();
        assert!(missing.is_empty(), "{client} has no frame of code {missing:?}, but of {seen:?}");
    }
    let listed: BTreeSet<String> = OTHER_UNREAD_MEMBERS.iter().map(|path| (*path).to_owned()).collect();
    assert_eq!(unread, listed);
}

/// Decodes a request's ext fields into its header type and checks the values. If the recorded line names a `missing` field,
/// expects an error about that field instead.
fn check_fields(
    frame: &RecordedFrame<'_>,
    command: &Command,
    expected_header: &Value,
    unread: &mut UnreadMembers,
) {
    let sent = expected_header["extFields"].as_object().cloned().unwrap_or_default();
    let Some(read) = find_by_code(FIELD_DECODERS, command.code) else {
        assert!(CODES_WITHOUT_FIELD_DECODER.contains(&command.code), "{}: nobody reads this", frame.location);
        unread.fields(frame, &sent, &Ext::new());
        return;
    };
    match (read(command), frame.line.get("missing")) {
        (Ok(ours), None) => unread.fields(frame, &sent, &ours),
        (Err(error), Some(field)) => assert!(error.to_string().contains(field.as_str().unwrap()), "{error}"),
        (Ok(_), Some(field)) => panic!("{}: {field} was to be missing", frame.location),
        (Err(error), None) => panic!("{}: {error}", frame.location),
    }
}

#[test]
fn message_properties_are_split_where_clients_joined_them() {
    let mut sends = 0;
    for (client, text, _) in CLIENTS {
        for (at, line) in parse_lines(text).iter().enumerate() {
            let frame = RecordedFrame::new(client, at + 1, line);
            let command = frame.decode();
            if !matches!(command.code, 10 | 310 | 320) || line.contains_key("answers") {
                continue;
            }
            sends += 1;
            let header = SendHeader::decode(&command).unwrap();
            check_properties(&frame, &header.properties);
            if header.batch {
                let messages: Vec<_> = BatchIter::new(&command.body).collect::<Result<_, _>>().unwrap();
                assert!(!messages.is_empty(), "{}", frame.location);
                messages.iter().for_each(|message| check_properties(&frame, &message.properties));
            }
        }
    }
    assert!(sends >= CLIENTS.len());
}

/// Asserts that `properties::get` finds every property in the encoded list `text`.
fn check_properties(frame: &RecordedFrame<'_>, text: &str) {
    for (name, value) in text.split('\u{2}').filter_map(|pair| pair.split_once('\u{1}')) {
        assert_eq!(
            properties::get(text, name),
            Some(value),
            "{}: property {name} in {text:?}",
            frame.location
        );
    }
}
