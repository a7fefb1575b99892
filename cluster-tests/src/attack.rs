//! Invalid input that no correct client or member sends: random bytes, truncated frames, wrong lengths, and headers with missing
//! or wrong fields.
//!
//! The tests write this input to plain sockets, as the client library would refuse or correct it.

mod consumers;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::BytesMut;
use raftmq_remoting::Command;
use raftmq_remoting::frame::{FRAME_LEN_MAX, decode};
use serde_json::{Value, json};

pub use consumers::{bad_consumer_requests, hostile_filters, pull_request_fields, repeated_pull_requests};

use raftmq_checks::rng::Rng;

/// The time to wait for a reply to bad input.
const READ_TIMEOUT: Duration = Duration::from_millis(5);
/// The timeout for a reply that the test requires.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for writing bad input. Reaching it is not a failure, because the peer is allowed to stop reading.
const WRITE_TIMEOUT: Duration = Duration::from_millis(200);
/// The topic that the requests of this module use. Some of the send requests are valid, so it does receive messages.
pub const ATTACK_TOPIC: &str = "Attack";

/// Invalid bytes for one connection.
#[derive(Debug, Clone)]
pub struct BadInput {
    /// The defect of the input, as text for error messages.
    pub description: String,
    pub bytes: Vec<u8>,
}

impl BadInput {
    fn new(what: impl Into<String>, bytes: impl Into<Vec<u8>>) -> Self {
        Self { description: what.into(), bytes: bytes.into() }
    }

    /// Sends the invalid bytes over a new connection and reads the reply. The peer may close the connection at any time.
    pub fn send(&self, to: SocketAddr) -> Result<()> {
        let mut stream = connect(to)
            .with_context(|| format!("{} does not accept; before it: {}", to, self.description))?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        if stream.write_all(&self.bytes).is_ok() {
            let mut received = [0; 4096];
            // The test ignores the reply and read errors. It only checks later that the peer still runs.
            drop(stream.read(&mut received));
        }
        Ok(())
    }
}

fn connect(to: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&to, ANSWER_TIMEOUT)?;
    stream.set_write_timeout(Some(WRITE_TIMEOUT))?;
    Ok(stream)
}

/// Opens connections, sends `bytes` over each of them and then nothing more. A connection stays open until its stream is dropped.
pub fn open_connections(to: SocketAddr, connections: usize, bytes: &[u8]) -> Result<Vec<TcpStream>> {
    let open = |_| {
        let mut stream = connect(to)?;
        // A write error is not a failure: a peer that recognizes bad input by its first bytes need not read the rest.
        drop(stream.write_all(bytes));
        Ok(stream)
    };
    (0..connections).map(open).collect()
}

/// Returns inputs of random bytes with many lengths, and inputs with wrong length fields in both byte orders.
pub fn random_inputs(seed: u64) -> Vec<BadInput> {
    let mut rng = Rng::new(seed);
    let mut inputs = vec![
        BadInput::new("nothing", []),
        BadInput::new("zeros", [0; 4096]),
        BadInput::new("ones", [0xFF; 4096]),
    ];
    for len in [1, 3, 4, 7, 8, 9, 13, 64, 1000, 10_000, 100_000] {
        let mut bytes = vec![0; len];
        rng.fill(&mut bytes);
        inputs.push(BadInput::new(format!("{len} random bytes"), bytes.clone()));
        // With a correct length prefix, the random bytes get past the peer's length check and reach its parser.
        bytes.splice(0..0, (len as u32).to_be_bytes());
        inputs.push(BadInput::new(format!("{len} random bytes behind their length"), bytes.clone()));
        bytes[..4].copy_from_slice(&(len as u32).to_le_bytes());
        inputs.push(BadInput::new(format!("{len} random bytes behind their length, little-endian"), bytes));
    }
    for length in [0, 1, 3, 4, 5, 8, 0x00FF_FFFF, 0x0100_0000, 0x7FFF_FFFF, 0x8000_0000, 0xFFFF_FFFF_u32] {
        for (order, length) in [("big", length.to_be_bytes()), ("little", length.to_le_bytes())] {
            let bytes = [&length[..], &[0; 32]].concat();
            inputs.push(BadInput::new(format!("length {length:02x?}, {order}-endian, and 32 bytes"), bytes));
        }
    }
    inputs
}

/// Encodes a frame of the remoting protocol. `serialization` is 0 for a JSON header and 1 for a binary one; other values are
/// invalid.
pub fn encode_frame(serialization: u8, header: &[u8], body: &[u8]) -> Vec<u8> {
    let word = u32::from(serialization) << 24 | header.len() as u32;
    let mut frame = Vec::with_capacity(8 + header.len() + body.len());
    frame.extend(((4 + header.len() + body.len()) as u32).to_be_bytes());
    frame.extend(word.to_be_bytes());
    frame.extend(header);
    frame.extend(body);
    frame
}

/// Encodes a request with a JSON header.
pub fn encode_request(code: i32, fields: &Value, body: &[u8]) -> Vec<u8> {
    encode_request_in_language("JAVA", 1, code, fields, body)
}

/// Encodes a request with a JSON header that has the given client language and request id (`opaque`).
pub fn encode_request_in_language(
    language: &str,
    opaque: i32,
    code: i32,
    fields: &Value,
    body: &[u8],
) -> Vec<u8> {
    let header = json!({
        "code": code, "flag": 0, "language": language, "opaque": opaque, "version": 401, "extFields": fields,
        "serializeTypeCurrentRPC": "JSON",
    });
    encode_frame(0, header.to_string().as_bytes(), body)
}

/// The start of a frame of the largest allowed size, which breaks off after `sent` bytes.
pub fn unfinished_frame(sent: usize) -> Vec<u8> {
    let length = ((FRAME_LEN_MAX - 4) as u32).to_be_bytes();
    pad_with_spaces([length, 100_u32.to_be_bytes()].concat(), sent)
}

/// The start of a large message of the Raft protocol, which breaks off after `sent` bytes.
pub fn unfinished_raft_message(sent: usize) -> Vec<u8> {
    const APPEND_KIND: u8 = 3;
    pad_with_spaces([&(12_u32 << 20).to_le_bytes()[..], &[APPEND_KIND]].concat(), sent)
}

/// The start of an HTTP request that announces a huge body and breaks off after `sent` bytes.
pub fn unfinished_http(sent: usize) -> Vec<u8> {
    pad_with_spaces(b"POST /cluster HTTP/1.1\r\nContent-Length: 1000000000\r\n\r\n".to_vec(), sent)
}

fn pad_with_spaces(mut bytes: Vec<u8>, to: usize) -> Vec<u8> {
    bytes.resize(to.max(bytes.len()), b' ');
    bytes
}

/// Sends a request over a new connection and returns the reply.
pub fn call(to: SocketAddr, request: &[u8]) -> Result<Command> {
    call_over(&mut connect(to)?, request, ANSWER_TIMEOUT)
}

/// Sends a request over an open connection and returns the reply, which may take as long as `timeout`.
pub fn call_over(stream: &mut TcpStream, request: &[u8], timeout: Duration) -> Result<Command> {
    stream.set_write_timeout(Some(timeout))?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(request)?;
    receive_reply(stream, &mut BytesMut::new())
}

/// Reads once. A read with a timeout can be interrupted when any child process ends, and is then repeated.
pub fn read_some(stream: &mut impl Read, buffer: &mut [u8]) -> std::io::Result<usize> {
    loop {
        match stream.read(buffer) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Returns the next reply from a connection. Bytes after the reply stay in `input`.
pub fn receive_reply(stream: &mut TcpStream, input: &mut BytesMut) -> Result<Command> {
    loop {
        if let Some(frame) = decode(input, FRAME_LEN_MAX)? {
            return Ok(Command::decode(frame)?);
        }
        let mut chunk = [0; 4096];
        match read_some(stream, &mut chunk).context("no answer")? {
            0 => bail!("{:?} closed the connection without an answer", stream.peer_addr()),
            read => input.extend_from_slice(&chunk[..read]),
        }
    }
}

/// The fields of a valid send request, except that `changed` replaces some of them.
pub fn send_request_fields(changed: &[(&str, Value)]) -> Value {
    let mut fields = json!({
        "a": "attackers", "b": ATTACK_TOPIC, "c": "TBW102", "d": "4", "e": "0", "f": "0", "g": "1700000000000",
        "h": "0", "i": "", "j": "0", "k": "false", "m": "false",
    });
    for (name, value) in changed {
        fields[*name] = value.clone();
    }
    fields
}

/// Bad frames of the remoting protocol, for brokers and name servers.
pub fn bad_remoting_frames() -> Vec<BadInput> {
    let mut inputs = Vec::new();
    let good = encode_request(310, &send_request_fields(&[]), b"body");
    for cut in [1, 4, 5, 8, 9, 20, good.len() / 2, good.len() - 1] {
        inputs.push(BadInput::new(format!("a frame that ends after {cut} bytes"), &good[..cut]));
    }
    for serialization in [2, 3, 127, 255] {
        inputs.push(BadInput::new(
            format!("serialization {serialization}"),
            encode_frame(serialization, b"{}", b""),
        ));
    }
    let mut header_beyond = good.clone();
    header_beyond[5..8].fill(0xFF);
    inputs.push(BadInput::new("a header longer than its frame", header_beyond));
    inputs.extend(bad_headers());
    inputs.extend(requests_without_fields());
    inputs.extend(hostile_send_requests());
    inputs
}

fn bad_headers() -> Vec<BadInput> {
    let deep = [vec![b'['; 100_000], vec![b']'; 100_000]].concat();
    let nested = format!("{{\"code\":10,\"extFields\":{}}}", "{\"a\":".repeat(50_000));
    let many: Vec<_> = (0..100_000).map(|n| format!("\"k{n}\":\"v\"")).collect();
    let many = format!("{{\"code\":10,\"extFields\":{{{}}}}}", many.join(","));
    let json: [(&str, &[u8]); 12] = [
        ("no header", b""),
        ("a header that is no object", b"7"),
        ("an open object", b"{\"code\":10"),
        ("no UTF-8", b"{\"code\":10,\"remark\":\"\xFF\xFE\"}"),
        ("no code", b"{\"flag\":0}"),
        ("a code that is text", b"{\"code\":\"ten\"}"),
        ("a code over 32 bits", b"{\"code\":99999999999999999999999999}"),
        ("fields that are text", b"{\"code\":10,\"extFields\":\"no\"}"),
        ("a lone surrogate", b"{\"code\":10,\"extFields\":{\"topic\":\"\\ud800\"}}"),
        ("deep arrays", &deep),
        ("deep objects", nested.as_bytes()),
        ("100,000 fields", many.as_bytes()),
    ];
    let mut inputs: Vec<_> = json
        .into_iter()
        .map(|(what, header)| BadInput::new(format!("JSON: {what}"), encode_frame(0, header, b"")))
        .collect();
    // A binary header has code (here 310), language, version, opaque and flag, then the lengths of the remark and the fields.
    // `head` stops one byte short of the end of the flag.
    let head = [1, 54, 0, 1, 1, 0, 0, 1, 0, 0, 0, 0];
    for (remark, fields) in
        [(-1_i32, 0_i32), (i32::MAX, 0), (0, -1), (0, i32::MAX), (0, 1000), (i32::MIN, i32::MIN)]
    {
        let header = [&head[..], &[0], &remark.to_be_bytes(), &fields.to_be_bytes()].concat();
        let what = format!("binary: remark of {remark} and fields of {fields} bytes");
        inputs.push(BadInput::new(what, encode_frame(1, &header, b"")));
    }
    for len in 0..head.len() {
        inputs.push(BadInput::new(format!("binary: {len} bytes"), encode_frame(1, &head[..len], b"")));
    }
    inputs
}

/// Returns requests without header fields, for every request code except the codes that delete expired data.
fn requests_without_fields() -> Vec<BadInput> {
    /// `CLEAN_EXPIRED_CONSUMEQUEUE`, `CLEAN_UNUSED_TOPIC` and `DELETE_EXPIRED_COMMITLOG`.
    const DELETION_CODES: [i32; 3] = [306, 316, 329];
    let codes = (-2..1100)
        .chain(200_040..200_100)
        .chain([i32::MAX, i32::MIN])
        .filter(|code| !DELETION_CODES.contains(code));
    let codes: Vec<_> = codes.collect();
    let several = |codes: &[i32]| {
        let bytes: Vec<_> = codes.iter().flat_map(|code| encode_request(*code, &json!({}), b"")).collect();
        BadInput::new(format!("codes {:?} to {:?} without fields", codes.first(), codes.last()), bytes)
    };
    codes.chunks(8).map(several).collect()
}

/// Returns send requests with invalid or extreme field values.
fn hostile_send_requests() -> Vec<BadInput> {
    let numbers = ["-1", "-5", "65536", "2147483647", "-2147483648", "9223372036854775807", "1e3", "", "x"];
    let mut inputs = Vec::new();
    let mut add_send = |name: &str, value: Value, body: &[u8]| {
        let what = format!("a send with {name} = {:.40}", value.to_string());
        inputs.push(BadInput::new(what, encode_request(310, &send_request_fields(&[(name, value)]), body)));
    };
    for name in ["d", "e", "f", "g", "h", "j", "l"] {
        numbers.iter().for_each(|number| add_send(name, json!(number), b"body"));
    }
    // Each bit of sysFlag changes the layout or the meaning of a record.
    (0..31).for_each(|bit| add_send("f", json!((1_i64 << bit).to_string()), b"body"));
    let long = "x".repeat(40_000);
    for text in
        ["", "\u{1}", "\u{2}", "a\u{1}b", "a\u{1}\u{2}\u{1}\u{2}", "UNIQ_KEY\u{1}\u{2}TAGS\u{1}\u{2}", &long]
    {
        add_send("i", json!(text), b"body");
    }
    for topic in ["", "../../../etc/passwd", "a/b", "a b", "\u{0}", "%RETRY%", "TBW102", &long] {
        add_send("b", json!(topic), b"body");
        add_send("a", json!(topic), b"body");
    }
    for length in [0, 1, 3, 4, 17, 1000, 0x7FFF_FFFF, 0xFFFF_FFFF_u32] {
        let batch = [&length.to_be_bytes()[..], &[0; 30]].concat();
        add_send("m", json!("true"), &batch);
    }
    add_send("m", json!("false"), b"");
    inputs
}

/// Bad messages of the Raft protocol. A message is its length (little-endian), a kind, an id and the content.
pub fn bad_raft_messages(seed: u64) -> Vec<BadInput> {
    let mut rng = Rng::new(seed);
    let mut inputs = Vec::new();
    for kind in 0..=12 {
        for len in [0, 1, 8, 17, 100, 5000] {
            let mut content = vec![0; len];
            rng.fill(&mut content);
            let mut bytes = (9 + len as u32).to_le_bytes().to_vec();
            bytes.push(kind);
            bytes.extend(rng.next_u64().to_le_bytes());
            bytes.extend(content);
            inputs.push(BadInput::new(format!("kind {kind} with {len} random bytes"), bytes));
        }
    }
    inputs
}

/// Bad HTTP requests.
pub fn bad_http_requests() -> Vec<BadInput> {
    let endless = [b"GET / HTTP/1.1\r\nX: ".as_slice(), &[b'a'; 1 << 20]].concat();
    let headers = format!("GET /cluster HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(20_000));
    let path = format!("GET /{} HTTP/1.1\r\nHost: a\r\n\r\n", "a".repeat(200_000));
    let texts: [(&str, &[u8]); 9] = [
        ("no method", b" / HTTP/1.1\r\n\r\n"),
        ("an unknown version", b"GET /cluster HTTP/9.9\r\n\r\n"),
        ("a body that does not come", b"POST /cluster HTTP/1.1\r\nContent-Length: 100000000\r\n\r\n"),
        ("a negative length", b"POST /cluster HTTP/1.1\r\nContent-Length: -1\r\n\r\n"),
        (
            "a chunk that lies",
            b"POST /cluster HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\nx",
        ),
        ("a path out of the root", b"GET /../../../etc/passwd HTTP/1.1\r\nHost: a\r\n\r\n"),
        ("a header of 1 MiB", &endless),
        ("20,000 headers", headers.as_bytes()),
        ("a path of 200,000 characters", path.as_bytes()),
    ];
    texts.into_iter().map(|(what, bytes)| BadInput::new(what, bytes)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_send_request_is_valid() {
        let mut bytes = BytesMut::from(&encode_request(310, &send_request_fields(&[]), b"body")[..]);
        let command = Command::decode(decode(&mut bytes, FRAME_LEN_MAX).unwrap().unwrap()).unwrap();
        let header = raftmq_remoting::header::SendHeader::decode(&command).unwrap();
        assert_eq!(
            (header.topic.as_ref(), header.queue_id, &command.body[..]),
            (ATTACK_TOPIC, 0, &b"body"[..])
        );
        assert!(bytes.is_empty());
    }

    #[test]
    fn unfinished_frame_is_valid_so_far() {
        let mut bytes = BytesMut::from(&unfinished_frame(1000)[..]);
        assert_eq!(bytes.len(), 1000);
        assert!(decode(&mut bytes, FRAME_LEN_MAX).unwrap().is_none());
    }
}
