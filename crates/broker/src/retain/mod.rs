//! These modules decide how long messages are kept, and where. They cover claims, expiry, carrying and archiving.
//!
//! | module | contents |
//! |---|---|
//! | `claims` | the one function that decides what is kept |
//! | [`retention`] | deletion of expired messages, and carrying of pending messages |
//! | [`archiving`] | uploads of segments to the archive, and deletions there |
//! | `group_cleaner` | deletion of unused consumer groups |

pub mod archiving;
pub(crate) mod claims;
pub(crate) mod group_cleaner;
#[cfg(test)]
mod keeping_tests;
pub mod retention;
