//! Lite topics in a sequence. They have a parent and groups of their own, and share the machines' steps.
//!
//! | module | content |
//! |---|---|
//! | `step` | draws the steps |
//! | `calls` | the requests of the clients and the operator |
//! | `model` | the messages of each child, and each group's progress in it |
//! | `actors` | executes steps, and compares the answers with the model |

mod actors;
mod calls;
mod model;
mod step;

pub(super) use actors::LiteActors;
