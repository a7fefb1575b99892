//! Checks that random expressions give the same results when compiled as with a simple tree-walking reference evaluator. The
//! reference evaluator short-circuits AND and OR too, because evaluating the skipped operand could fail and change the result.

use std::cmp::Ordering;

use proptest::prelude::*;
use raftmq_filter::Expression;

const PROPERTY_NAMES: [&str; 3] = ["a", "b", "c"];

/// The values of the properties [`PROPERTY_NAMES`].
type Properties = [Option<&'static str>; 3];

/// An operand in a generated expression. `Property` holds an index into `PROPERTY_NAMES`.
#[derive(Clone, Debug)]
enum Operand {
    Property(usize),
    Number(i32),
    Minus(Box<Operand>),
}

/// A generated expression. Each `usize` is an index into `PROPERTY_NAMES`. A `bool` field adds NOT to the operator, except in
/// `Logical`, where true means AND and false means OR.
#[derive(Clone, Debug)]
enum Condition {
    Literal(Option<bool>),
    Compare(Operand, &'static str, Operand),
    Between(Operand, bool, Operand, Operand),
    In(usize, bool, Vec<&'static str>),
    Find(usize, bool, &'static str, &'static str),
    IsNull(Operand, bool),
    Unknown(Box<Condition>),
    Not(Box<Condition>),
    Logical(Box<Condition>, bool, Box<Condition>),
}

fn any_operand() -> impl Strategy<Value = Operand> {
    let leaf = prop_oneof![(0..3_usize).prop_map(Operand::Property), (0..5).prop_map(Operand::Number)];
    leaf.prop_recursive(2, 3, 1, |inner| inner.prop_map(|operand| Operand::Minus(Box::new(operand))))
}

fn any_text() -> impl Strategy<Value = &'static str> {
    prop::sample::select(&["x", "xy", "it's", "2", "-1"][..])
}

fn any_condition() -> impl Strategy<Value = Condition> {
    let relation = prop::sample::select(&["=", "<>", "<", "<=", ">", ">="][..]);
    let operator = prop::sample::select(&["CONTAINS", "STARTSWITH", "ENDSWITH"][..]);
    let list = prop::collection::vec(any_text(), 1..7);
    let leaf = prop_oneof![
        1 => any::<Option<bool>>().prop_map(Condition::Literal),
        6 => (any_operand(), relation, any_operand()).prop_map(|(l, relation, r)| Condition::Compare(l, relation, r)),
        3 => (any_operand(), any::<bool>(), any_operand(), any_operand())
            .prop_filter("an empty range is refused", |(_, not, low, high)| {
                !matches!((low, high), (Operand::Number(low), Operand::Number(high)) if low > high && !not)
            })
            .prop_map(|(value, not, low, high)| Condition::Between(value, not, low, high)),
        2 => (0..3_usize, any::<bool>(), list).prop_map(|(name, not, list)| Condition::In(name, not, list)),
        2 => (0..3_usize, any::<bool>(), operator, any_text())
            .prop_map(|(name, not, operator, text)| Condition::Find(name, not, operator, text)),
        2 => (any_operand(), any::<bool>()).prop_map(|(operand, not)| Condition::IsNull(operand, not)),
    ];
    leaf.prop_recursive(6, 60, 2, |inner| {
        let boxed = inner.prop_map(Box::new);
        prop_oneof![
            1 => boxed.clone().prop_map(Condition::Unknown),
            2 => boxed.clone().prop_map(Condition::Not),
            6 => (boxed.clone(), any::<bool>(), boxed).prop_map(|(l, is_and, r)| Condition::Logical(l, is_and, r)),
        ]
    })
}

fn any_properties() -> impl Strategy<Value = Properties> {
    let value = prop::sample::select(&["0", "1", "2", "3", "-1", "-2", "x", "xyx", "it's", "1.5", ""][..]);
    // A non-numeric property makes most evaluations fail, so in half of the generated sets every property is numeric or absent.
    let number = prop::sample::select(&["0", "1", "2", "3", "-1", "-2"][..]);
    prop_oneof![
        prop::array::uniform3(prop::option::of(value)),
        prop::array::uniform3(prop::option::weighted(0.8, number)),
    ]
}

fn not_keyword_if(not: bool) -> &'static str {
    if not { "NOT " } else { "" }
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

impl Operand {
    /// Formats the operand as SQL.
    fn print(&self) -> String {
        match self {
            Self::Property(name) => PROPERTY_NAMES[*name].to_owned(),
            Self::Number(value) => value.to_string(),
            Self::Minus(inner) => format!("- {}", inner.print()),
        }
    }
}

impl Condition {
    /// Formats the condition as SQL. A nested AND or OR gets parentheses only where it would otherwise be parsed differently.
    fn print(&self) -> String {
        match self {
            Self::Literal(value) => value.map_or("NULL".to_owned(), |value| value.to_string()),
            Self::Compare(left, relation, right) => format!("{} {relation} {}", left.print(), right.print()),
            Self::Between(value, not, low, high) => {
                let (value, low, high) = (value.print(), low.print(), high.print());
                format!("{value} {}BETWEEN {low} AND {high}", not_keyword_if(*not))
            }
            Self::In(name, not, list) => {
                let list = list.iter().map(|text| quoted(text)).collect::<Vec<_>>().join(", ");
                format!("{} {}IN ({list})", PROPERTY_NAMES[*name], not_keyword_if(*not))
            }
            Self::Find(name, not, operator, text) => {
                format!("{} {}{operator} {}", PROPERTY_NAMES[*name], not_keyword_if(*not), quoted(text))
            }
            Self::IsNull(operand, not) => format!("{} IS {}NULL", operand.print(), not_keyword_if(*not)),
            Self::Unknown(inner) => format!("({}) IS NULL", inner.print()),
            Self::Not(inner) => format!("NOT ({})", inner.print()),
            Self::Logical(left, is_and, right) => {
                let part = |part: &Self, right: bool| match part {
                    Self::Logical(_, inner, _) if (*is_and && !inner) || (right && is_and == inner) => {
                        format!("({})", part.print())
                    }
                    _ => part.print(),
                };
                format!("{} {} {}", part(left, false), if *is_and { "AND" } else { "OR" }, part(right, true))
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Value {
    Null,
    Number(i32),
    Text(&'static str),
}

/// The error of comparing a number with a property that is not numeric.
#[derive(Debug, PartialEq)]
struct EvaluationFailed;

fn evaluate_operand(operand: &Operand, properties: &Properties) -> Value {
    match operand {
        Operand::Property(name) => properties[*name].map_or(Value::Null, Value::Text),
        Operand::Number(value) => Value::Number(*value),
        Operand::Minus(inner) => match evaluate_operand(inner, properties) {
            Value::Number(value) => Value::Number(-value),
            Value::Null | Value::Text(_) => Value::Null,
        },
    }
}

fn compare_as_numbers(left: Value, right: Value) -> Result<Ordering, EvaluationFailed> {
    let double = |text: &str| text.parse::<f64>().map_err(|_| EvaluationFailed);
    let int = |text: &str| text.parse::<i32>().map_err(|_| EvaluationFailed);
    Ok(match (left, right) {
        (Value::Text(left), Value::Text(right)) => double(left)?.total_cmp(&double(right)?),
        (Value::Text(left), Value::Number(right)) => int(left)?.cmp(&right),
        (Value::Number(left), Value::Text(right)) => left.cmp(&int(right)?),
        (Value::Number(left), Value::Number(right)) => left.cmp(&right),
        (Value::Null, _) | (_, Value::Null) => unreachable!("asked for values that are not NULL"),
    })
}

/// Evaluates a comparison with the SQL operator `relation`. A result of `None` is SQL's UNKNOWN.
fn compare(left: Value, relation: &str, right: Value) -> Result<Option<bool>, EvaluationFailed> {
    let equality = matches!(relation, "=" | "<>");
    let equal = match (left, right) {
        (Value::Null, Value::Null) if equality => true,
        (_, Value::Null) if equality && left != Value::Null => false,
        (Value::Null, _) | (_, Value::Null) => return Ok(None),
        (Value::Text(left), Value::Text(right)) if equality => left == right,
        _ => {
            let order = compare_as_numbers(left, right)?;
            match relation {
                "<" => return Ok(Some(order.is_lt())),
                "<=" => return Ok(Some(order.is_le())),
                ">" => return Ok(Some(order.is_gt())),
                ">=" => return Ok(Some(order.is_ge())),
                _ => order.is_eq(),
            }
        }
    };
    Ok(Some(equal == (relation == "=")))
}

/// The result of evaluating a condition. `Ok(None)` is SQL's UNKNOWN.
type Outcome = Result<Option<bool>, EvaluationFailed>;

/// Evaluates AND if `is_and`, else OR.
fn logical(left: Outcome, is_and: bool, right: impl FnOnce() -> Outcome) -> Outcome {
    let left = left?;
    if left == Some(!is_and) {
        return Ok(left);
    }
    let right = right()?;
    Ok(if right == Some(!is_and) { right } else { left.and(right) })
}

fn evaluate(condition: &Condition, properties: &Properties) -> Outcome {
    let of = |operand: &Operand| evaluate_operand(operand, properties);
    match condition {
        Condition::Literal(value) => Ok(*value),
        Condition::Compare(left, relation, right) => compare(of(left), relation, of(right)),
        Condition::Between(value, false, low, high) => {
            logical(compare(of(value), ">=", of(low)), true, || compare(of(value), "<=", of(high)))
        }
        Condition::Between(value, true, low, high) => {
            logical(compare(of(value), "<", of(low)), false, || compare(of(value), ">", of(high)))
        }
        Condition::In(name, not, list) => Ok(properties[*name].map(|value| list.contains(&value) != *not)),
        Condition::Find(name, not, operator, text) => Ok(Some(properties[*name].is_some_and(|value| {
            let found = match *operator {
                "CONTAINS" => value.contains(text),
                "STARTSWITH" => value.starts_with(text),
                _ => value.ends_with(text),
            };
            found != *not
        }))),
        Condition::IsNull(operand, not) => Ok(Some((of(operand) == Value::Null) != *not)),
        Condition::Unknown(inner) => Ok(Some(evaluate(inner, properties)?.is_none())),
        Condition::Not(inner) => Ok(evaluate(inner, properties)?.map(|value| !value)),
        Condition::Logical(left, is_and, right) => {
            logical(evaluate(left, properties), *is_and, || evaluate(right, properties))
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn compiled_expression_agrees_with_its_tree(
        condition in any_condition(),
        sets in prop::collection::vec(any_properties(), 8),
    ) {
        let source = condition.print();
        let expression = Expression::compile(&source).map_err(|error| TestCaseError::fail(format!("{error}: {source}")))?;
        for properties in sets {
            let property = |name: &str| properties[PROPERTY_NAMES.iter().position(|known| *known == name).unwrap()];
            let compiled = expression.evaluate(property).map_err(|_| EvaluationFailed);
            prop_assert_eq!(compiled, evaluate(&condition, &properties), "{} with {:?}", source, properties);
        }
    }
}
