//! Grows and shrinks the cluster. The module `layout` has the decisions, and this module carries them out.
//!
//! | module | content |
//! |---|---|
//! | `home` | reads and stores the layout, and asks the broker groups for their members |
//! | `operations` | shows the layout, and begins or cancels a change |
//! | `controller` | takes the steps of the running change, on the node that leads the home |
//! | `catch_up` | repeats the changes that a broker group has missed |
//! | `follower` | enters this node in the layout, and keeps this node's copy current |

mod catch_up;
mod controller;
mod follower;
mod home;
mod operations;

pub(crate) use catch_up::{catch_up, record_missed};
pub(crate) use controller::control;
pub(crate) use follower::Follower;
pub(crate) use home::Home;
