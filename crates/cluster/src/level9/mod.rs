//! The journal, with which 0.4.0 keeps broker groups in step. It serves a cluster until all its broker groups have finished their
//! upgrade, so that nodes of both releases work together and a rollback is possible. This module and its namesakes in the operators'
//! service and in the node can go when upgrades from feature level 9 are no longer supported.
//!
//! | module | content |
//! |---|---|
//! | `journal`, `journal_entry` | records the changes for all broker groups, and repeats those that one has missed |
//! | `confirmations`, `missed_users` | finds out which changes of users a member has missed |
//! | `upgrade` | ends the journal |

mod confirmations;
mod journal;
mod journal_entry;
mod missed_users;
mod upgrade;

pub use confirmations::ask_for_missed_users;
pub(crate) use journal::{act_everywhere, repeat_missed_changes};
pub use journal::{missed_by_any_group, user_lag};
pub use journal_entry::{ChangedUsers, Content, RecordedChange, SETTING_SUBJECT, entry_for};
pub use missed_users::{MissedUsers, MissedUsersAnswer, UserLag};
pub(crate) use upgrade::{end_journal, finish_upgrade};
