//! The leader's writes to the log.
//!
//! | module | contents |
//! |---|---|
//! | `term_entry` | log entries that must be appended in the Raft term in which they were prepared |

pub(crate) mod term_entry;
