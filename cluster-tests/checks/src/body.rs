//! The content of test messages: a stamp that identifies the message, and padding that is computed from the stamp. So every byte
//! can be checked after reading, without keeping the bodies.
//!
//! | offset | size | field (little-endian) |
//! |---|---|---|
//! | 0 | 8 | run, a number that differs between runs |
//! | 8 | 4 | number of the producer |
//! | 12 | 4 | length of the body |
//! | 16 | 8 | sequence number of the producer's message, from 0 |
//! | 24 | 8 | time of the first send attempt, in µs since the start of the run |
//! | 32 | | padding |

use crate::rng::Rng;

/// Length of a stamp, and so the minimum length of a body.
pub const STAMP_BYTES: usize = 32;

/// The identity of a test message, at the start of its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageStamp {
    /// Identifies the test run that sent the message.
    pub run: u64,
    /// The number of the producer that sent the message.
    pub producer: u32,
    /// The sequence number among the producer's messages, from 0.
    pub sequence: u64,
    /// Time of the first attempt to send the message, in µs since the start of the test run.
    pub sent_us: u64,
}

impl MessageStamp {
    /// Builds the message body. Its length is `len` or [`STAMP_BYTES`], whichever is larger.
    pub fn body(&self, len: usize) -> Vec<u8> {
        let mut body = vec![0; len.max(STAMP_BYTES)];
        body[..8].copy_from_slice(&self.run.to_le_bytes());
        body[8..12].copy_from_slice(&self.producer.to_le_bytes());
        body[12..16].copy_from_slice(&(len as u32).to_le_bytes());
        body[16..24].copy_from_slice(&self.sequence.to_le_bytes());
        body[24..32].copy_from_slice(&self.sent_us.to_le_bytes());
        let mut padding = Rng::new(self.run ^ u64::from(self.producer) << 40 ^ self.sequence);
        padding.fill(&mut body[STAMP_BYTES..]);
        body
    }

    /// Reads the stamp at the start of a body, or returns `None` if the body is too short. The padding is not verified; for that,
    /// compare the body with the result of [`Self::body`].
    pub fn parse(body: &[u8]) -> Option<Self> {
        let stamp = body.first_chunk::<STAMP_BYTES>()?;
        let u64_at = |at: usize| stamp[at..at + 8].iter().rev().fold(0, |n, byte| n << 8 | u64::from(*byte));
        let producer = u64_at(8) as u32;
        Some(Self { run: u64_at(0), producer, sequence: u64_at(16), sent_us: u64_at(24) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamp_reads_back_and_determines_every_byte() {
        let stamp = MessageStamp { run: 7, producer: 3, sequence: 1 << 33, sent_us: 99 };
        let body = stamp.body(61);
        assert_eq!(body.len(), 61);
        assert_eq!(MessageStamp::parse(&body), Some(stamp));
        assert_eq!(MessageStamp::parse(&body[..31]), None);
        let other = MessageStamp { sequence: (1 << 33) + 1, ..stamp }.body(61);
        assert_ne!(body[STAMP_BYTES..], other[STAMP_BYTES..]);
    }
}
