//! Decides who may log in at a member whose own table of users may be outdated.
//!
//! | module | content |
//! |---|---|
//! | `rule` | the decision, as a pure function of what the node knows |
//! | `peer_records` | collects the records that other broker groups have about users |

mod peer_records;
mod rule;

pub use peer_records::{Hearing, PeerUserRecords, is_first_group, needs_confirmation};
pub use rule::{Knowledge, Logins, Standing};
