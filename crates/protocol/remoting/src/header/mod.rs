//! The fields of requests and responses as Rust types.
//!
//! | module | codes |
//! |---|---|
//! | [`send`](SendHeader) | 10, 310, 320, 324, 325 |
//! | [`pull`](PullHeader) | 11, 361 |
//! | `offset` | 12, 14, 15, 29, 30, 31, 32, 33, 222, 321 |
//! | `group` | 34, 35, 36, 38, 40, 203, 204, 207, 208, 221, 223, 303, 307, 309, 314, 317, 343, 345, 352 |
//! | `topic` | 17, 105, 202, 215, 216, 224, 300, 351 |
//! | `broker` | 100, 102, 103, 104, 315, 904 |
//! | `transaction` | 37, 39 |
//! | `reply` | 326 |
//! | `lite` | 200070, 200076 to 200079 |
//! | `pop` | 200050 to 200055 |
//! | `recall` | 370 |
//!
//! Every type has `decode`, which reads it from a command (its error names the missing or invalid field), and `to_ext`, which
//! does the reverse. Unknown fields are ignored.

mod broker;
mod group;
mod lite;
mod offset;
mod pop;
mod pull;
mod recall;
mod reply;
mod send;
mod topic;
mod transaction;

pub use broker::*;
pub use group::*;
pub use lite::*;
pub use offset::*;
pub use pop::*;
pub use pull::*;
pub use recall::*;
pub use reply::*;
pub use send::*;
pub use topic::*;
pub use transaction::*;

use std::borrow::Cow;

use crate::ext::{Ext, FieldError};

/// The error of a header with a missing or invalid field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("header of code {code}: {source}")]
pub struct HeaderError {
    pub code: i32,
    pub source: FieldError,
}

/// A type that the value of an ext field can have.
trait FieldValue: Sized {
    /// Returns the field's value, or `None` if the field is absent.
    fn read(ext: &Ext, field: &'static str) -> Result<Option<Self>, FieldError>;
    /// Returns the value for an absent field, or an error if the field is mandatory.
    fn absent(field: &'static str) -> Result<Self, FieldError> {
        Err(FieldError::Missing { field })
    }
    fn write(&self, ext: &mut Ext, field: &'static str);
}

impl FieldValue for i32 {
    fn read(ext: &Ext, field: &'static str) -> Result<Option<Self>, FieldError> {
        ext.get_i32(field)
    }
    fn write(&self, ext: &mut Ext, field: &'static str) {
        ext.set(field, itoa::Buffer::new().format(*self));
    }
}

impl FieldValue for i64 {
    fn read(ext: &Ext, field: &'static str) -> Result<Option<Self>, FieldError> {
        ext.get_i64(field)
    }
    fn write(&self, ext: &mut Ext, field: &'static str) {
        ext.set(field, itoa::Buffer::new().format(*self));
    }
}

impl FieldValue for bool {
    fn read(ext: &Ext, field: &'static str) -> Result<Option<Self>, FieldError> {
        Ok(ext.get_bool(field))
    }
    fn write(&self, ext: &mut Ext, field: &'static str) {
        ext.set(field, if *self { "true" } else { "false" });
    }
}

impl FieldValue for String {
    fn read(ext: &Ext, field: &'static str) -> Result<Option<Self>, FieldError> {
        Ok(ext.get(field).map(Cow::into_owned))
    }
    fn write(&self, ext: &mut Ext, field: &'static str) {
        ext.set(field, self);
    }
}

impl<T: FieldValue> FieldValue for Option<T> {
    fn read(ext: &Ext, field: &'static str) -> Result<Option<Self>, FieldError> {
        T::read(ext, field).map(Some)
    }
    fn absent(_: &'static str) -> Result<Self, FieldError> {
        Ok(None)
    }
    fn write(&self, ext: &mut Ext, field: &'static str) {
        if let Some(value) = self {
            value.write(ext, field);
        }
    }
}

/// Defines a header type. Each field is written as `name: type = "wireName"`, optionally followed by `or DEFAULT`. A field is
/// mandatory unless it has a default or its type is an `Option`.
macro_rules! header {
    (
        $(#[$doc:meta])*
        $name:ident { $( $(#[$field_doc:meta])* $field:ident: $ty:ty = $key:literal $(or $default:expr)?, )* }
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq)]
        pub struct $name { $( $(#[$field_doc])* pub $field: $ty, )* }

        impl $name {
            /// Reads the fields from a command.
            pub fn decode(
                command: &crate::command::Command,
            ) -> Result<Self, crate::header::HeaderError> {
                Self::read(&command.ext)
                    .map_err(|source| crate::header::HeaderError { code: command.code, source })
            }

            fn read(ext: &crate::ext::Ext) -> Result<Self, crate::ext::FieldError> {
                #[allow(unused_imports)]
                use crate::header::FieldValue;
                Ok(Self {
                    $( $field: match <$ty as FieldValue>::read(ext, $key)? {
                        Some(value) => value,
                        None => crate::header::header!(@absent $ty, $key $(, $default)?),
                    }, )*
                })
            }

            /// Encodes this header as ext fields.
            pub fn to_ext(&self) -> crate::ext::Ext {
                let mut ext = crate::ext::Ext::new();
                $( crate::header::FieldValue::write(&self.$field, &mut ext, $key); )*
                ext
            }
        }
    };
    (@absent $ty:ty, $key:literal) => { <$ty as FieldValue>::absent($key)? };
    (@absent $ty:ty, $key:literal, $default:expr) => { $default };
}
use header;

#[cfg(test)]
mod tests;
