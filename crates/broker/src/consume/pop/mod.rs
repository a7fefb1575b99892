//! Pop consumption: the leader leases single messages to any consumer of a group, and delivers those again that are not
//! acknowledged in time. `docs/internals/pop.md` explains the design.
//!
//! | module | contents |
//! |---|---|
//! | `request` | a receive and its result |
//! | `inbox` | passes requests to the rounds of the present term |
//! | `parts` | the parts of the broker that both tasks use |
//! | `rounds` | the leader's task that proposes all gathered requests as one change |
//! | `open_rounds` | the rounds that have no outcome yet |
//! | `ack_merger` | makes one command of many acknowledgements |
//! | `waiting` | receives that have found no message yet |
//! | `plan` | finds the messages for receives, and the commands that lease them |
//! | `queue_order` | the order in which a receive reads queues: in turn, or by priority |
//! | `push_batch` | the number of messages that a push consumer gets at once |
//! | `ready_children` | the lite topics that may have messages for a consumer |
//! | `expiry` | the leader's task that ends leases |
//! | `expiry_scan` | finds the leases that have ended, and copies their messages |
//! | `confirmations` | knows which answers have reached their push consumers |
//! | `inherited` | ends the leases of push consumers after a restore or a recovery |
//! | `service` | the operations |
//! | [`assignment`] | the queues of a consumer that lets the broker assign them |

mod ack_merger;
pub mod assignment;
mod confirmations;
mod expiry;
mod expiry_scan;
mod inbox;
mod inherited;
mod open_rounds;
mod parts;
mod plan;
mod push_batch;
mod queue_order;
mod ready_children;
mod request;
mod rounds;
mod service;
mod waiting;

pub use confirmations::AnswerReport;
pub(crate) use expiry::MembersOf;
pub use request::{Popped, PoppedBatch, Receive, StartAt, attempts_of};
pub use service::PopService;
pub(crate) use service::{PopDependencies, PopTask};
