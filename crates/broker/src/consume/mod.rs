//! How consumers get their messages: pull, pop, offsets, resets and retries.
//!
//! | module | contents |
//! |---|---|
//! | [`pull`] | answers to pull requests, and long polling |
//! | [`pop`] | leases of single messages, their acknowledgement and their expiry |
//! | [`lite`] | subscriptions and offsets of lite topics |
//! | [`filter_cache`] | a cache of subscription filters |
//! | [`offsets`], [`resets`] | commits of consumer offsets, and offset resets by operators |
//! | `rewinds` | the order after a reset to before a change of queues |
//! | [`old_offsets`] | the offsets that consumers have kept from a deleted queue, or from before a restore |
//! | `skips`, `filter_history` | record skipped ranges and changes of filters, for timelines |
//! | [`interventions`] | whether an operator can skip a message, or deliver one again |
//! | [`deploy`] | the rules for subscriptions that differ, lanes, rate limits and drained consumers |
//! | `deploy_task` | the leader's task that delivers what deployments and ended lanes leave |
//! | [`owed`] | the backlog and the retries of each consumer group |
//! | `broadcasters` | the record of broadcasting consumers, which outlasts their connections |
//! | `reader_list` | the readers that are reported to other broker groups |
//! | `former_starts` | what a consumer group forgets with its offsets |
//! | `start_marks` | the consumers that have begun a queue after its deletion |
//! | `topics_elsewhere` | the topics that consumer groups read only on other broker groups |

pub(crate) mod broadcasters;
pub mod deploy;
pub(crate) mod deploy_task;
pub(crate) mod fences;
pub(crate) mod filter_cache;
pub(crate) mod filter_history;
pub(crate) mod former_starts;
pub mod interventions;
pub mod lite;
pub mod offsets;
pub mod old_offsets;
pub mod owed;
pub mod pop;
pub mod pull;
pub(crate) mod reader_list;
pub mod resets;
mod rewinds;
mod skips;
pub(crate) mod start_marks;
pub(crate) mod topics_elsewhere;
