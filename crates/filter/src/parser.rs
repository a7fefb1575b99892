//! Grammar of the expressions: compiles tokens into a [`Program`].
//!
//! This is a shunting-yard parser, so it does not recurse. An operator waits on the `pending` stack while its right operand is
//! parsed, and is emitted (appended to the program) when an operator of the same or a lower precedence follows.

use super::lexer::{Keyword, Lexer, Token};
use super::program::{Op, Program, ProgramBuilder, Relation, TextPosition};
use super::{EXPRESSION_BYTES_MAX, NESTING_MAX, SqlError, SqlErrorKind};

/// An error quotes at most this many bytes of the unexpected text.
const QUOTED_SOURCE_BYTES_MAX: usize = 32;

/// An operand whose operations have been emitted. At run time its value is on top of the stack.
#[derive(Clone, Copy, Debug)]
struct Operand {
    kind: OperandKind,
    /// Byte position in the source at which the operand starts.
    position: usize,
    /// Index of the operand's first operation in the program.
    start: usize,
}

/// The type of an operand, as far as it is known at compile time. It decides which operators accept the operand.
#[derive(Clone, Copy, Debug, PartialEq)]
enum OperandKind {
    Property,
    Number(NumberLiteral),
    Text,
    Boolean,
    Null,
    /// The result of a comparison or a logical operator: true, false or unknown.
    Condition,
    /// An operand with a minus before it.
    Negated,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum NumberLiteral {
    Integer(i64),
    Float(f64),
}

impl NumberLiteral {
    fn is_greater_than(self, other: Self) -> bool {
        match (self, other) {
            (Self::Integer(left), Self::Integer(right)) => left > right,
            (Self::Float(left), Self::Float(right)) => left > right,
            (Self::Integer(left), Self::Float(right)) => left as f64 > right,
            (Self::Float(left), Self::Integer(right)) => left > right as f64,
        }
    }
}

/// The precedence of an operator, from the lowest to the highest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    /// An open parenthesis, or a BETWEEN whose lower limit is still being read. Only its own closing token (`)` or `AND`)
    /// ends it.
    Bracket,
    Or,
    And,
    Equality,
    Comparison,
    Prefix,
}

/// An operator on the stack that waits for its right operand.
#[derive(Clone, Copy, Debug)]
enum PendingOperator {
    Parenthesis,
    /// AND or OR. `jump` is the operation that skips the right operand if the left one decides the result.
    Logical {
        is_and: bool,
        left: Operand,
        jump: usize,
    },
    Equal {
        not: bool,
        left: Operand,
    },
    Compare {
        relation: Relation,
        left: Operand,
        null_jump: usize,
    },
    /// A BETWEEN whose lower limit is read next.
    LowerLimit {
        not: bool,
        value: Operand,
        null_jump: usize,
    },
    /// A BETWEEN whose upper limit is read next.
    UpperLimit {
        not: bool,
        value: Operand,
        low: Operand,
        null_jump: usize,
        decided_jump: usize,
    },
    Minus {
        position: usize,
    },
    Not {
        position: usize,
    },
}

impl PendingOperator {
    fn precedence(self) -> Precedence {
        match self {
            Self::Parenthesis | Self::LowerLimit { .. } => Precedence::Bracket,
            Self::Logical { is_and, .. } => Precedence::of_logical(is_and),
            Self::Equal { .. } => Precedence::Equality,
            Self::Compare { .. } | Self::UpperLimit { .. } => Precedence::Comparison,
            Self::Minus { .. } | Self::Not { .. } => Precedence::Prefix,
        }
    }
}

impl Precedence {
    /// Returns the precedence of AND if `is_and` is true, otherwise that of OR.
    fn of_logical(is_and: bool) -> Self {
        if is_and { Self::And } else { Self::Or }
    }
}

/// The parser's state after it has read an operator.
enum OperatorOutcome {
    /// The operator needs an operand on its right.
    NeedsOperand,
    /// The operator is complete and was emitted, as for `IS NULL` or `)`. Holds its result, and the highest precedence that the
    /// next operator is allowed to have.
    Applied(Operand, Precedence),
    /// No operator followed, so the operand is the whole expression.
    Complete(Operand),
}

pub(crate) fn compile(source: &str) -> Result<Program, SqlError> {
    if source.len() > EXPRESSION_BYTES_MAX {
        return Err(SqlError { position: EXPRESSION_BYTES_MAX, kind: SqlErrorKind::TooLong });
    }
    let mut parser = Parser {
        lexer: Lexer::new(source),
        token: Token::End,
        position: 0,
        pending: Vec::new(),
        program: ProgramBuilder::default(),
    };
    parser.parse_expression()?;
    Ok(parser.program.finish())
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    /// The next token, which starts at the byte `position` of the source.
    token: Token<'a>,
    position: usize,
    pending: Vec<PendingOperator>,
    program: ProgramBuilder<'a>,
}

impl<'a> Parser<'a> {
    /// Parses a whole expression. As in Java, trailing text after a complete expression is ignored.
    fn parse_expression(&mut self) -> Result<(), SqlError> {
        self.advance()?;
        loop {
            let (mut operand, mut max_precedence) = (self.parse_operand()?, Precedence::Comparison);
            loop {
                match self.parse_operator(operand, max_precedence)? {
                    OperatorOutcome::NeedsOperand => break,
                    OperatorOutcome::Applied(result, precedence) => {
                        (operand, max_precedence) = (result, precedence)
                    }
                    OperatorOutcome::Complete(whole) => return self.convert_to_condition(whole),
                }
            }
        }
    }

    /// Reads the next token.
    fn advance(&mut self) -> Result<(), SqlError> {
        let next = self.lexer.next();
        (self.position, self.token) = next.map_err(|(position, kind)| SqlError { position, kind })?;
        Ok(())
    }

    /// If the next token equals `expected`, consumes it and returns true.
    fn accept(&mut self, expected: Token<'_>) -> Result<bool, SqlError> {
        let found = self.token == expected;
        if found {
            self.advance()?;
        }
        Ok(found)
    }

    /// Consumes the next token if it is this keyword, and returns whether it was.
    fn accept_keyword(&mut self, expected: Keyword) -> Result<bool, SqlError> {
        self.accept(Token::Keyword(expected))
    }

    /// Consumes the next token, which must be `expected`. `name` describes the expected token in the error.
    fn expect(&mut self, expected: Token<'_>, name: &'static str) -> Result<(), SqlError> {
        if self.accept(expected)? { Ok(()) } else { self.unexpected(name) }
    }

    /// Fails with an error that says what was expected and quotes the source found instead.
    fn unexpected<T>(&self, expected: &'static str) -> Result<T, SqlError> {
        let rest = self.lexer.source_from(self.position);
        let found = match self.token {
            Token::End => "the end".to_owned(),
            _ => format!("{:?}", &rest[..rest.floor_char_boundary(QUOTED_SOURCE_BYTES_MAX)]),
        };
        Err(self.error(SqlErrorKind::Unexpected { expected, found }))
    }

    /// Returns an error with the position of the next token.
    fn error(&self, kind: SqlErrorKind) -> SqlError {
        SqlError { position: self.position, kind }
    }

    /// Appends `op` to the program and returns its index.
    fn emit(&mut self, op: Op) -> Result<usize, SqlError> {
        self.program.push(op).map_err(|kind| self.error(kind))
    }

    /// Makes the operand that was just emitted usable as a condition: emits a conversion for a property, and refuses numbers and
    /// strings.
    fn convert_to_condition(&mut self, operand: Operand) -> Result<(), SqlError> {
        match operand.kind {
            OperandKind::Property => self.emit(Op::Condition).map(drop),
            OperandKind::Condition | OperandKind::Boolean | OperandKind::Null => Ok(()),
            OperandKind::Number(_) | OperandKind::Text | OperandKind::Negated => {
                Err(operand.error(SqlErrorKind::NotBoolean))
            }
        }
    }

    fn push_pending(&mut self, pending: PendingOperator) -> Result<(), SqlError> {
        if self.pending.len() == NESTING_MAX {
            return Err(self.error(SqlErrorKind::TooDeep));
        }
        self.pending.push(pending);
        Ok(())
    }

    /// Pushes an operator onto the stack of pending operators, and tells the caller to parse its right operand next.
    fn await_operand(&mut self, pending: PendingOperator) -> Result<OperatorOutcome, SqlError> {
        self.push_pending(pending).map(|()| OperatorOutcome::NeedsOperand)
    }

    /// Reads any prefix operators (`+`, `-`, `NOT`) and opening parentheses, then a property or a literal.
    fn parse_operand(&mut self) -> Result<Operand, SqlError> {
        loop {
            let position = self.position;
            match self.token {
                Token::Symbol("+") => {}
                Token::Symbol("-") => self.push_pending(PendingOperator::Minus { position })?,
                Token::Keyword(Keyword::Not) => self.push_pending(PendingOperator::Not { position })?,
                Token::Symbol("(") => self.push_pending(PendingOperator::Parenthesis)?,
                _ => return self.parse_property_or_literal(),
            }
            self.advance()?;
        }
    }

    /// Reads the operator that follows `operand`. An operator above `max_precedence` is treated like any token that is not an
    /// operator.
    fn parse_operator(
        &mut self,
        operand: Operand,
        max_precedence: Precedence,
    ) -> Result<OperatorOutcome, SqlError> {
        let operand = self.reduce(Precedence::Comparison, operand)?;
        if let Some(PendingOperator::LowerLimit { not, value, null_jump }) = self.pending.last().copied() {
            self.pending.pop();
            return self.parse_upper_limit(not, value, operand, null_jump);
        }
        if max_precedence >= Precedence::Comparison
            && let Some(step) = self.parse_comparison(operand)?
        {
            return Ok(step);
        }
        match self.token {
            Token::Keyword(Keyword::Is) => self.parse_is_null(operand),
            Token::Symbol("=") => self.parse_equality(operand, false),
            Token::Symbol("<>") => self.parse_equality(operand, true),
            Token::Keyword(Keyword::And) => self.parse_and_or(operand, true),
            Token::Keyword(Keyword::Or) => self.parse_and_or(operand, false),
            _ => self.close_parenthesis(operand),
        }
    }

    /// Parses `<`, `<=`, `>`, `>=`, BETWEEN, IN or a text search after `operand`. Returns `None` if none of them follows.
    fn parse_comparison(&mut self, operand: Operand) -> Result<Option<OperatorOutcome>, SqlError> {
        if let Some(relation) = relation_from_token(self.token) {
            return self.parse_relation(operand, relation).map(Some);
        }
        let not = self.accept_keyword(Keyword::Not)?;
        let step = match self.token {
            Token::Keyword(Keyword::Between) => self.parse_between(operand, not)?,
            Token::Keyword(Keyword::In) => self.parse_in_list(operand, not)?,
            Token::Keyword(Keyword::Contains) => {
                self.parse_text_search(operand, TextPosition::Anywhere, not)?
            }
            Token::Keyword(Keyword::StartsWith) => {
                self.parse_text_search(operand, TextPosition::Start, not)?
            }
            Token::Keyword(Keyword::EndsWith) => self.parse_text_search(operand, TextPosition::End, not)?,
            _ if not => return self.unexpected("BETWEEN, IN, CONTAINS, STARTSWITH or ENDSWITH"),
            _ => return Ok(None),
        };
        Ok(Some(step))
    }

    /// Pops and emits pending operators as long as their precedence is at least `precedence`, and returns the resulting operand.
    /// `right` is the right operand of the topmost one.
    fn reduce(&mut self, precedence: Precedence, right: Operand) -> Result<Operand, SqlError> {
        let mut right = right;
        while let Some(pending) = self.pending.pop_if(|pending| pending.precedence() >= precedence) {
            right = self.emit_pending(pending, right)?;
        }
        Ok(right)
    }

    /// Emits the code for an operator whose right operand is now complete, and returns its result as an operand.
    fn emit_pending(&mut self, pending: PendingOperator, right: Operand) -> Result<Operand, SqlError> {
        let kind = OperandKind::Condition;
        Ok(match pending {
            PendingOperator::Minus { position } => {
                self.emit(Op::Negate)?;
                Operand { kind: OperandKind::Negated, position, ..right }
            }
            PendingOperator::Not { position } => {
                self.convert_to_condition(right)?;
                self.emit(Op::Not)?;
                Operand { kind, position, ..right }
            }
            PendingOperator::Compare { relation, left, null_jump } => {
                check_ordered(right)?;
                self.emit(Op::Compare(relation))?;
                self.program.patch_jump(null_jump);
                Operand { kind, ..left }
            }
            PendingOperator::UpperLimit { not, value, low, null_jump, decided_jump } => {
                check_range(low, right, not)?;
                self.emit(Op::CompareUpper { not })?;
                self.program.patch_jump(null_jump);
                self.program.patch_jump(decided_jump);
                Operand { kind, ..value }
            }
            PendingOperator::Equal { not, left } => {
                check_comparable(left, right)?;
                self.emit(Op::Equal)?;
                self.negate_if(not)?;
                Operand { kind, ..left }
            }
            PendingOperator::Logical { is_and, left, jump } => {
                self.convert_to_condition(right)?;
                self.emit(if is_and { Op::And } else { Op::Or })?;
                self.program.patch_jump(jump);
                Operand { kind, ..left }
            }
            // Not reached: `reduce` never pops these two, as only their closing tokens (`)` and `AND`) end them.
            PendingOperator::Parenthesis | PendingOperator::LowerLimit { .. } => right,
        })
    }

    /// Ends the innermost parenthesis, or the whole expression if none is open.
    fn close_parenthesis(&mut self, operand: Operand) -> Result<OperatorOutcome, SqlError> {
        let operand = self.reduce(Precedence::Or, operand)?;
        if self.pending.is_empty() {
            return Ok(OperatorOutcome::Complete(operand));
        }
        self.expect(Token::Symbol(")"), ")")?;
        self.pending.pop();
        Ok(OperatorOutcome::Applied(operand, Precedence::Comparison))
    }

    /// Reads AND if `is_and`, else OR. If the left operand decides the result, the program jumps over the right one.
    fn parse_and_or(&mut self, left: Operand, is_and: bool) -> Result<OperatorOutcome, SqlError> {
        let left = self.reduce(Precedence::of_logical(is_and), left)?;
        self.advance()?;
        self.convert_to_condition(left)?;
        let jump = self.emit(Op::JumpIf(!is_and, 0))?;
        self.await_operand(PendingOperator::Logical { is_and, left, jump })
    }

    /// Parses the operator `=`, or `<>` if `not` is true.
    fn parse_equality(&mut self, left: Operand, not: bool) -> Result<OperatorOutcome, SqlError> {
        let left = self.reduce(Precedence::Equality, left)?;
        self.advance()?;
        self.await_operand(PendingOperator::Equal { not, left })
    }

    fn parse_is_null(&mut self, operand: Operand) -> Result<OperatorOutcome, SqlError> {
        let operand = self.reduce(Precedence::Equality, operand)?;
        self.advance()?;
        let not = self.accept_keyword(Keyword::Not)?;
        self.expect(Token::Keyword(Keyword::Null), "NULL or NOT NULL")?;
        self.emit(Op::IsNull)?;
        self.negate_if(not)?;
        Ok(OperatorOutcome::Applied(
            Operand { kind: OperandKind::Condition, ..operand },
            Precedence::Equality,
        ))
    }

    fn negate_if(&mut self, not: bool) -> Result<(), SqlError> {
        if not { self.emit(Op::Not).map(drop) } else { Ok(()) }
    }

    /// Reads `<`, `<=`, `>` or `>=`. If the left operand is NULL, the program jumps over the comparison.
    fn parse_relation(&mut self, left: Operand, relation: Relation) -> Result<OperatorOutcome, SqlError> {
        self.advance()?;
        check_ordered(left)?;
        let null_jump = self.emit(Op::JumpIfNull(0))?;
        self.await_operand(PendingOperator::Compare { relation, left, null_jump })
    }

    /// Starts compiling a BETWEEN, which means `value >= low AND value <= high`. If `not` is set, it is a NOT BETWEEN, which
    /// means `value < low OR value > high`. `value` is evaluated only once.
    fn parse_between(&mut self, value: Operand, not: bool) -> Result<OperatorOutcome, SqlError> {
        self.advance()?;
        check_ordered(value)?;
        let null_jump = self.emit(Op::JumpIfNull(0))?;
        self.await_operand(PendingOperator::LowerLimit { not, value, null_jump })
    }

    /// Parses the AND of `value BETWEEN low AND ...` (NOT BETWEEN if `not` is true). `null_jump` is the index of the jump that is
    /// taken if `value` is NULL.
    fn parse_upper_limit(
        &mut self,
        not: bool,
        value: Operand,
        low: Operand,
        null_jump: usize,
    ) -> Result<OperatorOutcome, SqlError> {
        check_ordered(low)?;
        let decided_jump = self.emit(Op::CompareLower { not, end: 0 })?;
        self.expect(Token::Keyword(Keyword::And), "AND")?;
        self.await_operand(PendingOperator::UpperLimit { not, value, low, null_jump, decided_jump })
    }

    /// Parses `IN ('a', 'b', ...)`. `not` is true if NOT came before it.
    fn parse_in_list(&mut self, value: Operand, not: bool) -> Result<OperatorOutcome, SqlError> {
        if value.kind != OperandKind::Property {
            return Err(value.error(SqlErrorKind::InWithoutProperty));
        }
        self.advance()?;
        self.expect(Token::Symbol("("), "a list in parentheses")?;
        let mut texts = vec![self.parse_text()?];
        while self.accept(Token::Symbol(","))? {
            texts.push(self.parse_text()?);
        }
        self.expect(Token::Symbol(")"), "a comma or )")?;
        texts.sort_unstable();
        self.emit(Op::In { texts: texts.into(), not })?;
        Ok(OperatorOutcome::Applied(
            Operand { kind: OperandKind::Condition, ..value },
            Precedence::Comparison,
        ))
    }

    /// Compiles CONTAINS, STARTSWITH or ENDSWITH, negated if `not` is set. As in Java, a search for the empty string is always
    /// false, so in that case the operations that compute `value` are replaced by the constant FALSE.
    fn parse_text_search(
        &mut self,
        value: Operand,
        position: TextPosition,
        not: bool,
    ) -> Result<OperatorOutcome, SqlError> {
        self.advance()?;
        let text = self.parse_text()?;
        if text.is_empty() {
            self.program.discard_operand(value.start);
            self.emit(Op::Boolean(false))?;
        } else {
            self.emit(Op::Find { text, position, not })?;
        }
        Ok(OperatorOutcome::Applied(
            Operand { kind: OperandKind::Condition, ..value },
            Precedence::Comparison,
        ))
    }

    /// Reads a string literal and returns its unescaped content.
    fn parse_text(&mut self) -> Result<Box<str>, SqlError> {
        let Token::Text(quoted) = self.token else { return self.unexpected("a string in quotes") };
        self.advance()?;
        Ok(quoted.replace("''", "'").into())
    }

    /// Reads a property or a literal.
    fn parse_property_or_literal(&mut self) -> Result<Operand, SqlError> {
        let position = self.position;
        let (op, kind) = match self.token {
            Token::Name(name) => {
                let number = self.program.property(name).map_err(|kind| self.error(kind))?;
                (Op::Property(number), OperandKind::Property)
            }
            Token::Text(quoted) => (Op::Text(quoted.replace("''", "'").into()), OperandKind::Text),
            Token::Integer(digits) => {
                parse_integer(digits).ok_or(self.error(SqlErrorKind::NumberOutOfRange))?
            }
            Token::Float(number) => parse_float(number).ok_or(self.error(SqlErrorKind::NumberOutOfRange))?,
            Token::Keyword(Keyword::True) => (Op::Boolean(true), OperandKind::Boolean),
            Token::Keyword(Keyword::False) => (Op::Boolean(false), OperandKind::Boolean),
            Token::Keyword(Keyword::Null) => (Op::Null, OperandKind::Null),
            _ => return self.unexpected("an operand"),
        };
        let start = self.emit(op)?;
        self.advance()?;
        Ok(Operand { kind, position, start })
    }
}

impl Operand {
    /// Returns an error located at this operand's position in the source.
    fn error(self, kind: SqlErrorKind) -> SqlError {
        SqlError { position: self.position, kind }
    }
}

/// Checks the operands of `=` or `<>`. Refuses the literal NULL on either side, and TRUE or FALSE on the left with a number or
/// string literal on the right.
fn check_comparable(left: Operand, right: Operand) -> Result<(), SqlError> {
    for operand in [left, right] {
        if operand.kind == OperandKind::Null {
            return Err(operand.error(SqlErrorKind::ComparedWithNull));
        }
    }
    if left.kind == OperandKind::Boolean && matches!(right.kind, OperandKind::Number(_) | OperandKind::Text) {
        return Err(right.error(SqlErrorKind::BooleanWithOther));
    }
    Ok(())
}

/// Refuses an operand that is not allowed with `<`, `>` or BETWEEN: a string or boolean literal, a condition or NULL.
fn check_ordered(operand: Operand) -> Result<(), SqlError> {
    match operand.kind {
        OperandKind::Property | OperandKind::Number(_) | OperandKind::Negated => Ok(()),
        OperandKind::Text | OperandKind::Boolean | OperandKind::Null | OperandKind::Condition => {
            Err(operand.error(SqlErrorKind::NotOrdered))
        }
    }
}

/// Applies [`check_ordered`] to the upper limit of a BETWEEN. Also refuses literal limits with `low > high`, except in a NOT
/// BETWEEN (`not`).
fn check_range(low: Operand, high: Operand, not: bool) -> Result<(), SqlError> {
    check_ordered(high)?;
    match (low.kind, high.kind) {
        (OperandKind::Number(lower), OperandKind::Number(upper)) if !not && lower.is_greater_than(upper) => {
            Err(low.error(SqlErrorKind::EmptyRange))
        }
        _ => Ok(()),
    }
}

fn relation_from_token(token: Token<'_>) -> Option<Relation> {
    match token {
        Token::Symbol(">") => Some(Relation::Greater),
        Token::Symbol(">=") => Some(Relation::GreaterOrEqual),
        Token::Symbol("<") => Some(Relation::Less),
        Token::Symbol("<=") => Some(Relation::LessOrEqual),
        _ => None,
    }
}

/// Parses an integer literal, as an `Int` if it fits in 32 bits and as a `Long` otherwise. The type matters because, as in Java,
/// a property that is compared with the literal is parsed as the same type.
fn parse_integer(digits: &str) -> Option<(Op, OperandKind)> {
    let value: i64 = digits.parse().ok()?;
    let op = i32::try_from(value).map_or(Op::Long(value), Op::Int);
    Some((op, OperandKind::Number(NumberLiteral::Integer(value))))
}

/// Parses a literal with a fraction or exponent. Returns `None` for infinity and for 0.0, which the Java broker rejects as out of
/// range.
fn parse_float(number: &str) -> Option<(Op, OperandKind)> {
    let value: f64 = number.parse().ok()?;
    (value != 0.0 && value.is_finite())
        .then_some((Op::Double(value), OperandKind::Number(NumberLiteral::Float(value))))
}
