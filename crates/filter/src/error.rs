//! Errors in a filter expression, and errors in evaluating it for a message.

use super::{EXPRESSION_BYTES_MAX, NESTING_MAX, OPERATIONS_MAX, PROPERTIES_MAX};

/// The error of an expression that does not compile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind} at byte {position} of the expression")]
pub struct SqlError {
    /// Index of the byte in the expression at which the error was found.
    pub position: usize,
    pub kind: SqlErrorKind,
}

/// Reasons for which an expression does not compile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SqlErrorKind {
    #[error("more than {EXPRESSION_BYTES_MAX} bytes")]
    TooLong,
    #[error(
        "the expression is nested too deeply: the limit is {NESTING_MAX} levels of parentheses and \
         operators"
    )]
    TooDeep,
    #[error("the expression has more than {OPERATIONS_MAX} operators and operands")]
    TooLarge,
    #[error("more than {PROPERTIES_MAX} different properties")]
    TooManyProperties,
    #[error("unexpected character {0:?}")]
    UnexpectedCharacter(char),
    #[error("a string has no closing quote")]
    OpenText,
    #[error("a comment is not closed")]
    OpenComment,
    /// `expected` describes what the grammar requires here, and `found` quotes the start of what the expression has instead.
    #[error("expected {expected}, found {found}")]
    Unexpected { expected: &'static str, found: String },
    #[error("expected a boolean operand")]
    NotBoolean,
    #[error("only numbers can be compared with <, <=, > or >=")]
    NotOrdered,
    #[error("cannot compare with NULL (use IS NULL instead)")]
    ComparedWithNull,
    #[error("cannot compare TRUE or FALSE with a number or a string")]
    BooleanWithOther,
    #[error("the left side of IN must be a property")]
    InWithoutProperty,
    #[error("the lower limit of BETWEEN is above the upper limit")]
    EmptyRange,
    #[error("a number is out of range")]
    NumberOutOfRange,
}

/// Reasons why the evaluation of a compiled expression can fail for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MatchError {
    #[error("the filter compares a property with a number, but the value of that property is not a number")]
    NotANumber,
    #[error("a boolean cannot be compared with a string")]
    BooleanWithText,
}
