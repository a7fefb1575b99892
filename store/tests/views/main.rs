//! Tests of the views that the store derives from its log.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests reach for the system")]
#![allow(clippy::unwrap_used)]

mod consume_queue;
mod consume_queues;
mod index_files;
mod many_queues;
