//! Encodes frames: one function for any command, and faster ones for the most frequent requests and responses.
//!
//! On an error, the functions leave the buffer unchanged.

use bytes::{BufMut, BytesMut};

use crate::codes::{request, response};
use crate::command::{Command, FLAG_ONEWAY, FLAG_RESPONSE, ROCKETMQ_VERSION_ORDINAL, language};
use crate::ext::Ext;
use crate::frame::{FRAME_LEN_MAX, FRAME_PREFIX_LEN, HEADER_LEN_MAX, Serialization};
use crate::header::{PullResponse, SendHeader, SendResponse};
use crate::json::{is_plain, put_number, put_string};

/// Reasons for which a command cannot be encoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    #[error("the header has {len} bytes, but the limit is {HEADER_LEN_MAX}")]
    HeaderTooLong { len: usize },
    #[error("the frame has {len} bytes, but the limit is {FRAME_LEN_MAX}")]
    FrameTooLong { len: usize },
    #[error("the name of a header field has {len} bytes, which is too long for a binary header")]
    NameTooLong { len: usize },
}

/// Appends a frame with the whole command, including its body.
pub fn encode_command(command: &Command, out: &mut BytesMut) -> Result<(), EncodeError> {
    encode_header(command, command.body.len(), out)?;
    out.put_slice(&command.body);
    Ok(())
}

/// Appends a frame without its body. The caller writes the `body_len` bytes of the body after it.
///
/// A binary header has 16 bits for the code. A command with a larger one gets a JSON header, which every peer can read.
pub fn encode_header(command: &Command, body_len: usize, out: &mut BytesMut) -> Result<(), EncodeError> {
    let fixed = FixedHeader {
        code: command.code,
        language: command.language,
        version: command.version,
        opaque: command.opaque,
        flag: command.flag,
        remark: command.remark.as_deref(),
    };
    write_frame(out, command.serialization, &fixed, body_len, |header| header.ext_fields(&command.ext))
}

/// Appends a response with this code, remark, fields and body.
pub fn write_response(
    out: &mut BytesMut,
    serialization: Serialization,
    opaque: i32,
    code: i32,
    remark: Option<&str>,
    fields: &[(&str, &str)],
    body: &[u8],
) -> Result<(), EncodeError> {
    write_frame(out, serialization, &FixedHeader::response(opaque, code, remark), body.len(), |header| {
        fields.iter().for_each(|(key, value)| header.put_text_field(key, value));
    })?;
    out.put_slice(body);
    Ok(())
}

/// Appends the response to a send whose message was stored. `code` is `SUCCESS`, or a code such as `FLUSH_DISK_TIMEOUT` if the
/// message is less durable than requested.
pub fn write_send_response(
    out: &mut BytesMut,
    serialization: Serialization,
    opaque: i32,
    code: i32,
    remark: Option<&str>,
    fields: &SendResponse<'_>,
) -> Result<(), EncodeError> {
    let is_usual = serialization == Serialization::Json && code == response::SUCCESS && remark.is_none();
    if is_usual && write_send_response_from_template(out, opaque, fields) {
        return Ok(());
    }
    write_send_response_by_fields(out, serialization, &FixedHeader::response(opaque, code, remark), fields)
}

/// Appends the JSON response to a successful send of one message, as a few constant pieces with the values between them. The bytes
/// equal those of [`write_send_response_by_fields`]. Returns false, and writes nothing, if a text is absent, long or needs escapes.
fn write_send_response_from_template(out: &mut BytesMut, opaque: i32, fields: &SendResponse<'_>) -> bool {
    const TEXT_BYTES_MAX: usize = 256;
    const { assert!(ROCKETMQ_VERSION_ORDINAL == 493, "the template names the version") };
    let SendResponse { msg_id, transaction_id: Some(key), region: Some(region), recall_handle: None, .. } =
        fields
    else {
        return false;
    };
    if ![msg_id, key, region].into_iter().all(|text| text.len() <= TEXT_BYTES_MAX && is_plain(text)) {
        return false;
    }
    let start = out.len();
    out.extend_from_slice(b"\0\0\0\0\0\0\0\0{\"code\":0,\"flag\":1,\"language\":\"JAVA\",\"opaque\":");
    put_number(out, opaque);
    out.extend_from_slice(br#","serializeTypeCurrentRPC":"JSON","version":493,"extFields":{"msgId":""#);
    out.extend_from_slice(msg_id.as_bytes());
    out.extend_from_slice(br#"","queueId":""#);
    put_number(out, fields.queue_id);
    out.extend_from_slice(br#"","queueOffset":""#);
    put_number(out, fields.queue_offset);
    out.extend_from_slice(br#"","transactionId":""#);
    out.extend_from_slice(key.as_bytes());
    out.extend_from_slice(br#"","MSG_REGION":""#);
    out.extend_from_slice(region.as_bytes());
    match fields.trace_on {
        true => out.extend_from_slice(br#"","TRACE_ON":"true"}}"#),
        false => out.extend_from_slice(br#"","TRACE_ON":"false"}}"#),
    }
    set_lengths(&mut out[start..], Serialization::Json, 0);
    true
}

fn write_send_response_by_fields(
    out: &mut BytesMut,
    serialization: Serialization,
    fixed: &FixedHeader<'_>,
    fields: &SendResponse<'_>,
) -> Result<(), EncodeError> {
    write_frame(out, serialization, fixed, 0, |header| {
        header.put_text_field("msgId", &fields.msg_id);
        header.put_number_field("queueId", i64::from(fields.queue_id));
        header.put_number_field("queueOffset", fields.queue_offset);
        if let Some(id) = &fields.transaction_id {
            header.put_text_field("transactionId", id);
        }
        if let Some(region) = &fields.region {
            header.put_text_field("MSG_REGION", region);
        }
        if let Some(handle) = &fields.recall_handle {
            header.put_text_field("recallHandle", handle);
        }
        header.put_text_field("TRACE_ON", if fields.trace_on { "true" } else { "false" });
    })
}

/// Appends the response to a pull without its body. The caller writes the `body_len` bytes of the records after it.
pub fn write_pull_response_header(
    out: &mut BytesMut,
    serialization: Serialization,
    opaque: i32,
    code: i32,
    remark: Option<&str>,
    fields: &PullResponse,
    body_len: usize,
) -> Result<(), EncodeError> {
    write_frame(out, serialization, &FixedHeader::response(opaque, code, remark), body_len, |header| {
        header.put_number_field("suggestWhichBrokerId", fields.suggest_which_broker_id);
        header.put_number_field("nextBeginOffset", fields.next_begin_offset);
        header.put_number_field("minOffset", fields.min_offset);
        header.put_number_field("maxOffset", fields.max_offset);
        let optional = [
            ("offsetDelta", fields.offset_delta),
            ("topicSysFlag", fields.topic_sys_flag.map(i64::from)),
            ("groupSysFlag", fields.group_sys_flag.map(i64::from)),
            ("forbiddenType", fields.forbidden_type.map(i64::from)),
        ];
        for (key, value) in optional {
            if let Some(value) = value {
                header.put_number_field(key, value);
            }
        }
    })
}

/// Appends a send request with the short field names. Its code is 320 for a batch, else 310.
pub fn write_send_request(
    out: &mut BytesMut,
    serialization: Serialization,
    opaque: i32,
    oneway: bool,
    fields: &SendHeader<'_>,
    body: &[u8],
) -> Result<(), EncodeError> {
    let fixed = FixedHeader {
        code: if fields.batch { request::SEND_BATCH_MESSAGE } else { request::SEND_MESSAGE_V2 },
        language: language::RUST,
        version: ROCKETMQ_VERSION_ORDINAL,
        opaque,
        flag: if oneway { FLAG_ONEWAY } else { 0 },
        remark: None,
    };
    write_frame(out, serialization, &fixed, body.len(), |header| {
        header.put_text_field("a", &fields.producer_group);
        header.put_text_field("b", &fields.topic);
        header.put_text_field("c", &fields.default_topic);
        header.put_number_field("d", i64::from(fields.default_topic_queue_nums));
        header.put_number_field("e", i64::from(fields.queue_id));
        header.put_number_field("f", i64::from(fields.sys_flag));
        header.put_number_field("g", fields.born_timestamp_ms);
        header.put_number_field("h", i64::from(fields.flag));
        header.put_text_field("i", &fields.properties);
        header.put_number_field("j", i64::from(fields.reconsume_times));
        header.put_text_field("k", if fields.unit_mode { "true" } else { "false" });
        if let Some(times) = fields.max_reconsume_times {
            header.put_number_field("l", i64::from(times));
        }
        header.put_text_field("m", if fields.batch { "true" } else { "false" });
        if let Some(name) = &fields.broker_name {
            header.put_text_field("n", name);
        }
    })?;
    out.put_slice(body);
    Ok(())
}

/// Appends a response saying that requests with this `code` are not supported.
pub fn write_not_supported(
    out: &mut BytesMut,
    serialization: Serialization,
    opaque: i32,
    code: i32,
) -> Result<(), EncodeError> {
    let remark = format!(" request type {code} not supported");
    let answer = response::REQUEST_CODE_NOT_SUPPORTED;
    write_response(out, serialization, opaque, answer, Some(&remark), &[], &[])
}

/// The fields of a header other than the ext fields.
struct FixedHeader<'a> {
    code: i32,
    language: u8,
    version: i32,
    opaque: i32,
    flag: i32,
    remark: Option<&'a str>,
}

impl<'a> FixedHeader<'a> {
    fn response(opaque: i32, code: i32, remark: Option<&'a str>) -> Self {
        Self {
            code,
            language: language::JAVA,
            version: ROCKETMQ_VERSION_ORDINAL,
            opaque,
            flag: FLAG_RESPONSE,
            remark,
        }
    }
}

/// Appends the length fields and the header. `fields` writes the ext fields, and the lengths are set at the end.
fn write_frame(
    out: &mut BytesMut,
    serialization: Serialization,
    fixed: &FixedHeader<'_>,
    body_len: usize,
    fields: impl FnOnce(&mut HeaderWriter<'_>),
) -> Result<(), EncodeError> {
    let start = out.len();
    let written = write_frame_unchecked(out, serialization, fixed, body_len, fields);
    if written.is_err() {
        out.truncate(start);
    }
    written
}

/// Like `write_frame`, but leaves a partial frame in `out` on an error.
fn write_frame_unchecked(
    out: &mut BytesMut,
    serialization: Serialization,
    fixed: &FixedHeader<'_>,
    body_len: usize,
    fields: impl FnOnce(&mut HeaderWriter<'_>),
) -> Result<(), EncodeError> {
    // A typical response header fits into this many bytes, so its many small writes need no further allocation.
    const USUAL_HEADER_BYTES: usize = 512;
    let start = out.len();
    out.reserve(USUAL_HEADER_BYTES + body_len.min(FRAME_LEN_MAX));
    out.put_u64(0);
    let fits_binary = i16::try_from(fixed.code).is_ok() && i16::try_from(fixed.version).is_ok();
    let serialization = if fits_binary { serialization } else { Serialization::Json };
    let mut header = HeaderWriter { out, serialization, is_first: true, too_long: None };
    let ext_at = header.begin(fixed);
    fields(&mut header);
    header.end(ext_at)?;

    let header_len = out.len() - start - FRAME_PREFIX_LEN;
    if header_len > HEADER_LEN_MAX {
        return Err(EncodeError::HeaderTooLong { len: header_len });
    }
    let len = (FRAME_PREFIX_LEN + header_len).saturating_add(body_len);
    if len > FRAME_LEN_MAX {
        return Err(EncodeError::FrameTooLong { len });
    }
    set_lengths(&mut out[start..], serialization, body_len);
    Ok(())
}

/// Fills in the length fields of a frame that is written up to the end of its header.
fn set_lengths(frame: &mut [u8], serialization: Serialization, body_len: usize) {
    let (len, header_len) = (frame.len() - 4 + body_len, frame.len() - FRAME_PREFIX_LEN);
    frame[..4].copy_from_slice(&(len as u32).to_be_bytes());
    frame[4..8].copy_from_slice(&(header_len as u32 | (serialization as u32) << 24).to_be_bytes());
}

/// Writes a header in either serialization. The ext fields come last.
struct HeaderWriter<'a> {
    out: &'a mut BytesMut,
    serialization: Serialization,
    is_first: bool,
    /// Set to the length of a field name that was too long for a binary header. `end` reports it as an error.
    too_long: Option<usize>,
}

impl HeaderWriter<'_> {
    /// Writes everything that precedes the ext fields, and returns the position where they start. In a binary header, that is
    /// just after the placeholder for their total length.
    fn begin(&mut self, fixed: &FixedHeader<'_>) -> usize {
        let out = &mut *self.out;
        match self.serialization {
            Serialization::Json => {
                out.put_slice(b"{\"code\":");
                put_number(out, fixed.code);
                out.put_slice(b",\"flag\":");
                put_number(out, fixed.flag);
                out.put_slice(b",\"language\":\"");
                out.put_slice(language::language_name(fixed.language).as_bytes());
                out.put_slice(b"\",\"opaque\":");
                put_number(out, fixed.opaque);
                out.put_slice(b",\"serializeTypeCurrentRPC\":\"JSON\",\"version\":");
                put_number(out, fixed.version);
                if let Some(remark) = fixed.remark {
                    out.put_slice(b",\"remark\":");
                    put_string(out, remark);
                }
                out.put_slice(b",\"extFields\":{");
            }
            Serialization::RocketMq => {
                // Code and version fit 16 bits, as a command with larger ones gets a JSON header.
                out.put_i16(fixed.code as i16);
                out.put_u8(fixed.language);
                out.put_i16(fixed.version as i16);
                out.put_i32(fixed.opaque);
                out.put_i32(fixed.flag);
                let remark = fixed.remark.unwrap_or_default();
                // The cast is harmless: a remark too long for a `u32` makes the header fail the later check against
                // `HEADER_LEN_MAX`.
                out.put_u32(remark.len() as u32);
                out.put_slice(remark.as_bytes());
                out.put_u32(0);
            }
        }
        out.len()
    }

    /// Finishes the header. `ext_at` is the position that `begin` returned.
    fn end(self, ext_at: usize) -> Result<(), EncodeError> {
        if let Some(len) = self.too_long {
            return Err(EncodeError::NameTooLong { len });
        }
        match self.serialization {
            Serialization::Json => self.out.put_slice(b"}}"),
            Serialization::RocketMq => {
                let len = (self.out.len() - ext_at) as u32;
                self.out[ext_at - 4..ext_at].copy_from_slice(&len.to_be_bytes());
            }
        }
        Ok(())
    }

    fn put_text_field(&mut self, key: &str, value: &str) {
        match self.serialization {
            Serialization::Json => {
                self.put_json_name(key);
                put_string(self.out, value);
            }
            Serialization::RocketMq => self.put_binary_field(key, value.as_bytes()),
        }
    }

    fn put_number_field(&mut self, key: &str, value: i64) {
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(value);
        match self.serialization {
            Serialization::Json => {
                self.put_json_name(key);
                self.out.put_u8(b'"');
                self.out.put_slice(digits.as_bytes());
                self.out.put_u8(b'"');
            }
            Serialization::RocketMq => self.put_binary_field(key, digits.as_bytes()),
        }
    }

    /// Appends all fields of `ext` to the header.
    fn ext_fields(&mut self, ext: &Ext) {
        for (key, value) in ext.iter() {
            self.put_text_field(key, &value);
        }
    }

    fn put_json_name(&mut self, key: &str) {
        if !std::mem::take(&mut self.is_first) {
            self.out.put_u8(b',');
        }
        put_string(self.out, key);
        self.out.put_u8(b':');
    }

    fn put_binary_field(&mut self, key: &str, value: &[u8]) {
        let Ok(len) = i16::try_from(key.len()) else {
            self.too_long = Some(key.len());
            return;
        };
        self.out.put_i16(len);
        self.out.put_slice(key.as_bytes());
        self.out.put_u32(value.len() as u32);
        self.out.put_slice(value);
    }
}

#[cfg(test)]
mod tests;
