//! Generates variants of a valid request. Each variant changes one header field or one member of the JSON body. The values to try
//! depend only on the field's type and its valid value.

use serde_json::{Value, json};

use crate::catalog::{FieldType, HeaderField, RequestBody, RequestType};
use crate::script::{RequestEdit, RequestSpec};

/// A request with one changed value.
#[derive(Debug, Clone)]
pub struct RequestVariant {
    /// The name of the header field that is varied, or the path of the varied value in the body.
    pub field: String,
    /// The value that the varied field gets, as text.
    pub label: String,
    pub spec: RequestSpec,
}

/// The strings to try in every field that does not hold the name of a topic, group or client.
const VALUE_TEXTS: [&str; 33] = [
    "",
    " ",
    "0",
    "1",
    "-1",
    "2",
    "+1",
    "01",
    "1.0",
    "1.5",
    "1e3",
    "0x10",
    " 1",
    "1 ",
    "2147483647",
    "2147483648",
    "-2147483648",
    "-2147483649",
    "9223372036854775807",
    "9223372036854775808",
    "-9223372036854775808",
    "99999999999999999999",
    "true",
    "TRUE",
    "True",
    "false",
    "FALSE",
    "yes",
    "no",
    "null",
    "abc",
    "\u{e9}\u{4e3b}\u{9898}\u{1f600}",
    "{A*3000}",
];

/// The strings to try as names of topics, groups and clients. `{id}` expands to the unique id of the running case, and `{pad:N}`
/// to that id padded to N characters, so that parallel cases do not use the same names.
const NAME_TEXTS: [&str; 32] = [
    "",
    " ",
    "{id}",
    "%RETRY%{id}",
    "%DLQ%{id}",
    "%SYS%{id}",
    "{id} a",
    "{id}/a",
    "../{id}",
    "{id}%a",
    "{id}@a",
    "{id}.a",
    "{id},a",
    "{id};a",
    "{id}:a",
    "{id}|a",
    "{id}*",
    "{id}\u{e9}\u{4e3b}\u{1f600}",
    "{id}\u{1}",
    "{id}\n",
    "{pad:127}",
    "{pad:128}",
    "{pad:255}",
    "{pad:256}",
    "{pad:1000}",
    "{pad:32767}",
    "{pad:40000}",
    "%RETRY%{pad:120}",
    "TBW102",
    "SCHEDULE_TOPIC_XXXX",
    "CID_RMQ_SYS_{id}",
    "rmq_sys_{id}",
];

/// Returns sample values of every JSON type except strings, to try in a header field or a member of a body.
fn json_values() -> Vec<Value> {
    vec![
        Value::Null,
        json!(0),
        json!(1),
        json!(-1),
        json!(4),
        json!(1.5),
        json!(2_147_483_648_i64),
        json!(u64::MAX),
        json!(true),
        json!(false),
        json!({}),
        json!({"a": 1}),
        json!([]),
        json!([1, "a"]),
        json!([null]),
    ]
}

/// Strings with a special meaning somewhere in the protocol. They are tried in every string header field that is not a name.
const PROTOCOL_TEXTS: [&str; 16] = [
    "TAG",
    "SQL92",
    "tag",
    "FOO",
    "+a=b",
    "+a",
    "-a",
    "a=b",
    "+message.type=FOO",
    "+message.type=",
    "+queue.type=BatchCQ",
    "+cleanup.policy=COMPACTION",
    "a && b",
    "a >",
    "TagA||TagB",
    "MULTI_TAG",
];

/// Returns true if a field's valid value counts as a name, that is, if it has a placeholder such as `{topic}`. Message
/// properties, which are recognized by the separator `{U1}`, do not count.
fn contains_case_name(value: &str) -> bool {
    value.contains('{') && !value.contains("{U1}")
}

/// Returns all variants of a request.
pub fn request_variants(request: &RequestType) -> Vec<RequestVariant> {
    let mut all: Vec<_> = request.fields.iter().flat_map(|field| field_variants(request, field)).collect();
    all.extend(header_variants(request));
    match &request.body {
        RequestBody::Json(body) => all.extend(json_variants(request, body)),
        body => all.extend(text_variants(request, body)),
    }
    all.retain(|variant| !is_too_large(request, variant));
    all
}

/// Returns true if the variant contains a number above its field's entry in `request.limits`.
fn is_too_large(request: &RequestType, variant: &RequestVariant) -> bool {
    let value = variant.spec.edits.first().and_then(|edit| edit.value.as_ref());
    let number = match value {
        Some(Value::String(text)) => text.trim().parse().ok(),
        Some(value) => value.as_f64(),
        None => None,
    };
    let limit = request.limits.get(&variant.field);
    limit.zip(number).is_some_and(|(limit, number): (&f64, f64)| number > *limit)
}

/// Returns the variants of a header field: the request without the field, with a value of another type, and with other texts in
/// both header encodings.
fn field_variants(request: &RequestType, field: &HeaderField) -> Vec<RequestVariant> {
    let base = RequestSpec::new(request.code);
    let named =
        field.value.as_deref().or(field.others.first().map(String::as_str)).is_some_and(contains_case_name);
    let mut texts: Vec<String> = if named { strings(&NAME_TEXTS) } else { strings(&VALUE_TEXTS) };
    if !named && field.ty == FieldType::Text {
        texts.extend(strings(&PROTOCOL_TEXTS));
    }
    texts.extend(field.others.iter().cloned());
    let variant = |label: String, binary: bool, edit: RequestEdit| {
        let spec = RequestSpec { binary, ..base.clone() }.with_edit(edit);
        let label = if binary { format!("{label} (binary)") } else { label };
        RequestVariant { field: field.name.clone(), label, spec }
    };
    let mut all = Vec::new();
    for binary in [false, true] {
        all.push(variant("absent".into(), binary, RequestEdit::remove(&field.name)));
        for text in &texts {
            all.push(variant(format!("{text:?}"), binary, RequestEdit::set(&field.name, text.as_str())));
        }
    }
    all.extend(json_values().into_iter().map(|value| {
        variant(value.to_string(), false, RequestEdit { path: field.name.clone(), value: Some(value) })
    }));
    all
}

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

/// Returns variants that change a top-level member of the header, such as `language` or `flag`, or add an unexpected field.
fn header_variants(request: &RequestType) -> Vec<RequestVariant> {
    let edits = [
        RequestEdit::set("#language", "CPP"),
        RequestEdit::set("#language", 1),
        RequestEdit::set("#language", "KLINGON"),
        RequestEdit::remove("#language"),
        RequestEdit::set("#version", 63),
        RequestEdit::set("#version", "493"),
        RequestEdit::remove("#version"),
        RequestEdit::set("#flag", 2),
        RequestEdit::set("#extFields", Value::Null),
        RequestEdit::remove("#extFields"),
        RequestEdit::set("#remark", "hello"),
        RequestEdit::set("#serializeTypeCurrentRPC", "ROCKETMQ"),
        RequestEdit::set("#unknown", json!({"a": [1]})),
        RequestEdit::set("unknownField", "x"),
        RequestEdit::set("ns", "x"),
        RequestEdit::set("ReqT", "0"),
    ];
    let variant = |edit: RequestEdit| RequestVariant {
        field: "header".into(),
        label: edit.to_string(),
        spec: RequestSpec::new(request.code).with_edit(edit),
    };
    edits.into_iter().map(variant).collect()
}

/// Returns variants with a different body, for a request whose valid body is absent or is not JSON.
fn text_variants(request: &RequestType, body: &RequestBody) -> Vec<RequestVariant> {
    let mut texts = vec!["{}", "[]", "x", "{A*70000}"];
    if matches!(body, RequestBody::Text(_)) {
        texts.extend(["", "{batch}", "{batch}x", "\u{0}\u{0}\u{0}\u{1}"]);
    }
    let variant = |text: &str| RequestVariant {
        field: "body".into(),
        label: format!("{text:?}"),
        spec: RequestSpec::new(request.code).with_edit(RequestEdit::set("body", text)),
    };
    texts.into_iter().map(variant).collect()
}

/// Returns variants of a JSON body: some replace the whole body, often with malformed JSON, and the rest change one value in it.
fn json_variants(request: &RequestType, body: &Value) -> Vec<RequestVariant> {
    let base = RequestSpec::new(request.code);
    let variant = |field: &str, edit: RequestEdit| {
        let label = edit.value.as_ref().map_or("absent".to_owned(), Value::to_string);
        RequestVariant { field: field.to_owned(), label, spec: base.clone().with_edit(edit) }
    };
    let text = body.to_string();
    let wholes = [
        text[..text.len() - 1].to_owned(),
        text[..text.len() / 2].to_owned(),
        format!("{text}}}"),
        format!("{text} x"),
        format!("\u{feff}{text}"),
        format!(" \n\t{text}\n"),
        text.replace('"', "'"),
        format!("/* c */{text}"),
        text.replacen('{', "{\"unknown\":NaN,", 1),
        text.replacen('{', "{\"unknown\":{\"a\":[1,{}]},", 1),
        text.replace("}", ",}"),
        "null".into(),
        "x".into(),
        "\"x\"".into(),
        "1".into(),
        "{".into(),
        "{A*70000}".into(),
        format!("{}{}", "[".repeat(2000), "]".repeat(2000)),
        String::new(),
    ];
    let mut all: Vec<_> =
        wholes.into_iter().map(|text| variant("body", RequestEdit::set("body", text))).collect();
    all.extend(
        [json!({}), json!([]), json!([{}]), json!({"a": 1})]
            .map(|value| variant("body", RequestEdit::set("body", value))),
    );
    all.push(variant("body", RequestEdit::remove("body")));
    let mut paths = Vec::new();
    collect_paths(body, "body", &mut paths);
    for (path, value) in paths {
        all.extend(
            value_variants(value)
                .into_iter()
                .map(|edit| variant(&path, RequestEdit { path: path.clone(), value: edit })),
        );
        if let Value::Object(_) = value {
            all.push(variant(&path, RequestEdit::set(format!("{path}.unknownMember"), json!({"a": [1]}))));
        }
    }
    all
}

/// Collects all values inside a JSON value, with their paths.
fn collect_paths<'a>(value: &'a Value, path: &str, out: &mut Vec<(String, &'a Value)>) {
    let members: Vec<(String, &Value)> = match value {
        Value::Object(members) => members.iter().map(|(key, value)| (key.clone(), value)).collect(),
        Value::Array(elements) => {
            elements.iter().enumerate().map(|(at, value)| (at.to_string(), value)).collect()
        }
        _ => return,
    };
    for (name, value) in members {
        let path = format!("{path}.{name}");
        collect_paths(value, &path, out);
        out.push((path, value));
    }
}

/// Returns the values to try for a member of a JSON body. `None` removes the member.
fn value_variants(value: &Value) -> Vec<Option<Value>> {
    let mut all: Vec<Option<Value>> = vec![None];
    all.extend(json_values().into_iter().map(Some));
    let texts = |texts: &[&str]| texts.iter().map(|text| Some(json!(text))).collect::<Vec<_>>();
    match value {
        Value::String(text) if contains_case_name(text) => all.extend(texts(&NAME_TEXTS)),
        Value::String(text) => {
            all.extend(texts(&VALUE_TEXTS));
            all.extend(
                [text.to_lowercase(), text.to_uppercase(), format!("{text}X"), format!(" {text}")]
                    .map(|t| Some(json!(t))),
            );
            if text.chars().all(|c| c.is_ascii_uppercase() || c == '_') {
                all.extend((2..8).map(|number| Some(json!(number))));
                all.extend(texts(&[
                    "CONSUME_ACTIVELY",
                    "CONSUME_POP",
                    "BROADCASTING",
                    "CONSUME_FROM_FIRST_OFFSET",
                    "CONSUME_FROM_TIMESTAMP",
                ]));
            }
        }
        Value::Number(number) => {
            all.extend(texts(&VALUE_TEXTS));
            all.push(Some(json!(number.to_string())));
            all.extend(
                [json!(i32::MAX), json!(i32::MIN), json!(i64::MAX), json!(i64::MIN), json!(2)].map(Some),
            );
        }
        Value::Bool(_) => all.extend(texts(&VALUE_TEXTS)),
        Value::Array(elements) => {
            all.extend(texts(&["", "[]", "abc"]));
            all.push(Some(Value::Array(elements.iter().chain(elements).cloned().collect())));
        }
        Value::Object(_) => all.extend(texts(&["", "{}", "abc"])),
        Value::Null => {}
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Catalog;

    #[test]
    fn every_field_and_member_has_variants() {
        let catalog = Catalog::load().unwrap();
        for request in catalog.requests.values() {
            let all = request_variants(request);
            for field in &request.fields {
                assert!(
                    all.iter().filter(|variant| variant.field == field.name).count() > 50,
                    "{}",
                    field.name
                );
            }
        }
        let heartbeat = request_variants(&catalog.requests[&34]);
        for path in [
            "clientID",
            "consumerDataSet.0.messageModel",
            "consumerDataSet.0.subscriptionDataSet.0.subVersion",
        ] {
            assert!(
                heartbeat.iter().filter(|variant| variant.field == format!("body.{path}")).count() > 40,
                "{path}"
            );
        }
    }
}
