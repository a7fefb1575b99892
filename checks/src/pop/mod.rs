//! A workload for pop consumption and recalls, and its checker.
//!
//! | module | content |
//! |---|---|
//! | `history` | the events that the programs record |
//! | `workload` | producers, and consumers that acknowledge at once, late or never |
//! | `checker` | compares the events with the dead letters and delivered messages at the end |

mod checker;
mod history;
mod workload;

pub use checker::{PopRule, check};
pub use history::{FinalState, PopGroup, PopHistory};
pub use workload::PopWorkload;
