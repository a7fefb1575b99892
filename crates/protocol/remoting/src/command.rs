//! [`Command`], a decoded request or response (RocketMQ's `RemotingCommand`), and the decoders for JSON and binary headers. Ext
//! fields and the body normally point into the received frame instead of being copied.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;

use crate::ext::{EXT_FIELDS_MAX, Ext, validated_str};
use crate::fastjson::{TextError, Value, ValueTypeError};
use crate::frame::{RawFrame, Serialization};
use crate::json::{JsonType, Scanner, TextSpan, UnusualJson, parse_i64, unescape};

/// Bit of `flag`: the command is a response.
pub const FLAG_RESPONSE: i32 = 1;
/// Bit of `flag`: the sender expects no response.
pub const FLAG_ONEWAY: i32 = 2;
/// Version in the headers that this crate writes, which is the ordinal of V5_4_0. Java clients use SQL filters only with a broker
/// whose version is at least 232.
pub const ROCKETMQ_VERSION_ORDINAL: i32 = 493;

/// Programming languages of clients, numbered as in RocketMQ's `LanguageCode`.
pub mod language {
    pub const JAVA: u8 = 0;
    pub const CPP: u8 = 1;
    pub const OTHER: u8 = 7;
    pub const GO: u8 = 9;
    pub const RUST: u8 = 12;

    const NAMES: [&str; 14] = [
        "JAVA", "CPP", "DOTNET", "PYTHON", "DELPHI", "ERLANG", "RUBY", "OTHER", "HTTP", "GO", "PHP", "OMS",
        "RUST", "NODE_JS",
    ];

    /// Returns the name of a language, or `OTHER` for an unknown number.
    pub fn language_name(number: u8) -> &'static str {
        NAMES.get(usize::from(number)).unwrap_or(&NAMES[usize::from(OTHER)])
    }

    /// Returns a language's number, given its name (case-insensitive) or its number as text. Unknown languages map to [`OTHER`].
    pub fn language_number(text: &[u8]) -> u8 {
        let named = NAMES.iter().position(|known| known.as_bytes().eq_ignore_ascii_case(text));
        let number = || super::parse_i64(text).and_then(|number| usize::try_from(number).ok());
        named.or_else(number).filter(|at| *at < NAMES.len()).map_or(OTHER, |at| at as u8)
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Command {
    /// Code of the request or response, see [`crate::codes`].
    pub code: i32,
    /// Number of the sender's language, see [`language`].
    pub language: u8,
    /// Ordinal of the sender's RocketMQ version.
    pub version: i32,
    /// Number by which a response is matched with its request. Each sender numbers its own requests.
    pub opaque: i32,
    /// Sum of the bits [`FLAG_RESPONSE`] and [`FLAG_ONEWAY`].
    pub flag: i32,
    /// Description of an error. An empty remark is decoded as `None`.
    pub remark: Option<String>,
    pub ext: Ext,
    pub body: Bytes,
    /// Serialization of the header.
    pub serialization: Serialization,
}

/// Reasons for which a header cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    #[error("header is not JSON: {0}")]
    Text(#[from] TextError),
    #[error("the header has an invalid value: {0}")]
    Shape(#[from] ValueTypeError),
    #[error("the header has more than {EXT_FIELDS_MAX} ext fields, which is the limit")]
    TooManyFields,
    #[error(
        "the binary header is truncated: {what} needs {need} bytes at position {at}, but only {have} are \
         left"
    )]
    Truncated { what: &'static str, at: usize, need: usize, have: usize },
    #[error("in the binary header, {what} has the invalid length {len}")]
    Length { what: &'static str, len: i32 },
    #[error("the binary header is followed by {extra} unexpected bytes")]
    Trailing { extra: usize },
}

impl Command {
    /// Returns true if the sender is the C++ client up to 1.2.4, which reports the version 63, or one that wraps it.
    pub fn is_from_old_cpp(&self) -> bool {
        self.language == language::CPP && self.version <= 63
    }

    /// Creates a request. The connection assigns its `opaque` when it sends the request.
    pub fn request(code: i32, ext: Ext) -> Self {
        Self {
            code,
            language: language::RUST,
            version: ROCKETMQ_VERSION_ORDINAL,
            opaque: 0,
            flag: 0,
            remark: None,
            ext,
            body: Bytes::new(),
            serialization: Serialization::Json,
        }
    }

    /// Creates a response to `request`, in the same serialization. The language field is JAVA, because the oldest clients know
    /// only a few values of that field.
    pub fn response_to(request: &Self, code: i32) -> Self {
        Self {
            language: language::JAVA,
            opaque: request.opaque,
            flag: FLAG_RESPONSE,
            serialization: request.serialization,
            ..Self::request(code, Ext::new())
        }
    }

    /// Returns a copy with only those fields that are needed to answer the command.
    #[must_use]
    pub fn without_content(&self) -> Self {
        Self { ext: Ext::new(), body: Bytes::new(), remark: None, ..*self }
    }

    /// Returns a deep copy. Use it to keep a command for a long time, because the original keeps a possibly much larger
    /// receive buffer alive.
    #[must_use]
    pub fn with_own_memory(&self) -> Self {
        let body = Bytes::copy_from_slice(&self.body);
        Self { ext: self.ext.with_own_memory(), body, remark: self.remark.clone(), ..*self }
    }

    #[must_use]
    pub fn with_ext(self, ext: Ext) -> Self {
        Self { ext, ..self }
    }

    #[must_use]
    pub fn with_body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    #[must_use]
    pub fn with_remark(self, remark: impl Into<String>) -> Self {
        Self { remark: Some(remark.into()), ..self }
    }

    /// Marks the request as one-way, so that it gets no response.
    #[must_use]
    pub fn oneway(self) -> Self {
        Self { flag: self.flag | FLAG_ONEWAY, ..self }
    }

    /// Clears the flag that [`oneway`](Self::oneway) sets, so that the request gets a response.
    #[must_use]
    pub fn expecting_response(self) -> Self {
        Self { flag: self.flag & !FLAG_ONEWAY, ..self }
    }

    /// The former name, kept for programs that use the client crate.
    #[deprecated(note = "use `with_own_memory`")]
    #[must_use]
    pub fn detached(&self) -> Self {
        self.with_own_memory()
    }

    /// The former name, kept for programs that use the client crate.
    #[deprecated(note = "use `expecting_response`")]
    #[must_use]
    pub fn answered(self) -> Self {
        self.expecting_response()
    }

    pub fn is_response(&self) -> bool {
        self.flag & FLAG_RESPONSE != 0
    }

    pub fn is_oneway(&self) -> bool {
        self.flag & FLAG_ONEWAY != 0
    }

    /// Reads only the code and the opaque of a frame, which is enough to forward it.
    ///
    /// # Errors
    /// The header is invalid. Most of its fields are not checked, unlike in [`decode`](Self::decode).
    pub fn code_and_opaque(frame: &RawFrame) -> Result<(i32, i32), CommandError> {
        let found = match frame.serialization {
            Serialization::Json => code_and_opaque(&frame.header),
            Serialization::RocketMq => Err(UnusualJson),
        };
        found.or_else(|UnusualJson| Self::decode(frame.clone()).map(|command| (command.code, command.opaque)))
    }

    /// Decodes a frame's header. The body is taken over unchanged.
    pub fn decode(frame: RawFrame) -> Result<Self, CommandError> {
        let mut command = match frame.serialization {
            Serialization::Json => decode_json(frame.header)?,
            Serialization::RocketMq => decode_binary(frame.header)?,
        };
        command.serialization = frame.serialization;
        command.body = frame.body;
        Ok(command)
    }
}

/// Returns a command with the defaults for absent header fields. The language is JAVA, as in Java's decoder.
fn default_command(ext: Ext) -> Command {
    Command { language: language::JAVA, version: 0, ..Command::request(0, ext) }
}

/// Decodes a JSON header in place if it has the plain form that clients normally write. Anything else that RocketMQ accepts falls
/// back to the slower [`decode_unusual`].
fn decode_json(header: Bytes) -> Result<Command, CommandError> {
    let header = to_utf8_lossy(header);
    match scan_json(&header) {
        Ok(mut command) if command.ext.len() <= EXT_FIELDS_MAX => {
            command.ext.set_header(header);
            Ok(command)
        }
        Ok(_) => Err(CommandError::TooManyFields),
        Err(UnusualJson) => decode_unusual(validated_str(&header)),
    }
}

/// Returns the header unchanged if it is UTF-8. Otherwise U+FFFD replaces the invalid bytes, as in Java.
fn to_utf8_lossy(header: Bytes) -> Bytes {
    match simdutf8::basic::from_utf8(&header) {
        Ok(_) => header,
        Err(_) => Bytes::from(String::from_utf8_lossy(&header).into_owned()),
    }
}

/// Decodes a header with the fast scanner. The caller must then pass the header to [`Ext::set_header`]. At most
/// `EXT_FIELDS_MAX + 1` ext fields are kept, which is enough for the caller to detect that the limit was exceeded.
fn scan_json(header: &Bytes) -> Result<Command, UnusualJson> {
    let mut command = default_command(Ext::preallocated());
    let mut has_code = false;
    let mut scanner = Scanner::new(header);
    scanner.object(|scanner, key| {
        match scanner.bytes(key) {
            b"code" => {
                has_code = true;
                command.code = scanner.integer()?;
            }
            b"version" => command.version = scanner.integer()?,
            b"opaque" => command.opaque = scanner.integer()?,
            b"flag" => command.flag = scanner.integer()?,
            b"language" => {
                let value = read_string(scanner)?;
                command.language = language::language_number(scanner.bytes(value));
            }
            b"remark" if scanner.kind() != JsonType::Null => {
                let remark = read_string(scanner)?;
                command.remark = (remark.len > 0).then(|| unescape(validated_str(scanner.bytes(remark))));
            }
            b"extFields" if scanner.kind() != JsonType::Null => scanner.object(|scanner, key| {
                let kind = scanner.kind();
                let value = scanner.value()?;
                match kind {
                    JsonType::Null => {}
                    JsonType::Other => return Err(UnusualJson),
                    _ if command.ext.len() <= EXT_FIELDS_MAX => command.ext.push_span(header, key, value),
                    _ => {}
                }
                Ok(())
            })?,
            _ => drop(scanner.value()?),
        }
        Ok(())
    })?;
    if has_code && scanner.at_end() { Ok(command) } else { Err(UnusualJson) }
}

/// Scans a JSON header for its `code` and `opaque`, and skips all other fields.
fn code_and_opaque(header: &[u8]) -> Result<(i32, i32), UnusualJson> {
    let (mut code, mut opaque) = (None, 0);
    let mut scanner = Scanner::new(header);
    scanner.object(|scanner, key| {
        match scanner.bytes(key) {
            b"code" => code = Some(scanner.integer()?),
            b"opaque" => opaque = scanner.integer()?,
            _ => drop(scanner.value()?),
        }
        Ok(())
    })?;
    code.filter(|_| scanner.at_end()).map(|code| (code, opaque)).ok_or(UnusualJson)
}

fn read_string(scanner: &mut Scanner<'_>) -> Result<TextSpan, UnusualJson> {
    if scanner.kind() == JsonType::String { scanner.value() } else { Err(UnusualJson) }
}

/// Decodes a JSON header that the fast scanner cannot handle, using the lenient fastjson-compatible parser.
#[cold]
fn decode_unusual(text: &str) -> Result<Command, CommandError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase", default)]
    struct Header {
        code: i32,
        language: String,
        version: i32,
        opaque: i32,
        flag: i32,
        remark: String,
        ext_fields: BTreeMap<String, String>,
    }
    impl Default for Header {
        fn default() -> Self {
            let Command { code, version, opaque, flag, .. } = default_command(Ext::new());
            let (remark, ext_fields) = Default::default();
            Self { code, language: "JAVA".to_owned(), version, opaque, flag, remark, ext_fields }
        }
    }
    let header = Header::deserialize(Value::read(text)?)?;
    if header.ext_fields.len() > EXT_FIELDS_MAX {
        return Err(CommandError::TooManyFields);
    }
    let ext = header.ext_fields.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    Ok(Command {
        language: language::language_number(header.language.as_bytes()),
        version: header.version,
        opaque: header.opaque,
        flag: header.flag,
        remark: Some(header.remark).filter(|remark| !remark.is_empty()),
        ..Command::request(header.code, ext)
    })
}

fn decode_binary(header: Bytes) -> Result<Command, CommandError> {
    let mut reader = BinaryReader { bytes: &header, at: 0 };
    let mut command = default_command(Ext::preallocated());
    command.code = i32::from(i16::from_be_bytes(reader.take_array("code")?));
    command.language = reader.take_array::<1>("language")?[0];
    command.version = i32::from(i16::from_be_bytes(reader.take_array("version")?));
    command.opaque = i32::from_be_bytes(reader.take_array("opaque")?);
    command.flag = i32::from_be_bytes(reader.take_array("flag")?);
    let len = i32::from_be_bytes(reader.take_array("remark length")?);
    let remark = reader.take_bytes("remark", len)?;
    command.remark =
        (remark.len > 0).then(|| String::from_utf8_lossy(span_bytes(&header, remark)).into_owned());
    let ext_len = i32::from_be_bytes(reader.take_array("ext length")?);
    let end = reader.at + reader.check_length("ext", ext_len)?;
    while reader.at < end {
        let len = i32::from(i16::from_be_bytes(reader.take_array("ext name length")?));
        let key = reader.take_bytes("ext name", len)?;
        let len = i32::from_be_bytes(reader.take_array("ext value length")?);
        let value = reader.take_bytes("ext value", len)?;
        if command.ext.len() >= EXT_FIELDS_MAX {
            return Err(CommandError::TooManyFields);
        }
        push_binary(&mut command.ext, &header, key, value);
    }
    // The last value must not extend past the declared total length of the ext fields.
    if reader.at > end {
        return Err(CommandError::Length { what: "ext", len: ext_len });
    }
    match header.len() - reader.at {
        0 => {
            command.ext.set_header(header);
            Ok(command)
        }
        extra => Err(CommandError::Trailing { extra }),
    }
}

fn span_bytes(header: &[u8], span: TextSpan) -> &[u8] {
    &header[span.start as usize..(span.start + span.len) as usize]
}

/// Adds a field of a binary header to `ext`. A field with an empty name or value is skipped, because Java decodes empty strings
/// there as null. U+FFFD replaces bytes that are not UTF-8.
#[inline(always)]
fn push_binary(ext: &mut Ext, header: &[u8], key: TextSpan, value: TextSpan) {
    let is_utf8 = |span| std::str::from_utf8(span_bytes(header, span)).is_ok();
    if key.len == 0 || value.len == 0 {
    } else if is_utf8(key) && is_utf8(value) {
        ext.push_span(header, key, value);
    } else {
        let lossy = |span| String::from_utf8_lossy(span_bytes(header, span));
        ext.push_copied(&lossy(key), &lossy(value));
    }
}

struct BinaryReader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl BinaryReader<'_> {
    fn take_array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], CommandError> {
        let rest = &self.bytes[self.at..];
        let found = rest.first_chunk::<N>().ok_or(CommandError::Truncated {
            what,
            at: self.at,
            need: N,
            have: rest.len(),
        })?;
        self.at += N;
        Ok(*found)
    }

    /// Checks that `len` more bytes exist. Does not move past them.
    fn check_length(&self, what: &'static str, len: i32) -> Result<usize, CommandError> {
        let need = usize::try_from(len).map_err(|_| CommandError::Length { what, len })?;
        let have = self.bytes.len() - self.at;
        if need > have {
            return Err(CommandError::Truncated { what, at: self.at, need, have });
        }
        Ok(need)
    }

    fn take_bytes(&mut self, what: &'static str, len: i32) -> Result<TextSpan, CommandError> {
        let len = self.check_length(what, len)?;
        let start = self.at;
        self.at += len;
        Ok(TextSpan { start: start as u32, len: len as u32, escaped: false })
    }
}

#[cfg(test)]
mod tests;
