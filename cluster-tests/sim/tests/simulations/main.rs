//! The tests of the simulator. All of them use fixed seeds and simulated time, so a busy machine changes none of their results.
//!
//! | module | content |
//! |---|---|
//! | `seeds` | runs with every kind of fault, which have to keep every promise |
//! | `mutations` | runs with a deliberate fault in the code, which have to break a promise |
//! | `owed` | sequences of steps, which have to agree with the model of what consumer groups are owed |
//! | `determinism`, `entropy` | the same seed gives the same history |
//! | `hangs`, `slow_disk` | how soon a broker group gets over a hanging leader and a slow disk |
//! | `partitions` | a failed send is not stored after a partition |
//! | `processes` | gives each simulation a process of its own |

#![allow(clippy::unwrap_used, reason = "a test")]
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the tests start real processes")]

mod determinism;
mod entropy;
mod hangs;
mod mutations;
mod owed;
mod partitions;
mod processes;
mod seeds;
mod slow_disk;
