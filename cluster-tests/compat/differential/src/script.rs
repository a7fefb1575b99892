//! The script language of test cases. Reports print cases in this language, so that they can be run again.
//!
//! Steps are separated by newlines or ` ; `. `wait MS` gives earlier requests time to take effect, and is stretched when a case
//! is repeated to confirm a difference. `pause S` always takes exactly S seconds. `close N` closes connection N. Any other step
//! is one or more requests, joined by ` & ` and sent together. A request is written `[@CONNECTION] CODE[!bin] EDIT...`. It starts
//! as the valid request that [`crate::catalog`] defines for CODE. `@CONNECTION` selects the connection (default 0), `!bin`
//! selects the binary header encoding, and each EDIT is one of these:
//!
//! | edit | effect |
//! |---|---|
//! | `field=TEXT` | sets a header field (an entry of `extFields`) to TEXT, which is one word or a quoted JSON string |
//! | `field:=JSON` | sets the header field to a JSON value |
//! | `-field` | removes the header field |
//! | `body=TEXT`, `body:=JSON`, `-body` | the same for the body |
//! | `body.path.0.to=TEXT`, `body.path:=JSON`, `-body.path` | the same for a value inside a JSON body |
//! | `#language=CPP` | the same for a top-level member of the header, outside `extFields` |
//!
//! Strings can contain placeholders in braces, such as `{topic}`. Each run of a case replaces them with names unique to that run.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Map, Value};

use crate::catalog::{Catalog, RequestBody, ServerKind};
use crate::frame::Request;

/// The largest N in a placeholder that repeats a character, such as `{A*N}`.
const REPEATS_MAX: usize = 1 << 20;

/// A physical offset beyond the end of every broker's log.
const UNUSED_OFFSET: &str = "99999999999999";

/// One step of a script.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Requests that are sent without waiting for each other.
    Send(Vec<RequestSpec>),
    /// Waits this many ms for earlier requests to take effect.
    Wait(u64),
    /// Pauses for this many seconds, in cases that test the effect of elapsed time.
    Pause(u64),
    /// Closes the connection with this number.
    Close(usize),
}

/// A request of a script.
#[derive(Debug, Clone, PartialEq)]
pub struct RequestSpec {
    /// The number of the connection.
    pub connection: usize,
    pub code: i64,
    /// True for the binary header encoding.
    pub binary: bool,
    /// The changes to the catalogue's request.
    pub edits: Vec<RequestEdit>,
}

/// A change to a request.
#[derive(Debug, Clone, PartialEq)]
pub struct RequestEdit {
    /// The target of the edit: the name of a header field, `body`, `body.PATH`, or `#NAME` for a top-level member of the header.
    pub path: String,
    /// The value that the edit sets at this path, or `None` if the edit removes the field or member.
    pub value: Option<Value>,
}

impl RequestEdit {
    /// Returns an edit that sets `path` to `value`.
    pub fn set(path: impl Into<String>, value: impl Into<Value>) -> Self {
        Self { path: path.into(), value: Some(value.into()) }
    }

    /// Returns an edit that removes `path`.
    pub fn remove(path: impl Into<String>) -> Self {
        Self { path: path.into(), value: None }
    }
}

impl RequestSpec {
    /// Returns the unchanged request with this code from the catalogue, to be sent over the first connection.
    pub fn new(code: i64) -> Self {
        Self { connection: 0, code, binary: false, edits: Vec::new() }
    }

    /// Adds an edit to the request.
    pub fn with_edit(mut self, edit: RequestEdit) -> Self {
        self.edits.push(edit);
        self
    }
}

impl fmt::Display for RequestEdit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = &self.path;
        match &self.value {
            None => write!(f, "-{path}"),
            Some(Value::String(text)) if needs_no_quotes(text) => write!(f, "{path}={text}"),
            Some(Value::String(text)) => write!(f, "{path}={}", Value::from(text.as_str())),
            Some(other) => write!(f, "{path}:={other}"),
        }
    }
}

/// Returns true if a string can be written in a script without quotes.
fn needs_no_quotes(text: &str) -> bool {
    !text.is_empty()
        && !text.starts_with('"')
        && !text.contains(|c: char| c.is_whitespace() || c.is_control() || c == '\\')
}

impl fmt::Display for RequestSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.connection != 0 {
            write!(f, "@{} ", self.connection)?;
        }
        write!(f, "{}{}", self.code, if self.binary { "!bin" } else { "" })?;
        self.edits.iter().try_for_each(|edit| write!(f, " {edit}"))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wait(ms) => write!(f, "wait {ms}"),
            Self::Pause(seconds) => write!(f, "pause {seconds}"),
            Self::Close(connection) => write!(f, "close {connection}"),
            Self::Send(specs) => {
                let specs: Vec<_> = specs.iter().map(RequestSpec::to_string).collect();
                f.write_str(&specs.join(" & "))
            }
        }
    }
}

/// Parses a script.
pub fn parse(script: &str) -> Result<Vec<Step>> {
    let steps = script.lines().flat_map(|line| line.split(" ; ")).map(str::trim);
    let lines = steps.filter(|line| !line.is_empty());
    lines.map(|line| parse_step(line).with_context(|| format!("step {line:?}"))).collect()
}

fn parse_step(line: &str) -> Result<Step> {
    if let Some(ms) = line.strip_prefix("wait ") {
        return Ok(Step::Wait(ms.trim().parse()?));
    }
    if let Some(seconds) = line.strip_prefix("pause ") {
        return Ok(Step::Pause(seconds.trim().parse()?));
    }
    if let Some(connection) = line.strip_prefix("close ") {
        return Ok(Step::Close(connection.trim().parse()?));
    }
    let (mut specs, mut rest) = (Vec::new(), line);
    loop {
        let spec;
        (spec, rest) = parse_request(rest)?;
        specs.push(spec);
        match rest.strip_prefix('&') {
            Some(next) => rest = next.trim_start(),
            None => return Ok(Step::Send(specs)),
        }
    }
}

/// Parses a request up to the end or the next `&`, and returns the rest of the line.
fn parse_request(mut rest: &str) -> Result<(RequestSpec, &str)> {
    let mut connection = 0;
    if let Some(number) = rest.strip_prefix('@') {
        let (number, after) = split_word(number);
        (connection, rest) = (number.parse()?, after);
    }
    let (code, after) = split_word(rest);
    rest = after;
    let mut spec =
        RequestSpec::new(code.trim_end_matches("!bin").parse().with_context(|| format!("code {code:?}"))?);
    (spec.connection, spec.binary) = (connection, code.ends_with("!bin"));
    while !rest.is_empty() && !rest.starts_with('&') {
        let edit;
        (edit, rest) = parse_edit(rest)?;
        spec.edits.push(edit);
    }
    Ok((spec, rest))
}

/// Returns the first word of `text`, and the rest without leading whitespace.
fn split_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

/// Parses the edit at the start of `text` (`-path`, `path=text` or `path:=json`), and returns it with the remaining text.
fn parse_edit(text: &str) -> Result<(RequestEdit, &str)> {
    let end = text.find(|c: char| c == '=' || c.is_whitespace()).unwrap_or(text.len());
    if let (Some(path), false) = (text[..end].strip_prefix('-'), text[end..].starts_with('=')) {
        return Ok((RequestEdit::remove(path), text[end..].trim_start()));
    }
    ensure!(text[end..].starts_with('='), "{text:?} is not an edit");
    let (path, value) = (&text[..end], &text[end + 1..]);
    if let Some(path) = path.strip_suffix(':') {
        let (value, rest) = parse_json_prefix(value)?;
        return Ok((RequestEdit::set(path, value), rest));
    }
    if value.starts_with('"') {
        let (value, rest) = parse_json_prefix(value)?;
        return Ok((RequestEdit::set(path, value), rest));
    }
    let (value, rest) = split_word(value);
    Ok((RequestEdit::set(path, value), rest))
}

/// Parses the JSON value at the start of `text` and returns the rest.
fn parse_json_prefix(text: &str) -> Result<(Value, &str)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter();
    let Some(value) = values.next() else { bail!("no value in {text:?}") };
    let value = value.with_context(|| format!("value of {text:?}"))?;
    Ok((value, text[values.byte_offset()..].trim_start()))
}

/// The names of topics, groups and clients in one run of a case. They are the same for every broker, and have the same length in
/// every run.
#[derive(Debug, Clone)]
pub struct CaseNames {
    /// The part that the names of all topics, groups and clients of this run share. It has ten capital letters and digits.
    pub id: String,
    number: u32,
}

/// The values of the placeholders `{msgid}` and `{phy}` for one broker, taken from that broker's earlier replies.
pub type CapturedValues = BTreeMap<&'static str, String>;

impl CaseNames {
    /// Creates unique names from `run`, which identifies the whole test run, and `number`, which counts the cases run within it.
    pub fn new(run: u32, number: u32) -> Self {
        Self { id: format!("Z{:04}{:05}", run % 10_000, number % 100_000), number }
    }

    /// Replaces placeholders by their values:
    ///
    /// | placeholder | value |
    /// |---|---|
    /// | `topic` `topic2` `group` `group2` `fresh` `producer` `client` `client2` `broker` `cluster` `ns` `key` | names |
    /// | `id` | the part that all names share |
    /// | `addr` `addr2` | addresses at which no broker runs |
    /// | `number` | the number of this run of the case |
    /// | `uniq` | the unique key of a message, in the format of the official clients |
    /// | `now` | the current time, in ms since the epoch |
    /// | `phy` `msgid` | physical offset and id of the first message that was sent; before that, an offset beyond the log's end |
    /// | `pad:N` | a name of N characters |
    /// | `A*N` | a character N times |
    /// | `U1` `U2` | the separators of properties |
    /// | `message:BODY:NAME=VALUE,...` | a message in the layout of a batch; without the second colon it has no properties |
    /// | `message-N:...` `message+N:...` | the same with a size that is N bytes too small, or too large |
    /// | `batch` | two such messages |
    ///
    /// Other texts in braces stay unchanged.
    pub fn expand_placeholders(&self, text: &str, captured: &CapturedValues) -> String {
        let (mut out, mut rest) = (String::new(), text);
        while let Some(at) = rest.find('{') {
            out.push_str(&rest[..at]);
            rest = &rest[at..];
            let found =
                rest.find('}').and_then(|end| Some((self.placeholder_value(&rest[1..end], captured)?, end)));
            match found {
                Some((value, end)) => {
                    out.push_str(&value);
                    rest = &rest[end + 1..];
                }
                None => {
                    out.push('{');
                    rest = &rest[1..];
                }
            }
        }
        out + rest
    }

    fn placeholder_value(&self, name: &str, captured: &CapturedValues) -> Option<String> {
        let id = &self.id;
        if let Some(length) = name.strip_prefix("pad:") {
            return Some(format!("{id:x<width$}", width = length.parse::<usize>().ok()?.min(REPEATS_MAX)));
        }
        if let Some((character, times)) = name.split_once('*') {
            return Some(character.repeat(times.parse::<usize>().ok()?.min(REPEATS_MAX)));
        }
        if let Some(message) = name.strip_prefix("message") {
            return encode_batch_message(message);
        }
        let [_, high, middle, low] = self.number.to_be_bytes();
        Some(match name {
            "id" => id.clone(),
            "topic" | "topic2" | "group" | "group2" | "fresh" | "producer" | "client" | "client2"
            | "broker" | "cluster" | "ns" | "key" => format!("{name}-{id}"),
            "addr" => format!("10.{high}.{middle}.{low}:10911"),
            "addr2" => format!("10.{high}.{middle}.{low}:10921"),
            "number" => self.number.to_string(),
            "phy" | "msgid" => captured.get(name).cloned().unwrap_or_else(|| UNUSED_OFFSET.into()),
            "U1" => "\u{1}".into(),
            "U2" => "\u{2}".into(),
            // A unique key consists of a process identifier, a time and a counter. The digits of `id` go into the process
            // identifier, so that each run of a case has its own key.
            "uniq" => format!("7F000001001{}000010000001", &id[1..]),
            "now" => now_ms().to_string(),
            "batch" => encode_batch_message(":hi")?.repeat(2),
            _ => return None,
        })
    }

    /// Expands the placeholders in all strings and object keys of `value`.
    fn expand_json(&self, value: &Value, captured: &CapturedValues) -> Value {
        match value {
            Value::String(text) => self.expand_placeholders(text, captured).into(),
            Value::Array(elements) => {
                elements.iter().map(|element| self.expand_json(element, captured)).collect()
            }
            Value::Object(members) => {
                let expanded = |(key, value): (&String, &Value)| {
                    (self.expand_placeholders(key, captured), self.expand_json(value, captured))
                };
                Value::Object(members.iter().map(expanded).collect())
            }
            other => other.clone(),
        }
    }
}

/// Encodes the batch entry for a `{message...}` placeholder. `description` is `[-N|+N]:BODY[:NAME=VALUE,...]`, where `-N` or `+N`
/// falsifies the size field. Returns `None` if the description is malformed or the encoded bytes are not valid UTF-8.
fn encode_batch_message(description: &str) -> Option<String> {
    /// The encoded length of a message with an empty body and no properties, in bytes.
    const FIXED_BYTES: usize = 22;
    let (excess, rest) = description.split_once(':')?;
    let excess: i32 = if excess.is_empty() { 0 } else { excess.parse().ok()? };
    let (body, properties) = rest.split_once(':').unwrap_or((rest, ""));
    let properties = properties.replace('=', "\u{1}").replace(',', "\u{2}");
    let size = i32::try_from(FIXED_BYTES + body.len() + properties.len()).ok()?.checked_add(excess)?;
    let mut message: Vec<u8> = Vec::new();
    message.extend(size.to_be_bytes());
    // The magic number, the checksum and the flag of the message are 0.
    message.extend([0_u8; 12]);
    message.extend(i32::try_from(body.len()).ok()?.to_be_bytes());
    message.extend(body.as_bytes());
    message.extend(i16::try_from(properties.len()).ok()?.to_be_bytes());
    message.extend(properties.as_bytes());
    String::from_utf8(message).ok()
}

/// Returns the current time, in ms since the epoch.
pub(crate) fn now_ms() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as i64)
}

/// Builds the request that a script describes, and returns the server that it goes to.
pub fn build_request(
    catalog: &Catalog,
    spec: &RequestSpec,
    names: &CaseNames,
    captured: &CapturedValues,
) -> Result<(ServerKind, Request)> {
    let ty = catalog
        .requests
        .get(&spec.code)
        .with_context(|| format!("the catalogue has no request {}", spec.code))?;
    let mut head = Map::new();
    for (name, value) in [
        ("code", Value::from(spec.code)),
        ("language", "JAVA".into()),
        ("version", 493.into()),
        ("flag", 0.into()),
    ] {
        head.insert(name.into(), value);
    }
    let mut ext = Map::new();
    for field in &ty.fields {
        if let Some(value) = &field.value {
            ext.insert(field.name.clone(), value.as_str().into());
        }
    }
    let mut body = ty.body.clone();
    let mut own_ext = None;
    for RequestEdit { path, value } in &spec.edits {
        match path.strip_prefix("body") {
            Some("") => body = parse_body_value(value),
            Some(path) if path.starts_with('.') => {
                let RequestBody::Json(json) = &mut body else {
                    bail!("the body of {} is not JSON", spec.code)
                };
                change_value_at(json, &path[1..], value.clone())?;
            }
            _ => match path.strip_prefix('#') {
                Some("extFields") => own_ext = Some(value.clone()),
                Some(name) => set_or_remove_member(&mut head, name, value.clone()),
                None => set_or_remove_member(&mut ext, path, value.clone()),
            },
        }
    }
    set_or_remove_member(&mut head, "extFields", own_ext.unwrap_or(Some(Value::Object(ext))));
    let Value::Object(head) = names.expand_json(&Value::Object(head), captured) else {
        bail!("the header is not an object")
    };
    let body = match &body {
        RequestBody::Absent => Vec::new(),
        RequestBody::Text(text) => names.expand_placeholders(text, captured).into_bytes(),
        RequestBody::Json(json) => names.expand_json(json, captured).to_string().into_bytes(),
    };
    Ok((ty.server, Request { binary: spec.binary, head, body }))
}

fn parse_body_value(value: &Option<Value>) -> RequestBody {
    match value {
        None => RequestBody::Absent,
        Some(Value::String(text)) => RequestBody::Text(text.clone()),
        Some(json) => RequestBody::Json(json.clone()),
    }
}

fn set_or_remove_member(members: &mut Map<String, Value>, name: &str, value: Option<Value>) {
    match value {
        Some(value) => drop(members.insert(name.to_owned(), value)),
        None => drop(members.remove(name)),
    }
}

/// Sets the value at `path`, a dot-separated list of member names and array indexes, or removes it if `value` is `None`.
fn change_value_at(json: &mut Value, path: &str, value: Option<Value>) -> Result<()> {
    let (parent, last) = path.rsplit_once('.').unwrap_or(("", path));
    let pointer = if parent.is_empty() { String::new() } else { format!("/{}", parent.replace('.', "/")) };
    let place = json.pointer_mut(&pointer).with_context(|| format!("there is nothing at {parent:?}"))?;
    match place {
        Value::Object(members) => set_or_remove_member(members, last, value),
        Value::Array(elements) => {
            let at: usize = last.parse().with_context(|| format!("position {last:?}"))?;
            ensure!(at < elements.len(), "there is no element {at}");
            match value {
                Some(value) => elements[at] = value,
                None => drop(elements.remove(at)),
            }
        }
        other => bail!("{parent:?} is {other}, which has no members"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn printed_script_parses_to_same_script() {
        let text = "17 perm:=null -order topic=\"a b\\u0001\" & @2 34!bin body.consumerDataSet.0.x:={\"a\":1} #language=CPP\n\
                    wait 5\npause 20\nclose 1\n11 -body subscription=\"\"";
        let steps = parse(text).unwrap();
        let printed: Vec<_> = steps.iter().map(Step::to_string).collect();
        assert_eq!(printed.join("\n"), text);
        let Step::Send(specs) = &steps[0] else { panic!() };
        assert_eq!(
            (specs.len(), specs[1].connection, specs[1].binary, specs[1].edits.len()),
            (2, 2, true, 2)
        );
        for wrong in ["x", "17 perm", "17 perm:={", "wait", "pause x", "@x 17"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn edits_change_requests_of_the_catalogue() {
        let (catalog, names) = (Catalog::load().unwrap(), CaseNames::new(1, 258));
        let build = |script: &str| {
            let Step::Send(specs) = &parse(script).unwrap()[0] else { panic!() };
            build_request(&catalog, &specs[0], &names, &CapturedValues::new()).unwrap()
        };
        let (server, request) = build("17 perm:=4 -order #language:=null");
        assert_eq!((server, &request.head["language"]), (ServerKind::Broker, &Value::Null));
        assert_eq!(request.head["extFields"]["topic"], format!("topic-{}", names.id));
        assert_eq!(request.head["extFields"]["perm"], 4);
        assert!(request.head["extFields"].get("order").is_none());
        let (_, request) = build("34 -body.producerDataSet body.consumerDataSet.0.unitMode:=0");
        let body: Value = serde_json::from_slice(&request.body).unwrap();
        assert_eq!(body["consumerDataSet"][0]["unitMode"], json!(0));
        assert!(body.get("producerDataSet").is_none());
    }

    #[test]
    fn placeholders_are_expanded() {
        let names = CaseNames::new(1, 258);
        let expand = |text| names.expand_placeholders(text, &CapturedValues::new());
        assert_eq!(expand("{\"a\":{}} {x} {"), "{\"a\":{}} {x} {");
        assert_eq!(expand("{A*3}|{pad:12}|{addr}"), "AAA|Z000100258xx|10.0.1.2:10911");
        assert_eq!(expand("{uniq}"), "7F000001001000100258000010000001");
    }

    #[test]
    fn batch_messages_have_their_layout() {
        let names = CaseNames::new(1, 2);
        let expand = |text| names.expand_placeholders(text, &CapturedValues::new());
        let fields = |size: char| format!("\0\0\0{size}{}\0\0\0\u{2}hi", "\0".repeat(12));
        assert_eq!(expand("{message:hi}"), fields('\u{18}') + "\0\0");
        assert_eq!(expand("{message-4:hi:K=v,}"), fields('\u{18}') + "\0\u{4}K\u{1}v\u{2}");
        assert_eq!(expand("{batch}"), expand("{message:hi}{message:hi}"));
        assert_eq!(expand("{message}"), "{message}");
    }
}
