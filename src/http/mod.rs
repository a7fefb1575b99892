//! The admin API of every member: JSON over HTTP.
//!
//! | module | content |
//! |---|---|
//! | `server` | puts all routes together and serves them |
//! | `group_routes` | builds the routes again when the node's members change |
//! | `state`, `index` | the paths for state and health; the list of paths |
//! | `view` | the JSON bodies, made from a member's state |
//! | `operations` | the paths for metrics and logs |
//! | `commit_log` | the paths that serve the log |
//! | `login` | logins, roles, and the path of the audit log |
//! | `web_host` | connects `/api/v1` and the web UI, which `raftmq-web` serves, to this node |
//! | `response` | the responses that all paths share |
//! | `listener` | limits the number and the lifetime of connections |
//! | `shares` | shares connections and turns for requests among callers |
//! | `paths` | gives each group its paths; tells probes from other requests |
//! | `dev` | the path that only `raftmq dev` has |
//!
//! `docs/reference/http-api.md` lists the paths. Those that `/api/v1` has replaced
//! are in the module `released`.
//! No `GET` request waits for the group: answers contain the state that this member knows, even during an election.

pub(crate) mod commit_log;
mod dev;
mod group_routes;
mod index;
mod listener;
mod login;
mod operations;
pub(crate) mod paths;
pub(crate) mod response;
mod server;
mod shares;
mod state;
pub(crate) mod view;
pub(crate) mod web_host;

pub(crate) use server::{AdminServer, bind};
