//! Makes users' text safe to show, and writes numbers for people.

use std::fmt::Write;

use serde::Serialize;
use serde_json::Value;

use crate::language::{NameKind, term};

/// Returns true for a character that a terminal executes, or that changes the direction or the lines of the text around it.
fn is_active(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Formats bytes as one line that is safe to show. Printable text is unchanged, including backslashes, so that JSON remains valid.
/// Control characters, Unicode line separators and bidirectional controls, and invalid UTF-8 become escapes such as `\n` and `\x1b`.
pub fn one_line(bytes: impl AsRef<[u8]>) -> String {
    escape(bytes.as_ref(), &[])
}

/// Like [`one_line`], but keeps line breaks and tabs.
pub fn many_lines(bytes: impl AsRef<[u8]>) -> String {
    escape(bytes.as_ref(), &['\n', '\t'])
}

fn escape(bytes: &[u8], kept: &[char]) -> String {
    let escape_byte = |byte: u8| std::ascii::escape_default(byte).map(char::from);
    let mut line = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                c if !is_active(c) || kept.contains(&c) => line.push(c),
                // The cast is lossless, because the character is ASCII.
                c if c.is_ascii() => line.extend(escape_byte(c as u8)),
                c => line.extend(c.escape_unicode()),
            }
        }
        line.extend(chunk.invalid().iter().copied().flat_map(escape_byte));
    }
    line
}

/// Cuts text to `chars_max` characters, and marks the cut.
pub fn shortened(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Quotes the start of a user's text for an error.
pub fn quoted(text: &str) -> String {
    format!("\"{}\"", one_line(shortened(text, 128)))
}

/// Returns a setting's value for a sentence, in which an empty one would leave a gap.
pub fn visible_value(value: &str) -> &str {
    if value.is_empty() { "\"\"" } else { value }
}

/// Escapes the characters that JSON allows in strings but a terminal would interpret. The value stays the same.
pub fn safe_json(json: &str) -> String {
    let mut safe = String::with_capacity(json.len());
    for c in json.chars() {
        if c > '~' && is_active(c) {
            // Writing to a string cannot fail.
            let _ = write!(safe, "\\u{:04x}", c as u32);
        } else {
            safe.push(c);
        }
    }
    safe
}

/// Indents a JSON object or array, or returns `None` if the bytes are none. Numbers, escapes and the order of keys stay as they are
/// written, which they would not in a parsed value.
pub fn indented_json(bytes: &[u8]) -> Option<String> {
    // Deeper levels are not indented further, so the result grows no faster than the text.
    const DEPTH_MAX: usize = 16;
    let json = std::str::from_utf8(bytes).ok().filter(|json| json.trim_start().starts_with(['{', '[']))?;
    serde_json::from_str::<serde::de::IgnoredAny>(json).ok()?;
    let (mut indented, mut depth, mut is_in_string, mut is_escaped, mut previous) =
        (String::new(), 0, false, false, ' ');
    for c in json.chars() {
        if is_in_string {
            (is_in_string, is_escaped) = (is_escaped || c != '"', !is_escaped && c == '\\');
        } else if c.is_whitespace() {
            continue;
        } else {
            let (has_opened, closes) = (matches!(previous, '{' | '['), matches!(c, '}' | ']'));
            depth = depth + usize::from(has_opened) - usize::from(closes);
            if has_opened != closes || previous == ',' {
                indented.push('\n');
                indented.push_str(&"  ".repeat(depth.min(DEPTH_MAX)));
            }
            indented.extend((previous == ':').then_some(' '));
            (is_in_string, previous) = (c == '"', c);
        }
        indented.push(c);
    }
    Some(indented)
}

/// Replaces JSON's escapes of characters beyond ASCII, such as `\u674e`, by these characters.
pub fn unescaped_json(json: &str) -> String {
    let mut plain = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(at) = rest.find('\\') {
        plain.push_str(&rest[..at]);
        rest = &rest[at..];
        let unit_at = |at: usize| u16::from_str_radix(rest.get(at..at + 6)?.strip_prefix("\\u")?, 16).ok();
        let len = match char::decode_utf16([0, 6].into_iter().map_while(unit_at)).next() {
            Some(Ok(c)) if !c.is_ascii() => {
                plain.push(c);
                6 * c.len_utf16()
            }
            _ => {
                let len = if rest.starts_with("\\\\") { 2 } else { 1 };
                plain.push_str(&rest[..len]);
                len
            }
        };
        rest = &rest[len..];
    }
    plain + rest
}

/// Returns the name that a variant of an enum has in JSON.
pub fn name_of(variant: &impl Serialize) -> String {
    if let Ok(Value::String(name)) = serde_json::to_value(variant) { name } else { String::new() }
}

/// Returns the word for a variant of an enum in the current language.
pub fn word_of(variant: &impl Serialize) -> String {
    term(&name_of(variant))
}

/// Writes a number with commas between its thousands.
pub fn format_number(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.char_indices() {
        text.extend((at > 0 && (digits.len() - at).is_multiple_of(3)).then_some(','));
        text.push(digit);
    }
    text
}

/// Writes a rate; small ones get a decimal.
pub fn format_rate(rate: f64) -> String {
    if rate > 0.0 && rate < 10.0 { format!("{rate:.1}") } else { format_number(rate.round() as u64) }
}

pub fn format_bytes(bytes: u64) -> String {
    match (bytes.checked_ilog2().unwrap_or(0) / 10).min(4) {
        0 => format!("{bytes} B"),
        power => format!(
            "{:.1} {}iB",
            bytes as f64 / (1u64 << (10 * power)) as f64,
            ["K", "M", "G", "T"][power as usize - 1]
        ),
    }
}

/// Writes a number with a noun, such as `1 queue` or `1,024 queues`.
pub fn counted(number: u64, noun: &str) -> String {
    let count = format_number(number);
    let translated = NameKind::Noun.translate(noun, &[("count", count.clone())]);
    translated.unwrap_or_else(|| format!("{count} {noun}{}", if number == 1 { "" } else { "s" }))
}

/// Writes bytes as lines of an offset, 16 bytes in hexadecimal, and their ASCII characters.
pub fn hex_dump(bytes: &[u8]) -> String {
    let line = |(row, bytes): (usize, &[u8])| {
        let hex: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let ascii: String = bytes
            .iter()
            .map(|byte| if matches!(byte, b' '..=b'~') { char::from(*byte) } else { '.' })
            .collect();
        format!("{:08x}  {:<47}  {ascii}", row * 16, hex.join(" "))
    };
    bytes.chunks(16).enumerate().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_unchanged_and_control_characters_are_escaped() {
        for (bytes, line) in [
            (&b"{\"a\": \"C:\\\\b\"}"[..], "{\"a\": \"C:\\\\b\"}"),
            ("gr\u{fc}n \u{1f600} \u{4f60}".as_bytes(), "gr\u{fc}n \u{1f600} \u{4f60}"),
            (b"a\tb\r\n\x1b[31m\x07\x7f\0", r"a\tb\r\n\x1b[31m\x07\x7f\x00"),
            ("\u{9b}2J \u{202e}x\u{200f}".as_bytes(), r"\u{9b}2J \u{202e}x\u{200f}"),
            (b"\xff\x00caf\xe9", r"\xff\x00caf\xe9"),
            (b"", ""),
        ] {
            assert_eq!(one_line(bytes), line);
        }
        assert_eq!(many_lines("a\tb\r\nc"), "a\tb\\r\nc");
    }

    #[test]
    fn safe_json_has_the_same_value_and_no_active_character() {
        let value = serde_json::json!(["\u{1b}[2J\u{7f}\u{9b}\u{202e}\\\u{2028}ü"]);
        let safe = safe_json(&value.to_string());
        assert!(!safe.chars().any(is_active), "{safe}");
        assert_eq!(serde_json::from_str::<Value>(&safe).unwrap(), value);
    }

    #[test]
    fn json_is_indented_as_it_is_written() {
        let indented = indented_json(br#" {"z":1.10,"a":[{}, "[,\"\\",12345678901234567890123]}"#).unwrap();
        let lines = [
            "{",
            r#"  "z": 1.10,"#,
            r#"  "a": ["#,
            "    {},",
            r#"    "[,\"\\","#,
            "    12345678901234567890123",
            "  ]",
            "}",
        ];
        assert_eq!(indented.lines().collect::<Vec<_>>(), lines);
        assert_eq!(
            [indented_json(b"17"), indented_json(b"{\"a\""), indented_json(b"[\xff]")],
            [None, None, None]
        );
    }

    #[test]
    fn numbers_and_sizes_are_readable() {
        assert_eq!([0, 999, 1000, 12_345_678].map(format_number), ["0", "999", "1,000", "12,345,678"]);
        assert_eq!(
            [0, 1023, 1536, u64::MAX].map(format_bytes),
            ["0 B", "1023 B", "1.5 KiB", "16777216.0 TiB"]
        );
    }

    #[test]
    fn only_whole_escapes_beyond_ascii_are_replaced() {
        assert_eq!(unescaped_json(r"\u674e\ud83d\ude00 \\\u00e9"), r"李😀 \\é");
        let kept = r"\u0022 \\u674e \ud83d \n \u67李 \";
        assert_eq!(unescaped_json(kept), kept);
    }
}
