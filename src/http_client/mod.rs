//! The clients of a node's HTTP port, for commands and for a node that joins.
//!
//! | module | content |
//! |---|---|
//! | `request` | sends one request to one node |
//! | `group` | queries and changes a group, and finds its leader |
//! | `remote`, `remote_error` | executes operations on whichever node answers; the causes of their failures |

pub(crate) mod group;
pub(crate) mod remote;
pub(crate) mod remote_error;
pub(crate) mod request;
