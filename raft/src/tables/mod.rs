//! Replicated tables, the state that changes only through the log: the general mechanism, and the two tables that every group
//! has.
//!
//! | module | content |
//! |---|---|
//! | `table` | tables in general: their commands, changes and images |
//! | `members` | the members' addresses, and the group's feature level |
//! | `clock_doubts` | the periods in which the group's clock may have been behind |
//! | `desired_roles` | the roles that operators want nodes to have |

pub(crate) mod clock_doubts;
pub(crate) mod desired_roles;
pub(crate) mod members;
pub(crate) mod table;
