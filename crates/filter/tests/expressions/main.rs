//! Tests of SQL92 expressions: hostile ones, those that RocketMQ has evaluated, and random ones.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests reach for the system")]
#![allow(clippy::unwrap_used)]

mod hostile;
mod java;
mod random;
