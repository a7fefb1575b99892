//! Recognizes the offsets with which a consumer would skip messages, because its queue has changed. The consumer is sent back
//! instead, which at worst repeats messages.
//!
//! | module | contents |
//! |---|---|
//! | `checks` | the checks of a pull and of a commit |
//! | `deleted`, `restored`, `added` | the rules for each change of a queue |
//! | `place` | one consumer's place in one queue |
//! | `held` | whether a consumer has left its old offset behind |

mod added;
mod checks;
mod deleted;
mod held;
mod place;
mod restored;

pub(crate) use checks::Restart;
pub(crate) use place::{FETCHED_SPAN_MAX, GroupPlace, PullPosition};
pub use place::{FIRST_JAVA_THAT_REMEMBERS, PullClient, Requester};
