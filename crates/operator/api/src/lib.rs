//! The queries and actions that the HTTP API, the web UI and the command line share. This crate only describes them, and
//! `raftmq-service` executes them.
//!
//! An *operation* is a struct with its parameters. The struct is also the operation's flags, its form and its schema, and its
//! comments are the help. A *broker* is a broker group, as in RocketMQ's routes, and a *group* is a consumer group.
//!
//! | module | content |
//! |---|---|
//! | `operations` | the table of all operations: method, path, permission and result |
//! | `cluster`, `events`, `topics`, `messages`, `groups`, `leases`, `pending`, `clients`, `settings`, `users` | parameters and results |
//! | `lite_topics`, `archive` | the same for lite topics and light queues, and for the archive |
//! | `layout` | the same for the nodes and the places of the broker groups |
//! | `finding_name` | the names of findings |
//! | `timeline` | the messages of one timeline |
//! | `effects` | the sentence that says what an action does |
//! | `fields` | conversions between operations and paths, query strings and forms |
//! | `openapi` | the OpenAPI description |
//! | `page`, `problem` | lists and errors |
//! | [`table`], `rows`, [`sorting`], `listing` | results as tables, for terminals, pages and CSV |
//! | [`text`], [`time`] | users' text, sizes and times for people |
//! | [`language`] | the catalogs of the texts for operators |

mod archive;
mod clients;
mod cluster;
mod effects;
mod events;
mod fields;
mod finding_name;
mod groups;
mod interventions;
pub mod language;
mod layout;
mod leases;
mod listing;
mod lite_topics;
mod messages;
mod openapi;
mod operations;
mod page;
mod pending;
mod problem;
mod rows;
mod settings;
pub mod sorting;
pub mod table;
pub mod text;
pub mod time;
mod timeline;
mod topics;
mod users;

pub use archive::*;
pub use clients::*;
pub use cluster::*;
pub use events::*;
pub use fields::{HttpRequest, percent_encoded};
pub use finding_name::FindingName;
pub use groups::*;
pub use interventions::*;
pub use layout::*;
pub use leases::*;
pub use lite_topics::*;
pub use messages::*;
pub use openapi::openapi;
pub use operations::{API_PREFIX, OPERATIONS, Operation, Permission, Request, Service, Spec, split_answer};
pub use page::{Done, PAGE_ITEMS_MAX, Page, page_size};
pub use pending::*;
pub use problem::{Problem, ProblemDetails, ProblemKind};
pub use settings::*;
pub use timeline::*;
pub use topics::*;
pub use users::*;
