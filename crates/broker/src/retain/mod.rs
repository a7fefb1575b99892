//! These modules decide how long messages are kept, and where. They cover claims, expiry, carrying and archiving.
//!
//! | module | contents |
//! |---|---|
//! | `claims` | the one function that decides what is kept |
//! | [`retention`] | deletion of expired messages, and carrying of pending messages |
//! | [`archiving`] | uploads of segments to the archive, and deletions there |
//! | `group_cleaner` | deletion of unused consumer groups |
//! | `lane_deletion` | the rules for deleting a lane or its base group |
//! | [`deletion`] | deletion of topics and consumer groups with all that belongs to them |
//! | `lite_cleaner` | removal of idle lite topics, and of the subscriptions of absent clients |

pub mod archiving;
pub(crate) mod claims;
pub mod deletion;
pub(crate) mod group_cleaner;
#[cfg(test)]
mod keeping_tests;
pub(crate) mod lane_deletion;
pub(crate) mod lite_cleaner;
pub mod retention;
