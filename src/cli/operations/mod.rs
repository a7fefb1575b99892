//! The commands that execute the operations of `raftmq-api` through a node's HTTP API. Most take their flags and their help from the
//! operation's struct.
//!
//! | module | content |
//! |---|---|
//! | `nouns` | the subcommands, such as `topic create` |
//! | `operator` | the flags that all share; executes an operation and prints its result |
//! | `remote`, `remote_error` | the HTTP client for operations, and the causes of its failures |
//! | `earlier_nodes` | makes changes on nodes that lack an operation |
//! | `layout` | shows the plan and the progress of a change of the layout |
//! | `target_layout` | runs the changes that lead to a number of nodes and a list of broker groups |
//! | `details` | prints the results that are no lists |
//! | `spelling` | suggests the name that a person has probably meant |
//! | `terminal` | tables, colour, progress and questions |
//! | `examples` | the examples in the help, each with its `mqadmin` command |

mod details;
mod earlier_nodes;
pub(crate) mod examples;
mod layout;
pub(crate) mod nouns;
pub(crate) mod operator;
pub(crate) mod remote;
pub(crate) mod remote_error;
pub(crate) mod spelling;
mod target_layout;
pub(crate) mod terminal;
