//! Views: files that are built from the log, so that messages are found by queue, key or time.
//!
//! | module | content |
//! |---|---|
//! | `view` | [`View`](view::View), the trait of all views, and the fields that they extract from a record |
//! | `view_set` | list of the views of one log |
//! | `consume_queue`, `consume_queues` | positions of the messages of one queue; all queues by topic and queue id |
//! | `max_offsets` | maximum offset of every queue at a checkpoint, so that startup recovery opens no queue file |
//! | `dropped_topics` | queues of dropped topics, until a checkpoint allows their removal |
//! | `arrivals` | queues that received messages in a batch |
//! | `unit_rebuilder` | rebuilds corrupt units of queues from the log |
//! | `index_file`, `index_files` | positions of messages by key: one file; all files |
//! | `timer_index` | messages that are delivered at a set time, by that time |
//! | `child_queues` | further queues over the same messages, which share their files |
//! | `lookup` | search for a message in the log itself, if a view is corrupt |
//! | `queued_record` | the message at a position that a client names |

pub(crate) mod arrivals;
pub(crate) mod child_queues;
pub(crate) mod consume_queue;
pub(crate) mod consume_queues;
pub(crate) mod dropped_topics;
pub(crate) mod index_file;
pub(crate) mod index_files;
pub(crate) mod lookup;
pub(crate) mod max_offsets;
pub(crate) mod queued_record;
pub(crate) mod timer_index;
pub(crate) mod unit_rebuilder;
pub(crate) mod view;
pub(crate) mod view_set;
