//! Connections: their buffers and limits, and the multiplexed connections between members.
//!
//! | module | contents |
//! |---|---|
//! | `buffers` | read and write buffers that connections share |
//! | `calls` | requests of the broker to a client, and their answers |
//! | `channel` | output side of a client's connection |
//! | `client_connection` | access to a client of this or another member |
//! | `connections` | open connections of a group |
//! | `gauge`, `in_flight` | counters of bytes and of open operations |
//! | `grpc_connection`, `grpc_client`, `grpc_clients` | a gRPC connection, a client on it, and the table of both |
//! | `mux`, `mux_sessions` | multiplexed connection between two members, and the table of these connections |
//! | `output_buffer` | output of one connection that its socket has not taken yet |
//! | `grpc_outlet`, `login_pauses` | output and failed logins of each user on a gRPC connection |
//! | `pieces` | answers whose large messages stay in the log |
//! | `resumed_queues` | the queues in which the position of an old C++ consumer is believed |
//! | `shares` | the budgets of the process, and each holder's part of them |

pub(crate) mod buffers;
pub(crate) mod calls;
pub(crate) mod channel;
pub(crate) mod client_connection;
pub(crate) mod connections;
pub(crate) mod gauge;
pub(crate) mod grpc_client;
pub(crate) mod grpc_clients;
pub(crate) mod grpc_connection;
pub(crate) mod grpc_outlet;
pub(crate) mod in_flight;
pub(crate) mod login_pauses;
pub(crate) mod mux;
pub(crate) mod mux_sessions;
pub(crate) mod output_buffer;
pub(crate) mod pieces;
pub(crate) mod receive_history;
pub(crate) mod resumed_queues;
pub(crate) mod shares;
