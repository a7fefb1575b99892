//! One line of the log, as text or JSON.

use std::fmt::{self, Write};

use raftmq_api::text::{one_line, safe_json};
use raftmq_world::LogScope;
use serde_json::{Map, Value, json};
use tracing::field::{Field, Visit};
use tracing::{Event, Level};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use super::events::OperatorEvent;

/// The content of a log line.
#[derive(Clone, Debug)]
pub(super) struct Line {
    pub(super) level: Level,
    /// The module that logs.
    pub(super) target: &'static str,
    /// The file and line of the statement that logs.
    pub(super) statement: &'static str,
    pub(super) scope: LogScope,
    pub(super) message: String,
    pub(super) fields: Vec<(&'static str, FieldValue)>,
    /// Set if the line needs an operator.
    pub(super) event: Option<&'static OperatorEvent>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FieldValue {
    /// A string, number or boolean. Strings are quoted in text.
    Plain(Value),
    /// A formatted value, which is not quoted in text.
    Formatted(String),
}

/// Returns the current time in UTC, as RFC 3339 writes it.
pub(super) fn current_time() -> String {
    let mut time = String::new();
    // Writing to a string cannot fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    time
}

impl Line {
    pub(super) fn of_event(event: &Event<'_>) -> Self {
        let metadata = event.metadata();
        let mut line = Self {
            level: *metadata.level(),
            target: metadata.target(),
            statement: metadata.name(),
            scope: LogScope::current(),
            message: String::new(),
            fields: Vec::new(),
            event: None,
        };
        event.record(&mut line);
        line
    }

    /// Returns the message and its fields as text.
    pub(super) fn content(&self) -> String {
        let mut text = self.message.clone();
        for (name, value) in &self.fields {
            // Writing to a string cannot fail.
            let _ = match value {
                FieldValue::Plain(value) => write!(text, " {name}={value}"),
                FieldValue::Formatted(value) => write!(text, " {name}={value}"),
            };
        }
        text
    }

    pub(super) fn text(&self, time: &str, node_id: Option<u64>, has_colors: bool) -> String {
        let level = match (has_colors, self.level) {
            (true, Level::ERROR) => "\x1b[31mERROR\x1b[0m".to_owned(),
            (true, Level::WARN) => "\x1b[33m WARN\x1b[0m".to_owned(),
            (_, level) => format!("{level:>5}"),
        };
        // The module helps only those who debug.
        let shows_target = self.level > Level::INFO || !self.target.starts_with("raftmq");
        let node = node_id.map(|id| format!("node {id}"));
        let origin = [node.as_deref(), self.scope.broker_name(), shows_target.then_some(self.target)];
        let mut text = origin.into_iter().flatten().collect::<Vec<_>>().join(" ");
        if !text.is_empty() {
            text += ": ";
        }
        text += &self.content();
        if let Some(event) = self.event {
            text += &format!(" remedy={:?} see={}", event.remedy, event.entry());
        }
        format!("{time} {level} {}", one_line(&text))
    }

    pub(super) fn json(&self, time: &str, node_id: Option<u64>) -> String {
        let field = |(name, value): &(&str, FieldValue)| match value {
            FieldValue::Plain(value) => ((*name).to_owned(), value.clone()),
            FieldValue::Formatted(value) => ((*name).to_owned(), json!(value)),
        };
        let members = [
            ("time", json!(time)),
            ("level", json!(self.level.as_str())),
            ("node", json!(node_id)),
            ("broker_name", json!(self.scope.broker_name())),
            ("message", json!(self.message)),
            ("fields", Value::Object(self.fields.iter().map(field).collect::<Map<_, _>>())),
            ("event", json!(self.event.map(|event| event.name))),
            ("remedy", json!(self.event.map(|event| event.remedy))),
            ("see", json!(self.event.map(OperatorEvent::entry))),
            ("target", json!(self.target)),
        ];
        // The object is joined here because serde_json would sort its members by name.
        let members = members.iter().filter(|(_, value)| !value.is_null());
        safe_json(&format!(
            "{{{}}}",
            members.map(|(name, value)| format!("\"{name}\":{value}")).collect::<Vec<_>>().join(",")
        ))
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            name => self.fields.push((name, FieldValue::Formatted(format!("{value:?}")))),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match (field.name(), OperatorEvent::find(value)) {
            ("event", Some(event)) => self.event = Some(event),
            (name, _) => self.fields.push((name, FieldValue::Plain(value.into()))),
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.fields.push((field.name(), FieldValue::Plain(value.into())));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.fields.push((field.name(), FieldValue::Plain(value.into())));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.fields.push((field.name(), FieldValue::Plain(value.into())));
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::logging) fn line(message: &str) -> Line {
        Line {
            level: Level::WARN,
            target: "raftmq_store::log",
            statement: "event a.rs:1",
            scope: LogScope::of_group("broker-b"),
            message: message.to_owned(),
            fields: vec![
                ("free", FieldValue::Plain(7.into())),
                ("client", FieldValue::Formatted("a\nb\x1b".into())),
            ],
            event: OperatorEvent::find("disk-full"),
        }
    }

    #[test]
    fn text_names_node_group_and_remedy_on_one_line() {
        let text = line("the disk is full").text("T", Some(2), false);
        assert!(
            text.starts_with("T  WARN node 2 broker-b: the disk is full free=7 client=a\\nb\\x1b remedy=\""),
            "{text}"
        );
        assert!(text.ends_with(" see=docs/operate/monitoring.md#disk-full"), "{text}");
    }

    #[test]
    fn marks_that_turn_text_around_are_escaped() {
        let line = line("a\u{202e}b");
        assert!(line.text("T", None, false).contains(r"a\u{202e}b"));
        assert!(line.json("T", None).contains(r"a\u202eb"));
    }

    #[test]
    fn json_keeps_the_types_of_fields() {
        let parsed: Value = serde_json::from_str(&line("the \"disk\" is full").json("T", Some(2))).unwrap();
        assert_eq!(parsed["fields"], json!({"free": 7, "client": "a\nb\u{1b}"}));
        let own = ["message", "node", "broker_name", "event"].map(|name| parsed[name].clone());
        assert_eq!(own, [json!("the \"disk\" is full"), json!(2), json!("broker-b"), json!("disk-full")]);
    }
}
