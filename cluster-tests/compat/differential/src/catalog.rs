//! The catalogue in `data/`: the request types to test, and the server states (such as a topic with messages) to test them in.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

/// The kind of server that a request goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ServerKind {
    /// The leader of the broker group.
    Broker,
    NameServer,
}

/// The effect of a request type on the server, which decides what test cases are generated for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestEffect {
    /// The request changes nothing that a later reply shows.
    Reads,
    /// The request changes something that later replies show.
    Changes,
    /// The server refuses the request with the same reply for any values of its fields.
    Refused,
    /// No cases are generated for the request. It is sent only by scripts that contain it explicitly.
    Scripted,
}

/// The type of a header field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldType {
    Text,
    /// A number of 32 bits.
    Int,
    /// A number of 64 bits.
    Long,
    Boolean,
}

/// A header field of a request type.
#[derive(Debug, Clone)]
pub struct HeaderField {
    /// The name on the wire.
    pub name: String,
    pub ty: FieldType,
    /// The field's value in the default (valid, unedited) request, or `None` if that request omits the field.
    pub value: Option<String>,
    /// Other valid values of the field, such as the name of another topic.
    pub others: Vec<String>,
}

/// The body of a request.
#[derive(Debug, Clone, PartialEq)]
pub enum RequestBody {
    Absent,
    /// Any text that is not JSON, including encoded message batches.
    Text(String),
    Json(Value),
}

/// A type of request, with default field values and a default body that together make a valid request.
#[derive(Debug, Clone)]
pub struct RequestType {
    /// The request code.
    pub code: i64,
    /// The name of the request code in RocketMQ.
    pub name: String,
    pub server: ServerKind,
    pub kind: RequestEffect,
    pub fields: Vec<HeaderField>,
    pub body: RequestBody,
    /// Upper bounds for the numbers that generated requests put into a field. The key is a header field or a path in the body.
    pub limits: BTreeMap<String, f64>,
    /// The name of the server state in which different field values are tested, or `None` for the default state.
    pub state: Option<String>,
    /// The versions of the Java broker that never reply to this request, so the request is not sent to them.
    pub skipped_versions: Vec<String>,
}

/// A named state of a server, which a script creates.
#[derive(Debug, Clone)]
pub struct ServerState {
    pub name: String,
    /// The server that the state belongs to.
    pub server: ServerKind,
    /// The steps that create the state, in the language of [`crate::script`].
    pub script: String,
}

/// All request types and states.
#[derive(Debug, Clone)]
pub struct Catalog {
    /// The request types by code.
    pub requests: BTreeMap<i64, RequestType>,
    /// The states in the order of the data file.
    pub states: Vec<ServerState>,
    reads: BTreeMap<ServerKind, String>,
    cleanup: BTreeMap<ServerKind, String>,
}

impl Catalog {
    /// Parses the data files of this crate.
    pub fn load() -> Result<Self> {
        let requests = parse_requests(include_str!("../data/requests.txt"))?;
        let mut blocks = parse_states(include_str!("../data/states.txt"))?;
        let mut named = |name: &str| -> BTreeMap<ServerKind, String> {
            let (found, rest) =
                std::mem::take(&mut blocks).into_iter().partition(|state: &ServerState| state.name == name);
            blocks = rest;
            found.into_iter().map(|state: ServerState| (state.server, state.script)).collect()
        };
        let (reads, cleanup) = (named("READS"), named("CLEANUP"));
        Ok(Self { requests, states: blocks, reads, cleanup })
    }

    /// Returns the request types of `kind` for `server`.
    pub fn requests_of(&self, server: ServerKind, kind: RequestEffect) -> impl Iterator<Item = &RequestType> {
        self.requests.values().filter(move |request| request.server == server && request.kind == kind)
    }

    /// Returns the states of `server`.
    pub fn states_of(&self, server: ServerKind) -> impl Iterator<Item = &ServerState> {
        self.states.iter().filter(move |state| state.server == server)
    }

    /// Returns the state with this name.
    pub fn state(&self, name: &str) -> Result<&ServerState> {
        self.states
            .iter()
            .find(|state| state.name == name)
            .with_context(|| format!("there is no state {name:?}"))
    }

    /// Returns the script that reads a server's state after the requests under test.
    pub fn read_script(&self, server: ServerKind) -> &str {
        self.reads.get(&server).map_or("", String::as_str)
    }

    /// Returns the script that deletes everything a case has created.
    pub fn cleanup_script(&self, server: ServerKind) -> &str {
        self.cleanup.get(&server).map_or("", String::as_str)
    }
}

/// Returns the lines of a data file that are neither empty nor comments.
fn content_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'))
}

fn parse_server(name: &str) -> Result<ServerKind> {
    match name {
        "broker" => Ok(ServerKind::Broker),
        "ns" => Ok(ServerKind::NameServer),
        _ => bail!("unknown server {name:?}"),
    }
}

/// Parses the catalog's request types, and returns them by request code.
fn parse_requests(text: &str) -> Result<BTreeMap<i64, RequestType>> {
    let mut requests = Vec::<RequestType>::new();
    for line in content_lines(text) {
        if !line.starts_with(' ') {
            requests.push(parse_request_line(line).with_context(|| line.to_owned())?);
            continue;
        }
        let request = requests.last_mut().context("a field before the first request")?;
        let line = line.trim_start();
        if let Some(json) = line.strip_prefix("body:=") {
            request.body = RequestBody::Json(serde_json::from_str(json).with_context(|| line.to_owned())?);
        } else if let Some(text) = line.strip_prefix("body=") {
            request.body = RequestBody::Text(text.to_owned());
        } else if let Some(limit) = line.strip_prefix("at-most ") {
            let (limit, fields) = limit.split_once(' ').context("expected at-most NUMBER FIELD...")?;
            let limit = limit.parse().with_context(|| line.to_owned())?;
            request.limits.extend(fields.split(' ').map(|field| (field.to_owned(), limit)));
        } else if let Some(state) = line.strip_prefix("in ") {
            request.state = Some(state.to_owned());
        } else if let Some(versions) = line.strip_prefix("not-asked ") {
            request.skipped_versions = versions.split(' ').map(str::to_owned).collect();
        } else {
            request.fields.push(parse_field(line).with_context(|| line.to_owned())?);
        }
    }
    Ok(requests.into_iter().map(|request| (request.code, request)).collect())
}

fn parse_request_line(line: &str) -> Result<RequestType> {
    let words: Vec<_> = line.split_whitespace().collect();
    let [code, name, whose, kind] = words[..] else { bail!("expected CODE NAME SERVER KIND") };
    let kind = match kind {
        "reads" => RequestEffect::Reads,
        "changes" => RequestEffect::Changes,
        "refused" => RequestEffect::Refused,
        "scripted" => RequestEffect::Scripted,
        other => bail!("unknown kind {other:?}"),
    };
    let (code, name, server) = (code.parse()?, name.to_owned(), parse_server(whose)?);
    Ok(RequestType {
        code,
        name,
        server,
        kind,
        fields: Vec::new(),
        body: RequestBody::Absent,
        limits: BTreeMap::new(),
        state: None,
        skipped_versions: Vec::new(),
    })
}

fn parse_field(line: &str) -> Result<HeaderField> {
    let (name, rest) = line.split_once(':').context("expected FIELD:TYPE")?;
    let (ty, values, is_sent) = match (rest.split_once('='), rest.split_once('~')) {
        (_, Some((ty, values))) if !ty.contains('=') => (ty, values, false),
        (Some((ty, values)), _) => (ty, values, true),
        _ => (rest, "", false),
    };
    let ty = match ty.trim_end_matches('?') {
        "s" => FieldType::Text,
        "i" => FieldType::Int,
        "l" => FieldType::Long,
        "b" => FieldType::Boolean,
        other => bail!("unknown type {other:?}"),
    };
    let mut others = split_values(values);
    let value = is_sent.then(|| others.remove(0));
    if !is_sent {
        others.retain(|value| !value.is_empty());
    }
    Ok(HeaderField { name: name.to_owned(), ty, value, others })
}

/// Splits a list of values at each `|`. An escaped `\|` is a literal `|` within a value.
fn split_values(text: &str) -> Vec<String> {
    text.replace("\\|", "\u{0}").split('|').map(|value| value.replace('\u{0}', "|")).collect()
}

fn parse_states(text: &str) -> Result<Vec<ServerState>> {
    let mut states = Vec::<ServerState>::new();
    for line in content_lines(text) {
        if !line.starts_with(' ') {
            let (name, whose) =
                line.trim_end_matches(':').split_once(' ').context("expected NAME SERVER:")?;
            ensure!(line.ends_with(':'), "{line:?} does not end with a colon");
            states.push(ServerState {
                name: name.to_owned(),
                server: parse_server(whose)?,
                script: String::new(),
            });
            continue;
        }
        let mut line = line.trim().to_owned() + "\n";
        if let Some(other) = line.trim_end().strip_prefix("use ") {
            let other = states.iter().find(|state| state.name == other);
            line = other.with_context(|| format!("{line:?} does not name an earlier state"))?.script.clone();
        }
        states.last_mut().context("a step before the first state")?.script += &line;
    }
    Ok(states)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_lines_are_parsed() {
        let field = parse_field("queueId:i=0|-1").unwrap();
        assert_eq!((field.value.as_deref(), field.others.as_slice()), (Some("0"), &["-1".to_owned()][..]));
        let field = parse_field("isForce:b?~true|false").unwrap();
        assert_eq!((field.value, field.others.len()), (None, 2));
        let field = parse_field("subscription:s?=*|A \\|\\| B").unwrap();
        assert_eq!(field.others, ["A || B"]);
        assert!(parse_field("queueId:x=0").is_err());
    }

    #[test]
    fn data_files_are_parsed() {
        let catalog = Catalog::load().unwrap();
        assert!(catalog.requests.len() > 60);
        for server in [ServerKind::Broker, ServerKind::NameServer] {
            assert!(!catalog.read_script(server).is_empty() && !catalog.cleanup_script(server).is_empty());
        }
    }
}
