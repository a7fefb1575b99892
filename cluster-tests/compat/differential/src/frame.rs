//! Frames of the remoting protocol, encoded and decoded without the broker's code. A frame is its length (4 bytes), the header
//! encoding (1 byte, 0 for JSON and 1 for binary), the header length (3 bytes), the header and the body.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use serde_json::{Map, Value, json};

use crate::relaxed;

/// The limit on the length of a received frame.
const FRAME_BYTES_MAX: usize = 64 << 20;
/// The bit of `flag` that marks a reply.
const REPLY_FLAG: i64 = 1;
/// The bit of `flag` that marks a one-way request, which gets no reply.
const ONEWAY_FLAG: i64 = 2;
/// The client languages. The index of a language is its number in the binary encoding.
const LANGUAGES: [&str; 14] = [
    "JAVA", "CPP", "DOTNET", "PYTHON", "DELPHI", "ERLANG", "RUBY", "OTHER", "HTTP", "GO", "PHP", "OMS",
    "RUST", "NODE_JS",
];

/// A request to encode.
#[derive(Debug, Clone)]
pub struct Request {
    /// True for the binary header encoding, false for JSON.
    pub binary: bool,
    /// The header as JSON, including `extFields`.
    pub head: Map<String, Value>,
    /// The body. A missing body and an empty one are equal on the wire.
    pub body: Vec<u8>,
}

/// A decoded frame from a broker: a reply, or the broker's own request.
#[derive(Debug, Clone)]
pub struct ReceivedFrame {
    /// The response code of a reply, or the request code.
    pub code: i64,
    /// The request id, which a reply copies from its request.
    pub opaque: i64,
    /// True for a reply, false for a request.
    pub is_reply: bool,
    /// True for a request that needs no reply.
    pub is_oneway: bool,
    pub remark: String,
    pub ext: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Request {
    /// Returns the frame, with `opaque` in its header.
    pub fn encode(&self, opaque: i64) -> Vec<u8> {
        let head =
            if self.binary { self.encode_binary_header(opaque) } else { self.encode_json_header(opaque) };
        let mut frame = Vec::with_capacity(8 + head.len() + self.body.len());
        frame.extend(((4 + head.len() + self.body.len()) as u32).to_be_bytes());
        frame.extend((head.len() as u32 | u32::from(self.binary) << 24).to_be_bytes());
        frame.extend(head);
        frame.extend(&self.body);
        frame
    }

    /// Returns true if the request needs no reply.
    pub fn is_oneway(&self) -> bool {
        self.head.get("flag").and_then(Value::as_i64).is_some_and(|flag| flag & ONEWAY_FLAG != 0)
    }

    fn encode_json_header(&self, opaque: i64) -> Vec<u8> {
        let mut head = self.head.clone();
        head.insert("opaque".into(), opaque.into());
        Value::Object(head).to_string().into_bytes()
    }

    /// Encodes the header in the binary format, whose `extFields` can only hold strings. Other values are sent as their JSON
    /// text, and null is left out.
    fn encode_binary_header(&self, opaque: i64) -> Vec<u8> {
        let number = |name: &str| self.head.get(name).and_then(Value::as_i64).unwrap_or(0);
        let language = self.head.get("language").and_then(Value::as_str).unwrap_or_default();
        let language = LANGUAGES.iter().position(|name| *name == language).unwrap_or(7);
        let mut out = Vec::new();
        out.extend((number("code") as i16).to_be_bytes());
        out.push(language as u8);
        out.extend((number("version") as i16).to_be_bytes());
        out.extend((opaque as i32).to_be_bytes());
        out.extend((number("flag") as i32).to_be_bytes());
        out.extend(0_i32.to_be_bytes());
        let mut ext = Vec::new();
        for (key, value) in self.head.get("extFields").and_then(Value::as_object).into_iter().flatten() {
            let text = match value {
                Value::Null => continue,
                Value::String(text) => text.clone(),
                other => other.to_string(),
            };
            ext.extend((key.len() as i16).to_be_bytes());
            ext.extend(key.as_bytes());
            ext.extend((text.len() as i32).to_be_bytes());
            ext.extend(text.as_bytes());
        }
        out.extend((ext.len() as i32).to_be_bytes());
        out.extend(ext);
        out
    }
}

/// Encodes a client's reply to a request of the broker.
pub fn encode_reply(opaque: i64, body: &Value) -> Vec<u8> {
    let head = json!({"code": 0, "language": "JAVA", "version": 493, "flag": REPLY_FLAG, "extFields": {}});
    let Value::Object(head) = head else { return Vec::new() };
    Request { binary: false, head, body: body.to_string().into_bytes() }.encode(opaque)
}

/// Removes the first frame from `input` and decodes that frame. Returns `None` if `input` contains no complete frame.
pub fn decode(input: &mut Vec<u8>) -> Result<Option<ReceivedFrame>> {
    let Some(length) = input.first_chunk::<4>().map(|bytes| u32::from_be_bytes(*bytes) as usize) else {
        return Ok(None);
    };
    ensure!((4..=FRAME_BYTES_MAX).contains(&length), "a frame of {length} bytes");
    if input.len() < 4 + length {
        return Ok(None);
    }
    let frame: Vec<u8> = input.drain(..4 + length).skip(4).collect();
    let head_bytes = u32::from_be_bytes([0, frame[1], frame[2], frame[3]]) as usize;
    ensure!(4 + head_bytes <= length, "a header of {head_bytes} bytes in a frame of {length}");
    let (head, body) = frame[4..].split_at(head_bytes);
    let mut received = match frame[0] {
        0 => decode_json_header(head)?,
        1 => decode_binary_header(head)?,
        other => bail!("header encoding {other}"),
    };
    received.body = body.to_vec();
    Ok(Some(received))
}

fn decode_json_header(head: &[u8]) -> Result<ReceivedFrame> {
    let head = relaxed::parse(&String::from_utf8_lossy(head))?;
    let number = |name: &str| head.get(name).and_then(Value::as_i64).unwrap_or(0);
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let ext = head.get("extFields").and_then(Value::as_object);
    Ok(ReceivedFrame {
        code: number("code"),
        opaque: number("opaque"),
        is_reply: number("flag") & REPLY_FLAG != 0,
        is_oneway: number("flag") & ONEWAY_FLAG != 0,
        remark: head.get("remark").map(text).unwrap_or_default(),
        ext: ext.into_iter().flatten().map(|(key, value)| (key.clone(), text(value))).collect(),
        body: Vec::new(),
    })
}

fn decode_binary_header(head: &[u8]) -> Result<ReceivedFrame> {
    let mut at = ByteReader(head);
    let code = i64::from(at.take_i16()?);
    at.take_bytes(3)?;
    let opaque = i64::from(at.take_i32()?);
    let flag = i64::from(at.take_i32()?);
    let remark = at.take_text()?;
    let ext_bytes = at.take_i32()? as usize;
    let mut fields = ByteReader(at.take_bytes(ext_bytes)?);
    let mut ext = BTreeMap::new();
    while !fields.0.is_empty() {
        let key_bytes = fields.take_i16()? as usize;
        let key = String::from_utf8_lossy(fields.take_bytes(key_bytes)?).into_owned();
        ext.insert(key, fields.take_text()?);
    }
    let (is_reply, is_oneway) = (flag & REPLY_FLAG != 0, flag & ONEWAY_FLAG != 0);
    Ok(ReceivedFrame { code, opaque, is_reply, is_oneway, remark, ext, body: Vec::new() })
}

/// A cursor over a byte slice that reads big-endian integers and length-prefixed strings.
pub struct ByteReader<'a>(pub &'a [u8]);

impl<'a> ByteReader<'a> {
    /// Takes the next `count` bytes.
    pub fn take_bytes(&mut self, count: usize) -> Result<&'a [u8]> {
        ensure!(count <= self.0.len(), "{count} bytes are needed, but only {} are left", self.0.len());
        let (taken, rest) = self.0.split_at(count);
        self.0 = rest;
        Ok(taken)
    }

    fn take_array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.take_bytes(N)?);
        Ok(bytes)
    }

    pub fn take_u8(&mut self) -> Result<u8> {
        Ok(self.take_array::<1>()?[0])
    }

    pub fn take_i16(&mut self) -> Result<i16> {
        Ok(i16::from_be_bytes(self.take_array()?))
    }

    pub fn take_i32(&mut self) -> Result<i32> {
        Ok(i32::from_be_bytes(self.take_array()?))
    }

    pub fn take_i64(&mut self) -> Result<i64> {
        Ok(i64::from_be_bytes(self.take_array()?))
    }

    /// Reads a string that is prefixed with its 32-bit length.
    fn take_text(&mut self) -> Result<String> {
        let bytes = self.take_i32()? as usize;
        Ok(String::from_utf8_lossy(self.take_bytes(bytes)?).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a request whose header is encoded in the binary format if `binary` is true, and as JSON otherwise.
    fn sample_request(binary: bool) -> Request {
        let head = json!({"code": 17, "language": "CPP", "version": 63, "flag": 0, "extFields": {"topic": "T", "n": 5}});
        Request { binary, head: head.as_object().unwrap().clone(), body: b"body".to_vec() }
    }

    #[test]
    fn both_encodings_decode_to_same_request() {
        for binary in [false, true] {
            let mut bytes = sample_request(binary).encode(77);
            let last = bytes.pop().unwrap();
            assert!(decode(&mut bytes).unwrap().is_none());
            bytes.push(last);
            let read = decode(&mut bytes).unwrap().unwrap();
            assert_eq!((read.code, read.opaque, read.is_reply), (17, 77, false));
            assert_eq!(
                (read.ext["topic"].as_str(), read.ext["n"].as_str(), read.body.as_slice()),
                ("T", "5", &b"body"[..])
            );
            assert!(bytes.is_empty());
        }
    }
}
