//! Communication with the name servers.
//!
//! | module | contents |
//! |---|---|
//! | `name_guard` | check that no RocketMQ broker has this group's name |
//! | `name_lookup` | search for the Raft group that already uses a given broker name |
//! | `name_server` | registrations at one name server |
//! | `peer` | requests over shared connections |
//! | `registration` | task that decides when this member registers |
//! | `roster` | the name servers of the settings and of members |

mod name_guard;
pub(crate) mod name_lookup;
pub(crate) mod name_server;
pub(crate) mod peer;
pub(crate) mod registration;
pub(crate) mod roster;
