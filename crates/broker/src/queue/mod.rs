//! The kinds of queues, and how their messages are read and found, wherever a message is stored.
//!
//! | module | contents |
//! |---|---|
//! | [`kind`] | [`QueueKind`], which the rest of the broker matches on |
//! | [`queues`] | first and last offsets, and offsets by time |
//! | [`reader`] | reads from the log, from parcels and from the archive |
//! | `sources` | the places from which a scan takes messages |
//! | [`denied_topics`] | the topics that a reader must not get |
//! | [`starts`] | where a reader without an offset starts |
//! | [`copies`] | what a copy of a message keeps |
//! | [`child_reader`] | the same for a lite topic or a light queue |
//! | `archived` | the parts of the archive that readers may see |
//! | `bisect` | binary search over offsets |
//! | [`message_search`] | search for messages by key or tag |
//! | [`light_queues`] | topics and consumer groups that exist without an entry in a table |
//! | `retry_names` | the names of retry queues |
//! | [`filter`] | subscription filters by tag or SQL92 expression |
//! | [`retry_queues`] | the owners of retry queues |

pub(crate) mod archived;
pub(crate) mod bisect;
pub mod child_reader;
pub mod copies;
pub mod denied_topics;
pub mod filter;
pub mod kind;
pub mod light_queues;
pub mod message_search;
pub mod queues;
pub mod reader;
pub(crate) mod retry_names;
pub mod retry_queues;
pub(crate) mod sources;
pub mod starts;

pub use kind::{QueueKind, ResolvedTopic};
