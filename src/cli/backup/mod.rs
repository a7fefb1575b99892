//! `raftmq backup` and `raftmq restore`. A backup is a copy of a group's committed log, from which everything else follows.
//!
//! | module | content |
//! |---|---|
//! | `manifest` | the list of a backup's files, with their checksums |
//! | `source` | reads the log in a backup |
//! | `copy` | makes a backup, or brings it up to date |
//! | `restore` | makes a data directory from a backup |
//! | `topic_history` | finds the settings and messages of one topic in a backup |
//! | `restore_topic` | sends them to a running group |

pub(crate) mod copy;
mod manifest;
pub(crate) mod restore;
mod restore_topic;
pub(crate) mod source;
mod topic_history;
