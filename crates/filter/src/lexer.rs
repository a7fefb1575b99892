//! Splits an expression into tokens. At each position the longest token that matches is taken.

use super::SqlErrorKind;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Token<'a> {
    Keyword(Keyword),
    /// A property name.
    Name(&'a str),
    /// A string literal without its enclosing quotes. Escaped quotes (`''`) are not yet unescaped.
    Text(&'a str),
    /// The digits of an integer literal, without its optional suffix `L`.
    Integer(&'a str),
    Float(&'a str),
    Symbol(&'static str),
    End,
}

macro_rules! keywords {
    ($($name:ident $text:literal)*) => {
        /// Reserved words, which cannot be property names.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Keyword { $($name),* }

        impl Keyword {
            const ALL: &'static [(&'static str, Self)] = &[$(($text, Self::$name)),*];
        }
    };
}

keywords! {
    Not "NOT" And "AND" Or "OR" Between "BETWEEN" In "IN" True "TRUE" False "FALSE" Null "NULL" Is "IS"
    Contains "CONTAINS" StartsWith "STARTSWITH" EndsWith "ENDSWITH"
}

/// The operators and punctuation marks. A longer symbol such as `<=` comes before its prefix `<`, as the first match is
/// taken.
const SYMBOLS: [&str; 11] = ["<>", "<=", ">=", "<", ">", "=", "(", ")", ",", "+", "-"];

/// Reads the tokens of an expression one by one.
#[derive(Debug)]
pub(crate) struct Lexer<'a> {
    source: &'a str,
    at: usize,
    /// Position of the last line break in the expression. A `--` comment must end with a line break, so after this position `--`
    /// is two minus signs.
    last_line_break: Option<usize>,
}

impl<'a> Lexer<'a> {
    pub(crate) fn new(source: &'a str) -> Self {
        Self { source, at: 0, last_line_break: source.rfind(['\n', '\r']) }
    }

    /// Returns the next token with the byte position at which it starts.
    pub(crate) fn next(&mut self) -> Result<(usize, Token<'a>), (usize, SqlErrorKind)> {
        self.skip_whitespace_and_comments().map_err(|kind| (self.at, kind))?;
        let start = self.at;
        let token = self.read_token().map_err(|kind| (start, kind))?;
        Ok((start, token))
    }

    /// Returns the rest of the expression from a byte position on, which must be the start of a token.
    pub(crate) fn source_from(&self, at: usize) -> &'a str {
        &self.source[at..]
    }

    fn remaining_source(&self) -> &'a str {
        &self.source[self.at..]
    }

    fn skip_whitespace_and_comments(&mut self) -> Result<(), SqlErrorKind> {
        loop {
            let rest = self.remaining_source();
            if rest.starts_with([' ', '\t', '\n', '\r', '\u{c}']) {
                self.at += 1;
            } else if rest.starts_with("--") && self.last_line_break.is_some_and(|at| at > self.at) {
                self.at += rest.find(['\n', '\r']).unwrap_or(rest.len());
            } else if let Some(comment) = rest.strip_prefix("/*") {
                let end = comment.find("*/").ok_or(SqlErrorKind::OpenComment)?;
                self.at += 2 + end + 2;
            } else {
                return Ok(());
            }
        }
    }

    fn read_token(&mut self) -> Result<Token<'a>, SqlErrorKind> {
        let rest = self.remaining_source();
        let Some(first) = rest.chars().next() else { return Ok(Token::End) };
        if first == '\'' {
            return self.read_quoted_text();
        }
        if first.is_ascii_alphabetic() || matches!(first, '_' | '$') {
            return Ok(self.read_word());
        }
        if let Some(number) = self.read_number() {
            return Ok(number);
        }
        let symbol = SYMBOLS.into_iter().find(|symbol| rest.starts_with(symbol));
        let symbol = symbol.ok_or(SqlErrorKind::UnexpectedCharacter(first))?;
        self.at += symbol.len();
        Ok(Token::Symbol(symbol))
    }

    /// Returns the next `len` bytes and moves past them.
    fn take_bytes(&mut self, len: usize) -> &'a str {
        let taken = &self.remaining_source()[..len];
        self.at += len;
        taken
    }

    /// Reads a string literal, which ends at the first quote that is not part of an escaped pair (`''`). If there is no such
    /// quote, it ends at the first quote of the last pair: `'x''y` yields `x`.
    fn read_quoted_text(&mut self) -> Result<Token<'a>, SqlErrorKind> {
        let bytes = self.remaining_source().as_bytes();
        let mut end = None;
        let mut at = 1;
        while let Some(quote) = bytes[at..].iter().position(|byte| *byte == b'\'') {
            at += quote + 1;
            end = Some(at);
            if bytes.get(at) != Some(&b'\'') {
                break;
            }
            at += 1;
        }
        let end = end.ok_or(SqlErrorKind::OpenText)?;
        Ok(Token::Text(&self.take_bytes(end)[1..end - 1]))
    }

    fn read_word(&mut self) -> Token<'a> {
        let rest = self.remaining_source();
        let is_word_byte = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$');
        let word = self.take_bytes(rest.bytes().take_while(is_word_byte).count());
        let keyword = Keyword::ALL.iter().find(|(text, _)| word.eq_ignore_ascii_case(text));
        keyword.map_or(Token::Name(word), |(_, keyword)| Token::Keyword(*keyword))
    }

    /// Reads `12`, `12L`, `1.`, `1.5`, `.5`, `1E5` or `1.5e-5`. In an integer, a leading zero is a token of its own, so
    /// `012` is read as `0` and `12`.
    fn read_number(&mut self) -> Option<Token<'a>> {
        let bytes = self.remaining_source().as_bytes();
        let digits = |from: usize| bytes[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        let whole = digits(0);
        let mut end = whole;
        if bytes.get(end) == Some(&b'.') {
            end += 1 + digits(end + 1);
        }
        if end == 0 || (whole == 0 && end == 1) {
            return None;
        }
        if matches!(bytes.get(end), Some(b'e' | b'E')) {
            let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
            let exponent = digits((end + 1 + sign).min(bytes.len()));
            end += if exponent > 0 { 1 + sign + exponent } else { 0 };
        }
        if end > whole {
            return Some(Token::Float(self.take_bytes(end)));
        }
        if bytes[0] == b'0' {
            return Some(Token::Integer(self.take_bytes(1)));
        }
        let integer = Token::Integer(self.take_bytes(whole));
        self.at += usize::from(matches!(bytes.get(whole), Some(b'l' | b'L')));
        Some(integer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(source: &str) -> Vec<Token<'_>> {
        let mut lexer = Lexer::new(source);
        let next = || match lexer.next().unwrap().1 {
            Token::End => None,
            token => Some(token),
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn longest_token_is_matched() {
        use Token::{Float, Integer, Keyword as Word, Name, Symbol, Text};
        assert_eq!(tokens("a<=b<>c"), [Name("a"), Symbol("<="), Name("b"), Symbol("<>"), Name("c")]);
        assert_eq!(tokens("12L 12lx 0L 007"), {
            let zero = Integer("0");
            [Integer("12"), Integer("12"), Name("x"), zero, Name("L"), zero, zero, Integer("7")]
        });
        assert_eq!(tokens("1. .5 1.5e-3 00.5 1e5"), ["1.", ".5", "1.5e-3", "00.5", "1e5"].map(Float));
        assert_eq!(tokens("1e 1e+ 1.e"), {
            [Integer("1"), Name("e"), Integer("1"), Name("e"), Symbol("+"), Float("1."), Name("e")]
        });
        assert_eq!(tokens("'it''s' ''''''''"), [Text("it''s"), Text("''''''")]);
        assert_eq!(tokens("iN inn $in"), [Word(Keyword::In), Name("inn"), Name("$in")]);
    }

    #[test]
    fn comments_end() {
        assert_eq!(tokens("a -- '\r\n/* ' **/ b /**/"), [Token::Name("a"), Token::Name("b")]);
        assert_eq!(
            tokens("a --b"),
            [Token::Name("a"), Token::Symbol("-"), Token::Symbol("-"), Token::Name("b")]
        );
        assert_eq!(Lexer::new("  /* *").next(), Err((2, SqlErrorKind::OpenComment)));
    }

    #[test]
    fn invalid_token_is_named_with_its_position() {
        assert_eq!(Lexer::new(" ;").next(), Err((1, SqlErrorKind::UnexpectedCharacter(';'))));
        assert_eq!(Lexer::new("é").next(), Err((0, SqlErrorKind::UnexpectedCharacter('é'))));
        assert_eq!(Lexer::new(" 'x").next(), Err((1, SqlErrorKind::OpenText)));
        let mut lexer = Lexer::new("'x''y");
        assert_eq!(lexer.next(), Ok((0, Token::Text("x"))));
        assert_eq!(lexer.next(), Err((3, SqlErrorKind::OpenText)));
        assert_eq!(Lexer::new(".").next(), Err((0, SqlErrorKind::UnexpectedCharacter('.'))));
    }
}
