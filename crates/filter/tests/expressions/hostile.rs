//! Expressions that try to exhaust memory, stack or time. They are refused with a reason and a position, or they
//! compile and run within the limits.

use std::cell::RefCell;
use std::collections::HashMap;

use proptest::prelude::*;
use raftmq_filter::{
    EXPRESSION_BYTES_MAX, Expression, MatchError, NESTING_MAX, OPERATIONS_MAX, PROPERTIES_MAX, SqlError,
    SqlErrorKind,
};

fn compile_error(source: &str) -> SqlError {
    Expression::compile(source).unwrap_err()
}

#[test]
fn longer_expression_is_refused_without_parsing() {
    let long = "'".repeat(1 << 20);
    assert_eq!(
        compile_error(&long),
        SqlError { position: EXPRESSION_BYTES_MAX, kind: SqlErrorKind::TooLong }
    );
    let fits = format!("a = '{}'", "x".repeat(EXPRESSION_BYTES_MAX - 6));
    assert_eq!(fits.len(), EXPRESSION_BYTES_MAX);
    assert!(Expression::compile(&fits).is_ok());
    assert_eq!(compile_error(&(fits + " ")).kind, SqlErrorKind::TooLong);
}

#[test]
fn nesting_is_bounded() {
    // Each case has the text that opens a nesting level, the text that closes it, and the number of operators that the level
    // puts on the parser's stack.
    let levels = [
        ("(", ")", 1),
        ("NOT ", "", 1),
        ("NOT (", ")", 2),
        ("a = (", ")", 2),
        ("a = 1 OR b = 2 AND (", ")", 3),
        ("x BETWEEN - (", ") AND 2 IS NULL", 3),
    ];
    for (open, close, waiting) in levels {
        let nested = |depth| format!("{}- - - a{}", open.repeat(depth), close.repeat(depth));
        let deepest = (NESTING_MAX - 3) / waiting;
        let kind = |depth| Expression::compile(&nested(depth)).err().map(|error| error.kind);
        assert_ne!(kind(deepest), Some(SqlErrorKind::TooDeep), "{open}");
        assert_eq!(kind(deepest + 3), Some(SqlErrorKind::TooDeep), "{open}");
    }
    let minuses = |count| format!("a = {}1", "- ".repeat(count));
    let deepest = Expression::compile(&minuses(NESTING_MAX - 1)).unwrap();
    assert!(deepest.matches(|_| Some("-1")));
    let deeper = compile_error(&minuses(NESTING_MAX));
    assert_eq!((deeper.kind, deeper.position), (SqlErrorKind::TooDeep, 4 + 2 * (NESTING_MAX - 1)));
    let heights = NESTING_MAX / 2 - 1;
    let high = format!("{}a = 2{}", "a = 1 OR (".repeat(heights), ")".repeat(heights));
    let high = Expression::compile(&high).unwrap();
    assert!(high.matches(|_| Some("2")) && !high.matches(|_| Some("3")));
    assert!(Expression::compile(&format!("{}TRUE", "+".repeat(EXPRESSION_BYTES_MAX - 4))).is_ok());
}

#[test]
fn number_of_operators_is_limited() {
    let part = "a = 1 OR ";
    // Each `part` compiles to 5 operations (two operands, a comparison, a jump and an OR), and the final `a = 2` to 3.
    let parts = (OPERATIONS_MAX - 3) / 5;
    let chain = Expression::compile(&(part.repeat(parts) + "a = 2")).unwrap();
    assert!(chain.matches(|_| Some("2")) && !chain.matches(|_| Some("3")));
    assert_eq!(compile_error(&(part.repeat(parts + 1) + "a = 2")).kind, SqlErrorKind::TooLarge);
}

/// Java evaluates the left operand of a BETWEEN twice, once per limit, so 90 nested BETWEENs would take it 2^90 steps.
#[test]
fn nested_ranges_are_evaluated_once() {
    let depth = 90;
    let source = format!("{}a{} IS NULL", "-(".repeat(depth), " BETWEEN 1 AND 2)".repeat(depth));
    let expression = Expression::compile(&source).unwrap();
    assert_eq!(expression.evaluate(|_| Some("1")), Ok(Some(true)));
    assert_eq!(expression.evaluate(|_| Some("x")), Err(MatchError::NotANumber));
}

#[test]
fn properties_are_counted_and_looked_up_once() {
    let distinct = |count: usize| (0..count).map(|n| format!("p{n} = 'x'")).collect::<Vec<_>>().join(" AND ");
    assert_eq!(compile_error(&distinct(PROPERTIES_MAX + 1)).kind, SqlErrorKind::TooManyProperties);
    let twice = format!("{} AND ({})", distinct(PROPERTIES_MAX), distinct(PROPERTIES_MAX));
    let lookups = RefCell::new(HashMap::<String, u32>::new());
    let property = |name: &str| {
        *lookups.borrow_mut().entry(name.to_owned()).or_default() += 1;
        Some("x")
    };
    assert!(Expression::compile(&twice).unwrap().matches(property));
    let lookups = lookups.into_inner();
    assert!(lookups.len() == PROPERTIES_MAX && lookups.values().all(|count| *count == 1));
}

#[test]
fn errors_name_reason_and_position() {
    let errors = [
        ("a > ", "expected an operand, found the end at byte 4 of the expression"),
        (
            "a = 1 AND b > 'x'",
            "only numbers can be compared with <, <=, > or >= at byte 14 of the expression",
        ),
        ("a IN (1)", "expected a string in quotes, found \"1)\" at byte 6 of the expression"),
        ("a = 1 OR b = NULL", "cannot compare with NULL (use IS NULL instead) at byte 13 of the expression"),
        ("a = 1 ; b", "unexpected character ';' at byte 6 of the expression"),
        (
            "a BETWEEN 5 AND 1",
            "the lower limit of BETWEEN is above the upper limit at byte 10 of the expression",
        ),
        ("price", ""),
        ("a = 0.0", "a number is out of range at byte 4 of the expression"),
        ("1 OR TRUE", "expected a boolean operand at byte 0 of the expression"),
        ("TRUE = 1", "cannot compare TRUE or FALSE with a number or a string at byte 7 of the expression"),
        ("(a = 1) IN ('x')", "the left side of IN must be a property at byte 1 of the expression"),
        ("a = 'x", "a string has no closing quote at byte 4 of the expression"),
        ("a /* = 1", "a comment is not closed at byte 2 of the expression"),
    ];
    for (source, message) in errors {
        let message_found =
            Expression::compile(source).map_or_else(|error| error.to_string(), |_| String::new());
        assert_eq!(message_found, message, "{source}");
    }
    let found = compile_error(&format!("a IN ({}", "é".repeat(1000)));
    assert_eq!(found.kind, SqlErrorKind::UnexpectedCharacter('é'));
    assert!(compile_error(&format!("a IN ({}", "b".repeat(60_000))).to_string().len() < 200);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn random_characters_and_properties_never_panic(source in any::<String>(), value in any::<String>()) {
        if let Ok(expression) = Expression::compile(&source) {
            let _ = expression.evaluate(|_| Some(&value));
        }
    }

    #[test]
    fn random_tokens_never_panic(
        tokens in prop::collection::vec(prop::sample::select(RANDOM_TOKENS), 0..40),
        value in prop::option::of("[-+0-9.eExXpPa-f]{0,24}"),
    ) {
        if let Ok(expression) = Expression::compile(&tokens.join(" ")) {
            let _ = expression.evaluate(|_| value.as_deref());
        }
    }
}

const RANDOM_TOKENS: &[&str] = &[
    "a",
    "b",
    "1",
    "2.5",
    "3000000000",
    "'x'",
    "''",
    "'",
    "(",
    ")",
    ",",
    "=",
    "<>",
    "<",
    ">=",
    "+",
    "-",
    "--",
    "\n",
    "/*",
    "*/",
    "TRUE",
    "NULL",
    "NOT",
    "AND",
    "OR",
    "IS",
    "IN",
    "BETWEEN",
    "CONTAINS",
    "ENDSWITH",
    "('x')",
    "a = 1",
    "b > 2",
];
