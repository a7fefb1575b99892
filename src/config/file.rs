//! Reads the settings in a TOML file, in the encodings that editors save.

#![expect(clippy::disallowed_types, reason = "the settings are read before the world is created")]

use std::fs::File;
use std::io::Read;
use std::path::Path;

use raftmq_access::decode_text;
use toml::de::{DeTable, DeValue};

use super::assignment::{Assignment, ConfigError, Origin, printable};
use super::settings::Setting;

/// A larger file is refused. One with every setting and its description has some 10 KiB.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Returns the assignments in the file at `path`, and the problems of its other lines.
///
/// # Errors
/// The file cannot be read or is not TOML.
pub(super) fn read(path: &Path) -> Result<(Vec<Assignment>, Vec<String>), ConfigError> {
    parse(path, &read_text(path, " with --config")?)
}

/// Returns the [decoded](decode) text of a file of settings. Errors end with `place`, which tells where the file is named.
pub(crate) fn read_text(path: &Path, place: &str) -> Result<String, ConfigError> {
    let (mut bytes, file) = (Vec::new(), path.display());
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read {file}: {error}. Name a readable settings file{place}"))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(
            format!("{file} has more than 1 MiB, which is too large: name a settings file{place}").into()
        );
    }
    Ok(decode(&bytes))
}

/// Decodes UTF-8 or UTF-16, and turns all line endings into line feeds. Invalid bytes become U+FFFD, which does no harm in a
/// comment and is refused in a value.
pub(super) fn decode(bytes: &[u8]) -> String {
    decode_text(bytes).trim_start_matches('\u{FEFF}').replace("\r\n", "\n").replace('\r', "\n")
}

fn parse(path: &Path, text: &str) -> Result<(Vec<Assignment>, Vec<String>), ConfigError> {
    let line_ends: Vec<_> = text.match_indices('\n').map(|(at, _)| at).collect();
    let line_at = |position: usize| 1 + line_ends.partition_point(|end| *end < position);
    let lines: Vec<_> = text.lines().collect();
    let quote = |line: usize| {
        format!("{}:{line}: {}", path.display(), printable(lines.get(line - 1).unwrap_or(&"").trim()))
    };
    let table = DeTable::parse(text).map_err(|error| {
        let line = line_at(error.span().map_or(0, |span| span.start)).min(lines.len().max(1));
        format!("{}: {}", quote(line), syntax_advice(lines.get(line - 1).unwrap_or(&""), error.message()))
    })?;
    let mut entries: Vec<_> = table.get_ref().iter().collect();
    entries.sort_by_key(|(key, _)| key.span().start);
    let (mut assignments, mut problems) = (Vec::<Assignment>::new(), Vec::new());
    for (key, value) in entries {
        let line = line_at(key.span().start);
        match assignment_of(key.get_ref(), value.get_ref(), Origin::File { path: path.to_owned(), line }) {
            Ok(new) if assignments.iter().any(|earlier| earlier.setting.key == new.setting.key) => {
                problems.push(format!("{}: {REPEATED_KEY}", quote(line)));
            }
            Ok(new) => assignments.push(new),
            Err(problem) => problems.push(format!("{}: {problem}", quote(line))),
        }
    }
    Ok((assignments, problems))
}

const REPEATED_KEY: &str = "an earlier line has this setting already; remove one of the two lines";

/// Explains why a line is not TOML. `message` is the parser's own explanation.
fn syntax_advice(line: &str, message: &str) -> String {
    let key = line.split_once('=').map(|(key, _)| key.trim()).filter(|key| !key.contains(['"', '\'', '[']));
    match key.map(Setting::find) {
        _ if message.contains("duplicate") => REPEATED_KEY.to_owned(),
        _ if line.contains(['\u{201C}', '\u{201D}', '\u{2018}', '\u{2019}']) => {
            "expected straight quotes (\") in place of typographic ones".to_owned()
        }
        _ if line.contains(['\u{A0}', '\u{3000}', '\u{200B}', '\u{FEFF}']) => {
            "the line has a non-breaking, wide or invisible space; replace it with a plain space".to_owned()
        }
        Some(Err(unknown)) => unknown,
        _ => format!(
            "{}; expected key = value, with strings in quotes, such as flush = \"sync\"",
            printable(message)
        ),
    }
}

fn assignment_of(key: &str, value: &DeValue<'_>, origin: Origin) -> Result<Assignment, String> {
    if matches!(value, DeValue::Table(_)) {
        return Err(
            "sections are not supported in this file; write each setting as key = value, without a heading"
                .to_owned(),
        );
    }
    let setting = Setting::find(key)?;
    let value = match value {
        DeValue::Array(_) if setting.separator.is_empty() => {
            return Err("expected one value, not a list".to_owned());
        }
        DeValue::Array(items) => {
            let items: Result<Vec<_>, _> = items.iter().map(|item| text_of(item.get_ref())).collect();
            items?.join(setting.separator)
        }
        single => text_of(single)?,
    };
    Ok(Assignment { setting, value: value.into(), origin })
}

/// Returns a value as a flag would have it.
fn text_of(value: &DeValue<'_>) -> Result<String, String> {
    match value {
        DeValue::String(text) if text.contains(char::REPLACEMENT_CHARACTER) => {
            Err("the value has bytes that are not UTF-8; save the file as UTF-8".to_owned())
        }
        DeValue::String(text) => Ok(text.trim().to_owned()),
        DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix())
            .map(|number| number.to_string())
            .map_err(|_| "expected a smaller number".to_owned()),
        DeValue::Float(number) => Ok(number.as_str().to_owned()),
        DeValue::Boolean(is_on) => Ok(is_on.to_string()),
        _ => Err("expected a number, true, false, or a string in quotes".to_owned()),
    }
}
