//! A workload for pop consumption and recalls, and its checker.
//!
//! | module | content |
//! |---|---|
//! | `history` | the events that the programs record |
//! | `workload` | producers, and consumers that acknowledge at once, late or never |
//! | `grpc_programs` | a producer and a push consumer of the gRPC protocol |
//! | `checker` | compares the events with the dead letters and delivered messages at the end |

mod checker;
mod grpc_programs;
mod history;
mod workload;

pub use checker::{PopRule, check};
pub use history::{FinalState, PopGroup, PopHistory};
pub use workload::PopWorkload;
