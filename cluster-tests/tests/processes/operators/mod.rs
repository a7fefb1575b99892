//! The three interfaces for operators. `scripts/check/web-ui` also runs the pages in a browser.
//!
//! | module | subject |
//! |---|---|
//! | `shop` | no tests: a cluster with something in every list |
//! | `schema` | no tests: checks JSON against the OpenAPI description |
//! | `commands` | the output of every command |
//! | `http_api` | every operation, errors, pages of lists, failures of members |
//! | `interventions` | resets, skips, and messages that one consumer group gets again |
//! | `keys` | waiting messages that share a key |
//! | `lite_topics` | the commands for lite topics, light queues and priorities |
//! | `on_call` | timelines, the consumers of queues, sorted lists, the search in bodies |
//! | `pages` | pages and forms without a browser |

mod commands;
mod given_up;
mod http_api;
mod interventions;
mod keys;
mod lite_topics;
mod on_call;
mod pages;
mod resends;
mod schema;
mod several_brokers;
pub(crate) mod shop;
mod unreadable;
