//! Grows and shrinks the cluster. The module `layout` has the decisions, and this module carries them out.
//!
//! | module | content |
//! |---|---|
//! | `first_group` | reads and stores the layout, and asks the broker groups for their members |
//! | `operations` | shows the layout, and begins or cancels a change |
//! | `controller` | takes the steps of the running change, on the node that leads the first broker group |
//! | `topic_plans`, `jobs`, `shapes` | plan and take the steps that move topics and messages |
//! | `routes` | waits until the name servers give out the result of such a step |
//! | `barriers` | lets orderly consumers go on after such steps |
//! | `findings` | reports silent nodes and a change that waits |
//! | `follower` | enters this node in the layout, and keeps this node's copy current |

mod barriers;
mod controller;
mod findings;
mod first_group;
mod follower;
mod jobs;
mod operations;
mod routes;
mod shapes;
mod topic_plans;

pub(crate) use barriers::lift_barriers;
pub(crate) use controller::control;
pub use findings::layout_findings;
pub use first_group::FirstGroup;
pub(crate) use follower::Follower;
pub use shapes::Shapes;
