//! Inputs for which our result differs from Java's, with the reasons.

use serde_json::Value;

use super::Case;
use super::outcome::Outcome;

/// The reason for a known difference, and a predicate for the cases that it explains. The first matching entry applies.
type Difference = (&'static str, fn(&Case<'_>) -> bool);

const KNOWN_DIFFERENCES: &[Difference] = &[
    ("only ASCII digits are accepted; no client sends others, and Java 5.4 refuses them in bodies", |case| {
        case.is_refused() && case.input.contains(['\u{665}', '\u{ff15}'])
    }),
    (
        "a field with an invalid number is an error; Java logs it and uses 0 or null, such as queue 0 or offset 0",
        |case| {
            case.is_refused()
                && case.location.starts_with("field ")
                && case.input != "(absent)"
                && case.java_accepted_value(|java| java.is_null() || *java == 0 || *java == -1)
        },
    ),
    ("an offset reset without a time is refused; Java uses 1970, so the first message", |case| {
        case.is_refused()
            && case.has_location_and_input("field ResetOffsetRequestHeader timestamp", "(absent)")
    }),
    ("a request to one consumer needs its client id; Java searches for a client with the id null", |case| {
        case.is_refused()
            && case.has_location_and_input(
                "field ConsumeMessageDirectlyResultRequestHeader clientId",
                "(absent)",
            )
    }),
    ("fields that Java requires but RaftMQ does not use may be absent", |case| {
        case.has_location_and_input("field CreateTopicRequestHeader defaultTopic", "(absent)")
            || case.has_location_and_input("field RegisterBrokerRequestHeader haServerAddr", "(absent)")
    }),
    (
        "`committed` is ignored: the response always has the committed offset, which is Java's default",
        |case| case.has_location_and_input("field GetMaxOffsetRequestHeader committed", "(absent)"),
    ),
    ("an unknown language in a header becomes OTHER, as nothing depends on it", |case| {
        case.location.ends_with("language") && case.our_result_is_text(|_| true)
            || case.location == "bytes RocketMq" && case.has_unknown_language()
    }),
    ("enumerations that are only displayed or forwarded are kept as text", |case| {
        case.location.ends_with("consumeResult") || case.location.ends_with("groupRetryPolicy/type")
    }),
    ("numbers out of range are refused; Java 5.4 uses the nearest one or cuts off the high bits", |case| {
        let number = case.input.trim_matches(['[', ']', '"']);
        case.is_refused() && number.parse().is_ok_and(|number: f64| number.abs() > f64::from(i32::MAX))
    }),
    ("an object or a list is not converted to a number", |case| {
        case.location != "shape"
            && case.is_refused()
            && case.input.starts_with(['{', '['])
            && case.java_accepted_value(contains_only_numbers)
    }),
    ("a list with one object is not converted to that object", |case| {
        case.is_refused() && case.input.starts_with("[{") && case.java_accepted_value(Value::is_object)
    }),
    ("`@type` is an ordinary name; this decoder never creates classes from texts", |case| {
        case.input.contains("@type")
    }),
    (
        "names may be numbers, words or objects without quotes in every object; Java 4.9 accepts that only in some",
        |case| {
            ["{1:", "{a:", "{{", ",1:", ",{", ",-1:", ",1.5:"].iter().any(|mark| case.input.contains(mark))
        },
    ),
    ("superfluous commas are ignored, as in Java 4.9", |case| {
        case.input.contains("[,") || case.input.contains("{,")
    }),
    (
        "null counts as absent; Java 5.4 turns some defaults into 0, and keeps null members in texts and maps",
        |case| case.input == "null" && case.ours == case.absent || case.input == r#"{"a":null}"#,
    ),
    ("null in a list is removed, as it has no use", |case| case.input == "[null]"),
    ("a single value becomes a list; Java 5.4 does that only for some types", |case| {
        let is_one = |ours: &Value| ours.as_array().is_some_and(|all| all.len() == 1);
        match &case.ours {
            Outcome::Value(Value::Object(members)) => members.values().all(is_one),
            Outcome::Value(ours) => !case.input.starts_with('[') && is_one(ours),
            Outcome::Refused => false,
        }
    }),
    (
        "an empty text or list becomes an object without members, as PHP writes such an object as a list",
        |case| matches!(case.input, "[]" | r#""""#) && matches!(case.ours, Outcome::Value(Value::Object(_))),
    ),
    ("a queue without a broker name gets an empty one", |case| {
        case.input.starts_with(r#"{"{\"topic\""#) && !case.is_refused()
    }),
    ("an empty remark counts as absent", |case| case.has_location_and_input("header remark", r#""""#)),
    ("a number may start with its decimal point, as in Java 5.4", |case| case.input == ".5"),
    (
        "a text is converted to a number or boolean for every member; each Java version does so only for some",
        |case| {
            const CONVERTED_TEXTS: [&str; 13] =
                ["", " 5", "null", "NULL", "1,000", "T", "F", "true", "false", "5.0", "5.9", "1e3", "5 "];
            !case.is_refused() && CONVERTED_TEXTS.contains(&case.input.trim_matches('"'))
        },
    ),
    ("1 is the only number that becomes true, as in Java 4.9", |case| {
        matches!(case.input, "-1" | "+5") && case.ours == Outcome::Value(Value::from(false))
    }),
    ("a number that becomes a text keeps its digits", |case| {
        case.our_result_is_text(|text| text == case.input)
    }),
    ("undefined and NaN become null for every member; Java 4.9 does that only for some types", |case| {
        matches!(case.input, "undefined" | "NaN")
    }),
    ("a minus without digits is refused", |case| case.is_refused() && case.input == "-"),
    (
        "bytes after a binary header's fields and negative lengths are refused; Java adds the bytes to the body",
        |case| case.is_refused() && case.location == "bytes RocketMq",
    ),
    ("sets, dates and bytes in fastjson's own notation are refused; no client writes them", |case| {
        case.is_refused() && ["Set[", "new Date", "x'", ";"].iter().any(|mark| case.input.contains(mark))
    }),
    ("an escape with invalid digits is refused; Java 5.4 converts it to some character", |case| {
        case.is_refused() && case.input.contains("\\u12G4")
    }),
];

/// Returns true if a value consists only of numbers and nulls, in any nesting.
fn contains_only_numbers(java: &Value) -> bool {
    match java {
        Value::Array(elements) => elements.iter().all(contains_only_numbers),
        Value::Object(members) => members.values().all(contains_only_numbers),
        other => other.is_number() || other.is_null(),
    }
}

impl Case<'_> {
    fn has_location_and_input(&self, location: &str, input: &str) -> bool {
        self.location == location && self.input == input
    }

    /// Returns true if our decoder refused the input.
    fn is_refused(&self) -> bool {
        self.ours == Outcome::Refused
    }

    /// Returns true if `such` holds for the result of every RocketMQ version that accepted the input.
    fn java_accepted_value(&self, such: impl Fn(&Value) -> bool) -> bool {
        self.java.iter().all(|java| match java {
            Outcome::Value(value) => such(value),
            Outcome::Refused => true,
        })
    }

    /// Returns true if our result is a string that satisfies `such`. For an object, its field `k` is tested; for a list, its
    /// first element.
    fn our_result_is_text(&self, such: impl Fn(&str) -> bool) -> bool {
        match &self.ours {
            Outcome::Value(Value::Object(fields)) => fields.get("k"),
            Outcome::Value(Value::Array(elements)) => elements.first(),
            Outcome::Value(value) => Some(value),
            Outcome::Refused => None,
        }
        .and_then(Value::as_str)
        .is_some_and(such)
    }

    fn has_unknown_language(&self) -> bool {
        matches!(&self.ours, Outcome::Value(header) if header["language"] == "OTHER")
    }
}

/// Checks test cases, and collects the differences from Java that [`KNOWN_DIFFERENCES`] does not explain.
pub(crate) struct Differences {
    used: [bool; KNOWN_DIFFERENCES.len()],
    unexplained: Vec<String>,
    cases: usize,
}

impl Differences {
    pub(crate) fn new() -> Self {
        Self { used: [false; KNOWN_DIFFERENCES.len()], unexplained: Vec::new(), cases: 0 }
    }

    /// Compares our outcome with Java's, and records a mismatch either as a known difference or as unexplained.
    pub(crate) fn check(&mut self, case: Case<'_>) {
        self.cases += 1;
        let accepted = case.java.iter().any(|java| *java != Outcome::Refused);
        let mut same = case.java.iter().filter(|java| !accepted || **java != Outcome::Refused);
        if same.any(|java| case.ours.equals_java(java, &case.absent)) {
            return;
        }
        match KNOWN_DIFFERENCES.iter().position(|(_, fits)| fits(&case)) {
            Some(at) => self.used[at] = true,
            None => self.unexplained.push(format!("{case:?}")),
        }
    }

    /// Panics if a difference is unexplained, or if an entry of [`KNOWN_DIFFERENCES`] matched no case.
    pub(crate) fn finish(self) {
        let Self { used, unexplained, cases } = self;
        assert!(
            unexplained.is_empty(),
            "{} of {cases} cases:\n{}",
            unexplained.len(),
            unexplained.join("\n")
        );
        let idle =
            KNOWN_DIFFERENCES.iter().zip(used).filter(|(_, used)| !used).map(|((reason, _), _)| *reason);
        assert_eq!(idle.collect::<Vec<_>>(), [""; 0], "reasons without a case");
        assert!(cases > 40_000, "{cases} cases: the record is cut off");
    }
}
