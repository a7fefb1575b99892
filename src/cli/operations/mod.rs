//! Executes the operations of `raftmq-api` through a node's HTTP API, and prints the results.
//!
//! | module | content |
//! |---|---|
//! | `operator` | the flags that all share; executes an operation and prints its result |
//! | `earlier_nodes` | makes changes on nodes that lack an operation |
//! | `details` | prints the results that are no lists |
//! | `spelling` | suggests the name that a person has probably meant |
//! | `terminal` | tables, colour, progress and questions |
//! | `examples` | the examples in the help, each with its `mqadmin` command |

pub(crate) mod details;
mod earlier_nodes;
pub(crate) mod examples;
pub(crate) mod operator;
pub(crate) mod spelling;
pub(crate) mod terminal;
