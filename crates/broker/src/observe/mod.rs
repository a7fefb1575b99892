//! These modules report a broker's lag, its events and the usage of its tables to operators.
//!
//! | module | contents |
//! |---|---|
//! | [`consume_progress`] | consumer lag |
//! | `event_writer` | stores elections, restarts and other events |
//! | [`lag`] | the lag of all consumer groups at once |
//! | [`table_usage`] | how full the tables are, and warnings before one is full |

pub mod consume_progress;
pub(crate) mod event_writer;
pub mod lag;
pub mod table_usage;
