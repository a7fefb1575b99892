//! Connections between the members of a group.
//!
//! | module | contents |
//! |---|---|
//! | `wire` | encoding of all messages |
//! | `handshake` | authenticated start of a connection |
//! | `hello` | a member's description of itself, and the last hellos of its peers |
//! | `last_leader` | the leader that this member has followed last, which explains an election |
//! | `foreign_hellos` | hellos from other groups of the same name |
//! | `name_claim` | which of two related groups keeps the name |
//! | `transport` | sending side: connections, and openraft's network client |
//! | `commit_notices` | lets the commit index travel with the next entries |

pub(crate) mod commit_notices;
pub(crate) mod foreign_hellos;
pub(crate) mod handshake;
pub(crate) mod hello;
mod last_leader;
pub(crate) mod name_claim;
pub(crate) mod transport;
pub(crate) mod wire;
