//! Converts between operations and the text fields of paths, query strings and forms. An operation's schema gives each field its type.

use raftmq_message::matched_texts::NO_PARAMETER;
use std::sync::LazyLock;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value, json};

use crate::operations::{API_PREFIX, OPERATIONS, Request, Spec};
use crate::problem::{Problem, ProblemKind};
use crate::text::quoted;
use crate::time::{canonical_form, parse_time};

/// The parameters that may hold a time.
const TIME_FIELDS: [&str; 4] = ["from", "to", "since", "until"];
/// The parameters whose spaces matter.
const VERBATIM_FIELDS: [&str; 3] = ["body", "secret", "plain_acl"];

/// The schemas of the parameters, in the order of [`OPERATIONS`].
static PARAMETERS: LazyLock<Vec<Value>> = LazyLock::new(|| {
    OPERATIONS.iter().map(|spec| json!((spec.schemas)(&mut Vec::new())[0])["properties"].take()).collect()
});

/// Encodes text for a path segment or a query string.
pub fn percent_encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// An operation as an HTTP request.
#[derive(Debug, PartialEq, Eq)]
pub struct HttpRequest {
    pub method: &'static str,
    /// The path with its query string.
    pub target: String,
    /// JSON, or empty.
    pub body: String,
}

impl Spec {
    fn parameter_schemas(&self) -> &'static Value {
        OPERATIONS.iter().position(|spec| spec.name == self.name).map_or(&Value::Null, |row| &PARAMETERS[row])
    }

    pub fn has_parameter(&self, name: &str) -> bool {
        self.parameter_schemas().get(name).is_some()
    }

    /// Builds the operation from the fields of a JSON body and from text fields. An empty text counts as absent, as forms send
    /// every field. A list has an item for each line of each field of its name.
    ///
    /// # Errors
    /// A field is unknown, missing or of the wrong type.
    pub fn request(
        &self,
        mut parameters: Map<String, Value>,
        fields: &[(String, String)],
    ) -> Result<Request, Problem> {
        let invalid = |detail: String| ProblemKind::Invalid.with(detail);
        let schemas = self.parameter_schemas();
        for (name, text) in fields {
            let Some(schema) = schemas.get(name) else {
                let known: Vec<_> =
                    schemas.as_object().into_iter().flatten().map(|(name, _)| name.as_str()).collect();
                return Err(invalid(format!(
                    "{NO_PARAMETER} {}: use one of [{}]",
                    quoted(name),
                    known.join(", ")
                )));
            };
            let text = if VERBATIM_FIELDS.contains(&name.as_str()) { text } else { text.trim() };
            if text.is_empty() {
                continue;
            }
            let wrong = |expected| invalid(format!("{name} is {}: expected {expected}", quoted(text)));
            let value = match schema["type"].as_str().or(schema["type"][0].as_str()) {
                Some("integer") => json!(text.parse::<u64>().map_err(|_| wrong("a whole number from 0 on"))?),
                Some("boolean") => json!(text.parse::<bool>().map_err(|_| wrong("true or false"))?),
                Some("array") => {
                    let mut items = match parameters.remove(name) {
                        Some(Value::Array(earlier)) => earlier,
                        _ => Vec::new(),
                    };
                    items
                        .extend(text.lines().map(str::trim).filter(|line| !line.is_empty()).map(Value::from));
                    Value::Array(items)
                }
                _ => json!(text),
            };
            parameters.insert(name.clone(), value);
        }
        // The parser's error quotes a value of the wrong type.
        if parameters.get("secret").is_some_and(|secret| !secret.is_string() && !secret.is_null()) {
            return Err(invalid("`secret` has to be a string".to_owned()));
        }
        serde_json::from_value(json!({ "operation": self.name, "parameters": parameters }))
            .map_err(|error| invalid(error.to_string().chars().take(500).collect()))
    }
}

impl Request {
    /// Returns the parameters that are given.
    pub fn parameters(&self) -> Map<String, Value> {
        let Value::Object(mut parameters) = json!(self)["parameters"].take() else { return Map::new() };
        parameters.retain(|_, value| !value.is_null() && *value != json!([]));
        parameters
    }

    /// Returns the parameters as the text fields from which [`Spec::request`] builds this operation.
    pub fn fields(&self) -> Vec<(String, String)> {
        let text = |value: Value| if let Value::String(text) = value { text } else { value.to_string() };
        let of_parameter = |(name, value): (String, Value)| {
            let values = if let Value::Array(items) = value { items } else { vec![value] };
            values.into_iter().map(move |value| (name.clone(), text(value)))
        };
        self.parameters().into_iter().flat_map(of_parameter).collect()
    }

    /// Returns this operation with another value of one parameter.
    ///
    /// # Errors
    /// The operation has no such parameter.
    pub fn with(&self, name: &str, value: impl ToString) -> Result<Self, Problem> {
        self.spec().request(self.parameters(), &[(name.to_owned(), value.to_string())])
    }

    /// Replaces ages and local times by times in UTC, so that they mean the same on every broker, and in a preview and its action.
    /// `local_to_utc_ms` applies the reader's time zone.
    pub fn with_absolute_times(self, now_ms: i64, local_to_utc_ms: impl Fn(i64) -> i64) -> Self {
        self.time_fields().into_iter().fold(self, |request, (name, text)| {
            let absolute = canonical_form(&text, now_ms, &local_to_utc_ms);
            absolute.and_then(|time| request.with(&name, time).ok()).unwrap_or(request)
        })
    }

    /// Returns the parameters that are absolute times, each with its time in ms since 1970.
    pub fn times(&self) -> Vec<(String, i64)> {
        self.time_fields()
            .into_iter()
            .filter_map(|(name, text)| Some((name, parse_time(&text).ok()?)))
            .collect()
    }

    fn time_fields(&self) -> Vec<(String, String)> {
        let has_times =
            matches!(self, Self::ListMessages(_) | Self::SearchMessages(_) | Self::ResetOffsets(_));
        let mut fields = if has_times { self.fields() } else { Vec::new() };
        fields.retain(|(name, _)| TIME_FIELDS.contains(&name.as_str()));
        fields
    }

    pub fn to_http(&self) -> HttpRequest {
        let spec = self.spec();
        let (mut target, mut query, mut body) =
            (format!("{API_PREFIX}{}", spec.path), Vec::new(), self.parameters());
        for (name, text) in self.fields() {
            let place = format!("{{{name}}}");
            if spec.path.contains(&place) {
                target = target.replace(&place, &percent_encoded(&text));
                body.remove(&name);
            } else if !spec.has_body() {
                query.push(format!("{name}={}", percent_encoded(&text)));
            }
        }
        if !query.is_empty() {
            target = format!("{target}?{}", query.join("&"));
        }
        let body = if spec.has_body() { Value::Object(body).to_string() } else { String::new() };
        HttpRequest { method: spec.method, target, body }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ChangeTopic, ListMessages};

    fn parse(name: &str, fields: &[(&str, &str)]) -> Result<Request, Problem> {
        let fields: Vec<_> = fields.iter().map(|(name, text)| (name.to_string(), text.to_string())).collect();
        Spec::find(name).unwrap().request(Map::new(), &fields)
    }

    #[test]
    fn form_fields_get_the_types_of_their_parameters() {
        let fields = [
            ("topic", " 007 "),
            ("read_queues", "4"),
            ("write_queues", ""),
            ("ordered", "false"),
            ("permission", "read"),
            ("attributes", "a=1\r\n\r\nb=2"),
            ("attributes", "c="),
        ];
        let request = parse("ChangeTopic", &fields).unwrap();
        let expected = json!({"topic": "007", "read_queues": 4, "ordered": false, "permission": "read", "attributes": ["a=1", "b=2", "c="]});
        assert_eq!(json!(request.parameters()), expected);
        assert_eq!(
            json!(request.spec().request(Map::new(), &request.fields()).unwrap().parameters()),
            expected
        );
    }

    #[test]
    fn invalid_fields_are_named() {
        for (fields, detail) in [
            (
                &[("limt", "1")][..],
                "there is no parameter \"limt\": use one of [after, all, limit, search, sort]",
            ),
            (&[("limit", "-1")], "limit is \"-1\": expected a whole number from 0 on"),
            (&[("all", "yes")], "all is \"yes\": expected true or false"),
        ] {
            assert_eq!(parse("ListTopics", fields).unwrap_err().detail, detail);
        }
        assert_eq!(parse("GetTopic", &[]).unwrap_err().detail, "missing field `topic`");
    }

    #[test]
    fn parameters_go_into_the_path_and_then_into_query_or_body() {
        let list =
            ListMessages { topic: "%DLQ%a".into(), tag: Some("a || b&c".into()), ..Default::default() };
        let list = Request::from(list).to_http();
        assert_eq!(
            (&*list.target, &*list.body),
            ("/api/v1/topics/%25DLQ%25a/messages?tag=a%20%7C%7C%20b%26c", "")
        );
        let change =
            Request::from(ChangeTopic { topic: "a".into(), ordered: Some(false), ..Default::default() })
                .to_http();
        assert_eq!(
            (change.method, &*change.target, &*change.body),
            ("PATCH", "/api/v1/topics/a", r#"{"ordered":false}"#)
        );
    }

    #[test]
    fn every_path_parameter_is_a_parameter_of_its_operation() {
        for (spec, schemas) in OPERATIONS.iter().zip(&*PARAMETERS) {
            for name in spec.path.split('{').skip(1).filter_map(|rest| rest.split('}').next()) {
                assert!(schemas.get(name).is_some(), "{} has no {name}", spec.name);
            }
        }
    }
}
