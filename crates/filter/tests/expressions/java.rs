//! Compares the results of expressions with those of the Java broker's filter (rocketmq-filter 5.4.0).
//!
//! `java.json` was recorded with that library: each expression was compiled and evaluated with the given properties.
//! Version 4.9.7 gives the same results, but does not have CONTAINS, STARTSWITH and ENDSWITH.

use std::collections::HashMap;

use raftmq_filter::Expression;
use serde::Deserialize;

#[derive(Debug, Deserialize)]
struct Case {
    expression: String,
    properties: HashMap<String, String>,
    expected: Expected,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(untagged)]
enum Expected {
    /// The expression's value; null means unknown.
    Value(Option<bool>),
    Failure(FailureKind),
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum FailureKind {
    /// The expression does not compile.
    Refused,
    /// The expression compiles, but its evaluation throws an exception.
    Fails,
}

fn compile_and_evaluate(case: &Case) -> Expected {
    match Expression::compile(&case.expression) {
        Err(_) => Expected::Failure(FailureKind::Refused),
        Ok(expression) => match expression.evaluate(|name| case.properties.get(name).map(String::as_str)) {
            Ok(value) => Expected::Value(value),
            Err(_) => Expected::Failure(FailureKind::Fails),
        },
    }
}

#[test]
fn expressions_evaluate_as_in_java() {
    let cases: Vec<Case> = serde_json::from_str(include_str!("java.json")).unwrap();
    assert!(cases.len() > 600, "the table is cut off");
    for case in cases {
        assert_eq!(compile_and_evaluate(&case), case.expected, "{case:?}");
    }
}
