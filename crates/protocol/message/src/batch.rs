//! The body of a batch send (request 320). Its messages follow each other without gaps, each as `total size i32, magic
//! i32, CRC i32, flag i32, body i32 + n, properties i16 + n`. Magic and CRC are zero.
//!
//! Like RocketMQ's brokers, the decoder ignores total size, magic and CRC: some clients leave the size field's own four
//! bytes out of the total size.

use std::borrow::Cow;

use bytes::BufMut;

use crate::record::PROPERTIES_LEN_MAX;

/// Size of a message in a batch without its body and properties, in bytes.
pub const BATCH_MESSAGE_OVERHEAD: usize = 4 + 4 + 4 + 4 + 4 + 2;
const FLAG_AT: usize = 12;
const BODY_LEN_AT: usize = 16;

/// A message to be encoded into a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchMessage<'a> {
    /// Flag that the application sets and that brokers only store.
    pub flag: i32,
    pub body: &'a [u8],
    /// Raw properties, see [`crate::properties`].
    pub properties: &'a str,
}

/// A message that was decoded from a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedMessage<'a> {
    /// Flag that the application sets and that brokers only store.
    pub flag: i32,
    pub body: &'a [u8],
    /// Raw properties; U+FFFD replaces bytes that are not UTF-8.
    pub properties: Cow<'a, str>,
}

/// The error for a batch that cannot be decoded. It identifies the first invalid message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("message {index} of the batch begins at byte {at}, and is invalid: {problem}")]
pub struct BatchError {
    /// Index of the invalid message, starting at 0.
    pub index: usize,
    /// Position in the batch at which the invalid message starts, in bytes.
    pub at: usize,
    pub problem: BatchProblem,
}

/// Reason why a message in a batch cannot be decoded or encoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchProblem {
    #[error("{what} needs {need} bytes, but only {have} are left")]
    Truncated { what: &'static str, need: usize, have: usize },
    #[error("{what} has the invalid length {len}")]
    Length { what: &'static str, len: i64 },
}

impl BatchMessage<'_> {
    /// Returns the size of this message in a batch, in bytes.
    pub fn encoded_len(&self) -> usize {
        BATCH_MESSAGE_OVERHEAD + self.body.len() + self.properties.len()
    }

    /// Appends this message to a batch. On an error, `out` does not change.
    pub fn encode_into(&self, out: &mut impl BufMut) -> Result<(), BatchProblem> {
        let too_long = |what, len: usize| BatchProblem::Length { what, len: len as i64 };
        let total = i32::try_from(self.encoded_len()).map_err(|_| too_long("message", self.encoded_len()))?;
        if self.properties.len() > PROPERTIES_LEN_MAX {
            return Err(too_long("properties", self.properties.len()));
        }
        out.put_i32(total);
        out.put_i32(0);
        out.put_i32(0);
        out.put_i32(self.flag);
        // Both lengths fit their fields, as the total size and the properties' length were checked above.
        out.put_i32(self.body.len() as i32);
        out.put_slice(self.body);
        out.put_i16(self.properties.len() as i16);
        out.put_slice(self.properties.as_bytes());
        Ok(())
    }
}

impl<'a> ReceivedMessage<'a> {
    /// Decodes the message at the start of `buf` and returns it with its size in bytes.
    fn decode(buf: &'a [u8]) -> Result<(Self, usize), BatchProblem> {
        let flag = i32::from_be_bytes(array_at(buf, FLAG_AT, "flag")?);
        let body_len =
            check_length("body", i64::from(i32::from_be_bytes(array_at(buf, BODY_LEN_AT, "body length")?)))?;
        let body_at = BODY_LEN_AT + 4;
        let body = slice_at(buf, body_at, body_len, "body")?;
        let properties_at = body_at + body_len + 2;
        let properties_len = i16::from_be_bytes(array_at(buf, properties_at - 2, "properties length")?);
        let properties_len = check_length("properties", i64::from(properties_len))?;
        let properties = slice_at(buf, properties_at, properties_len, "properties")?;
        let properties = String::from_utf8_lossy(properties);
        Ok((Self { flag, body, properties }, properties_at + properties_len))
    }
}

/// Converts a decoded length to `usize`, failing if it is negative. `what` names the field in the error.
fn check_length(what: &'static str, len: i64) -> Result<usize, BatchProblem> {
    usize::try_from(len).map_err(|_| BatchProblem::Length { what, len })
}

/// Returns the `len` bytes at offset `at`. `at + len` cannot overflow: a length is below 2^31 and an offset only a few bytes
/// above that.
fn slice_at<'a>(buf: &'a [u8], at: usize, len: usize, what: &'static str) -> Result<&'a [u8], BatchProblem> {
    buf.get(at..at + len).ok_or(BatchProblem::Truncated { what, need: at + len, have: buf.len() })
}

fn array_at<const N: usize>(buf: &[u8], at: usize, what: &'static str) -> Result<[u8; N], BatchProblem> {
    let mut bytes = [0; N];
    bytes.copy_from_slice(slice_at(buf, at, N, what)?);
    Ok(bytes)
}

/// Iterates over the messages of a batch. It ends at the end of the buffer or after the first error.
#[derive(Debug, Clone)]
pub struct BatchIter<'a> {
    buf: &'a [u8],
    at: usize,
    index: usize,
}

impl<'a> BatchIter<'a> {
    pub fn new(buf: &'a [u8]) -> Self {
        Self { buf, at: 0, index: 0 }
    }
}

impl<'a> Iterator for BatchIter<'a> {
    type Item = Result<ReceivedMessage<'a>, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let rest = &self.buf[self.at..];
        if rest.is_empty() {
            return None;
        }
        let (at, index) = (self.at, self.index);
        self.index += 1;
        match ReceivedMessage::decode(rest) {
            Ok((message, size)) => {
                self.at += size;
                Some(Ok(message))
            }
            Err(problem) => {
                self.at = self.buf.len();
                Some(Err(BatchError { index, at, problem }))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A message's flag, body and properties.
    type OwnedMessage = (i32, Vec<u8>, String);

    fn encode(messages: &[OwnedMessage]) -> Vec<u8> {
        let mut out = Vec::new();
        for (flag, body, properties) in messages {
            BatchMessage { flag: *flag, body, properties }.encode_into(&mut out).unwrap();
        }
        out
    }

    #[test]
    fn total_sizes_are_ignored() {
        let messages = [(1, b"one".to_vec(), "K\u{1}v".to_owned()), (2, b"two".to_vec(), String::new())];
        let good = encode(&messages);
        for size in [good.len() as i32 - 4, 0, -1, i32::MAX] {
            let mut other = good.clone();
            other[..4].copy_from_slice(&size.to_be_bytes());
            assert!(BatchIter::new(&other).eq(BatchIter::new(&good)), "{size}");
        }
        assert!(BatchIter::new(&good).all(|message| message.is_ok()));
    }

    #[test]
    fn properties_that_are_not_utf8_are_decoded_lossily() {
        let mut bytes = encode(&[(0, b"x".to_vec(), "K\u{1}v".to_owned())]);
        *bytes.last_mut().unwrap() = 0xFF;
        let message = BatchIter::new(&bytes).next().unwrap().unwrap();
        assert_eq!(message.properties, "K\u{1}\u{FFFD}");
    }

    #[test]
    fn lengths_past_the_end_are_refused() {
        let good = encode(&[(0, b"hello".to_vec(), "K\u{1}v\u{2}".to_owned())]);
        let mut negative = good.clone();
        negative[BODY_LEN_AT] = 0x80;
        assert!(matches!(
            BatchIter::new(&negative).next().unwrap().unwrap_err().problem,
            BatchProblem::Length { what: "body", .. }
        ));
        let zero = [good.as_slice(), &[0; 8]].concat();
        let error = BatchIter::new(&zero).nth(1).unwrap().unwrap_err();
        assert_eq!((error.index, error.at), (1, good.len()));
    }

    #[test]
    fn properties_that_do_not_fit_are_refused() {
        let properties = "x".repeat(PROPERTIES_LEN_MAX + 1);
        let mut out = Vec::new();
        assert!(BatchMessage { flag: 0, body: b"", properties: &properties }.encode_into(&mut out).is_err());
        assert!(out.is_empty());
    }

    proptest! {
        #[test]
        fn round_trips_and_refuses_every_prefix(
            messages in proptest::collection::vec((any::<i32>(), proptest::collection::vec(any::<u8>(), 0..20), ".{0,8}"), 1..4)
        ) {
            let bytes = encode(&messages);
            let read: Result<Vec<_>, _> = BatchIter::new(&bytes).collect();
            let owned = |m: ReceivedMessage<'_>| (m.flag, m.body.to_vec(), m.properties.into_owned());
            let read: Vec<OwnedMessage> = read.unwrap().into_iter().map(owned).collect();
            prop_assert_eq!(&read, &messages);
            for cut in 1..bytes.len() {
                let read: Result<Vec<_>, _> = BatchIter::new(&bytes[..cut]).collect();
                if let Ok(read) = read {
                    let lens = read.iter().map(|m| BATCH_MESSAGE_OVERHEAD + m.body.len() + m.properties.len());
                    prop_assert_eq!(lens.sum::<usize>(), cut);
                }
            }
        }

        #[test]
        fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            let _ = BatchIter::new(&bytes).count();
        }
    }
}
