//! Overwrites the header `:authority` of incoming calls before the HTTP/2 library reads it.
//!
//! The Go and Python clients put their whole list of addresses into that header, and the library refuses such a call. A broker has no
//! use for the value. It is replaced by as many letters as it has bytes, so no length changes, and nothing has to be buffered. Frames
//! are not validated here: the library still does that.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

const PREFACE_BYTES: usize = 24;
const NAME: &[u8] = b":authority";
/// The index of that name in HPACK's static table (RFC 7541).
const NAME_INDEX: u8 = 1;

const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

/// Reads the bytes that a client sends on an HTTP/2 connection, from their beginning.
#[derive(Debug)]
pub struct AuthorityMask<R> {
    reader: R,
    frame: Frame,
    field: Field,
}

/// The unread rest of the current frame, in the order in which its parts arrive.
#[derive(Debug, Default)]
struct Frame {
    has_padding_length: bool,
    before_fields: usize,
    fields: usize,
    after_fields: usize,
    next_header: [u8; 9],
    next_header_len: usize,
}

/// The position within a header field. A field can span several frames.
#[derive(Clone, Copy, Debug)]
enum Field {
    Start,
    /// The rest of an index, or of a table size.
    Number {
        has_value: bool,
    },
    LengthStart(Text),
    Length {
        text: Text,
        length: usize,
        shift: u32,
    },
    Text {
        text: Text,
        left: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Text {
    /// A name whose bytes so far are those of [`NAME`].
    MatchingName,
    OtherName,
    Authority,
    OtherValue,
}

impl<R> AuthorityMask<R> {
    pub fn new(reader: R) -> Self {
        Self { reader, frame: Frame { after_fields: PREFACE_BYTES, ..Frame::default() }, field: Field::Start }
    }

    /// Masks the next bytes of the connection.
    pub fn mask(&mut self, mut bytes: &mut [u8]) {
        let frame = &mut self.frame;
        while let Some(&first) = bytes.first() {
            let available = bytes.len();
            let take = |left: &mut usize| {
                let count = available.min(*left);
                *left -= count;
                count
            };
            let count = if frame.has_padding_length {
                frame.has_padding_length = false;
                frame.after_fields = frame.fields.min(first.into());
                frame.fields -= frame.after_fields;
                1
            } else if frame.before_fields > 0 {
                take(&mut frame.before_fields)
            } else if frame.fields > 0 {
                let count = take(&mut frame.fields);
                self.field = self.field.after_all(&mut bytes[..count]);
                count
            } else if frame.after_fields > 0 {
                take(&mut frame.after_fields)
            } else {
                frame.add_to_header(first);
                1
            };
            bytes = &mut bytes[count..];
        }
    }
}

impl Frame {
    fn add_to_header(&mut self, byte: u8) {
        self.next_header[self.next_header_len] = byte;
        self.next_header_len = (self.next_header_len + 1) % self.next_header.len();
        if self.next_header_len > 0 {
            return;
        }
        let [high, middle, low, kind, flags, ..] = self.next_header;
        let length = usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
        match kind {
            HEADERS => {
                self.has_padding_length = flags & PADDED != 0 && length > 0;
                let rest = length - usize::from(self.has_padding_length);
                self.before_fields = if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES.min(rest) };
                self.fields = rest - self.before_fields;
            }
            CONTINUATION => self.fields = length,
            _ => self.after_fields = length,
        }
    }
}

impl Field {
    /// Like [`Self::after`] for each byte, but passes the texts of other headers in one step.
    fn after_all(mut self, bytes: &mut [u8]) -> Self {
        let mut position = 0;
        while position < bytes.len() {
            if let Self::Text { text: text @ (Text::OtherName | Text::OtherValue), left } = self {
                let passed = left.min(bytes.len() - position);
                self = Self::within(text, left - passed);
                position += passed;
            } else {
                self = self.after(&mut bytes[position]);
                position += 1;
            }
        }
        self
    }

    /// Returns the position after a byte, which it masks if necessary.
    fn after(self, byte: &mut u8) -> Self {
        let (low_bits, has_high_bit) = (usize::from(*byte & 0x7f), *byte & 0x80 != 0);
        match self {
            Self::Start => Self::beginning_with(*byte),
            Self::Number { .. } if has_high_bit => self,
            Self::Number { has_value: true } => Self::LengthStart(Text::OtherValue),
            Self::Number { has_value: false } => Self::Start,
            Self::LengthStart(mut text) => {
                // The high bit means Huffman code. No client uses it for this name.
                match text {
                    Text::Authority => *byte &= 0x7f,
                    Text::MatchingName if usize::from(*byte) != NAME.len() => text = Text::OtherName,
                    _ => {}
                }
                if low_bits == 0x7f {
                    Self::Length { text, length: low_bits, shift: 0 }
                } else {
                    Self::within(text, low_bits)
                }
            }
            Self::Length { text, length, shift } => {
                let length = length.saturating_add(low_bits.checked_shl(shift).unwrap_or(0));
                if has_high_bit {
                    Self::Length { text, length, shift: shift.saturating_add(7) }
                } else {
                    Self::within(text, length)
                }
            }
            Self::Text { mut text, left } => {
                match text {
                    Text::Authority => *byte = b'a',
                    Text::MatchingName if *byte != NAME[NAME.len() - left] => text = Text::OtherName,
                    _ => {}
                }
                Self::within(text, left - 1)
            }
        }
    }

    fn beginning_with(byte: u8) -> Self {
        let (index_mask, has_value) = match byte.leading_zeros() {
            0 => (0x7f, false),
            1 => (0x3f, true),
            2 => (0x1f, false),
            _ => (0x0f, true),
        };
        match byte & index_mask {
            index if index == index_mask => Self::Number { has_value },
            _ if !has_value => Self::Start,
            0 => Self::LengthStart(Text::MatchingName),
            NAME_INDEX => Self::LengthStart(Text::Authority),
            _ => Self::LengthStart(Text::OtherValue),
        }
    }

    fn within(text: Text, left: usize) -> Self {
        match text {
            _ if left > 0 => Self::Text { text, left },
            Text::MatchingName => Self::LengthStart(Text::Authority),
            Text::OtherName => Self::LengthStart(Text::OtherValue),
            Text::Authority | Text::OtherValue => Self::Start,
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for AuthorityMask<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.reader).poll_read(cx, buffer))?;
        self.mask(&mut buffer.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, parts: &[&[u8]]) -> Vec<u8> {
        let payload = parts.concat();
        [&u32::try_from(payload.len()).unwrap().to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], &payload]
            .concat()
    }

    /// Returns a connection with three authorities, among bytes that resemble one.
    fn connection(plain: &[u8], huffman: &[u8], long: &[u8]) -> Vec<u8> {
        let lookalike: &[u8] = b"\x41\x03a,b";
        [
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
            frame(0, 0, &[lookalike]),
            frame(
                HEADERS,
                4,
                &[b"\x3f\xe1\x1f\x83\x40\x0a:authority", plain, b"\x00\x0a:authorizy\x05", lookalike],
            ),
            frame(HEADERS, 4 | PADDED | PRIORITY, &[&[5], lookalike, b"\xff\x01\x41", huffman, lookalike]),
            frame(HEADERS, 0, &[b"\x7f\x01\x05", lookalike, b"\x01", &long[..9]]),
            frame(CONTINUATION, 4, &[&long[9..], b"\x44\x05", lookalike]),
        ]
        .concat()
    }

    #[test]
    fn only_authorities_change_however_the_bytes_arrive() {
        let long = |first: u8, byte: u8| [&[first, 0x81, 0x01][..], &[byte; 256]].concat();
        let expected = connection(b"\x07aaaaaaa", b"\x03aaa", &long(0x7f, b'a'));
        for size in [1, 2, 7, 1000] {
            let mut bytes = connection(b"\x07a:1,b:2", b"\x83\x08\x9d\x5c", &long(0xff, 0x08));
            let mut mask = AuthorityMask::new(());
            bytes.chunks_mut(size).for_each(|chunk| mask.mask(chunk));
            assert_eq!(bytes, expected, "in chunks of {size}");
        }
    }
}
