//! The compiled form of an expression: operations on a stack of values, in the order of evaluation.
//!
//! Jumps only lead forward, so each operation runs at most once.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::value::Value;
use super::{MatchError, OPERATIONS_MAX, PROPERTIES_MAX, SqlErrorKind};

/// An evaluation allocates memory only if it needs more than this many stack values, or more than this many properties.
const INLINE_VALUES_MAX: usize = 16;

/// An operator that compares the order of two values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    Greater,
    GreaterOrEqual,
    Less,
    LessOrEqual,
}

impl Relation {
    /// Returns true if the relation holds when comparing the left operand with the right one gives `order`.
    fn holds(self, order: Ordering) -> bool {
        match self {
            Self::Greater => order.is_gt(),
            Self::GreaterOrEqual => order.is_ge(),
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
        }
    }
}

/// Where in a value the search string has to occur, for CONTAINS, STARTSWITH and ENDSWITH respectively.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextPosition {
    Anywhere,
    Start,
    End,
}

/// One operation of a compiled expression. The notation `before -> after` shows the top of the stack, where a *condition* is
/// true, false or NULL (unknown). A variant without a comment changes the stack like the one above it. A `not` field selects the
/// negated form, such as NOT IN.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    /// Pushes NULL. ` -> value`
    Null,
    Boolean(bool),
    Int(i32),
    Long(i64),
    Double(f64),
    Text(Box<str>),
    /// Pushes the value of the property at this index of `Program::names`, or NULL if the message lacks it. ` -> value`
    Property(usize),
    /// Converts the value on top of the stack to a condition. `value -> condition`
    Condition,
    Not,
    IsNull,
    /// Checks whether the value is one of `texts`, which are sorted for binary search. `value -> condition`
    In {
        texts: Box<[Box<str>]>,
        not: bool,
    },
    Find {
        text: Box<str>,
        position: TextPosition,
        not: bool,
    },
    /// Changes the sign of the number on top of the stack. `value -> value`
    Negate,
    /// Jumps to the operation with this index if the value on top of the stack is NULL. The stack does not change.
    JumpIfNull(usize),
    JumpIf(bool, usize),
    /// Combines two conditions with AND. `condition condition -> condition`
    And,
    Or,
    /// Checks if two values are equal. `left right -> condition`
    Equal,
    Compare(Relation),
    /// The first half of BETWEEN: compares the value with the lower limit. If that already decides the result, it jumps to `end`
    /// (`value limit -> condition`). Otherwise it keeps the value for `CompareUpper` (`value limit -> value condition`).
    CompareLower {
        not: bool,
        end: usize,
    },
    /// The second half of BETWEEN: compares the value with the upper limit, and combines the result with that of `CompareLower`.
    /// `value condition limit -> condition`
    CompareUpper {
        not: bool,
    },
}

impl Op {
    /// Returns the number of values that the operation pushes minus the number that it pops, assuming that it does not jump.
    fn stack_effect(&self) -> isize {
        match self {
            Self::Null | Self::Boolean(_) | Self::Int(_) | Self::Long(_) | Self::Double(_) => 1,
            Self::Text(_) | Self::Property(_) => 1,
            Self::Condition
            | Self::Not
            | Self::IsNull
            | Self::In { .. }
            | Self::Find { .. }
            | Self::Negate => 0,
            Self::JumpIfNull(_) | Self::JumpIf(..) | Self::CompareLower { .. } => 0,
            Self::And | Self::Or | Self::Equal | Self::Compare(_) => -1,
            Self::CompareUpper { .. } => -2,
        }
    }

    fn jump_target_mut(&mut self) -> Option<&mut usize> {
        match self {
            Self::JumpIfNull(end) | Self::JumpIf(_, end) | Self::CompareLower { end, .. } => Some(end),
            _ => None,
        }
    }
}

/// A program under construction.
#[derive(Debug, Default)]
pub(crate) struct ProgramBuilder<'a> {
    ops: Vec<Op>,
    properties: BTreeMap<&'a str, usize>,
    names: Vec<Box<str>>,
    height: usize,
    height_max: usize,
}

impl<'a> ProgramBuilder<'a> {
    /// Appends an operation and returns its index.
    pub(crate) fn push(&mut self, op: Op) -> Result<usize, SqlErrorKind> {
        if self.ops.len() == OPERATIONS_MAX {
            return Err(SqlErrorKind::TooLarge);
        }
        self.height = self.height.saturating_add_signed(op.stack_effect());
        self.height_max = self.height_max.max(self.height);
        self.ops.push(op);
        Ok(self.ops.len() - 1)
    }

    /// Returns the index of a property in `names`, and adds the name if it is new.
    pub(crate) fn property(&mut self, name: &'a str) -> Result<usize, SqlErrorKind> {
        let next = self.names.len();
        let number = *self.properties.entry(name).or_insert(next);
        if number == next {
            if next == PROPERTIES_MAX {
                return Err(SqlErrorKind::TooManyProperties);
            }
            self.names.push(name.into());
        }
        Ok(number)
    }

    /// Removes the last operand from the program. `start` is the index of its first operation.
    pub(crate) fn discard_operand(&mut self, start: usize) {
        self.ops.truncate(start);
        self.height -= 1;
    }

    /// Makes the jump at index `op` lead to the next operation that will be appended.
    pub(crate) fn patch_jump(&mut self, op: usize) {
        let next_op = self.ops.len();
        if let Some(end) = self.ops[op].jump_target_mut() {
            *end = next_op;
        }
    }

    pub(crate) fn finish(self) -> Program {
        Program { ops: self.ops.into(), names: self.names.into(), height_max: self.height_max }
    }
}

/// A complete program. It leaves one condition on the stack.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    ops: Box<[Op]>,
    /// Names of the properties, indexed by their numbers.
    names: Box<[Box<str>]>,
    height_max: usize,
}

impl Program {
    pub(crate) fn property_names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.names.iter().map(AsRef::as_ref)
    }

    /// Returns the number of operations in the program.
    pub(crate) fn operations(&self) -> usize {
        self.ops.len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let texts_bytes =
            |texts: &[Box<str>]| size_of_val(texts) + texts.iter().map(|text| text.len()).sum::<usize>();
        let texts = self.ops.iter().map(|op| match op {
            Op::Text(text) | Op::Find { text, .. } => text.len(),
            Op::In { texts, .. } => texts_bytes(texts),
            _ => 0,
        });
        size_of_val(&*self.ops) + texts_bytes(&self.names) + texts.sum::<usize>()
    }

    /// Evaluates the expression, getting property values by name from `lookup`. A result of `None` is SQL's UNKNOWN.
    pub(crate) fn run<'a>(
        &self,
        lookup: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<Option<bool>, MatchError> {
        let mut inline_values = [Value::Null; INLINE_VALUES_MAX];
        let mut heap_values = Vec::new();
        let mut inline_properties = [None; INLINE_VALUES_MAX];
        let mut heap_properties = Vec::new();
        let mut machine = StackMachine {
            names: &self.names,
            lookup: &|name: &str| lookup(name),
            values: inline_or_heap_buffer(&mut inline_values, &mut heap_values, self.height_max, Value::Null),
            height: 0,
            properties: inline_or_heap_buffer(
                &mut inline_properties,
                &mut heap_properties,
                self.names.len(),
                None,
            ),
        };
        let mut at = 0;
        while let Some(op) = self.ops.get(at) {
            at = machine.run_operation(op)?.unwrap_or(at + 1);
        }
        Ok(machine.pop().as_boolean())
    }
}

/// Returns a buffer for `len` items: `inline` if they fit, else `heap`.
fn inline_or_heap_buffer<'r, T: Copy>(
    inline: &'r mut [T; INLINE_VALUES_MAX],
    heap: &'r mut Vec<T>,
    len: usize,
    item: T,
) -> &'r mut [T] {
    if len <= INLINE_VALUES_MAX {
        return inline;
    }
    heap.resize(len, item);
    heap
}

/// The state of an evaluation.
struct StackMachine<'m, 'v> {
    names: &'m [Box<str>],
    lookup: &'m dyn Fn(&str) -> Option<&'v str>,
    values: &'m mut [Value<'v>],
    height: usize,
    /// Caches the property values that have been looked up so far, in the order of `names`.
    properties: &'m mut [Option<Value<'v>>],
}

impl<'v> StackMachine<'_, 'v> {
    fn push(&mut self, value: Value<'v>) {
        self.values[self.height] = value;
        self.height += 1;
    }

    fn pop(&mut self) -> Value<'v> {
        self.height -= 1;
        self.values[self.height]
    }

    fn top(&self) -> Value<'v> {
        self.values[self.height - 1]
    }

    /// Returns the value of the property `names[number]`, which is looked up only once per evaluation.
    fn property(&mut self, number: usize) -> Value<'v> {
        let lookup = || (self.lookup)(&self.names[number]).map_or(Value::Null, Value::Text);
        *self.properties[number].get_or_insert_with(lookup)
    }

    /// Runs one operation. Returns the index of the next one if the operation jumps.
    fn run_operation<'p: 'v>(&mut self, op: &'p Op) -> Result<Option<usize>, MatchError> {
        let result = match op {
            Op::Property(number) => self.property(*number),
            Op::Null => Value::Null,
            Op::Boolean(value) => Value::Boolean(*value),
            Op::Int(value) => Value::Int(*value),
            Op::Long(value) => Value::Long(*value),
            Op::Double(value) => Value::Double(*value),
            Op::Text(text) => Value::Text(text),
            Op::Condition => self.pop().as_condition().into(),
            Op::Not => self.pop().as_boolean().map(|value| !value).into(),
            Op::IsNull => Value::Boolean(self.pop() == Value::Null),
            Op::In { texts, not } => contains(texts, self.pop()).map(|found| found != *not).into(),
            Op::Find { text, position, not } => {
                Value::Boolean(has_text_at(self.pop(), text, *position, *not))
            }
            Op::Negate => self.pop().negated(),
            Op::JumpIfNull(end) => return Ok((self.top() == Value::Null).then_some(*end)),
            Op::JumpIf(value, end) => return Ok((self.top().as_boolean() == Some(*value)).then_some(*end)),
            Op::And => and(self.pop().as_boolean(), self.pop().as_boolean()).into(),
            Op::Or => or(self.pop().as_boolean(), self.pop().as_boolean()).into(),
            Op::Equal => {
                let right = self.pop();
                self.pop().equals(right)?.into()
            }
            Op::Compare(relation) => {
                let right = self.pop();
                self.pop().compare_order(right)?.map(|order| relation.holds(order)).into()
            }
            Op::CompareLower { not, end } => {
                let limit = self.pop();
                let relation = if *not { Relation::Less } else { Relation::GreaterOrEqual };
                let condition = self.top().compare_order(limit)?.map(|order| relation.holds(order));
                if condition == Some(*not) {
                    self.pop();
                    self.push(condition.into());
                    return Ok(Some(*end));
                }
                condition.into()
            }
            Op::CompareUpper { not } => {
                let limit = self.pop();
                let low = self.pop().as_boolean();
                let relation = if *not { Relation::Greater } else { Relation::LessOrEqual };
                let high = self.pop().compare_order(limit)?.map(|order| relation.holds(order));
                if *not { or(low, high) } else { and(low, high) }.into()
            }
        };
        self.push(result);
        Ok(None)
    }
}

/// SQL's three-valued AND, where `None` is UNKNOWN.
fn and(left: Option<bool>, right: Option<bool>) -> Option<bool> {
    match (left, right) {
        (Some(false), _) | (_, Some(false)) => Some(false),
        (Some(true), Some(true)) => Some(true),
        _ => None,
    }
}

/// SQL's three-valued OR, where `None` is UNKNOWN.
fn or(left: Option<bool>, right: Option<bool>) -> Option<bool> {
    and(left.map(|value| !value), right.map(|value| !value)).map(|value| !value)
}

/// Returns whether `value` is in the sorted list `texts`, or `None` (UNKNOWN) if it is not a string.
fn contains(texts: &[Box<str>], value: Value<'_>) -> Option<bool> {
    match value {
        Value::Text(value) => Some(texts.binary_search_by(|text| text.as_ref().cmp(value)).is_ok()),
        _ => None,
    }
}

/// Returns true if `text` occurs in `value` at `position`; `not` inverts the result. If `value` is not a string, the result is
/// false regardless of `not`.
fn has_text_at(value: Value<'_>, text: &str, position: TextPosition, not: bool) -> bool {
    let Value::Text(value) = value else { return false };
    let found = match position {
        TextPosition::Anywhere => value.contains(text),
        TextPosition::Start => value.starts_with(text),
        TextPosition::End => value.ends_with(text),
    };
    found != not
}
