//! Serves remoting clients: routes each request to a handler on this member, or forwards it to the leader.
//!
//! | module | contents |
//! |---|---|
//! | `answers` | writes a handler's result within its client's share of memory |
//! | `authorization` | checks who sends a request, and whether it may |
//! | `connection` | task that reads the requests of one client |
//! | `forwarding` | requests that are forwarded to the leader |
//! | `hand_backs` | requests whose refusal would lose a message |
//! | `handlers` | handlers of all requests |
//! | `leader_replies` | reads a leader's answers as fast as their client does |
//! | `repeated_key` | sends that share a unique key on purpose |
//! | `request_dispatcher` | execution of one client's requests |
//! | `request_recorder` | record of requests, so that a restarted broker can answer them |
//! | `requests` | table of all request codes and their handlers |
//! | `send_dispatcher` | execution of one client's sends |

mod answers;
pub(crate) mod authorization;
pub(crate) mod connection;
pub(crate) mod forwarding;
mod hand_backs;
pub(crate) mod handlers;
mod leader_replies;
mod repeated_key;
pub(crate) mod request_dispatcher;
pub(crate) mod request_recorder;
pub(crate) mod requests;
pub(crate) mod send_dispatcher;
