//! RocketMQ's remoting protocol: frames and their content, as bytes and as Rust types, and connections to servers.
//!
//! | module | content |
//! |---|---|
//! | [`frame`] | splits a stream of bytes into frames |
//! | [`command`] | a frame's header, decoded from either serialization |
//! | [`ext`] | named fields of a header |
//! | [`encode`] | encoder for frames, with fast functions for frequent ones |
//! | [`codes`] | codes of requests and responses |
//! | [`header`] | fields of each request and response as Rust types |
//! | [`body`] | JSON bodies |
//! | [`fastjson`] | JSON as Java reads and writes it, for bodies and unusual headers |
//! | [`signature`] | signatures of requests |
//! | `json` | fast JSON scanner for usual headers |
//! | `other_protocol` | errors for clients that use gRPC or TLS |
//! | `connection` | connection to a server, with many requests in flight |
//! | `pool` | connections by address |
//!
//! This crate only encodes and decodes requests. Brokers and name servers define how they are executed.

pub mod body;
pub mod codes;
pub mod command;
mod connection;
pub mod encode;
pub mod ext;
pub mod fastjson;
pub mod frame;
pub mod header;
mod json;
mod other_protocol;
mod pool;
pub mod signature;

pub use command::{Command, CommandError};
pub use connection::{CallError, Connection, PeerRequest, deadline_in};
pub use encode::EncodeError;
pub use ext::{Ext, FieldError};
pub use frame::{FrameError, RawFrame, Serialization};
pub use header::HeaderError;
pub use other_protocol::{OtherProtocol, OtherProtocolLog};
pub use pool::ConnectionPool;
