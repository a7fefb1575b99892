//! The JSON bodies of requests and responses.
//!
//! | module | bodies |
//! |---|---|
//! | `client` | heartbeats, subscriptions, connections, consumer ids |
//! | `queue` | message queues, locks, statistics keyed by queue |
//! | `lite` | subscriptions to lite topics |
//! | `pop` | request modes, assignments, batches of acknowledgements |
//! | `route` | routes, cluster, topic lists |
//! | `running` | a consumer's report about its work |
//! | `stats` | counters of the last minute, hour and day |
//! | `config` | settings of topics and groups, registration of brokers |
//!
//! The decoder is as lenient as fastjson: it ignores unknown fields, uses defaults for missing fields and unknown enum names, and
//! converts values of the wrong type. Decode a body with [`crate::fastjson::parse`]. Encode it with its own `to_json` method if
//! it has one, and with [`crate::fastjson::to_vec`] otherwise.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Error, Unexpected, Visitor};

mod access;
mod client;
mod config;
mod lite;
mod pop;
mod queue;
mod route;
mod running;
mod stats;

pub use access::*;
pub use client::*;
pub use config::*;
pub use lite::*;
pub use pop::*;
pub use queue::*;
pub use route::*;
pub use running::*;
pub use stats::*;

/// Defines an enumeration with the number and the Java name of each value. It is encoded as the name and decoded from either. An
/// unknown name decodes to the first value listed; an unknown number is an error.
macro_rules! names {
    ($(#[$doc:meta])* $name:ident {
        $first:ident = $first_number:literal or $first_name:literal,
        $($rest:ident = $rest_number:literal or $rest_name:literal,)*
    }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        pub enum $name { #[default] $first, $($rest,)* }

        impl $name {
            /// Returns the name of the Java enum constant, as it appears in JSON bodies.
            pub fn name(self) -> &'static str {
                match self { Self::$first => $first_name, $(Self::$rest => $rest_name,)* }
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.name())
            }
        }

        impl crate::body::NumberedName for $name {
            const ALL: &'static [(i64, &'static str, Self)] =
                &[($first_number, $first_name, Self::$first), $(($rest_number, $rest_name, Self::$rest),)*];
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_any(crate::body::NumberOrName(std::marker::PhantomData))
            }
        }
    };
}
use names;

/// An enumeration whose values have a number and a name.
trait NumberedName: Copy + Default + 'static {
    /// Every value, as `(number, name, value)`.
    const ALL: &'static [(i64, &'static str, Self)];
}

/// Decodes an enum value from its number, its number as a string, or its name (case-insensitive).
struct NumberOrName<T>(PhantomData<T>);

impl<T: NumberedName> Visitor<'_> for NumberOrName<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = T::ALL.iter().map(|(number, name, _)| format!("{number} or {name}")).collect();
        f.write_str(&names.join(", "))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        let known = T::ALL.iter().find(|(known, _, _)| *known == number);
        known.map(|(_, _, value)| *value).ok_or_else(|| E::invalid_value(Unexpected::Signed(number), &self))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<T, E> {
        self.visit_i64(number as i64)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        let number = text.parse().ok();
        let is = |known: &&(i64, &str, T)| number == Some(known.0) || known.1.eq_ignore_ascii_case(text);
        Ok(T::ALL.iter().find(is).map_or_else(T::default, |(_, _, value)| *value))
    }
}

#[cfg(test)]
mod tests;
