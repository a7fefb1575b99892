//! Reads messages from the lines of a file or of standard input, as they arrive.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the user's file may be a pipe, and is not part of a node"
)]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Cursor, Read};
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use raftmq_access::decode_text;
use raftmq_api::text::quoted;
use raftmq_client::BODY_BYTES_MAX;
use raftmq_message::properties::names;
use serde_json::value::RawValue;
use tokio::sync::mpsc;

/// JSON needs up to six bytes for a byte of a body.
const LINE_BYTES_MAX: u64 = 7 * BODY_BYTES_MAX as u64;
/// A file in UTF-16 is converted as a whole.
const UTF16_BYTES_MAX: u64 = 256 << 20;
const LINES_AHEAD_MAX: usize = 16;
/// `raftmq message receive --json` prints these fields too. They describe the stored message, so a send ignores them.
const STORED_FIELDS: [&str; 7] = ["topic", "broker", "queue", "offset", "id", "stored_ms", "light_queues"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    Text,
    Json,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) body: Vec<u8>,
    pub(super) tag: Option<String>,
    /// Separated by spaces.
    pub(super) keys: Option<String>,
    pub(super) properties: BTreeMap<String, String>,
    pub(super) delay: Option<String>,
    pub(super) priority: Option<u32>,
    pub(super) lite_topic: Option<String>,
}

/// Gets each line with its place, such as `orders.txt:7`.
pub(super) type Receiver = mpsc::Receiver<(String, anyhow::Result<Line>)>;

/// Reads on a thread of its own, which may stay blocked on a pipe when the process ends.
pub(super) fn read(path: PathBuf, format: Option<Format>) -> Receiver {
    let (sender, receiver) = mpsc::channel(LINES_AHEAD_MAX);
    std::thread::spawn(move || {
        let name =
            if path.as_os_str() == "-" { "standard input".to_owned() } else { path.display().to_string() };
        let input: std::io::Result<Box<dyn Read>> = if path.as_os_str() == "-" {
            Ok(Box::new(std::io::stdin()))
        } else {
            File::open(&path).map(|file| Box::new(file) as _)
        };
        let visit = |number, line| sender.blocking_send((format!("{name}:{number}"), line)).is_ok();
        if let Err(error) =
            input.map_err(Into::into).and_then(|input| for_each_line(BufReader::new(input), format, visit))
        {
            // The receiver is gone only if the command has failed already.
            let _ = sender.blocking_send((name, Err(error)));
        }
    });
    receiver
}

/// Calls `visit` with each line that is not empty and its number, until it returns false. Without a format the lines are text,
/// unless they look like the pieces of one JSON document.
fn for_each_line(
    mut input: impl BufRead,
    format: Option<Format>,
    mut visit: impl FnMut(u64, anyhow::Result<Line>) -> bool,
) -> anyhow::Result<()> {
    let mut input: Box<dyn BufRead> = match input.fill_buf()? {
        [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] => {
            let mut bytes = Vec::new();
            input.take(UTF16_BYTES_MAX + 1).read_to_end(&mut bytes)?;
            ensure!(
                bytes.len() as u64 <= UTF16_BYTES_MAX,
                "the file is too large, because a file in UTF-16 may have {} MiB at most: save it as UTF-8",
                UTF16_BYTES_MAX >> 20
            );
            Box::new(Cursor::new(decode_text(&bytes)))
        }
        [1..=127, 0, 1..=127, 0, ..] | [0, 1..=127, 0, 1..=127, ..] => {
            bail!(
                "cannot read the input, because it looks like UTF-16 without a byte order mark: save it as \
                 UTF-8"
            )
        }
        _ => Box::new(input),
    };
    // Carriage returns end the lines if the input has no line feed. Otherwise they may be part of a body.
    let mut start = Vec::new();
    input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut start)?;
    let ending = if start.ends_with(b"\n") { b'\n' } else { b'\r' };
    let mut input = Cursor::new(start).chain(input);
    let mut is_first = true;
    for number in 1.. {
        let mut bytes = Vec::new();
        if input.by_ref().take(LINE_BYTES_MAX).read_until(ending, &mut bytes)? == 0 {
            break;
        }
        ensure!((bytes.len() as u64) < LINE_BYTES_MAX, "line {number} is longer than any message may be");
        let line = bytes.strip_prefix("\u{feff}".as_bytes()).filter(|_| number == 1).unwrap_or(&bytes);
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        let parsed = match (line.strip_suffix(b"\r").unwrap_or(line), format) {
            (line, _) if line.trim_ascii().is_empty() => continue,
            (line, None) if is_first && is_unfinished_json(line) => bail!(
                "nothing is sent, because --file would cut this JSON document into one message for each line. \
                 To send it as one message, run `raftmq message send TOPIC - < FILE`. To send the lines, add \
                 --format text"
            ),
            (line, None | Some(Format::Text)) => Ok(Line { body: line.to_vec(), ..Line::default() }),
            (line, Some(Format::Json)) => parse_json(line),
        };
        is_first = false;
        if !visit(number, parsed) {
            break;
        }
    }
    Ok(())
}

/// Returns true if a line opens a JSON object or array, and ends before it does.
fn is_unfinished_json(line: &[u8]) -> bool {
    matches!(line.trim_ascii_start(), [b'{' | b'[', ..])
        && serde_json::from_slice::<&RawValue>(line).is_err_and(|error| error.is_eof())
}

/// A null stands for a value that is absent.
fn is_present(value: &RawValue) -> bool {
    value.get() != "null"
}

/// Returns the content of a string, and any other value as it is written.
fn text_of(value: &RawValue) -> String {
    serde_json::from_str(value.get()).unwrap_or_else(|_| value.get().to_owned())
}

fn parse_json(json: &[u8]) -> anyhow::Result<Line> {
    ensure!(
        !json.trim_ascii_start().starts_with(b"["),
        "expected one JSON object on each line, not an array: `jq -c '.[]'` converts it"
    );
    let fields: BTreeMap<String, &RawValue> =
        serde_json::from_slice(json).context("expected a JSON object such as {\"body\": \"text\"}")?;
    let has_been_in_light_queues = fields.contains_key("light_queues");
    let mut line = Line::default();
    let mut is_base64 = false;
    for (name, value) in fields.into_iter().filter(|(_, value)| is_present(value)) {
        match name.as_str() {
            "body" => line.body = text_of(value).into_bytes(),
            "tag" => line.tag = Some(text_of(value)),
            "delay" => line.delay = Some(text_of(value)),
            "lite_topic" => line.lite_topic = Some(text_of(value)),
            "priority" => {
                let priority = text_of(value).parse::<u32>();
                line.priority = Some(priority.context("`priority` has to be an integer of 0 or more")?);
            }
            "keys" | "key" => {
                let keys = serde_json::from_str::<Vec<&RawValue>>(value.get()).unwrap_or(vec![value]);
                line.keys = Some(
                    keys.into_iter().filter(|key| is_present(key)).map(text_of).collect::<Vec<_>>().join(" "),
                );
            }
            "properties" => {
                let properties: BTreeMap<String, &RawValue> =
                    serde_json::from_str(value.get()).context("`properties` has to be a JSON object")?;
                let present = properties.into_iter().filter(|(_, value)| is_present(value));
                line.properties = present.map(|(name, value)| (name, text_of(value))).collect();
            }
            "is_base64" => {
                is_base64 =
                    serde_json::from_str(value.get()).context("`is_base64` has to be true or false")?
            }
            name if STORED_FIELDS.contains(&name) => {}
            name => bail!(
                "the JSON line has the unknown field {}: put the message into \"body\", or use --format \
                 text to send the whole line",
                quoted(name)
            ),
        }
    }
    if has_been_in_light_queues {
        line.properties.retain(|name, _| name != names::MULTI_DISPATCH);
    }
    if is_base64 {
        line.body = STANDARD.decode(&line.body).context("the body is not in Base64")?;
    }
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_people_save_them() {
        let text = "\u{feff}grün\r\n\r\n  \n b \nc";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [text.as_bytes(), &utf16, "grün\r\r  \r b \rc".as_bytes()] {
            let mut read = Vec::new();
            for_each_line(file, None, |number, line| {
                read.push(format!("{number}:{}", String::from_utf8(line.unwrap().body).unwrap()));
                true
            })
            .unwrap();
            assert_eq!(read, ["1:grün", "4: b ", "5:c"]);
        }
        assert!(for_each_line(&b"a\0b\0\n\0"[..], None, |_, _| panic!("nothing is sent")).is_err());
    }

    #[test]
    fn json_document_is_cut_into_lines_only_on_request() {
        let count_lines = |text: &str, format| {
            let mut count = 0;
            let read = for_each_line(text.as_bytes(), format, |_, _| {
                count += 1;
                true
            });
            (count, read.is_ok())
        };
        for document in ["{\n  \"order\": 1\n}\n", "\r\n [{\"order\": 1},\r\n{\"order\": 2}\r\n]"] {
            assert_eq!(count_lines(document, None), (0, false));
            assert_eq!(count_lines(document, Some(Format::Text)), (3, true));
        }
        for lines in ["{\"order\": 1}\n{\"order\": 2}", "[INFO] started\n{", "\"quoted\n["] {
            assert_eq!(count_lines(lines, None), (2, true), "{lines}");
        }
    }

    #[test]
    fn null_is_no_property_and_no_key() {
        let line =
            parse_json(br#"{"keys": ["a", null], "properties": {"coupon": null, "note": "null"}}"#).unwrap();
        assert_eq!(line.keys.as_deref(), Some("a"));
        assert_eq!(line.properties, [("note".to_owned(), "null".to_owned())].into());
    }

    #[test]
    fn stored_message_enters_no_light_queue_again() {
        let properties_of = |more: &str| {
            let json = format!(r#"{{"properties": {{"INNER_MULTI_DISPATCH": "%LMQ%a"}}{more}}}"#);
            parse_json(json.as_bytes()).unwrap().properties.len()
        };
        assert_eq!(properties_of(""), 1);
        assert_eq!(properties_of(r#", "light_queues": ["%LMQ%a"]"#), 0);
    }

    #[test]
    fn json_values_keep_their_spelling() {
        let line = parse_json(br#"{"body": {"z": 1.10, "a": 12345678901234567890123}, "keys": ["a", 7], "properties": {"n": 5}, "tag": null, "id": "X", "light_queues": ["%LMQ%a"]}"#);
        let (body, properties) = (
            br#"{"z": 1.10, "a": 12345678901234567890123}"#.to_vec(),
            [("n".to_owned(), "5".to_owned())].into(),
        );
        assert_eq!(line.unwrap(), Line { body, keys: Some("a 7".into()), properties, ..Line::default() });
        assert_eq!(parse_json(br#"{"body": "/wA=", "is_base64": true}"#).unwrap().body, [255, 0]);
        assert!(parse_json(br#"{"bdy": "x"}"#).unwrap_err().to_string().contains("unknown field \"bdy\""));
        assert_eq!(parse_json(br#"{"body": "x", "priority": 2}"#).unwrap().priority, Some(2));
        assert!(parse_json(br#"{"body": "x", "priority": -1}"#).is_err());
        assert!(parse_json(b"[1]").is_err());
    }
}
