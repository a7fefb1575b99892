//! The ext fields of a header. Names and values are ranges of the received header, and values are unescaped on access.

use std::borrow::Cow;

use bytes::Bytes;

use crate::json::{self, parse_i64};

/// A header may have at most this many ext fields. Headers from real clients have up to about 25.
pub const EXT_FIELDS_MAX: usize = 128;

/// The buffer that a [`TextRange`] points into.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TextSource {
    /// The received header.
    Header,
    /// The received header, where the range contains JSON escapes.
    HeaderEscaped,
    /// The `copied` buffer, which holds names and values that are not borrowed from the header.
    Copied,
}

#[derive(Debug, Clone, Copy)]
struct TextRange {
    text: TextSource,
    start: u32,
    len: u32,
}

/// Reasons for which an ext field cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FieldError {
    #[error("{field} is missing")]
    Missing { field: &'static str },
    #[error("{field} is {value:?}, not {expected}")]
    Invalid { field: &'static str, value: String, expected: &'static str },
}

impl FieldError {
    /// Creates the error for an invalid value. A long value is truncated to keep log lines short.
    pub fn invalid(field: &'static str, value: &str, expected: &'static str) -> Self {
        const SHOWN_VALUE_CHARS_MAX: usize = 64;
        Self::Invalid { field, value: value.chars().take(SHOWN_VALUE_CHARS_MAX).collect(), expected }
    }
}

/// A header's ext fields (RocketMQ's `extFields`): a list of names with string values. Decoded fields point into the received
/// header, and fields that are set later are copied.
#[derive(Debug, Clone, Default)]
pub struct Ext {
    header: Bytes,
    copied: String,
    entries: Vec<(TextRange, TextRange)>,
}

impl Ext {
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty list with the capacity for a usual request, which saves allocations.
    pub(crate) fn preallocated() -> Self {
        Self { entries: Vec::with_capacity(16), ..Self::default() }
    }

    /// Adds a field that was found in `header`. Both ranges must lie within the header and on character boundaries.
    /// After all fields were added, [`Ext::set_header`] has to be called with the header.
    ///
    /// Inlined, because passing the ranges through memory would cost more than the function's own work.
    #[inline(always)]
    pub(crate) fn push_span(&mut self, header: &[u8], key: json::TextSpan, value: json::TextSpan) {
        let key = if key.escaped { self.unescaped_key(header, key) } else { header_range(key) };
        self.entries.push((key, header_range(value)));
    }

    /// Adds a field whose name and value are copied, for text that does not appear verbatim in the received header. A later
    /// [`Ext::set_header`] does not affect the field.
    #[cold]
    pub(crate) fn push_copied(&mut self, key: &str, value: &str) {
        let key = self.copy_text(key);
        let value = self.copy_text(value);
        self.entries.push((key, value));
    }

    /// Stores an unescaped copy of a JSON key and returns the range of the copy.
    #[cold]
    fn unescaped_key(&mut self, header: &[u8], key: json::TextSpan) -> TextRange {
        let key = &header[key.start as usize..(key.start + key.len) as usize];
        let key = json::unescape(validated_str(key));
        self.copy_text(&key)
    }

    /// Sets the header to which the ranges of [`Ext::push_span`] refer.
    pub(crate) fn set_header(&mut self, header: Bytes) {
        self.header = header;
    }

    /// Returns a copy that does not share the received header's memory.
    pub(crate) fn with_own_memory(&self) -> Self {
        Self { header: Bytes::copy_from_slice(&self.header), ..self.clone() }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns a field's value, borrowed unless it has escapes. If a name occurs several times, the last occurrence wins.
    pub fn get(&self, key: &str) -> Option<Cow<'_, str>> {
        let found = self.entries.iter().rev().find(|(name, _)| self.bytes(*name) == key.as_bytes());
        found.map(|(_, value)| self.value(*value))
    }

    /// Iterates over the fields in the order of the header. A repeated name occurs several times.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Cow<'_, str>)> {
        self.entries.iter().map(|(key, value)| (self.text(*key), self.value(*value)))
    }

    /// Iterates over the fields without decoding them: names are bytes, and values are handles for [`Ext::resolve`]. Used by
    /// decoders that read all fields in one pass.
    pub(crate) fn raw_fields(&self) -> impl Iterator<Item = (&[u8], RawValue)> {
        self.entries.iter().map(|(key, value)| (self.bytes(*key), RawValue(*value)))
    }

    /// Returns the text of a field's value, with JSON escapes decoded.
    pub(crate) fn resolve(&self, value: RawValue) -> Cow<'_, str> {
        self.value(value.0)
    }

    /// Parses a value as an integer without unescaping it. Returns `None` if it is not a valid integer.
    #[inline]
    pub(crate) fn resolve_i64(&self, value: RawValue) -> Option<i64> {
        parse_i64(self.bytes(value.0))
    }

    /// Parses a value as a boolean, see [`parse_bool`].
    pub(crate) fn resolve_bool(&self, value: RawValue) -> bool {
        self.bytes(value.0) != b"false" && parse_bool(&self.resolve(value))
    }

    pub fn get_i32(&self, field: &'static str) -> Result<Option<i32>, FieldError> {
        self.parse_field(field, "a 32-bit number", |text| {
            parse_i64(text.as_bytes()).and_then(|n| i32::try_from(n).ok())
        })
    }

    pub fn get_i64(&self, field: &'static str) -> Result<Option<i64>, FieldError> {
        self.parse_field(field, "a 64-bit number", |text| parse_i64(text.as_bytes()))
    }

    /// Returns a field as a boolean, see [`parse_bool`].
    pub fn get_bool(&self, field: &str) -> Option<bool> {
        self.get(field).map(|text| parse_bool(&text))
    }

    /// Parses a field, or returns `None` if it is absent. `expected` describes a valid value in the error.
    fn parse_field<T>(
        &self,
        field: &'static str,
        expected: &'static str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, FieldError> {
        let Some(text) = self.get(field) else { return Ok(None) };
        parse(&text).map(Some).ok_or_else(|| FieldError::invalid(field, &text, expected))
    }

    /// Sets a field and removes older fields of this name.
    pub fn set(&mut self, key: &str, value: &str) -> &mut Self {
        self.remove(key).push_copied(key, value);
        self
    }

    /// Removes all fields of this name.
    pub fn remove(&mut self, key: &str) -> &mut Self {
        if let Some(at) = self.entries.iter().position(|(name, _)| self.bytes(*name) == key.as_bytes()) {
            self.entries.remove(at);
            self.remove(key);
        }
        self
    }

    fn copy_text(&mut self, text: &str) -> TextRange {
        let start = self.copied.len() as u32;
        self.copied.push_str(text);
        TextRange { text: TextSource::Copied, start, len: text.len() as u32 }
    }

    #[inline]
    fn bytes(&self, range: TextRange) -> &[u8] {
        let (start, end) = (range.start as usize, (range.start + range.len) as usize);
        match range.text {
            TextSource::Header | TextSource::HeaderEscaped => &self.header[start..end],
            TextSource::Copied => &self.copied.as_bytes()[start..end],
        }
    }

    /// Returns the text in `range` as stored, without decoding JSON escapes.
    fn text(&self, range: TextRange) -> &str {
        validated_str(self.bytes(range))
    }

    /// Returns the text in `range`, with JSON escapes decoded.
    fn value(&self, range: TextRange) -> Cow<'_, str> {
        let text = self.text(range);
        if range.text == TextSource::HeaderEscaped {
            Cow::Owned(json::unescape(text))
        } else {
            Cow::Borrowed(text)
        }
    }
}

/// Converts bytes that are known to be valid UTF-8, because the decoder has checked them or they came from a string. Panics
/// otherwise.
pub(crate) fn validated_str(bytes: &[u8]) -> &str {
    simdutf8::basic::from_utf8(bytes).expect("checked when it was decoded")
}

/// A reference to a field's value, see [`Ext::raw_fields`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawValue(TextRange);

#[inline(always)]
fn header_range(span: json::TextSpan) -> TextRange {
    let text = if span.escaped { TextSource::HeaderEscaped } else { TextSource::Header };
    TextRange { text, start: span.start, len: span.len }
}

/// Two lists are equal if they have the same fields in the same order.
impl PartialEq for Ext {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<'a> FromIterator<(&'a str, &'a str)> for Ext {
    fn from_iter<I: IntoIterator<Item = (&'a str, &'a str)>>(fields: I) -> Self {
        let mut ext = Self::new();
        for (key, value) in fields {
            ext.set(key, value);
        }
        ext
    }
}

/// Parses a boolean as Java does: `true` (case-insensitive) is true, and everything else is false, including the 0 and 1 that
/// some clients write.
pub(crate) fn parse_bool(text: &str) -> bool {
    text.eq_ignore_ascii_case("true")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_set_replaced_and_removed() {
        let mut ext: Ext = [("a", "1"), ("b", "true"), ("a", "2")].into_iter().collect();
        assert_eq!((ext.len(), ext.get("a").as_deref()), (2, Some("2")));
        assert_eq!(
            (ext.get_i32("a"), ext.get_bool("b"), ext.get_i64("c")),
            (Ok(Some(2)), Some(true), Ok(None))
        );
        let error = FieldError::Invalid { field: "b", value: "true".into(), expected: "a 32-bit number" };
        assert_eq!(ext.get_i32("b"), Err(error));
        assert_eq!(ext.remove("a").get("a"), None);
    }

    #[test]
    fn numbers_are_read_as_java_does() {
        for (text, value) in [
            ("0", Some(0)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775807", Some(i64::MAX)),
            ("9223372036854775808", None),
            ("+5", Some(5)),
            ("", None),
            ("-", None),
            (" 1", None),
            ("1.0", None),
        ] {
            assert_eq!(parse_i64(text.as_bytes()), value, "{text:?}");
        }
    }
}
