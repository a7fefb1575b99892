//! Java properties: the format of RocketMQ's `broker.conf`, and of settings in requests and answers.

use std::fmt::Display;

/// One key with its value. As in Java, the value keeps trailing spaces, quotes and apparent comments.
#[derive(Debug, PartialEq, Eq)]
pub struct Property {
    pub line: usize,
    pub key: String,
    pub raw_value: String,
}

impl Property {
    /// Returns the value that its author meant: without surrounding spaces, quotes, and a comment at its end.
    pub fn value(&self) -> &str {
        let text = &self.raw_value;
        let comment =
            text.match_indices('#').find(|(at, _)| *at == 0 || text[..*at].ends_with(char::is_whitespace));
        let text = comment.map_or(&**text, |(at, _)| &text[..at]).trim();
        let unquoted = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
        unquoted('"').or_else(|| unquoted('\'')).unwrap_or(text)
    }
}

/// Iterates over names and values, without the spaces around them.
pub fn read(text: &str) -> impl Iterator<Item = (String, String)> {
    parse(text).map(|property| (property.key, property.raw_value.trim().to_owned()))
}

/// Formats the settings as `NAME=VALUE` lines.
pub fn write<N: Display, V: Display>(settings: impl IntoIterator<Item = (N, V)>) -> String {
    settings.into_iter().map(|(name, value)| format!("{name}={value}\n")).collect()
}

/// Parses lines that end with line feeds. All are valid: one without a separator is a key without a value.
pub fn parse(text: &str) -> impl Iterator<Item = Property> {
    let mut lines = (1..).zip(text.lines().map(str::trim_start));
    std::iter::from_fn(move || {
        let (line, mut part) = lines.find(|(_, text)| !text.is_empty() && !text.starts_with(['#', '!']))?;
        let mut joined = String::new();
        while (part.len() - part.trim_end_matches('\\').len()) % 2 == 1 {
            joined.push_str(&part[..part.len() - 1]);
            part = lines.next().map_or("", |(_, next)| next);
        }
        joined.push_str(part);
        let (key, value) = split(&joined);
        Some(Property { line, key: unescape(key), raw_value: unescape(value) })
    })
}

/// Splits a line at the first `=`, `:` or space that is not escaped.
fn split(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let is_separator = |c: char| {
        let was_escaped = is_escaped;
        is_escaped = c == '\\' && !was_escaped;
        !was_escaped && (c == '=' || c == ':' || c.is_whitespace())
    };
    let (key, rest) = line.split_at(line.find(is_separator).unwrap_or(line.len()));
    let rest = rest.trim_start();
    (key, rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start())
}

/// Resolves escapes. A malformed `\u`, as in the path `C:\users`, stays as it is.
fn unescape(text: &str) -> String {
    let (mut units, mut chars) = (Vec::new(), text.chars());
    while let Some(c) = chars.next() {
        let plain = match if c == '\\' { chars.next() } else { None } {
            None => c,
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('f') => '\u{C}',
            Some('u') => {
                let rest = chars.as_str();
                if let Some(unit) = rest.get(..4).and_then(|digits| u16::from_str_radix(digits, 16).ok()) {
                    units.push(unit);
                    chars = rest[4..].chars();
                    continue;
                }
                units.push(u16::from(b'\\'));
                'u'
            }
            Some(other) => other,
        };
        units.extend_from_slice(plain.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16_lossy(&units)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_as_java_reads_them() {
        let text = "# a \\\n! b\na=1\n b : 2 \nc 3\nd\ne\\:f=h\\:1;\\\n   h\\:2\ng==\\u00e9\\t\\\\\nh=C:\\users\ni=\\";
        let read: Vec<_> = parse(text).map(|p| format!("{} {}|{}", p.line, p.key, p.raw_value)).collect();
        assert_eq!(
            read,
            ["3 a|1", "4 b|2 ", "5 c|3", "6 d|", "7 e:f|h:1;h:2", "9 g|=é\t\\", "10 h|C:\\users", "11 i|"]
        );
    }

    #[test]
    fn value_leaves_out_spaces_quotes_and_comments() {
        let values: Vec<_> =
            parse("a=48 # hours\na='x y'\u{A0}\na=x#1\na=#\na=\"").map(|p| p.value().to_owned()).collect();
        assert_eq!(values, ["48", "x y", "x#1", "", "\""]);
    }

    #[test]
    fn spaces_comments_and_empty_lines_are_ignored() {
        let read: Vec<_> = read("a = 1\r\n\n# b=2\n c\nd=e=f").collect();
        assert_eq!(
            read,
            [("a", "1"), ("c", ""), ("d", "e=f")].map(|(name, value)| (name.into(), value.into()))
        );
        assert_eq!(write(read), "a=1\nc=\nd=e=f\n");
    }
}
