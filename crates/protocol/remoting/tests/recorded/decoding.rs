//! Compares decoded headers and bodies with the results of RocketMQ's own decoders for the same bytes (4.9.7 with
//! fastjson 1, 5.4.0 with fastjson 2).
//!
//! `scripts/compat/decoders` recorded RocketMQ's results in `decoding/java-*.json`. The inputs set each field of each header and body to
//! each kind of value, one at a time, and also include text that is not quite JSON. Where the two RocketMQ versions agree, our
//! result must be the same. Where they differ, it must match one of them, and we must accept any input that either accepts.
//! [`differences`] lists the exceptions with their reasons.

mod bodies;
mod differences;
mod headers;
mod outcome;
mod record;

use bytes::Bytes;
use raftmq_remoting::command::language;
use raftmq_remoting::{Command, RawFrame, Serialization};
use serde_json::{Value, json};

use differences::Differences;
use outcome::{Outcome, from_java};
use record::RecordedResults;

/// One test input, with the results of our decoder and of RocketMQ's Java decoders.
#[derive(Debug)]
pub(crate) struct Case<'a> {
    /// The field under test, such as `header ext` or `body HeartbeatData clientID`.
    pub(crate) location: String,
    /// The value given to that field, or the whole input if no single field is tested.
    pub(crate) input: &'a str,
    /// The results of the RocketMQ versions that have this field.
    pub(crate) java: Vec<Outcome>,
    pub(crate) ours: Outcome,
    /// Our result when the field is absent. Where Java returns null, our result must equal this one.
    pub(crate) absent: Outcome,
}

fn decode(serialization: Serialization, header: &[u8]) -> Option<Command> {
    let header = Bytes::copy_from_slice(header);
    Command::decode(RawFrame { serialization, header, body: Bytes::new() }).ok()
}

/// Returns the header fields of a command as JSON.
fn command_to_json(command: &Command) -> Value {
    let ext = command.ext.iter().map(|(key, value)| (key.to_owned(), Value::from(&*value)));
    json!({
        "code": command.code, "language": language::language_name(command.language), "version": command.version,
        "flag": command.flag, "remark": command.remark, "extFields": Value::Object(ext.collect()),
    })
}

/// Decodes `text` as a JSON header and returns our result for the field named `member`.
fn decode_with_member(text: &str, member: &str) -> Outcome {
    let command = decode(Serialization::Json, text.as_bytes());
    command.map_or(Outcome::Refused, |command| Outcome::Value(command_to_json(&command)[member].clone()))
}

#[test]
fn decoders_agree_with_java() {
    let records = RecordedResults::load_both_versions();
    let mut differences = Differences::new();
    compare_header_members(&records, &mut differences);
    compare_texts(&records, &mut differences);
    compare_bytes(&records, &mut differences);
    compare_header_fields(&records, &mut differences);
    compare_body_members(&records, &mut differences);
    differences.finish();
}

/// Compares our results with Java's for each top-level header field and each kind of value. `ext` stands for a
/// field in `extFields`.
fn compare_header_members(records: &[RecordedResults; 2], differences: &mut Differences) {
    for member in ["code", "language", "version", "flag", "remark", "extFields", "ext"] {
        let (name, text): (_, &dyn Fn(&str) -> String) = match member {
            "ext" => ("extFields", &|value| format!(r#"{{"code":11,"extFields":{{"k":{value}}}}}"#)),
            "code" => ("code", &|value| format!(r#"{{"code":{value}}}"#)),
            _ => (member, &|value| format!(r#"{{"code":11,"{member}":{value}}}"#)),
        };
        for (at, input) in records[0].members.iter().enumerate() {
            differences.check(Case {
                location: format!("header {member}"),
                input,
                java: records.iter().map(|record| from_java(&record.header[member][at])).collect(),
                ours: decode_with_member(&text(input), name),
                absent: decode_with_member("{}", name),
            });
        }
    }
}

/// Compares our results with Java's for input that is not quite JSON.
fn compare_texts(records: &[RecordedResults; 2], differences: &mut Differences) {
    for (old, new) in records[0].shapes.iter().zip(&records[1].shapes) {
        assert_eq!(old.0, new.0);
        let java = vec![from_java(&Value::from(&*old.1)), from_java(&Value::from(&*new.1))];
        let (ours, absent) = (decode_with_member(&old.0, "code"), decode_with_member("{}", "code"));
        differences.check(Case { location: "shape".to_owned(), input: &old.0, java, ours, absent });
    }
}

/// Compares our results with Java's for binary headers, and for JSON that is not UTF-8.
fn compare_bytes(records: &[RecordedResults; 2], differences: &mut Differences) {
    for (serialization, of) in [
        (
            Serialization::RocketMq,
            (|record| &record.binary) as fn(&RecordedResults) -> &Vec<(String, String)>,
        ),
        (Serialization::Json, |record| &record.bad_utf8),
    ] {
        for (old, new) in of(&records[0]).iter().zip(of(&records[1])) {
            let digits: Vec<char> = old.0.chars().collect();
            let header = digits.chunks(2).map(|two| u8::from_str_radix(&String::from_iter(two), 16).unwrap());
            let command = decode(serialization, &header.collect::<Vec<u8>>());
            differences.check(Case {
                location: format!("bytes {serialization:?}"),
                input: &old.0,
                java: vec![from_java(&Value::from(&*old.1)), from_java(&Value::from(&*new.1))],
                ours: command.map_or(Outcome::Refused, |command| Outcome::Value(command_to_json(&command))),
                absent: Outcome::Refused,
            });
        }
    }
}

/// Compares our results with Java's for each ext field of each header type and each test string.
fn compare_header_fields(records: &[RecordedResults; 2], differences: &mut Differences) {
    for (class, read) in headers::READERS {
        for (field, versions) in RecordedResults::fields(records, |record| &record.headers, class) {
            let ours = |text: Option<&str>| headers::decode_outcome(*read, &versions, &field, text);
            let absent = ours(None);
            if !headers::has_field(*read, &versions, &field) {
                continue;
            }
            let location = format!("field {class} {field}");
            differences.check(Case {
                location: location.clone(),
                input: "(absent)",
                java: versions.iter().map(|version| headers::java_outcome_if_absent(version.field)).collect(),
                ours: absent.clone(),
                absent: absent.clone(),
            });
            for (at, input) in records[0].texts.iter().enumerate() {
                let java = versions.iter().map(|version| from_java(&version.row[at])).collect();
                let (ours, absent) = (ours(Some(input)), absent.clone());
                differences.check(Case { location: location.clone(), input, java, ours, absent });
            }
        }
    }
}

/// Compares our results with Java's for each field of each body and each kind of value, including fields in lists and maps.
fn compare_body_members(records: &[RecordedResults; 2], differences: &mut Differences) {
    for (class, read) in bodies::READERS {
        for (path, versions) in RecordedResults::fields(records, |record| &record.bodies, class) {
            // Use the sample body of the newest RocketMQ version, which has the most fields.
            let text = versions[versions.len() - 1].text.as_str().unwrap();
            if !bodies::has_member(*read, text, &path) {
                continue;
            }
            let ours = |member: &str| bodies::decode_outcome(*read, text, &path, member);
            let (location, absent) = (format!("body {class} {path}"), ours("null"));
            for (at, input) in records[0].members.iter().enumerate() {
                let java = versions.iter().map(|version| from_java(&version.row[at])).collect();
                differences.check(Case {
                    location: location.clone(),
                    input,
                    java,
                    ours: ours(input),
                    absent: absent.clone(),
                });
            }
        }
    }
}
