//! How messages get into their queues: sends, delays and transactions.
//!
//! | module | contents |
//! |---|---|
//! | [`send`] | checks, encoding and deduplication of sent messages |
//! | [`delay`] | delivery of delayed messages |
//! | [`transactions`] | half messages, and their commit or rollback |
//! | [`waiting_timers`], [`waiting_room`] | timer messages by due time; limits on messages that wait |
//! | `group_clock` | the broker group's time, which decides when delayed messages are due |

pub mod delay;
pub(crate) mod group_clock;
pub mod send;
pub mod transactions;
pub(crate) mod waiting_room;
pub mod waiting_timers;
