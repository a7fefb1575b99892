//! Parses standard JSON, and the additional syntax that fastjson accepts.
//!
//! The additional syntax is:
//! * names without quotes or in single quotes, and numbers or whole objects as names
//! * strings in single quotes, and additional escapes
//! * comments, a byte order mark, superfluous commas, and arrays without commas
//! * numbers with a plus, leading zeros or a type suffix
//! * `undefined` and `NaN`, which become null

use std::borrow::Cow;

use super::Value;

/// Objects and arrays may be nested at most this deep.
const DEPTH_MAX: usize = 64;
/// Limits the number of values in a document, because a parsed value can take several times as much memory as its JSON text.
const VALUES_MAX: usize = 2 << 20;

/// A syntax error: the input is invalid even by fastjson's lenient rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{problem} at byte {at}")]
pub struct TextError {
    pub at: usize,
    pub problem: &'static str,
}

impl<'a> Value<'a> {
    /// Parses a complete JSON document, whose top-level value must be an object.
    pub(crate) fn read(text: &'a str) -> Result<Self, TextError> {
        let start = if text.starts_with('\u{feff}') { '\u{feff}'.len_utf8() } else { 0 };
        let mut reader = JsonReader { text, at: start, depth: 0, values: 0, in_key: false };
        if reader.peek_after_space()? != Some(b'{') {
            return reader.fail("no object");
        }
        let value = reader.read_value()?;
        match reader.peek_after_space()? {
            None => Ok(value),
            Some(_) => reader.fail("text after the object"),
        }
    }
}

struct JsonReader<'a> {
    text: &'a str,
    at: usize,
    depth: usize,
    values: usize,
    /// True while parsing an object that is used as a key. Such an object must not have objects as keys itself: each key is
    /// converted to a string, so every level would double the number of escapes.
    in_key: bool,
}

impl<'a> JsonReader<'a> {
    fn fail<T>(&self, problem: &'static str) -> Result<T, TextError> {
        Err(TextError { at: self.at, problem })
    }

    fn rest(&self) -> &'a [u8] {
        &self.text.as_bytes()[self.at..]
    }

    /// Skips comments and white space (any byte up to 0x20), and returns the next byte without consuming it.
    fn peek_after_space(&mut self) -> Result<Option<u8>, TextError> {
        loop {
            match self.rest() {
                [b'/', b'/', rest @ ..] => {
                    self.at += 2 + rest.iter().position(|byte| *byte == b'\n').unwrap_or(rest.len());
                }
                [b'/', b'*', rest @ ..] => match rest.windows(2).position(|end| end == b"*/") {
                    Some(len) => self.at += len + 4,
                    None => return self.fail("a comment is not closed"),
                },
                [byte, ..] if *byte <= b' ' => self.at += 1,
                rest => return Ok(rest.first().copied()),
            }
        }
    }

    /// Skips white space and comments. If the next byte is `byte`, consumes it and returns true.
    fn accept(&mut self, byte: u8) -> Result<bool, TextError> {
        let found = self.peek_after_space()? == Some(byte);
        self.at += usize::from(found);
        Ok(found)
    }

    fn read_value(&mut self) -> Result<Value<'a>, TextError> {
        self.values += 1;
        if self.values > VALUES_MAX {
            return self.fail("too many values");
        }
        match self.peek_after_space()? {
            Some(b'{') => self.read_nested(Self::read_object),
            Some(b'[') => self.read_nested(Self::read_array),
            Some(b'"' | b'\'') => Ok(Value::String(self.read_string()?)),
            Some(b'+' | b'-' | b'.' | b'0'..=b'9') => self.read_number(),
            _ => self.read_word(),
        }
    }

    /// Consumes an opening brace or bracket and calls `read` for the rest, enforcing [`DEPTH_MAX`].
    fn read_nested(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<Value<'a>, TextError>,
    ) -> Result<Value<'a>, TextError> {
        if self.depth == DEPTH_MAX {
            return self.fail("nested too deeply");
        }
        self.depth += 1;
        self.at += 1;
        let value = read(self)?;
        self.depth -= 1;
        Ok(value)
    }

    /// Reads an object after its opening brace.
    fn read_object(&mut self) -> Result<Value<'a>, TextError> {
        let mut members = Vec::new();
        loop {
            while self.accept(b',')? {}
            if self.accept(b'}')? {
                return Ok(Value::Object(members));
            }
            let key = self.read_member_name()?;
            if !self.accept(b':')? {
                return self.fail("no colon after a name");
            }
            members.push((key, self.read_value()?));
            if !matches!(self.peek_after_space()?, Some(b',' | b'}')) {
                return self.fail("no comma between members");
            }
        }
    }

    /// Reads an object member's key. A key that is itself an object is returned as compact JSON.
    fn read_member_name(&mut self) -> Result<Cow<'a, str>, TextError> {
        match self.peek_after_space()? {
            Some(b'"' | b'\'') => self.read_string(),
            Some(b'{') if self.in_key => self.fail("an object is used as a name inside another name"),
            Some(b'{') => {
                self.in_key = true;
                let object = self.read_value()?;
                self.in_key = false;
                Ok(Cow::Owned(object.into_text()))
            }
            _ => {
                let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || b"_$.-+".contains(byte);
                Ok(Cow::Borrowed(self.take_while(is_part, "no name")?))
            }
        }
    }

    /// Reads an array after its opening bracket.
    fn read_array(&mut self) -> Result<Value<'a>, TextError> {
        let mut elements = Vec::new();
        loop {
            while self.accept(b',')? {}
            if self.accept(b']')? {
                return Ok(Value::Array(elements));
            }
            elements.push(self.read_value()?);
        }
    }

    /// Consumes and returns the longest run of ASCII bytes for which `fits` is true. If the run is empty, fails with the message
    /// `otherwise`.
    fn take_while(
        &mut self,
        fits: impl Fn(&u8) -> bool,
        otherwise: &'static str,
    ) -> Result<&'a str, TextError> {
        let len = self.rest().iter().take_while(|byte| byte.is_ascii() && fits(byte)).count();
        if len == 0 {
            return self.fail(otherwise);
        }
        let start = self.at;
        self.at += len;
        Ok(&self.text[start..self.at])
    }

    /// Reads a keyword: `true`, `false`, `null`, `undefined` or `NaN`.
    fn read_word(&mut self) -> Result<Value<'a>, TextError> {
        let start = self.at;
        match self.take_while(u8::is_ascii_alphanumeric, "no value")? {
            "true" => Ok(Value::Bool(true)),
            "false" => Ok(Value::Bool(false)),
            "null" | "undefined" | "NaN" => Ok(Value::Null),
            _ => {
                self.at = start;
                self.fail("an unknown word")
            }
        }
    }

    /// Reads a number. A leading `+` and a Java type suffix such as `L` are dropped.
    fn read_number(&mut self) -> Result<Value<'a>, TextError> {
        self.at += usize::from(self.rest()[0] == b'+');
        let rest = self.rest();
        let start = self.at;
        let digits = |from: usize| rest[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        let sign = usize::from(rest.first() == Some(&b'-'));
        let whole = digits(sign);
        let mut len = sign + whole;
        let mut fraction = 0;
        if rest.get(len) == Some(&b'.') {
            fraction = digits(len + 1);
            len += 1 + fraction;
        }
        if whole + fraction == 0 {
            return self.fail("a number without digits");
        }
        if matches!(rest.get(len), Some(b'e' | b'E')) {
            len += 1 + usize::from(matches!(rest.get(len + 1), Some(b'+' | b'-')));
            len += digits(len);
        }
        self.at += len;
        let number = &self.text[start..self.at];
        self.at += usize::from(matches!(self.rest().first(), Some(b'L' | b'S' | b'B' | b'F' | b'D')));
        if self.rest().first().is_some_and(|byte| byte.is_ascii_alphanumeric() || b"+-._".contains(byte)) {
            return self.fail("a number with other characters after it");
        }
        Ok(Value::Number(number))
    }

    /// Reads a string in single or double quotes. It is borrowed if it has no escapes.
    fn read_string(&mut self) -> Result<Cow<'a, str>, TextError> {
        let quote = self.rest()[0];
        self.at += 1;
        let mut unescaped = String::new();
        let mut start = self.at;
        loop {
            let rest = self.rest();
            match rest.iter().position(|byte| *byte == quote || *byte == b'\\') {
                Some(len) => self.at += len,
                None => return self.fail("a string has no closing quote"),
            }
            let plain = &self.text[start..self.at];
            if self.rest()[0] == quote {
                self.at += 1;
                return Ok(if unescaped.is_empty() {
                    Cow::Borrowed(plain)
                } else {
                    Cow::Owned(unescaped + plain)
                });
            }
            unescaped.push_str(plain);
            self.read_escape(&mut unescaped)?;
            start = self.at;
        }
    }

    /// Reads an escape sequence, starting at its backslash.
    fn read_escape(&mut self, out: &mut String) -> Result<(), TextError> {
        let (found, len) = match self.rest().get(1) {
            Some(b'u') => return self.read_unicode_escape(out),
            Some(b'x') => (self.parse_hex_digits(2, 2)?, 4),
            Some(digit @ b'0'..=b'7') => (u32::from(digit - b'0'), 2),
            Some(b'b') => (0x8, 2),
            Some(b't') => (0x9, 2),
            Some(b'n') => (0xA, 2),
            Some(b'v') => (0xB, 2),
            Some(b'f' | b'F') => (0xC, 2),
            Some(b'r') => (0xD, 2),
            Some(same @ (b'"' | b'\'' | b'/' | b'\\')) => (u32::from(*same), 2),
            _ => return self.fail("an unknown escape"),
        };
        out.push(char::from_u32(found).unwrap_or(char::REPLACEMENT_CHARACTER));
        self.at += len;
        Ok(())
    }

    /// Reads a `\uXXXX` escape, or two that form a surrogate pair. An unpaired surrogate becomes U+FFFD.
    fn read_unicode_escape(&mut self, out: &mut String) -> Result<(), TextError> {
        let unit = self.parse_hex_digits(2, 4)?;
        self.at += 6;
        let pairs = (0xD800..0xDC00).contains(&unit) && self.rest().starts_with(b"\\u");
        let low = if pairs { self.parse_hex_digits(2, 4).ok() } else { None };
        let found = match low {
            Some(low @ 0xDC00..=0xDFFF) => {
                self.at += 6;
                0x1_0000 + ((unit - 0xD800) << 10) + (low - 0xDC00)
            }
            _ => unit,
        };
        out.push(char::from_u32(found).unwrap_or(char::REPLACEMENT_CHARACTER));
        Ok(())
    }

    /// Parses `len` hexadecimal digits, starting `skip` bytes after the current position.
    fn parse_hex_digits(&self, skip: usize, len: usize) -> Result<u32, TextError> {
        let Some(digits) = self.rest().get(skip..skip + len) else {
            return self.fail("an incomplete escape");
        };
        let read =
            digits.iter().try_fold(0, |value, digit| Some(value << 4 | (*digit as char).to_digit(16)?));
        read.map_or_else(|| self.fail("an escape that is not a number"), Ok)
    }
}
