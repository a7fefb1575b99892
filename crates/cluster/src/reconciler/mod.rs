//! Keeps the metadata of each broker group equal to its records.
//!
//! | module | content |
//! |---|---|
//! | `exchange` | fetches the records of other broker groups |
//! | `apply` | applies pending records |
//! | `deleted_lanes` | removes the lanes whose deletion a broker group has missed |
//! | `checks` | tells late records, deletions and passing failures from the others |
//! | `retention` | recognizes the values that would let stored messages expire |
//! | `leader` | a leader's rounds, its return, and its part in an operator's change |
//! | `lone_group` | looks for a cluster while a broker group knows no other |
//! | `seeding` | gives a new broker group the definitions from before its time |
//! | `lane_offers` | exchanges lanes with the broker groups that were founded separately |
//! | `forgotten` | extends a restored first broker group's changes to the broker groups that its backup lacks |
//! | `changes`, `namesakes` | take an operator's change to all broker groups |
//! | `idle_lanes` | ends the lanes that no broker group uses |

mod apply;
mod changes;
mod checks;
mod deleted_lanes;
pub(crate) mod exchange;
mod forgotten;
mod idle_lanes;
mod lane_offers;
mod leader;
mod lone_group;
mod namesakes;
mod retention;
mod seeding;

pub use changes::{
    act_everywhere, behind_findings, forget_separate_group, may_have_deleted_group, unlisted_group,
};
pub use exchange::page_of;
pub(crate) use idle_lanes::end_idle_lanes;
pub(crate) use leader::{Reconciler, Reconcilers};
