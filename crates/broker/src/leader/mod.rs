//! The one way to write to the log. No other module of the broker or of its fronts proposes anything.
//!
//! | module | contents |
//! |---|---|
//! | `leadership` | [`Leadership`]: the right to write during one term |
//! | `entry` | what is written, and the three outcomes of a write |
//! | `locks` | the locks that keep writers apart, in the only order in which they can be taken |
//! | `task` | tasks that run while this member leads |
//! | `sends` | the messages of producers, which are valid in any term |

mod entry;
mod leadership;
mod locks;
mod sends;
mod task;
#[cfg(test)]
mod tests;

pub use entry::{Entry, MessageEntry, NotStored, WriteOutcome};
pub(crate) use leadership::{CLIENT_PATIENCE, in_time};
pub use leadership::{Leadership, PendingWrite};
pub use locks::{CommitLock, Commits, Locked};
pub(crate) use locks::{CopyLock, LeaseLock, RoundLock};
pub(crate) use task::{LeaderTask, run_while_leading};
