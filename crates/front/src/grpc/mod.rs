//! Serves RocketMQ 5's gRPC clients with the same operations as remoting clients. `docs/internals/grpc.md` explains the design.
//!
//! | module | contents |
//! |---|---|
//! | `opening`, `tunnel` | recognize a gRPC connection, and pass it on if this node has no member |
//! | `connection` | task that serves one HTTP/2 connection |
//! | `service` | one call, from its headers to its response |
//! | `gateway` | finds the broker group that a call is for |
//! | `legs`, `leg`, `uplink` | continue a client's connection to further broker groups |
//! | `execution` | one call on a member of this node |
//! | `input` | limits on the requests that are arriving |
//! | `output` | the body of a response |
//! | `plain_bodies` | decompression for the clients that need it |
//! | `health` | gRPC's health checks |
//! | `methods` | table of all methods, with their rights and handlers |
//! | `authorization` | checks who makes a call, and whether it may |
//! | `forwarding` | calls that only the leader can serve |
//! | `call`, `failure` | a call while it is executed, and the status with which it fails |
//! | `clients` | registration of clients on all members |
//! | `telemetry`, `shared_telemetry` | the stream over which a client gets its settings and commands |
//! | `consumer_settings` | the settings of a consumer whose topics are on other broker groups |
//! | `retry_policies` | the delays between a client's attempts |
//! | `routes`, `endpoints` | routes and assignments, and the addresses in them |
//! | `queue_choice` | the broker group and the queue of a send |
//! | `producing` | sends, ends of transactions and recalls |
//! | `receiving` | receives and their acknowledgements |
//! | `lite`, `lite_relay` | subscriptions to lite topics, here and at other brokers |
//! | `spelled_names` | the names of lite topics that a Python client sends letter by letter |
//! | `pulling` | pulls and offsets |
//! | `proxy_limits` | the checks of RocketMQ's proxy, which a setting turns on |

mod authorization;
mod call;
pub(crate) mod clients;
pub(crate) mod connection;
mod consumer_settings;
mod endpoints;
mod execution;
mod failure;
pub(crate) mod forwarding;
mod gateway;
mod health;
mod input;
mod leg;
mod legs;
mod lite;
mod lite_relay;
mod methods;
pub(crate) mod opening;
mod output;
mod plain_bodies;
mod producing;
mod proxy_limits;
mod pulling;
mod queue_choice;
mod receiving;
mod retry_policies;
mod routes;
mod service;
mod shared_telemetry;
mod spelled_names;
mod telemetry;
pub(crate) mod tunnel;
pub(crate) mod uplink;
