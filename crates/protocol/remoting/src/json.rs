//! A fast JSON scanner for headers. It finds strings and values in place, and writes strings and numbers.
//!
//! It supports only the JSON that clients usually write. For everything else that Java accepts it returns
//! [`UnusualJson`], and the caller uses [`crate::fastjson`].

use bytes::{BufMut, BytesMut};

/// Values that are skipped may nest at most this deep.
const DEPTH_MAX: usize = 32;

/// A range of the scanned text. For a string, the range excludes the quotes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TextSpan {
    pub(crate) start: u32,
    pub(crate) len: u32,
    /// True if the range contains a backslash.
    pub(crate) escaped: bool,
}

/// The error for a text that this scanner does not support. [`crate::fastjson`] may still be able to read it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UnusualJson;

/// The type of the next value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JsonType {
    String,
    Number,
    Bool,
    Null,
    Other,
}

/// Reads JSON from front to back. The text has to be UTF-8 and shorter than 4 GiB.
pub(crate) struct Scanner<'a> {
    text: &'a [u8],
    at: usize,
}

impl<'a> Scanner<'a> {
    pub(crate) fn new(text: &'a [u8]) -> Self {
        Self { text, at: 0 }
    }

    fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    #[inline]
    fn skip_space(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
    }

    /// Skips white space. If the next byte is `byte`, consumes it and returns true.
    #[inline]
    pub(crate) fn accept(&mut self, byte: u8) -> bool {
        // Fast path: most clients write no white space, so the next byte decides.
        match self.peek() {
            Some(next) if next == byte => {
                self.at += 1;
                true
            }
            Some(next) if next > b' ' => false,
            _ => self.accept_after_space(byte),
        }
    }

    /// Skips whitespace, then consumes `byte` if it comes next. Returns true if it was consumed.
    #[cold]
    fn accept_after_space(&mut self, byte: u8) -> bool {
        self.skip_space();
        let found = self.peek() == Some(byte);
        self.at += usize::from(found);
        found
    }

    #[inline]
    fn expect(&mut self, byte: u8) -> Result<(), UnusualJson> {
        if self.accept(byte) { Ok(()) } else { Err(UnusualJson) }
    }

    /// Returns true if only white space is left.
    pub(crate) fn at_end(&mut self) -> bool {
        self.skip_space();
        self.at == self.text.len()
    }

    /// Returns the bytes of a range, with escapes as they are written.
    pub(crate) fn bytes(&self, span: TextSpan) -> &'a [u8] {
        &self.text[span.start as usize..(span.start + span.len) as usize]
    }

    /// Reads an object, starting at its opening brace. Calls `member` with each key, and `member` must consume the value that
    /// follows.
    #[inline(always)]
    pub(crate) fn object(
        &mut self,
        mut member: impl FnMut(&mut Self, TextSpan) -> Result<(), UnusualJson>,
    ) -> Result<(), UnusualJson> {
        self.expect(b'{')?;
        if self.accept(b'}') {
            return Ok(());
        }
        loop {
            let key = self.key()?;
            member(self, key)?;
            if self.accept(b'}') {
                return Ok(());
            }
            self.expect(b',')?;
        }
    }

    /// Consumes a key with its colon, and returns the key's range.
    #[inline(always)]
    fn key(&mut self) -> Result<TextSpan, UnusualJson> {
        // Most keys of a send are single letters.
        if let Some([b'"', b'a'..=b'z', b'"', b':']) = self.text[self.at..].first_chunk() {
            self.at += 4;
            return Ok(TextSpan { start: self.at as u32 - 3, len: 1, escaped: false });
        }
        let key = self.string()?;
        self.expect(b':').map(|()| key)
    }

    /// Consumes a string and returns its range, without the quotes.
    #[inline(always)]
    pub(crate) fn string(&mut self) -> Result<TextSpan, UnusualJson> {
        self.expect(b'"')?;
        let (start, mut rest, mut escaped) = (self.at, &self.text[self.at..], false);
        loop {
            rest = match &rest[quote_or_backslash(rest)..] {
                [b'"', after @ ..] => {
                    self.at = self.text.len() - after.len();
                    return Ok(TextSpan { start: start as u32, len: (self.at - 1 - start) as u32, escaped });
                }
                // Each property of a message has two of these.
                [_, b'u', b'0', b'0', b'0', b'1' | b'2', after @ ..] => after,
                [_, b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', after @ ..] => after,
                [_, b'u', digits @ ..] if parse_four_hex_digits(digits).is_some() => &digits[4..],
                _ => return Err(UnusualJson),
            };
            escaped = true;
        }
    }

    /// Consumes an integer and returns its value.
    #[inline]
    pub(crate) fn integer(&mut self) -> Result<i32, UnusualJson> {
        self.skip_space();
        let start = self.at;
        self.skip_number()?;
        parse_i64(&self.text[start..self.at]).and_then(|number| number.try_into().ok()).ok_or(UnusualJson)
    }

    /// Returns the type of the next value without consuming the value.
    #[inline]
    pub(crate) fn kind(&mut self) -> JsonType {
        self.skip_space();
        match self.peek() {
            Some(b'"') => JsonType::String,
            Some(b'-' | b'0'..=b'9') => JsonType::Number,
            Some(b't' | b'f') => JsonType::Bool,
            Some(b'n') => JsonType::Null,
            _ => JsonType::Other,
        }
    }

    /// Skips a value of any type and returns its range. For a string, the range excludes the quotes.
    #[inline(always)]
    pub(crate) fn value(&mut self) -> Result<TextSpan, UnusualJson> {
        if self.peek() == Some(b'"') { self.string() } else { self.nested_value(0) }
    }

    /// Like [`Self::value`], for a value inside `depth` enclosing objects or arrays that are being skipped.
    fn nested_value(&mut self, depth: usize) -> Result<TextSpan, UnusualJson> {
        if depth > DEPTH_MAX {
            return Err(UnusualJson);
        }
        self.skip_space();
        let start = self.at;
        match self.peek() {
            Some(b'"') => return self.string(),
            Some(b'{') => self.object(|scanner, _| scanner.nested_value(depth + 1).map(drop))?,
            Some(b'[') => self.skip_array(depth)?,
            Some(b't') => self.skip_literal(b"true")?,
            Some(b'f') => self.skip_literal(b"false")?,
            Some(b'n') => self.skip_literal(b"null")?,
            Some(b'-' | b'0'..=b'9') => self.skip_number()?,
            _ => return Err(UnusualJson),
        }
        Ok(TextSpan { start: start as u32, len: (self.at - start) as u32, escaped: false })
    }

    fn skip_array(&mut self, depth: usize) -> Result<(), UnusualJson> {
        self.expect(b'[')?;
        if self.accept(b']') {
            return Ok(());
        }
        loop {
            self.nested_value(depth + 1)?;
            if self.accept(b']') {
                return Ok(());
            }
            self.expect(b',')?;
        }
    }

    fn skip_literal(&mut self, word: &[u8]) -> Result<(), UnusualJson> {
        if !self.text[self.at..].starts_with(word) {
            return Err(UnusualJson);
        }
        self.at += word.len();
        Ok(())
    }

    /// Moves past an integer. A fraction, an exponent or a letter after it is not supported.
    #[inline]
    fn skip_number(&mut self) -> Result<(), UnusualJson> {
        self.at += usize::from(self.peek() == Some(b'-'));
        let digits = self.text[self.at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.at += digits;
        match self.peek() {
            Some(b'.' | b'+' | b'-' | b'a'..=b'z' | b'A'..=b'Z') => Err(UnusualJson),
            _ if digits == 0 => Err(UnusualJson),
            _ => Ok(()),
        }
    }
}

/// Returns the position of the first quote or backslash, or the length if there is none. It compares eight bytes at
/// once.
#[inline]
fn quote_or_backslash(text: &[u8]) -> usize {
    /// The lowest bit of each of the eight bytes.
    const LOW_BITS: u64 = 0x0101_0101_0101_0101;
    /// The highest bit of each of the eight bytes.
    const HIGH_BITS: u64 = 0x8080_8080_8080_8080;
    // Sets the high bit of each zero byte. The lowest bit set is always correct; a borrow in the subtraction can cause false
    // matches in higher bytes.
    let zeros = |word: u64| word.wrapping_sub(LOW_BITS) & !word & HIGH_BITS;
    let mut at = 0;
    while let Some(chunk) = text[at..].first_chunk::<8>() {
        let word = u64::from_le_bytes(*chunk);
        let hits = zeros(word ^ (LOW_BITS * b'"' as u64)) | zeros(word ^ (LOW_BITS * b'\\' as u64));
        if hits != 0 {
            return at + (hits.trailing_zeros() / 8) as usize;
        }
        at += 8;
    }
    let rest = &text[at..];
    at + rest.iter().position(|byte| matches!(byte, b'"' | b'\\')).unwrap_or(rest.len())
}

/// Parses a decimal number with an optional sign, as Java does. Spaces around it and numbers out of range give `None`.
#[inline]
pub(crate) fn parse_i64(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() {
        return None;
    }
    // A number with more digits than this may overflow. The value is accumulated as a negative number, because `i64::MIN` has no
    // positive counterpart.
    const DIGITS_WITHOUT_OVERFLOW_MAX: usize = 18;
    let mut value = 0_i64;
    for (at, digit) in digits.iter().enumerate() {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        let digit = i64::from(digit);
        value = if at < DIGITS_WITHOUT_OVERFLOW_MAX {
            value * 10 - digit
        } else {
            value.checked_mul(10)?.checked_sub(digit)?
        };
    }
    if negative { Some(value) } else { value.checked_neg() }
}

fn parse_four_hex_digits(text: &[u8]) -> Option<u32> {
    let digits = text.first_chunk::<4>()?;
    digits.iter().try_fold(0, |value, digit| Some(value << 4 | (*digit as char).to_digit(16)?))
}

/// Unescapes a string whose escapes the scanner has checked. An unpaired surrogate becomes U+FFFD.
pub(crate) fn unescape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    loop {
        // The search can only stop at a backslash or at the end, because an unescaped quote would have ended the string.
        let (plain, escape) = rest.split_at(quote_or_backslash(rest.as_bytes()));
        out.push_str(plain);
        let Some(escape) = escape.get(1..) else { return out };
        let bytes = escape.as_bytes();
        if let [b'u', b'0', b'0', b'0', digit @ (b'1' | b'2'), ..] = bytes {
            out.push(char::from(digit & 3));
            rest = &escape[5..];
            continue;
        }
        let (found, used) = match bytes.first() {
            Some(b'u') => unescape_unicode(bytes),
            Some(b'b') => ('\u{8}', 1),
            Some(b'f') => ('\u{c}', 1),
            Some(b'n') => ('\n', 1),
            Some(b'r') => ('\r', 1),
            Some(b't') => ('\t', 1),
            Some(other) => (*other as char, 1),
            None => return out,
        };
        out.push(found);
        rest = &escape[used..];
    }
}

/// Decodes a `\uXXXX` escape, or two that form a surrogate pair. `escape` starts at the `u`. Returns the character and the number
/// of bytes read.
fn unescape_unicode(escape: &[u8]) -> (char, usize) {
    let Some(unit) = parse_four_hex_digits(&escape[1..]) else { return (char::REPLACEMENT_CHARACTER, 1) };
    if let Some(found) = char::from_u32(unit) {
        return (found, 5);
    }
    let low = escape.get(5..).and_then(|next| next.strip_prefix(b"\\u")).and_then(parse_four_hex_digits);
    match low {
        Some(low @ 0xDC00..=0xDFFF) if unit < 0xDC00 => {
            let code = 0x1_0000 + ((unit - 0xD800) << 10) + (low - 0xDC00);
            (char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER), 11)
        }
        _ => (char::REPLACEMENT_CHARACTER, 5),
    }
}

/// Writes a string in quotes. Quotes, backslashes and control characters are escaped.
pub(crate) fn put_string(out: &mut BytesMut, text: &str) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    out.put_u8(b'"');
    let bytes = text.as_bytes();
    let mut done = 0;
    for (at, byte) in bytes.iter().enumerate() {
        if !needs_escape(*byte) {
            continue;
        }
        out.put_slice(&bytes[done..at]);
        done = at + 1;
        match byte {
            b'"' => out.put_slice(b"\\\""),
            b'\\' => out.put_slice(b"\\\\"),
            control => {
                let [high, low] = [control >> 4, control & 15].map(|half| DIGITS[usize::from(half)]);
                out.put_slice(&[b'\\', b'u', b'0', b'0', high, low]);
            }
        }
    }
    out.put_slice(&bytes[done..]);
    out.put_u8(b'"');
}

/// Returns true if a string needs no escapes. The loop has no early exit, so that the compiler uses vector instructions.
#[inline]
pub(crate) fn is_plain(text: &str) -> bool {
    text.bytes().fold(true, |is_plain, byte| is_plain & !needs_escape(byte))
}

#[inline]
fn needs_escape(byte: u8) -> bool {
    (byte < 0x20) | (byte == b'"') | (byte == b'\\')
}

/// Writes a number in decimal digits.
#[inline]
pub(crate) fn put_number(out: &mut BytesMut, value: impl itoa::Integer) {
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn escapes_of_every_kind_are_read() {
        let text = r#""a\"\\\/\b\f\n\r\t\u0001\u00fc\ud83d\ude00\ud83dx\ude00""#;
        let mut scanner = Scanner::new(text.as_bytes());
        let span = scanner.string().unwrap();
        assert!(span.escaped && scanner.at_end());
        let plain = std::str::from_utf8(scanner.bytes(span)).unwrap();
        assert_eq!(unescape(plain), "a\"\\/\u{8}\u{c}\n\r\t\u{1}\u{fc}\u{1F600}\u{FFFD}x\u{FFFD}");
    }

    #[test]
    fn bad_strings_and_values_are_refused() {
        for text in
            ["\"a", "\"\\", "\"\\x\"", "\"\\u12\"", "\"\\u12g4\"", "tru", "[1", "{\"a\"}", "{\"a\":}", ""]
        {
            assert!(Scanner::new(text.as_bytes()).value().is_err(), "{text}");
        }
        let deep = "[".repeat(1000);
        assert!(Scanner::new(deep.as_bytes()).value().is_err());
    }

    proptest! {
        #[test]
        fn strings_round_trip(text in "\\PC{0,12}[\u{0}-\u{20}\"\\\\]{0,6}\\PC{0,30}") {
            let mut out = BytesMut::new();
            put_string(&mut out, &text);
            prop_assert_eq!(serde_json::from_slice::<String>(&out).unwrap(), text.clone());
            let mut scanner = Scanner::new(&out);
            let span = scanner.string().unwrap();
            let inner = std::str::from_utf8(scanner.bytes(span)).unwrap();
            prop_assert_eq!(unescape(inner), text);
            prop_assert!(scanner.at_end());
        }

        #[test]
        fn scanner_skips_all_json_that_serde_accepts(text in "[\\[\\]{}\",:a1\\\\ntrue -]{0,30}") {
            let mut scanner = Scanner::new(text.as_bytes());
            let skipped = scanner.value().is_ok() && scanner.at_end();
            if serde_json::from_str::<serde_json::Value>(&text).is_ok() {
                prop_assert!(skipped);
            }
        }
    }
}
