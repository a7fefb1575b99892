//! JSON as RocketMQ's Java code reads and writes it, which is not always valid JSON.
//!
//! The decoder accepts what fastjson 1 (RocketMQ 4.x) or fastjson 2 (5.x) accepts, and gives the same values.
//! [`text`](self::text) parses the text, and [`value`](self::value) converts the values to the types of a body's fields. Depth
//! and size are limited. `tests/recorded/decoding.rs` compares the results with the two libraries' and lists the
//! exceptions.

mod text;
mod value;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::frame::FRAME_LEN_MAX;
pub use text::TextError;
pub(crate) use value::Value;
pub use value::ValueTypeError;

/// The former name, kept for programs that use the client crate.
#[deprecated(note = "use `ValueTypeError`")]
pub type ShapeError = ValueTypeError;

/// Reasons for which a body cannot be decoded or encoded.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    #[error("the body has {len} bytes, but the limit is {FRAME_LEN_MAX}")]
    TooLong { len: usize },
    #[error("body is not JSON: {0}")]
    Text(#[from] TextError),
    #[error("the body has an invalid value: {0}")]
    Shape(#[from] ValueTypeError),
    #[error("body cannot be written: {0}")]
    Write(#[from] serde_json::Error),
}

/// Decodes a body. It does not have to be valid JSON, and U+FFFD replaces bytes that are not UTF-8, as in Java.
pub fn parse<T: DeserializeOwned>(text: &[u8]) -> Result<T, BodyError> {
    if text.len() > FRAME_LEN_MAX {
        return Err(BodyError::TooLong { len: text.len() });
    }
    let text = String::from_utf8_lossy(text);
    Ok(T::deserialize(Value::read(&text)?)?)
}

/// Encodes a body. Bodies with maps that have message queues as keys need their own `to_json` instead.
pub fn to_vec<T: Serialize>(body: &T) -> Result<Vec<u8>, BodyError> {
    Ok(serde_json::to_vec(body)?)
}

#[cfg(test)]
mod tests;
