//! Deployments in a sequence: a base group and its lanes, whose consumers change their filters while operators slow them down.
//! These sequences share the consumers, the producer and the machines' steps with the others.
//!
//! | module | content |
//! |---|---|
//! | `step` | draws the steps |
//! | `model` | the owner of each message, and whether that owner has to get it |
//! | `actors` | executes steps, and compares the answers with the model |

mod actors;
mod model;
mod step;

pub(super) use actors::DeploymentActors;
pub use model::DEPLOYMENT_SITUATIONS;
