//! Values of operands and their comparison.

use std::cmp::Ordering;

use super::MatchError;
use super::number::{parse_double, parse_int, parse_long};

/// A value during the evaluation of an expression. A message property is always `Text`, or `Null` if it is missing. Numbers come
/// only from literals, and a property that is compared with one is parsed as the literal's type.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Value<'a> {
    Null,
    Boolean(bool),
    Int(i32),
    Long(i64),
    Double(f64),
    Text(&'a str),
}

impl From<Option<bool>> for Value<'_> {
    fn from(value: Option<bool>) -> Self {
        value.map_or(Self::Null, Self::Boolean)
    }
}

impl Value<'_> {
    /// Returns the value if it is a boolean, and `None` (unknown) otherwise.
    pub(crate) fn as_boolean(self) -> Option<bool> {
        match self {
            Self::Boolean(value) => Some(value),
            _ => None,
        }
    }

    /// Interprets the value as a condition: NULL is unknown (`None`), and any other non-boolean is false. A bare property is
    /// therefore never true, even if its text is "true".
    pub(crate) fn as_condition(self) -> Option<bool> {
        match self {
            Self::Null => None,
            Self::Boolean(value) => Some(value),
            _ => Some(false),
        }
    }

    /// Returns the number with the opposite sign, or NULL for every other type.
    pub(crate) fn negated(self) -> Self {
        match self {
            Self::Int(value) => Self::Int(value.wrapping_neg()),
            Self::Long(value) => Self::Long(value.wrapping_neg()),
            Self::Double(value) => Self::Double(-value),
            Self::Null | Self::Boolean(_) | Self::Text(_) => Self::Null,
        }
    }

    /// Evaluates `self = other`. As in Java, NULL is asymmetric: `NULL = x` is unknown (`None`), `x = NULL` is false, and two
    /// NULLs are equal.
    pub(crate) fn equals(self, other: Self) -> Result<Option<bool>, MatchError> {
        match (self, other) {
            (Self::Null, Self::Null) => Ok(Some(true)),
            (Self::Null, _) => Ok(None),
            (_, Self::Null) => Ok(Some(false)),
            (Self::Text(left), Self::Text(right)) => Ok(Some(left == right)),
            _ => self.compare(other).map(|order| Some(order.is_eq())),
        }
    }

    /// Compares the order of two values. Two texts are compared as numbers, and NULL gives unknown (`None`).
    pub(crate) fn compare_order(self, other: Self) -> Result<Option<Ordering>, MatchError> {
        match (self, other) {
            (Self::Null, _) | (_, Self::Null) => Ok(None),
            (Self::Text(left), Self::Text(right)) => {
                Ok(Some(order_doubles(parse_double(left)?, parse_double(right)?)))
            }
            _ => self.compare(other).map(Some),
        }
    }

    /// Compares two values that are not NULL. A text is parsed as the type of the other value. If a boolean is compared with
    /// a number, the left operand always counts as smaller.
    pub(crate) fn compare(self, other: Self) -> Result<Ordering, MatchError> {
        use Value::{Boolean, Double, Int, Long, Null, Text};
        Ok(match (self, other) {
            (Boolean(left), Boolean(right)) => left.cmp(&right),
            (Int(left), Int(right)) => left.cmp(&right),
            (Long(left), Long(right)) => left.cmp(&right),
            (Int(left), Long(right)) => i64::from(left).cmp(&right),
            (Long(left), Int(right)) => left.cmp(&i64::from(right)),
            (Double(left), Double(right)) => order_doubles(left, right),
            (Int(left), Double(right)) => order_doubles(f64::from(left), right),
            (Double(left), Int(right)) => order_doubles(left, f64::from(right)),
            (Long(left), Double(right)) => order_doubles(left as f64, right),
            (Double(left), Long(right)) => order_doubles(left, right as f64),
            (Text(left), Text(right)) => left.cmp(right),
            (Text(left), Int(right)) => parse_int(left)?.cmp(&right),
            (Int(left), Text(right)) => left.cmp(&parse_int(right)?),
            (Text(left), Long(right)) => parse_long(left)?.cmp(&right),
            (Long(left), Text(right)) => left.cmp(&parse_long(right)?),
            (Text(left), Double(right)) => order_doubles(parse_double(left)?, right),
            (Double(left), Text(right)) => order_doubles(left, parse_double(right)?),
            (Text(left), Boolean(right)) => left.eq_ignore_ascii_case("true").cmp(&right),
            // As in Java, comparing a boolean with a string fails only if the boolean is the left operand.
            (Boolean(_), Text(_)) => return Err(MatchError::BooleanWithText),
            (Boolean(_), Int(_) | Long(_) | Double(_))
            | (Int(_) | Long(_) | Double(_), Boolean(_))
            | (Null, _)
            | (_, Null) => Ordering::Less,
        })
    }
}

/// Compares like Java's `Double.compareTo`: -0.0 is less than 0.0, and NaN equals itself and is greater than all other
/// numbers.
fn order_doubles(left: f64, right: f64) -> Ordering {
    let canonical = |value: f64| if value.is_nan() { f64::NAN.copysign(1.0) } else { value };
    canonical(left).total_cmp(&canonical(right))
}
