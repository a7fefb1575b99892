//! How consumers get their messages: pull, pop, offsets, resets, retries and locks.
//!
//! | module | contents |
//! |---|---|
//! | [`pull`] | answers to pull requests, and long polling |
//! | [`pop`] | leases of single messages, their acknowledgement and their expiry |
//! | [`lite`] | subscriptions, offsets and expiry of lite topics |
//! | [`filter`], [`filter_cache`] | subscription filters by tag or SQL92 expression, and a cache of them |
//! | [`offsets`], [`resets`] | commits of consumer offsets, and offset resets by operators |
//! | `skips`, `filter_history` | record skipped ranges and changes of filters, for timelines |
//! | [`interventions`] | whether an operator can skip a message, or deliver one again |
//! | [`deploy`] | the rules for subscriptions that differ, lanes, rate limits and drained consumers |
//! | `steward` | the leader's task that delivers what deployments and ended lanes leave |
//! | [`locks`] | queue locks of orderly consumers |
//! | [`owed`] | the backlog and the retries of each consumer group |
//! | [`retry_queues`] | the owners of retry queues |
//! | `broadcasters` | the record of broadcasting consumers, which outlasts their connections |
//! | `start_marks` | the consumers that have begun a queue after its deletion |
//! | `readers` | the topics that consumer groups pull and pop |
//! | [`pullers`] | the connection that has last pulled each queue |

pub(crate) mod broadcasters;
pub mod deploy;
pub mod filter;
pub mod filter_cache;
pub(crate) mod filter_history;
pub mod interventions;
pub mod lite;
pub mod locks;
pub mod offsets;
pub mod owed;
pub mod pop;
pub mod pull;
pub mod pullers;
pub(crate) mod readers;
pub mod resets;
pub mod retry_queues;
mod skips;
pub(crate) mod start_marks;
pub(crate) mod steward;
