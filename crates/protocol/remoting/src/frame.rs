//! Frames: splits a stream of bytes into headers and bodies without copying them.
//!
//! A frame has a `u32` with the length of the rest, one byte for the serialization, 24 bits for the header's length,
//! the header and the body.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// A frame may have at most this many bytes, including its length field. RocketMQ's own limit is the same.
pub const FRAME_LEN_MAX: usize = 16 * 1024 * 1024;
/// Size of the two length fields before the header, in bytes.
pub const FRAME_PREFIX_LEN: usize = 8;
/// A header may have at most this many bytes. The largest real header has 6 MiB: it is the response to a 4 MiB batch of the
/// smallest possible messages (22 bytes each), and spends 33 characters on each message's id.
pub const HEADER_LEN_MAX: usize = 8 * 1024 * 1024;

/// The format of a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Serialization {
    #[default]
    Json = 0,
    /// RocketMQ's binary format.
    RocketMq = 1,
}

/// A frame whose header is not decoded yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawFrame {
    pub serialization: Serialization,
    pub header: Bytes,
    pub body: Bytes,
}

impl RawFrame {
    /// Appends the frame as it was received.
    pub fn write(&self, out: &mut BytesMut) {
        let Self { serialization, header, body } = self;
        // The lengths fit: `decode` limits a frame to less than 4 GiB and a header to less than 16 MiB.
        out.put_u32((4 + header.len() + body.len()) as u32);
        out.put_u32((*serialization as u32) << 24 | header.len() as u32);
        out.put_slice(header);
        out.put_slice(body);
    }
}

/// Reasons for which bytes are not a valid frame. The connection has to be closed, as the start of the next frame is
/// unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("the frame has {len} bytes, but the limit is {max}")]
    TooLong { len: usize, max: usize },
    #[error(
        "the frame has only {len} bytes, so it cannot even contain the field with the length of its header"
    )]
    TooShort { len: usize },
    #[error("the header claims to have {header} bytes, but only {available} bytes of the frame are left")]
    HeaderBeyondFrame { header: usize, available: usize },
    #[error("the header has {header} bytes, but the limit is {HEADER_LEN_MAX}")]
    HeaderTooLong { header: usize },
    #[error("unknown header serialization {found}")]
    Serialization { found: u8 },
}

/// Removes the first frame from `buf` and returns it, or `None` while it is incomplete.
///
/// The lengths are checked as soon as the length fields have arrived, so the caller never buffers data for an invalid length.
/// `max_frame` includes the length field, like [`FRAME_LEN_MAX`].
pub fn decode(buf: &mut BytesMut, max_frame: usize) -> Result<Option<RawFrame>, FrameError> {
    let Some((len, rest)) = buf.split_first_chunk::<4>() else { return Ok(None) };
    // If `usize` has 32 bits, the sum below could overflow. It then saturates and exceeds the limit anyway.
    let len = usize::try_from(u32::from_be_bytes(*len)).unwrap_or(usize::MAX);
    if len.saturating_add(4) > max_frame {
        return Err(FrameError::TooLong { len: len.saturating_add(4), max: max_frame });
    }
    if len < 4 {
        return Err(FrameError::TooShort { len });
    }
    let Some(word) = rest.first_chunk::<4>() else { return Ok(None) };
    let serialization = match word[0] {
        0 => Serialization::Json,
        1 => Serialization::RocketMq,
        found => return Err(FrameError::Serialization { found }),
    };
    let header = (u32::from_be_bytes(*word) & 0x00FF_FFFF) as usize;
    if header > len - 4 {
        return Err(FrameError::HeaderBeyondFrame { header, available: len - 4 });
    }
    if header > HEADER_LEN_MAX {
        return Err(FrameError::HeaderTooLong { header });
    }
    if buf.len() < 4 + len {
        return Ok(None);
    }
    buf.advance(FRAME_PREFIX_LEN);
    let mut body = buf.split_to(4 + len - FRAME_PREFIX_LEN).freeze();
    let header = body.split_to(header);
    Ok(Some(RawFrame { serialization, header, body }))
}

/// Returns the number of bytes that the first frame in `buf` still lacks, so that the caller can reserve them. Returns
/// `None` if its length is not known yet.
pub fn missing_bytes(buf: &[u8]) -> Option<usize> {
    let len = u32::from_be_bytes(*buf.first_chunk::<4>()?) as usize;
    Some(len.saturating_add(4).saturating_sub(buf.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Encodes a frame. `kind` is the number of the header's serialization.
    fn frame(kind: u8, header: &[u8], body: &[u8]) -> Vec<u8> {
        let mut out = ((4 + header.len() + body.len()) as u32).to_be_bytes().to_vec();
        out.extend((header.len() as u32 | u32::from(kind) << 24).to_be_bytes());
        out.extend(header);
        out.extend(body);
        out
    }

    /// Returns the error from decoding `bytes` with a frame length limit of `max`.
    fn decode_error(bytes: &[u8], max: usize) -> FrameError {
        decode(&mut BytesMut::from(bytes), max).unwrap_err()
    }

    #[test]
    fn invalid_lengths_are_refused() {
        assert_eq!(
            decode_error(&[0xFF; 4], FRAME_LEN_MAX),
            FrameError::TooLong { len: 0x1_0000_0003, max: FRAME_LEN_MAX }
        );
        assert_eq!(decode_error(&[0, 0, 0, 3], FRAME_LEN_MAX), FrameError::TooShort { len: 3 });
        assert_eq!(
            decode_error(&[0, 0, 0, 8, 2, 0, 0, 0], FRAME_LEN_MAX),
            FrameError::Serialization { found: 2 }
        );
        assert_eq!(
            decode_error(&[0, 0, 0, 8, 0, 0, 0, 5], FRAME_LEN_MAX),
            FrameError::HeaderBeyondFrame { header: 5, available: 4 }
        );
        let header = HEADER_LEN_MAX + 1;
        let mut long = ((header + 4) as u32).to_be_bytes().to_vec();
        long.extend((header as u32).to_be_bytes());
        assert_eq!(decode_error(&long, FRAME_LEN_MAX), FrameError::HeaderTooLong { header });
    }

    #[test]
    fn limit_includes_the_length_field() {
        let bytes = frame(0, b"ab", b"cd");
        assert!(decode(&mut BytesMut::from(&bytes[..]), bytes.len()).unwrap().is_some());
        let error = FrameError::TooLong { len: bytes.len(), max: bytes.len() - 1 };
        assert_eq!(decode_error(&bytes, bytes.len() - 1), error);
        assert_eq!(missing_bytes(&bytes[..5]), Some(bytes.len() - 5));
    }

    proptest! {
        #[test]
        fn frames_in_one_buffer_are_decoded_one_by_one(parts in proptest::collection::vec((0_u8..2, proptest::collection::vec(any::<u8>(), 0..9), proptest::collection::vec(any::<u8>(), 0..9)), 1..5)) {
            let bytes: Vec<u8> = parts.iter().flat_map(|(kind, header, body)| frame(*kind, header, body)).collect();
            // The bytes arrive one by one, as from a slow sender.
            let (mut buf, mut read) = (BytesMut::new(), Vec::new());
            for byte in bytes {
                buf.extend_from_slice(&[byte]);
                while let Some(frame) = decode(&mut buf, FRAME_LEN_MAX).unwrap() {
                    read.push((frame.serialization as u8, frame.header.to_vec(), frame.body.to_vec()));
                }
            }
            prop_assert_eq!(read, parts);
            prop_assert!(buf.is_empty());
        }

        #[test]
        fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let mut buf = BytesMut::from(&bytes[..]);
            while let Ok(Some(_)) = decode(&mut buf, 64) {}
        }
    }
}
