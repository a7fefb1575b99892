//! Limits on the size of an expression.

/// An expression may have at most this many bytes. Clients send it with every heartbeat, so real ones are far shorter.
pub const EXPRESSION_BYTES_MAX: usize = 64 * 1024;
/// The maximum nesting depth: the number of unclosed parentheses plus operators that still lack their right operand. It also
/// bounds the stack depth during evaluation.
pub const NESTING_MAX: usize = 1024;
/// A compiled expression may have at most this many operations. This limits the time of an evaluation, as each operation may
/// have to read a property of many kilobytes.
pub const OPERATIONS_MAX: usize = 4096;
/// An expression may use at most this many different properties. Each is looked up at most once per message.
pub const PROPERTIES_MAX: usize = 256;
