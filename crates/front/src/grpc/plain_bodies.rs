//! [`PlainBodies`]: decompresses the bodies of remoting producers for the gRPC clients that cannot.
//!
//! The protocol knows only gzip, but these producers use zlib, LZ4 or Zstandard. A Node.js client that meets one such body fails
//! the whole answer. A body that is too large without compression is compressed again with gzip.

use std::collections::BTreeMap;

use bytes::Bytes;
use raftmq_grpc::{pb, records};
use raftmq_message::compression::{decompress, decompress_within, gzip};
use raftmq_message::record::sys_flag;
use raftmq_message::{RecordIter, RecordView};
use raftmq_store::LogSlice;

use super::call::{Call, NODE_LANGUAGE, RUST_LANGUAGE};

/// An answer has this many decompressed bytes at most, so that it fits a frame between two members.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// Node.js refuses a response above 4 MiB, and the properties need some of that.
const NODE_BODY_BYTES_MAX: usize = (4 << 20) - (128 << 10);
/// A gRPC producer's gzip has the flag of zlib, and is told from it by these first bytes.
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

struct PlainBody {
    bytes: Bytes,
    md5: [u8; 16],
    encoding: pb::Encoding,
}

impl PlainBody {
    /// Returns `None` if the body fits no answer.
    fn of(content: Bytes, bytes_max: usize) -> Option<Self> {
        let (bytes, encoding) = match content.len() > bytes_max {
            true => (gzip(&content).ok()?, pb::Encoding::Gzip),
            false => (content, pb::Encoding::Identity),
        };
        (bytes.len() <= ANSWER_BYTES_MAX).then(|| Self { md5: md5::compute(&bytes).0, bytes, encoding })
    }
}

/// The decompressed bodies of one answer.
#[derive(Default)]
pub(super) struct PlainBodies {
    by_physical_offset: BTreeMap<i64, PlainBody>,
    /// The physical offset of the first message for which the answer has no room.
    end: Option<i64>,
}

impl PlainBodies {
    pub(super) async fn of(call: &Call, slices: &[&LogSlice]) -> Self {
        let reads_zlib = match &*call.metadata.language {
            "JAVA" => return Self::default(),
            language => ![NODE_LANGUAGE, RUST_LANGUAGE].contains(&language),
        };
        let is_node = call.metadata.language == NODE_LANGUAGE;
        let body_bytes_max = if is_node { NODE_BODY_BYTES_MAX } else { ANSWER_BYTES_MAX };
        let is_unreadable = move |record: &RecordView<'_>| {
            let flags = record.sys_flag();
            let is_zlib = [0, sys_flag::COMPRESSION_ZLIB].contains(&(flags & sys_flag::COMPRESSION_MASK));
            match flags & sys_flag::COMPRESSED {
                0 => is_node && record.body().len() > body_bytes_max,
                _ => !(is_zlib && (reads_zlib || record.body().starts_with(&GZIP_MAGIC))),
            }
        };
        let needed = slices
            .iter()
            .filter(|slice| RecordIter::new(slice).flatten().any(|record| is_unreadable(&record)));
        let needed: Vec<LogSlice> = needed.copied().cloned().collect();
        if needed.is_empty() {
            return Self::default();
        }
        let job = call.context.run_lookup(move |_| {
            Self::decompress(
                needed.iter().flat_map(|slice| RecordIter::new(slice).flatten()).filter(is_unreadable),
                body_bytes_max,
            )
        });
        Box::pin(call.outlet.account.run_job(job)).await.unwrap_or_default()
    }

    fn decompress<'a>(records: impl Iterator<Item = RecordView<'a>>, body_bytes_max: usize) -> Self {
        let mut bodies = Self::default();
        let mut bytes_left = ANSWER_BYTES_MAX;
        for record in records {
            let is_first = bytes_left == ANSWER_BYTES_MAX;
            let content = match is_first {
                _ if record.sys_flag() & sys_flag::COMPRESSED == 0 => {
                    Ok(Bytes::copy_from_slice(record.body()))
                }
                true => decompress(record.sys_flag(), record.body()),
                false => decompress_within(record.sys_flag(), record.body(), bytes_left),
            };
            let Ok(content) = content else {
                if !is_first {
                    bodies.end = Some(record.physical_offset());
                    break;
                }
                // This body is corrupt or fits no answer, so the client gets it as it is. The attempt may have cost all the work.
                bytes_left = 0;
                continue;
            };
            bytes_left = bytes_left.saturating_sub(content.len());
            if let Some(body) = PlainBody::of(content, body_bytes_max) {
                bodies.by_physical_offset.insert(record.physical_offset(), body);
            }
        }
        bodies
    }

    /// Returns true if the answer has to end before this message.
    pub(super) fn ends_at(&self, record: &RecordView<'_>) -> bool {
        self.end == Some(record.physical_offset())
    }

    /// Returns the message that a consumer of `topic` gets for a record within `stored`.
    pub(super) fn message_of(
        &self,
        call: &Call,
        stored: &Bytes,
        record: &RecordView<'_>,
        topic: &str,
    ) -> pb::Message {
        let Some(PlainBody { bytes, md5, encoding }) = self.by_physical_offset.get(&record.physical_offset())
        else {
            return records::message_of(stored, record, topic, &call.context.body_digests.md5_of(record));
        };
        let mut message = records::message_of(stored, record, topic, md5);
        message.system_properties.get_or_insert_default().set_body_encoding(*encoding);
        pb::Message { body: bytes.clone(), ..message }
    }
}
