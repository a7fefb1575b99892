//! Decides who may log in at a member whose own table of users may be outdated.
//!
//! | module | content |
//! |---|---|
//! | `rule` | the decision, as a pure function of what the node knows |
//! | `hearsay` | collects the records that other broker groups have about users |

mod hearsay;
mod rule;

pub use hearsay::{Hearing, Hearsay, is_home, needs_witness};
pub use rule::{Knowledge, Logins, Standing};
