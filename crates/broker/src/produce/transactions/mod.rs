//! Transactions: messages that consumers see only after their producer has committed them.
//!
//! A transactional message is stored as a *half message* in a system topic; its properties name its real topic and queue. When
//! its producer commits it, the message itself and an op message, which marks the half message as decided, are stored in one log
//! entry. So a transaction is either pending or completely decided, whatever fails in between. If the producer does not answer,
//! other producers of its group are asked, a limited number of times. After that, or if none can be asked for days, the half
//! message is discarded: it goes into a topic for operators. The first commit or rollback after that still takes effect.
//!
//! The queues of half messages and op messages contain the whole state of transactions; there is no other
//! table or file.
//!
//! | module | content |
//! |---|---|
//! | `service` | [`Transactions`]: accepts requests to commit or roll back |
//! | `decision_loop` | updates the pending half messages and, on the leader, decides and checks them |
//! | `checks` | passes checks to the front, and counts those that were sent |
//! | `outcomes` | finds out how a transaction has ended |
//! | `queries` | reports on pending half messages |
//! | `half_message_limit` | limit on pending half messages |
//! | `op_message` | records that mark half messages as decided or checked |
//! | `pending` | half messages that are not decided |
//! | `end_transaction` | requests to commit or roll back |
//! | `replay` | reads both queues to update the pending half messages, on every member |
//! | `records` | the records that a half message becomes |
//! | `plan` | the leader's next entry with decisions and checks |
//!
//! *Invariant 11*: a transaction is committed or rolled back only once, and discarded only while it is pending. The leader bases
//! its decisions on everything that earlier terms wrote to the two queues, and on its own entries in flight. An entry is
//! appended only in the term in which it was planned. If the outcome of an entry is unknown, the leader decides nothing more in
//! that term.

mod checks;
mod decision_loop;
mod end_transaction;
mod half_message_limit;
mod op_message;
mod outcomes;
mod pending;
mod plan;
mod queries;
mod records;
mod replay;
mod service;

pub use checks::{CheckMessage, TransactionCheck};
pub use end_transaction::EndTransaction;
pub(crate) use half_message_limit::HalfMessageLimit;
pub use plan::SentCheck;
pub(crate) use queries::OpenTransactions;
pub use queries::{PendingTransaction, PendingTransactions};
pub(crate) use records::HALF_MESSAGE_GROWTH_BYTES_MAX;
pub use records::PRODUCER_ID_PROPERTY;
pub use service::{TransactionCounts, Transactions};
