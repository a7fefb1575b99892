//! The gRPC protocol of RocketMQ 5. This crate has no policy: `raftmq-front` decides what a request does.
//!
//! | module | contents |
//! |---|---|
//! | [`pb`] | the messages of `proto/messaging.proto` |
//! | `request` | the methods, and their decoded requests |
//! | `metadata` | the headers of a call: caller, signature and timeout |
//! | [`framing`] | the messages of a call in an HTTP/2 body |
//! | [`records`] | messages to stored records, and back |
//! | `receipt_handle` | the name of one delivery of a message |
//! | `values` | statuses, names, addresses and times |
//! | `authority_mask` | makes the header `:authority` of all clients acceptable |
//! | `connection` | calls to a broker, for benchmarks and tests |

mod authority_mask;
mod connection;
pub mod framing;
mod metadata;
mod receipt_handle;
pub mod records;
mod request;
mod values;

/// The messages of the protocol.
#[allow(clippy::all, reason = "the code is generated")]
pub mod pb {
    include!(concat!(env!("OUT_DIR"), "/apache.rocketmq.v2.rs"));
}

pub use authority_mask::AuthorityMask;
pub use connection::Connection;
pub use metadata::Metadata;
pub use prost::Message as ProtoMessage;
pub use prost_types::{Duration as ProtoDuration, Timestamp};
pub use receipt_handle::ReceiptHandle;
pub use request::{Method, Request, SEND_MESSAGES_MAX};
pub use values::{duration_from, duration_of, name_of, timestamp_ms, timestamp_of};

/// The HTTP/2 preface begins with these bytes. No remoting frame and no HTTP/1 request does.
pub const PREFACE_START: &[u8] = b"PRI ";
