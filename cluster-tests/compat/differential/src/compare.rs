//! Compares RaftMQ's replies with those of the Java brokers. A difference is *accepted* if it matches an [`AcceptedDifference`]
//! from `data/accepted.json`, and a *fault* if it does not.
//!
//! A test case sets up a server state, runs its probes (the requests under test), and then reads the state back.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cases::{Case, CasePart};
use crate::normal::normalise_reply;
use crate::script::CaseNames;
use crate::session::{Reply, SentRequest};

/// Reports truncate values to this many characters.
const SHOWN_CHARS_MAX: usize = 100;

/// A difference between the replies of RaftMQ and of the Java broker.
#[derive(Debug, Clone)]
pub struct Difference {
    /// The subject of the test: the request code, plus the name of the varied field or of the server state.
    pub subject: String,
    /// The id of the probe that the request belongs to.
    pub probe: String,
    /// The setup and the probes that reproduce the difference, as a one-line script.
    pub case: String,
    /// The part of the case that the request belongs to.
    pub role: CasePart,
    /// The code of the request.
    pub code: i64,
    /// The request, in the syntax of [`crate::script`].
    pub request: String,
    /// The place of the difference in the reply: `code`, `ext.NAME` or `body.PATH`.
    pub at: String,
    /// The value at this place in the reply of the newest Java broker, as text.
    pub java: String,
    /// The value at this place in RaftMQ's reply, as text.
    pub ours: String,
    /// The values at this place in the replies of the older Java brokers, as text.
    pub others: Vec<String>,
}

/// A rule that describes a known, intended difference. In its patterns `*` matches any text, and `|` separates alternatives.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AcceptedDifference {
    /// The codes of the requests with this difference. An empty list stands for all requests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub codes: Vec<i64>,
    /// A pattern for the id of the probe.
    #[serde(default = "any_text_pattern")]
    pub probe: String,
    /// A pattern for [`Difference::case`], the script that reproduces the difference.
    #[serde(default = "any_text_pattern")]
    pub case: String,
    /// A pattern for the request, written as a script.
    #[serde(default = "any_text_pattern")]
    pub request: String,
    /// A pattern for the place of the difference in the reply.
    pub at: String,
    /// A pattern for the value in the reply of the Java broker.
    #[serde(default = "any_text_pattern")]
    pub java: String,
    /// A pattern for the value in RaftMQ's reply.
    #[serde(default = "any_text_pattern")]
    pub ours: String,
    /// True if this difference causes further differences later in the same case, which are then ignored.
    #[serde(default)]
    pub ends: bool,
    /// A description of the difference for the documentation.
    pub what: String,
    /// The reason why RaftMQ's behaviour is right.
    pub why: String,
}

fn any_text_pattern() -> String {
    "*".into()
}

impl AcceptedDifference {
    /// Returns true if all patterns match the difference.
    pub fn covers(&self, difference: &Difference) -> bool {
        (self.codes.is_empty() || self.codes.contains(&difference.code))
            && matches_pattern(&self.probe, &difference.probe)
            && matches_pattern(&self.case, &difference.case)
            && matches_pattern(&self.request, &difference.request)
            && matches_pattern(&self.at, &difference.at)
            && matches_pattern(&self.java, &difference.java)
            && matches_pattern(&self.ours, &difference.ours)
    }
}

/// Returns true if a pattern matches the whole text. `*` stands for any text, and `|` separates alternatives.
pub fn matches_pattern(pattern: &str, text: &str) -> bool {
    pattern.split('|').any(|pattern| matches_one_pattern(pattern, text))
}

/// Returns true if all of `text` matches `pattern`, in which `*` stands for any characters.
fn matches_one_pattern(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = text.strip_prefix(first) else { return false };
    let parts: Vec<_> = parts.collect();
    let Some((last, middle)) = parts.split_last() else { return rest.is_empty() };
    for part in middle {
        let Some(at) = rest.find(part) else { return false };
        rest = &rest[at + part.len()..];
    }
    rest.ends_with(last)
}

/// The result of one test case: the differences between the replies of RaftMQ and the Java brokers.
#[derive(Debug, Default)]
pub struct Verdict {
    /// The differences that are not accepted.
    pub faults: Vec<Difference>,
    /// For each accepted difference that occurred, the index of the [`AcceptedDifference`] that it matched.
    pub accepted: Vec<usize>,
    /// The places where RaftMQ differs from the newest Java broker, but replies like an older one.
    pub matches_older: Vec<Difference>,
    /// The number of requests that were sent.
    pub requests: usize,
    /// True if a Java broker has stopped serving, which makes the result invalid.
    pub has_failed_broker: bool,
}

/// Returns true if a Java broker has replied `SERVICE_NOT_AVAILABLE`, meaning that its store no longer accepts writes. Version
/// 4.9.7 gets stuck in this state, until it is restarted, if a topic is deleted while one of its messages is being dispatched.
pub fn has_failed_broker(sent: &[SentRequest]) -> bool {
    const SERVICE_NOT_AVAILABLE: i64 = 14;
    let java = sent.iter().flat_map(|sent| sent.replies.iter().skip(1));
    java.into_iter().any(|reply| matches!(reply, Reply::Received(got) if got.code == SERVICE_NOT_AVAILABLE))
}

/// Compares RaftMQ's replies in one case with those of the Java brokers. Each request's replies must be in this order: RaftMQ,
/// then the Java brokers from newest to oldest.
///
/// After a fault, later replies that it could have affected are not compared.
pub fn judge(
    case: &Case,
    sent: &[SentRequest],
    names: &CaseNames,
    accepted: &[AcceptedDifference],
) -> Verdict {
    let with_replies = sent.iter().map(|sent| {
        let replies = sent.replies.iter().map(|reply| normalise_reply(sent.spec.code, reply, names));
        (sent, replies.collect())
    });
    Verdict {
        requests: sent.len(),
        has_failed_broker: has_failed_broker(sent),
        ..judge_normalised(case, with_replies, accepted)
    }
}

/// Like [`judge`], but for replies from which [`normalise_reply`] has already removed the parts that always differ.
pub fn judge_normalised<'a>(
    case: &Case,
    with_replies: impl Iterator<Item = (&'a SentRequest, Vec<Value>)>,
    accepted: &[AcceptedDifference],
) -> Verdict {
    let mut verdict = Verdict::default();
    let mut ended = None;
    for (sent, replies) in with_replies.filter(|(sent, _)| sent.role != CasePart::Cleanup) {
        if ended.is_some_and(|ended| may_result_from(case, sent, ended)) {
            continue;
        }
        let Some((ours, java)) = replies.split_first() else { continue };
        for difference in find_differences(case, sent, ours, java) {
            if java.iter().skip(1).any(|older| are_equal_at(older, ours, &difference.at)) {
                verdict.matches_older.push(difference);
                continue;
            }
            let found = accepted.iter().position(|accepted| accepted.covers(&difference));
            if found.is_none_or(|at| accepted[at].ends) {
                ended = Some((sent.role, sent.probe));
            }
            match found {
                Some(at) => verdict.accepted.push(at),
                None => verdict.faults.push(difference),
            }
        }
    }
    verdict
}

/// Returns true if an earlier difference could have affected the reply to `sent`. The earlier difference was in the part `role`
/// of the case, at the probe with index `probe`.
fn may_result_from(case: &Case, sent: &SentRequest, (role, probe): (CasePart, usize)) -> bool {
    match role {
        CasePart::Read | CasePart::Cleanup => false,
        CasePart::Setup => true,
        CasePart::Probe => sent.role != CasePart::Probe || sent.probe == probe || !case.is_independent,
    }
}

/// Compares RaftMQ's reply, `ours`, with that of the newest Java version, which comes first in `java`.
fn find_differences(case: &Case, sent: &SentRequest, ours: &Value, java: &[Value]) -> Vec<Difference> {
    let Some(newest) = java.first() else { return Vec::new() };
    let probe = case.probes.get(sent.probe);
    let difference = |(at, java_value, ours_value): (String, String, String)| Difference {
        subject: match sent.role {
            CasePart::Setup => "setup".into(),
            _ => probe.map_or_else(String::new, |probe| probe.subject.clone()),
        },
        probe: probe.map_or_else(String::new, |probe| probe.id.clone()),
        case: case.one_line_script(sent.probe),
        role: sent.role,
        code: sent.spec.code,
        request: sent.spec.to_string(),
        others: java[1..].iter().map(|other| format_value(value_at(other, &at))).collect(),
        at,
        java: java_value,
        ours: ours_value,
    };
    compare_replies(newest, ours).into_iter().map(difference).collect()
}

/// Returns the differences between two replies: path, Java's value and RaftMQ's value. If the codes differ, the rest is not
/// compared.
pub fn compare_replies(java: &Value, ours: &Value) -> Vec<(String, String, String)> {
    if java["code"] != ours["code"] {
        return vec![("code".into(), format_value(Some(&java["code"])), format_value(Some(&ours["code"])))];
    }
    let mut found = Vec::new();
    collect_differences(java, ours, "", &mut found);
    found
}

/// Appends each difference to `found` as (path, Java's value, RaftMQ's value). `at` is the path of the two given values.
fn collect_differences(java: &Value, ours: &Value, at: &str, found: &mut Vec<(String, String, String)>) {
    if java == ours {
        return;
    }
    let within = |name: &str| if at.is_empty() { name.to_owned() } else { format!("{at}.{name}") };
    match (java, ours) {
        (Value::Object(java), Value::Object(ours)) => {
            let names: std::collections::BTreeSet<_> = java.keys().chain(ours.keys()).collect();
            for name in names {
                match (java.get(name), ours.get(name)) {
                    (Some(java), Some(ours)) => collect_differences(java, ours, &within(name), found),
                    (java, ours) => found.push((within(name), format_value(java), format_value(ours))),
                }
            }
        }
        (Value::Array(java), Value::Array(ours)) if java.len() == ours.len() => {
            for (number, (java, ours)) in java.iter().zip(ours).enumerate() {
                collect_differences(java, ours, &within(&number.to_string()), found);
            }
        }
        _ => found.push((at.to_owned(), format_value(Some(java)), format_value(Some(ours)))),
    }
}

/// Returns true if two replies have the same value at this path. Replies with different codes count as different everywhere.
fn are_equal_at(java: &Value, ours: &Value, at: &str) -> bool {
    let touches = |other: &str| other == "code" || other.starts_with(at) || at.starts_with(other);
    !compare_replies(java, ours).iter().any(|(other, ..)| touches(other))
}

/// Returns the part of `value` at the dot-separated path `at`.
fn value_at<'a>(value: &'a Value, at: &str) -> Option<&'a Value> {
    let code = value.get("code").filter(|_| at == "code");
    code.or_else(|| value.pointer(&format!("/{}", at.replace('.', "/"))))
}

/// Formats a value for reports.
pub fn format_value(value: Option<&Value>) -> String {
    let text = match value {
        None => "absent".to_owned(),
        Some(Value::String(text)) if ["closed", "none", "not asked"].contains(&text.as_str()) => text.clone(),
        Some(value) => value.to_string(),
    };
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn patterns_match_whole_texts() {
        for (pattern, text, is_match) in [
            ("*", "", true),
            ("a*c", "abbc", true),
            ("a*c", "abb", false),
            ("a", "ab", false),
            ("*b*|x", "abc", true),
            ("y|x", "x", true),
            ("*ab", "aab", true),
        ] {
            assert_eq!(matches_pattern(pattern, text), is_match, "{pattern} {text}");
        }
    }

    #[test]
    fn differences_have_their_paths() {
        let java = json!({"code": 0, "ext": {"a": "1"}, "body": {"l": [1, {"x": 2}]}});
        let ours = json!({"code": 0, "ext": {"b": "1"}, "body": {"l": [1, {"x": 3}]}});
        let places: Vec<_> = compare_replies(&java, &ours).into_iter().map(|(at, ..)| at).collect();
        assert_eq!(places, ["body.l.1.x", "ext.a", "ext.b"]);
        assert_eq!(compare_replies(&java, &json!({"code": 1}))[0].0, "code");
        assert!(compare_replies(&java, &java).is_empty());
    }
}
