//! The stored record of a message: its layout, a validated view of its bytes, and functions that change its offsets in
//! place.
//!
//! All numbers are big-endian. The positions below apply to records with IPv4 hosts. An IPv6 host takes 12 bytes more,
//! which moves all fields after it.
//!
//! ```text
//!  0 total size i32      4 magic i32           8 body CRC i32      12 queue id i32     16 flag i32
//! 20 queue offset i64   28 physical offset i64 36 sys flag i32     40 born time i64
//! 48 born host (4|16) + port i32               then store time i64, store host (4|16) + port i32,
//! reconsume times i32, prepared transaction offset i64, body i32 + n, topic u8|i16 + n, properties i16 + n
//! ```

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Magic of a record whose topic length has one byte. Clients of RocketMQ 4.x can only read this version.
pub const MAGIC_V1: i32 = 0xDAA3_20A7_u32 as i32;
/// Magic of a record whose topic length has two bytes. It is only used for topics longer than [`TOPIC_LEN_V1_MAX`].
pub const MAGIC_V2: i32 = 0xDAA3_20AB_u32 as i32;
/// A record of version 1 can have a topic of at most this many bytes, as Java reads the length as a signed byte.
pub const TOPIC_LEN_V1_MAX: usize = 127;
/// The properties of a record can have at most this many bytes, as their length is a signed 16-bit number.
pub const PROPERTIES_LEN_MAX: usize = i16::MAX as usize;

pub const TOTAL_SIZE_AT: usize = 0;
pub const MAGIC_AT: usize = 4;
pub const BODY_CRC_AT: usize = 8;
pub const QUEUE_ID_AT: usize = 12;
pub const FLAG_AT: usize = 16;
pub const QUEUE_OFFSET_AT: usize = 20;
pub const PHYSICAL_OFFSET_AT: usize = 28;
pub const SYS_FLAG_AT: usize = 36;
pub const BORN_TIMESTAMP_AT: usize = 40;
pub const BORN_HOST_AT: usize = 48;
/// Size of an IPv4 host field in bytes: the address and a 32-bit port.
pub const HOST_LEN_V4: usize = 8;
/// Size of an IPv6 host field in bytes.
pub const HOST_LEN_V6: usize = 20;
/// Size of the smallest possible record in bytes: version 1 with IPv4 hosts and an empty body, topic and property list.
pub const RECORD_LEN_MIN: usize = BORN_HOST_AT + HOST_LEN_V4 + 8 + HOST_LEN_V4 + 4 + 8 + 4 + 1 + 2;

/// Bits of a record's sysFlag field.
pub mod sys_flag {
    /// The body is compressed. Bits 8 to 10 name the algorithm.
    pub const COMPRESSED: i32 = 0x1;
    pub const MULTI_TAGS: i32 = 0x2;
    pub const TRANSACTION_MASK: i32 = 0xC;
    pub const TRANSACTION_PREPARED: i32 = 0x4;
    pub const TRANSACTION_COMMIT: i32 = 0x8;
    pub const TRANSACTION_ROLLBACK: i32 = 0xC;
    pub const BORN_HOST_V6: i32 = 0x10;
    pub const STORE_HOST_V6: i32 = 0x20;
    /// Mask of the bits that name the compression algorithm. If none is set, it is zlib.
    pub const COMPRESSION_MASK: i32 = 0x700;
    pub const COMPRESSION_LZ4: i32 = 0x100;
    pub const COMPRESSION_ZSTD: i32 = 0x200;
    pub const COMPRESSION_ZLIB: i32 = 0x300;
    /// Only RaftMQ's broker sets these two, for a message that enters the children which its properties name.
    pub const IN_LITE_TOPIC: i32 = 0x1_0000;
    pub const IN_LIGHT_QUEUES: i32 = 0x2_0000;
}

/// Reasons for which bytes are not a valid record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("the stored message is truncated: its {what} needs {need} bytes, but only {have} are left")]
    Truncated { what: &'static str, need: usize, have: usize },
    #[error(
        "the stored message has an unknown format: its magic number {found:#010x} belongs neither to \
         version 1 nor to version 2"
    )]
    Magic { found: i32 },
    #[error(
        "the stored message gives its size as {size} bytes, but the smallest possible size is \
         {RECORD_LEN_MIN}"
    )]
    Size { size: i32 },
    #[error("the field {what} of the stored message has the negative length {len}")]
    NegativeLength { what: &'static str, len: i32 },
    #[error("the stored message gives its size as {total} bytes, but its fields end at byte {end}")]
    Trailing { total: usize, end: usize },
    #[error("the field {what} of the stored message is not valid UTF-8, from its byte {at} on")]
    NotUtf8 { what: &'static str, at: usize },
    #[error("the field {what} of the stored message has the invalid port {port}")]
    Port { what: &'static str, port: i32 },
    #[error("the message's {what} is {value}, which does not fit in 63 bits")]
    Position { what: &'static str, value: u64 },
    #[error("the message that begins at byte {at} cannot be read: {source}")]
    At { at: usize, source: Box<RecordError> },
}

/// Returns the size of a host field in bytes, which depends on its bit in sysFlag.
const fn host_len(sys_flag: i32, v6_bit: i32) -> usize {
    if sys_flag & v6_bit == 0 { HOST_LEN_V4 } else { HOST_LEN_V6 }
}

/// Returns the position of the store timestamp in a record with this sysFlag.
pub const fn store_timestamp_at(sys_flag: i32) -> usize {
    BORN_HOST_AT + host_len(sys_flag, sys_flag::BORN_HOST_V6)
}

fn array_at<const N: usize>(buf: &[u8], at: usize, what: &'static str) -> Result<[u8; N], RecordError> {
    // With `ok_or`, every field of every record would build and drop an error.
    match buf.get(at..).and_then(|rest| rest.first_chunk::<N>()) {
        Some(bytes) => Ok(*bytes),
        None => Err(RecordError::Truncated { what, need: at + N, have: buf.len() }),
    }
}

fn slice_at<'a>(buf: &'a [u8], at: usize, len: usize, what: &'static str) -> Result<&'a [u8], RecordError> {
    match buf.get(at..at + len) {
        Some(bytes) => Ok(bytes),
        None => Err(RecordError::Truncated { what, need: at + len, have: buf.len() }),
    }
}

fn i32_at(buf: &[u8], at: usize, what: &'static str) -> Result<i32, RecordError> {
    array_at(buf, at, what).map(i32::from_be_bytes)
}

/// Returns the size of the record at the start of `buf`. It checks only size and magic, and `buf` may end before the
/// record does.
pub fn record_total_size(buf: &[u8]) -> Result<usize, RecordError> {
    let size = i32_at(buf, TOTAL_SIZE_AT, "size")?;
    let magic = i32_at(buf, MAGIC_AT, "magic")?;
    if magic != MAGIC_V1 && magic != MAGIC_V2 {
        return Err(RecordError::Magic { found: magic });
    }
    match usize::try_from(size) {
        Ok(total) if total >= RECORD_LEN_MIN => Ok(total),
        _ => Err(RecordError::Size { size }),
    }
}

/// Returns true if `buf` starts with a size field equal to `size`, followed by a record magic. The rest of the record is not
/// checked.
pub fn is_record(buf: &[u8], size: u32) -> bool {
    let Some([s0, s1, s2, s3, m0, m1, m2, m3]) = buf.first_chunk() else { return false };
    u32::from_be_bytes([*s0, *s1, *s2, *s3]) == size
        && [MAGIC_V1, MAGIC_V2].contains(&i32::from_be_bytes([*m0, *m1, *m2, *m3]))
}

/// Returns the store timestamp of the record at the start of `buf`, in milliseconds since 1970, without validating the record.
pub fn store_timestamp_ms(buf: &[u8]) -> Option<i64> {
    let at = store_timestamp_at(i32::from_be_bytes(*buf.get(SYS_FLAG_AT..)?.first_chunk()?));
    Some(i64::from_be_bytes(*buf.get(at..)?.first_chunk()?))
}

/// Writes the three fields that the leader assigns when it appends a record. It checks the record's size and magic, but does not
/// validate its other fields.
///
/// The slice `record` can be longer than the record at its start. `queue_offset` is in messages, `physical_offset` in bytes, and
/// the timestamp in milliseconds since 1970.
pub fn patch_positions(
    record: &mut [u8],
    queue_offset: u64,
    physical_offset: u64,
    store_timestamp_ms: i64,
) -> Result<(), RecordError> {
    let total = record_total_size(record)?;
    if record.len() < total {
        return Err(RecordError::Truncated { what: "record", need: total, have: record.len() });
    }
    for (what, value) in [("queue offset", queue_offset), ("physical offset", physical_offset)] {
        if i64::try_from(value).is_err() {
            return Err(RecordError::Position { what, value });
        }
    }
    let time_at = store_timestamp_at(i32_at(record, SYS_FLAG_AT, "sys flag")?);
    // The fields are within bounds: even the smallest record extends past the store timestamp, even when an IPv6 born host
    // precedes it.
    const { assert!(RECORD_LEN_MIN >= BORN_HOST_AT + HOST_LEN_V6 + 8) };
    record[QUEUE_OFFSET_AT..QUEUE_OFFSET_AT + 8].copy_from_slice(&queue_offset.to_be_bytes());
    record[PHYSICAL_OFFSET_AT..PHYSICAL_OFFSET_AT + 8].copy_from_slice(&physical_offset.to_be_bytes());
    record[time_at..time_at + 8].copy_from_slice(&store_timestamp_ms.to_be_bytes());
    Ok(())
}

/// A validated record that borrows its bytes. Its getters neither fail nor copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordView<'a> {
    /// The bytes of this record, without those after it.
    bytes: &'a [u8],
    body: &'a [u8],
    topic: &'a str,
    properties: &'a str,
    /// Position of the store timestamp in the record.
    store_timestamp_at: usize,
    /// Position of the reconsume count in the record.
    reconsume_at: usize,
}

impl<'a> RecordView<'a> {
    /// Parses and validates the record at the start of `buf`, which may be longer than the record.
    pub fn parse(buf: &'a [u8]) -> Result<Self, RecordError> {
        let total = record_total_size(buf)?;
        let bytes = slice_at(buf, 0, total, "record")?;
        let sys_flag = i32_at(bytes, SYS_FLAG_AT, "sys flag")?;
        let store_timestamp_at = store_timestamp_at(sys_flag);
        let store_host_at = store_timestamp_at + 8;
        let reconsume_at = store_host_at + host_len(sys_flag, sys_flag::STORE_HOST_V6);
        check_port(bytes, store_timestamp_at - 4, "born host")?;
        check_port(bytes, reconsume_at - 4, "store host")?;

        let mut fields = VariableFieldReader { bytes, at: reconsume_at + 4 + 8 };
        let body_len = fields.i32_len("body")?;
        let body = fields.take_bytes("body", body_len)?;
        let topic_len = if i32_at(bytes, MAGIC_AT, "magic")? == MAGIC_V1 {
            fields.i8_len("topic")?
        } else {
            fields.i16_len("topic")?
        };
        let topic = utf8("topic", fields.take_bytes("topic", topic_len)?)?;
        let properties_len = fields.i16_len("properties")?;
        let properties = utf8("properties", fields.take_bytes("properties", properties_len)?)?;
        if fields.at != total {
            return Err(RecordError::Trailing { total, end: fields.at });
        }
        Ok(Self { bytes, body, topic, properties, store_timestamp_at, reconsume_at })
    }

    /// Returns the encoded record.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }
    /// Returns the size of the record in bytes.
    pub fn total_size(&self) -> usize {
        self.bytes.len()
    }
    /// Returns [`MAGIC_V1`] or [`MAGIC_V2`].
    pub fn magic(&self) -> i32 {
        self.i32(MAGIC_AT)
    }
    /// Returns the stored checksum of the body, see [`crate::body_crc`]. [`RecordView::parse`] does not verify it.
    pub fn body_crc(&self) -> u32 {
        self.i32(BODY_CRC_AT) as u32
    }
    pub fn queue_id(&self) -> i32 {
        self.i32(QUEUE_ID_AT)
    }
    /// Returns the flag that the application sets and that brokers only store.
    pub fn flag(&self) -> i32 {
        self.i32(FLAG_AT)
    }
    /// Returns the record's position in its queue, in messages.
    pub fn queue_offset(&self) -> i64 {
        self.i64(QUEUE_OFFSET_AT)
    }
    /// Returns the record's position in the commit log, in bytes.
    pub fn physical_offset(&self) -> i64 {
        self.i64(PHYSICAL_OFFSET_AT)
    }
    /// Returns the sysFlag field, whose bits are defined in [`sys_flag`].
    pub fn sys_flag(&self) -> i32 {
        self.i32(SYS_FLAG_AT)
    }
    /// Returns the time at which the producer sent the message, by its own clock, in milliseconds since 1970.
    pub fn born_timestamp_ms(&self) -> i64 {
        self.i64(BORN_TIMESTAMP_AT)
    }
    /// Returns the time at which the leader appended the record, by its own clock, in milliseconds since 1970.
    pub fn store_timestamp_ms(&self) -> i64 {
        self.i64(self.store_timestamp_at)
    }
    pub fn born_host(&self) -> SocketAddr {
        parse_host(&self.bytes[BORN_HOST_AT..self.store_timestamp_at])
    }
    /// Returns the address of the broker that stored the record.
    pub fn store_host(&self) -> SocketAddr {
        parse_host(&self.bytes[self.store_timestamp_at + 8..self.reconsume_at])
    }
    pub fn reconsume_times(&self) -> i32 {
        self.i32(self.reconsume_at)
    }
    /// Returns the physical offset of the half message if this is a committed transactional message, else 0.
    pub fn prepared_transaction_offset(&self) -> i64 {
        self.i64(self.reconsume_at + 4)
    }
    /// Returns the body as the producer sent it, which may be compressed.
    pub fn body(&self) -> &'a [u8] {
        self.body
    }
    pub fn topic(&self) -> &'a str {
        self.topic
    }
    /// Returns the raw property list, see [`crate::properties`].
    pub fn properties(&self) -> &'a str {
        self.properties
    }
    pub fn property(&self, name: &str) -> Option<&'a str> {
        crate::properties::get(self.properties, name)
    }

    /// Returns the topic in which a consumer has read the message of this retry. If a client has stored the retry by itself, and its
    /// dead letter did not name its own topic, this is the producer's topic.
    pub fn failed_in(&self) -> Option<&'a str> {
        use crate::properties::names::{DEAD_IN, READ_FROM, RETRY_TOPIC};
        [READ_FROM, DEAD_IN, RETRY_TOPIC].into_iter().find_map(|name| self.property(name))
    }

    /// Returns the topic to which the message was sent, although it may wait in an internal one.
    pub fn real_topic(&self) -> &'a str {
        let is_waiting = crate::topic::WAITING_TOPICS.contains(&self.topic());
        let real = is_waiting.then(|| self.property(crate::properties::names::REAL_TOPIC));
        real.flatten().unwrap_or(self.topic())
    }

    /// Reads the big-endian field at byte offset `at` of the record.
    fn i32(&self, at: usize) -> i32 {
        i32::from_be_bytes(self.field_at(at))
    }
    /// Reads the big-endian field at byte offset `at` of the record.
    fn i64(&self, at: usize) -> i64 {
        i64::from_be_bytes(self.field_at(at))
    }
    /// Returns the bytes of a fixed-size field before the body. `parse` has checked that the record contains it.
    fn field_at<const N: usize>(&self, at: usize) -> [u8; N] {
        let mut field = [0; N];
        field.copy_from_slice(&self.bytes[at..at + N]);
        field
    }
}

/// Reads a record's length-prefixed fields in order: body, topic and properties.
struct VariableFieldReader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> VariableFieldReader<'a> {
    /// Moves past `n` bytes and returns the position before them.
    fn skip_bytes(&mut self, n: usize) -> usize {
        let at = self.at;
        self.at += n;
        at
    }
    /// Reads a four-byte length field, failing if it is negative.
    fn i32_len(&mut self, what: &'static str) -> Result<usize, RecordError> {
        let len = i32_at(self.bytes, self.skip_bytes(4), what)?;
        usize::try_from(len).map_err(|_| RecordError::NegativeLength { what, len })
    }
    /// Reads a one-byte length field, failing if it is negative.
    fn i8_len(&mut self, what: &'static str) -> Result<usize, RecordError> {
        let len = i8::from_be_bytes(array_at(self.bytes, self.skip_bytes(1), what)?);
        usize::try_from(len).map_err(|_| RecordError::NegativeLength { what, len: i32::from(len) })
    }
    /// Reads a two-byte length field, failing if it is negative.
    fn i16_len(&mut self, what: &'static str) -> Result<usize, RecordError> {
        let len = i16::from_be_bytes(array_at(self.bytes, self.skip_bytes(2), what)?);
        usize::try_from(len).map_err(|_| RecordError::NegativeLength { what, len: i32::from(len) })
    }
    /// Returns the next `len` bytes and moves past them. The position cannot overflow, as `len` has at most 31 bits.
    fn take_bytes(&mut self, what: &'static str, len: usize) -> Result<&'a [u8], RecordError> {
        slice_at(self.bytes, self.skip_bytes(len), len, what)
    }
}

/// Decodes a field as UTF-8. `what` names the field in the error.
fn utf8<'a>(what: &'static str, bytes: &'a [u8]) -> Result<&'a str, RecordError> {
    // The fast check does not tell where the error is.
    let checked = simdutf8::basic::from_utf8(bytes).or_else(|_| std::str::from_utf8(bytes));
    checked.map_err(|error| RecordError::NotUtf8 { what, at: error.valid_up_to() })
}

/// Checks that the four-byte port at byte offset `at` is between 0 and 65535.
fn check_port(bytes: &[u8], at: usize, what: &'static str) -> Result<(), RecordError> {
    let port = i32_at(bytes, at, what)?;
    if u16::try_from(port).is_ok() { Ok(()) } else { Err(RecordError::Port { what, port }) }
}

/// Returns the address in a host field of 8 or 20 bytes. `check_port` has checked that the port fits 16 bits.
fn parse_host(field: &[u8]) -> SocketAddr {
    let (address, port) = field.split_at(field.len() - 4);
    let port = u16::from_be_bytes([port[2], port[3]]);
    let ip = match address.first_chunk::<16>() {
        Some(v6) => IpAddr::V6(Ipv6Addr::from(*v6)),
        None => IpAddr::V4(Ipv4Addr::new(address[0], address[1], address[2], address[3])),
    };
    SocketAddr::new(ip, port)
}

/// Iterates over records that follow each other without gaps. It ends at the end of the buffer or after the first
/// error, which names its position.
#[derive(Debug, Clone)]
pub struct RecordIter<'a> {
    buf: &'a [u8],
    at: usize,
}

impl<'a> RecordIter<'a> {
    pub fn new(buf: &'a [u8]) -> Self {
        Self { buf, at: 0 }
    }
}

impl<'a> Iterator for RecordIter<'a> {
    type Item = Result<RecordView<'a>, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        let rest = &self.buf[self.at..];
        if rest.is_empty() {
            return None;
        }
        match RecordView::parse(rest) {
            Ok(record) => {
                self.at += record.total_size();
                Some(Ok(record))
            }
            Err(source) => {
                let at = self.at;
                self.at = self.buf.len();
                Some(Err(RecordError::At { at, source: Box::new(source) }))
            }
        }
    }
}

#[cfg(test)]
mod tests;
