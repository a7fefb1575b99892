//! RocketMQ's SQL92 expressions, with which consumers filter messages by their properties.
//!
//! ```
//! use raftmq_filter::Expression;
//!
//! let filter = Expression::compile("colour IN ('red', 'blue') AND weight BETWEEN 2 AND 9.5")?;
//! let property = |name: &str| match name {
//!     "colour" => Some("red"),
//!     "weight" => Some("3.5"),
//!     _ => None,
//! };
//! // `2` is an integer literal, so the weight is read as an integer, and "3.5" is not one.
//! assert!(!filter.matches(property));
//! assert!(Expression::compile("weight BETWEEN 2.0 AND 9.5")?.matches(property));
//! # Ok::<(), raftmq_filter::SqlError>(())
//! ```
//!
//! | module | content |
//! |---|---|
//! | [`lexer`] | splits an expression into tokens |
//! | [`parser`] | grammar: compiles tokens into a program |
//! | [`program`] | compiled form of an expression and its evaluation |
//! | [`value`] | values and their comparison |
//! | [`number`] | conversion of texts to numbers, as Java does it |
//!
//! ## The language
//! The operators, from the lowest precedence to the highest: `OR`; `AND`; `=`, `<>`, `IS [NOT] NULL`; `>`, `>=`, `<`,
//! `<=`, `[NOT] BETWEEN x AND y`, `[NOT] IN ('a', 'b')`, `[NOT] CONTAINS 'a'`, `[NOT] STARTSWITH 'a'`, `[NOT] ENDSWITH
//! 'a'`; the prefixes `NOT`, `-`, `+`; parentheses. Operands are properties, which are texts or NULL, and literals:
//! `12`, `12L`, `1.5E3`, `'it''s'`, `TRUE`, `FALSE`, `NULL`. Keywords are case-insensitive. Comments are `-- to the end
//! of the line` and `/* between these */`.
//!
//! This crate accepts every expression that the Java broker (5.4.0) accepts, and evaluates it to the same result. That
//! includes Java's peculiarities:
//! * Prefixes have a higher precedence than comparisons, so `NOT a = 1` is `(NOT a) = 1`.
//! * A literal with the value 0.0 is refused.
//! * Trailing text after a complete expression is ignored, provided that it starts with a well-formed token.
//! * If a non-numeric property is compared with a number, the evaluation of the whole expression fails, and the message does not
//!   match.
//!
//! ## Limits
//! The length, nesting and size of an expression are limited ([`EXPRESSION_BYTES_MAX`], [`NESTING_MAX`], [`OPERATIONS_MAX`],
//! [`PROPERTIES_MAX`]). Compilation takes one pass. Evaluation does not recurse and runs each operation at most once.
//!
//! This crate does not depend on the format of messages: callers pass a function that returns a property by its name.

mod error;
mod lexer;
mod limits;
mod number;
mod parser;
mod program;
mod value;

pub use error::{MatchError, SqlError, SqlErrorKind};
pub use limits::{EXPRESSION_BYTES_MAX, NESTING_MAX, OPERATIONS_MAX, PROPERTIES_MAX};
use program::Program;

/// A compiled SQL92 filter expression.
#[derive(Clone, Debug)]
pub struct Expression(Program);

impl Expression {
    /// Compiles an expression.
    ///
    /// # Errors
    /// The expression is invalid or exceeds a limit. The error names the reason and the position.
    pub fn compile(source: &str) -> Result<Self, SqlError> {
        parser::compile(source).map(Self)
    }

    /// Returns the names of the properties that the expression uses, in no particular order.
    pub fn properties(&self) -> impl ExactSizeIterator<Item = &str> {
        self.0.property_names()
    }

    /// Returns the number of operations that the expression was compiled to. One evaluation runs at most this many.
    pub fn operations(&self) -> usize {
        self.0.operations()
    }

    /// Returns the approximate memory that the expression takes, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }

    /// Returns true if the expression is true for a message with these properties, and false if it is false or unknown
    /// or its evaluation fails.
    pub fn matches<'a>(&self, property: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.evaluate(property) == Ok(Some(true))
    }

    /// Evaluates the expression in three-valued logic; `None` means unknown.
    ///
    /// # Errors
    /// A property cannot be compared with the other operand of its comparison.
    pub fn evaluate<'a>(
        &self,
        property: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<Option<bool>, MatchError> {
        self.0.run(property)
    }
}
