//! Converts a parsed JSON value to the type of the struct field that receives it, as leniently as fastjson does:
//!
//! | type | accepted values |
//! |---|---|
//! | boolean | a number: 1 is true, others are false; `"true"`, `"1"`, `"Y"`, `"T"` and their opposites (case-insensitive) |
//! | number | a boolean as 1 or 0; a fraction, which is truncated; a numeric string, which may contain commas; `""` as 0 |
//! | text | a number or a boolean as it is written, an object or an array as its compact text |
//! | list | a single value; null elements are removed |
//! | object | keys match regardless of case, `_` and `-`; the last duplicate wins; null counts as absent; `[]` as `{}` |
//!
//! An out-of-range number is an error; it is never wrapped or clamped.

use std::borrow::Cow;

use serde::Deserializer;
use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{Error, IntoDeserializer, Unexpected, Visitor};
use serde::forward_to_deserialize_any;

use crate::json::parse_i64;

/// A JSON value whose strings are borrowed from the parsed text.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value<'a> {
    Null,
    Bool(bool),
    /// The number as it is written in the text.
    Number(&'a str),
    String(Cow<'a, str>),
    Array(Vec<Value<'a>>),
    /// Members in the order of the text. A name may occur several times.
    Object(Vec<(Cow<'a, str>, Value<'a>)>),
}

/// The error for a value that cannot be converted to its field's type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ValueTypeError(String);

impl Error for ValueTypeError {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        // The message can quote input of any length from the peer, so it is truncated.
        const SHOWN_MESSAGE_CHARS_MAX: usize = 200;
        Self(message.to_string().chars().take(SHOWN_MESSAGE_CHARS_MAX).collect())
    }
}

impl<'a> Value<'a> {
    /// Converts the value to a string: the content of a string, or the compact JSON of any other value.
    pub(crate) fn into_text(self) -> String {
        match self {
            Self::String(text) => text.into_owned(),
            other => {
                let mut out = String::new();
                other.write(&mut out);
                out
            }
        }
    }

    /// Appends the value as compact JSON, omitting object members that are null.
    fn write(&self, out: &mut String) {
        match self {
            Self::Null => out.push_str("null"),
            Self::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
            Self::Number(number) => out.push_str(number),
            Self::String(text) => write_string(text, out),
            Self::Array(elements) => {
                write_list(out, "[]", elements.iter(), Self::write);
            }
            Self::Object(members) => {
                let members = members.iter().filter(|(_, value)| *value != Self::Null);
                write_list(out, "{}", members, |(key, value), out| {
                    write_string(key, out);
                    out.push(':');
                    value.write(out);
                });
            }
        }
    }

    /// Returns true for null, and for strings that count as null when the target field is not a string.
    fn is_blank(&self) -> bool {
        match self {
            Self::Null => true,
            Self::String(text) => matches!(&**text, "" | "null" | "NULL"),
            _ => false,
        }
    }

    /// Describes the value for serde's type errors.
    fn unexpected(&self) -> Unexpected<'_> {
        match self {
            Self::Null => Unexpected::Unit,
            Self::Bool(value) => Unexpected::Bool(*value),
            Self::Number(number) => Unexpected::Other(number),
            Self::String(text) => Unexpected::Str(text),
            Self::Array(_) => Unexpected::Seq,
            Self::Object(_) => Unexpected::Map,
        }
    }

    fn type_error(&self, expected: &str) -> ValueTypeError {
        ValueTypeError::invalid_type(self.unexpected(), &expected)
    }

    /// Converts the value to a boolean by the rules at the top of this file.
    fn boolean(&self) -> Result<bool, ValueTypeError> {
        let is = |text: &str, names: [&str; 4]| names.iter().any(|name| name.eq_ignore_ascii_case(text));
        match self {
            _ if self.is_blank() => Ok(false),
            Self::Bool(value) => Ok(*value),
            Self::Number(number) => Ok(parse_i64(number.as_bytes()) == Some(1)),
            Self::String(text) if is(text, ["true", "1", "y", "t"]) => Ok(true),
            Self::String(text) if is(text, ["false", "0", "n", "f"]) => Ok(false),
            _ => Err(self.type_error("a boolean")),
        }
    }

    /// Converts the value to an integer by the rules at the top of this file.
    fn integer(&self) -> Result<i64, ValueTypeError> {
        let found = match self {
            _ if self.is_blank() => Some(0),
            Self::Bool(value) => Some(i64::from(*value)),
            Self::Number(number) => integer_part(number),
            Self::String(text) if text == "true" => Some(1),
            Self::String(text) if text == "false" => Some(0),
            Self::String(text) => integer_part(text).or_else(|| integer_part(&text.replace(',', ""))),
            _ => None,
        };
        found.ok_or_else(|| self.type_error("a whole number in range"))
    }

    /// Converts the value to a finite `f64`. Numeric strings and booleans are accepted too.
    fn float(&self) -> Result<f64, ValueTypeError> {
        let found = match self {
            Self::Number(number) => parse_finite_number(number),
            Self::String(text) if !self.is_blank() => {
                parse_finite_number(text.trim_matches(' ')).or_else(|| self.integer().ok().map(|n| n as f64))
            }
            _ => self.integer().ok().map(|n| n as f64),
        };
        found.ok_or_else(|| self.type_error("a number in range"))
    }

    /// Returns the elements of a list without null ones. A single value becomes a list with one element.
    fn into_elements(self) -> Vec<Value<'a>> {
        match self {
            Self::Array(mut elements) => {
                elements.retain(|element| *element != Self::Null);
                elements
            }
            Self::Null => Vec::new(),
            Self::String(text) if text.is_empty() => Vec::new(),
            single => vec![single],
        }
    }

    /// Returns the members of an object without those that are null.
    fn into_members(self) -> Result<Vec<(Cow<'a, str>, Value<'a>)>, ValueTypeError> {
        match self {
            Self::Object(mut members) => {
                members.retain(|(_, value)| *value != Self::Null);
                Ok(members)
            }
            Self::Null => Ok(Vec::new()),
            Self::String(text) if text.is_empty() => Ok(Vec::new()),
            _ => Err(self.type_error("an object")),
        }
    }
}

fn write_string(text: &str, out: &mut String) {
    out.push_str(&serde_json::Value::from(text).to_string());
}

/// Writes the items, separated by commas, between the two characters of `brackets`.
fn write_list<T>(
    out: &mut String,
    brackets: &str,
    items: impl Iterator<Item = T>,
    write: impl Fn(T, &mut String),
) {
    out.push_str(&brackets[..1]);
    for (index, item) in items.enumerate() {
        if index > 0 {
            out.push(',');
        }
        write(item, out);
    }
    out.push_str(&brackets[1..]);
}

/// Parses a number and truncates it to an integer. Returns `None` if it is invalid or too large to convert exactly.
fn integer_part(text: &str) -> Option<i64> {
    // Doubles above this cannot represent every integer.
    const EXACT_INTEGER_MAX: f64 = 9_007_199_254_740_992.0;
    parse_i64(text.as_bytes()).or_else(|| {
        parse_finite_number(text)
            .filter(|number| number.abs() <= EXACT_INTEGER_MAX)
            .map(|number| number as i64)
    })
}

/// Parses a finite number. Words that Rust accepts, such as `inf`, are refused.
fn parse_finite_number(text: &str) -> Option<f64> {
    let digits_only = text.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    text.parse().ok().filter(|number: &f64| digits_only && number.is_finite())
}

/// Finds the field with this name. If there is no exact match, tries again ignoring case, `_` and `-`.
fn find_field_name(name: &str, fields: &'static [&'static str]) -> Option<usize> {
    let exact = fields.iter().position(|field| *field == name);
    exact.or_else(|| {
        let plain = name.replace(['_', '-'], "");
        fields.iter().position(|field| field.eq_ignore_ascii_case(&plain))
    })
}

macro_rules! integers {
    ($($read:ident)*) => { $(
        fn $read<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ValueTypeError> {
            visitor.visit_i64(self.integer()?)
        }
    )* };
}

impl<'a> Deserializer<'a> for Value<'a> {
    type Error = ValueTypeError;

    integers! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
    }

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ValueTypeError> {
        match self {
            Self::Null => visitor.visit_unit(),
            Self::Bool(value) => visitor.visit_bool(value),
            Self::Number(number) => match parse_i64(number.as_bytes()) {
                Some(number) => visitor.visit_i64(number),
                None => visitor.visit_f64(self.float()?),
            },
            Self::String(_) => self.deserialize_str(visitor),
            Self::Array(elements) => visitor.visit_seq(SeqDeserializer::new(elements.into_iter())),
            Self::Object(_) => self.deserialize_map(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ValueTypeError> {
        visitor.visit_bool(self.boolean()?)
    }

    fn deserialize_f32<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ValueTypeError> {
        self.deserialize_f64(visitor)
    }

    fn deserialize_f64<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ValueTypeError> {
        visitor.visit_f64(self.float()?)
    }

    fn deserialize_str<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ValueTypeError> {
        match self {
            Self::String(Cow::Borrowed(text)) | Self::Number(text) => visitor.visit_borrowed_str(text),
            other => visitor.visit_string(other.into_text()),
        }
    }

    fn deserialize_string<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ValueTypeError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ValueTypeError> {
        if self == Self::Null { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_seq<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ValueTypeError> {
        visitor.visit_seq(SeqDeserializer::new(self.into_elements().into_iter()))
    }

    fn deserialize_map<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, ValueTypeError> {
        let members = self.into_members()?.into_iter().map(|(key, value)| (Value::String(key), value));
        visitor.visit_map(MapDeserializer::new(members))
    }

    fn deserialize_struct<V: Visitor<'a>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ValueTypeError> {
        let mut found: Vec<Option<Value<'a>>> = vec![None; fields.len()];
        // PHP writes an object without members as an empty array.
        let is_empty_list = matches!(&self, Self::Array(elements) if elements.is_empty());
        let members = if is_empty_list { Vec::new() } else { self.into_members()? };
        for (key, value) in members {
            if let Some(at) = find_field_name(&key, fields) {
                found[at] = Some(value);
            }
        }
        let members = fields.iter().zip(found).filter_map(|(field, value)| Some((*field, value?)));
        visitor.visit_map(MapDeserializer::new(members))
    }

    fn deserialize_newtype_struct<V: Visitor<'a>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, ValueTypeError> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        <V: Visitor<'a>>
        i128 u128 char bytes byte_buf unit unit_struct tuple tuple_struct enum identifier ignored_any
    }
}

impl<'a> IntoDeserializer<'a, ValueTypeError> for Value<'a> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
