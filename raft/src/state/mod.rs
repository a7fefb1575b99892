//! The persistent state of a member next to its log.
//!
//! | module | content |
//! |---|---|
//! | `last_send` | the time of the last message from a client |
//! | `member_identity` | the directory's Raft id, group and number of starts |
//! | `vote_file` | this member's vote |
//! | `state_machine` | application of committed entries, and checkpoints |
//! | `state_image` | the replicated tables and the membership as of one entry |
//! | `peers_file` | the members that can repair this one's log |
//! | `clock_file` | corrections of this member's clock |

pub(crate) mod clock_file;
pub(crate) mod last_send;
pub(crate) mod member_identity;
pub(crate) mod peers_file;
pub(crate) mod state_image;
pub(crate) mod state_machine;
pub(crate) mod vote_file;
