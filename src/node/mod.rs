//! The members of a broker process and their files. The module `process` starts them.
//!
//! | module | content |
//! |---|---|
//! | `member_config`, `member` | the settings of one group's member; its start and its restarts |
//! | `member_set` | the members that the node has now |
//! | `placement`, `placement_file` | starts and stops members as the cluster's layout says; the node's copy of that layout |
//! | `neighbours` | compares the logs that share a disk |
//! | `archive_check` | tries the archive after the start |
//! | `kv` | the KV configuration of the node's name server |
//! | `logins`, `user_confirmation`, `level9` | the users that may log in while a member's own table may be outdated |
//! | `checked_file` | the format of the node's small files |
//! | `join` | fetches the settings of a group or a cluster that this node joins |

pub(crate) mod archive_check;
mod checked_file;
pub(crate) mod join;
pub(crate) mod kv;
mod level9;
mod logins;
pub(crate) mod member;
pub(crate) mod member_config;
pub(crate) mod member_set;
pub(crate) mod neighbours;
pub(crate) mod placement;
pub(crate) mod placement_file;
mod user_confirmation;
