//! Encodes a record in one pass. Its queue offset, physical offset and store time are left zero, and are filled in when the
//! record is appended to the log.

use std::net::{IpAddr, SocketAddr};

use bytes::BufMut;

use crate::properties::PAIR_END;
use crate::record::{
    BORN_HOST_AT, HOST_LEN_V4, HOST_LEN_V6, MAGIC_V1, MAGIC_V2, PROPERTIES_LEN_MAX, TOPIC_LEN_V1_MAX,
    sys_flag,
};

/// Reasons for which a record cannot be encoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    #[error("the topic's name has {len} bytes, but the limit is {}", i16::MAX)]
    TopicTooLong { len: usize },
    #[error("the message's properties have {len} bytes, but the limit is {PROPERTIES_LEN_MAX}")]
    PropertiesTooLong { len: usize },
    #[error("the stored message would have {len} bytes, but the limit is {}", i32::MAX)]
    RecordTooLong { len: usize },
}

/// All fields of a record except the queue offset, physical offset and store time, which are assigned when it is appended to the
/// log.
#[derive(Debug, Clone, Copy)]
pub struct RecordParts<'a> {
    pub topic: &'a str,
    pub queue_id: i32,
    /// Flag that the application sets and that brokers only store.
    pub flag: i32,
    /// Bits of [`sys_flag`]. The encoder overwrites the two IPv6 bits according to `born_host` and `store_host`.
    pub sys_flag: i32,
    /// Time at which the producer sent the message, by its own clock, in milliseconds since 1970.
    pub born_timestamp_ms: i64,
    pub born_host: SocketAddr,
    pub store_host: SocketAddr,
    pub reconsume_times: i32,
    /// Physical offset of the half message if this is a committed transactional message, else 0.
    pub prepared_transaction_offset: i64,
    pub body: &'a [u8],
    /// Property lists, which are written one after the other. A missing property terminator (0x02) at the end of a list is
    /// added before the next one.
    pub properties: &'a [&'a str],
}

/// Largest size of the fields before the body, in bytes: with two IPv6 hosts and the body's length.
const HEAD_LEN_MAX: usize = BORN_HOST_AT + HOST_LEN_V6 + 8 + HOST_LEN_V6 + 4 + 8 + 4;

impl RecordParts<'_> {
    /// Returns the size that [`RecordParts::encode_into`] writes, in bytes.
    pub fn encoded_len(&self) -> usize {
        let topic_len_bytes = if self.needs_record_version_2() { 2 } else { 1 };
        BORN_HOST_AT
            + host_len(self.born_host)
            + 8
            + host_len(self.store_host)
            + 4
            + 8
            + 4
            + self.body.len()
            + topic_len_bytes
            + self.topic.len()
            + 2
            + self.properties_len()
    }

    /// Appends the record to `out` and returns its size in bytes. On an error, `out` does not change.
    pub fn encode_into(&self, out: &mut impl BufMut) -> Result<usize, BuildError> {
        let len = self.encoded_len();
        let total_size = i32::try_from(len).map_err(|_| BuildError::RecordTooLong { len })?;
        let topic_len = i16::try_from(self.topic.len())
            .map_err(|_| BuildError::TopicTooLong { len: self.topic.len() })?;
        let properties_len = i16::try_from(self.properties_len())
            .map_err(|_| BuildError::PropertiesTooLong { len: self.properties_len() })?;

        let mut head = [0; HEAD_LEN_MAX];
        let mut rest = &mut head[..];
        self.put_head(total_size, &mut rest);
        let unused = rest.len();
        out.put_slice(&head[..HEAD_LEN_MAX - unused]);
        out.put_slice(self.body);
        if self.needs_record_version_2() {
            out.put_i16(topic_len)
        } else {
            out.put_u8(topic_len as u8)
        }
        out.put_slice(self.topic.as_bytes());
        out.put_i16(properties_len);
        for (list, closing) in with_missing_separators(self.properties) {
            out.put_slice(list.as_bytes());
            if closing {
                out.put_u8(PAIR_END);
            }
        }
        Ok(len)
    }

    /// Writes the record's fields that precede the body, with 0 for the queue offset, physical offset and store timestamp.
    fn put_head(&self, total_size: i32, out: &mut &mut [u8]) {
        let (born, store) = (ipv4_if_mapped(self.born_host), ipv4_if_mapped(self.store_host));
        let mut flags = self.sys_flag & !(sys_flag::BORN_HOST_V6 | sys_flag::STORE_HOST_V6);
        if born.is_ipv6() {
            flags |= sys_flag::BORN_HOST_V6;
        }
        if store.is_ipv6() {
            flags |= sys_flag::STORE_HOST_V6;
        }
        out.put_i32(total_size);
        out.put_i32(if self.needs_record_version_2() { MAGIC_V2 } else { MAGIC_V1 });
        out.put_u32(crate::body_crc(self.body));
        out.put_i32(self.queue_id);
        out.put_i32(self.flag);
        out.put_i64(0); // queue offset
        out.put_i64(0); // physical offset
        out.put_i32(flags);
        out.put_i64(self.born_timestamp_ms);
        put_host(born, out);
        out.put_i64(0); // store timestamp
        put_host(store, out);
        out.put_i32(self.reconsume_times);
        out.put_i64(self.prepared_transaction_offset);
        // The body's length fits, as the size of the whole record was checked.
        out.put_i32(self.body.len() as i32);
    }

    /// Returns true if the topic name is too long for the one-byte length field of version 1.
    fn needs_record_version_2(&self) -> bool {
        self.topic.len() > TOPIC_LEN_V1_MAX
    }

    fn properties_len(&self) -> usize {
        with_missing_separators(self.properties)
            .map(|(list, closing)| list.len() + usize::from(closing))
            .sum()
    }
}

/// Returns the lists that are not empty, each with a flag that is true if a property terminator (0x02) has to be added after
/// it.
fn with_missing_separators<'a>(lists: &'a [&'a str]) -> impl Iterator<Item = (&'a str, bool)> {
    let last = lists.iter().rposition(|list| !list.is_empty());
    lists
        .iter()
        .enumerate()
        .filter(|(_, list)| !list.is_empty())
        .map(move |(at, list)| (*list, Some(at) != last && list.as_bytes().last() != Some(&PAIR_END)))
}

/// Converts an IPv4 address that a dual-stack socket reports as IPv6 back to IPv4, because old clients can only parse IPv4 hosts.
fn ipv4_if_mapped(host: SocketAddr) -> SocketAddr {
    SocketAddr::new(host.ip().to_canonical(), host.port())
}

/// Returns the number of bytes that the address and port take in a record.
fn host_len(host: SocketAddr) -> usize {
    if ipv4_if_mapped(host).is_ipv6() { HOST_LEN_V6 } else { HOST_LEN_V4 }
}

fn put_host(host: SocketAddr, out: &mut &mut [u8]) {
    match host.ip() {
        IpAddr::V4(ip) => out.put_slice(&ip.octets()),
        IpAddr::V6(ip) => out.put_slice(&ip.octets()),
    }
    out.put_u32(u32::from(host.port()));
}
