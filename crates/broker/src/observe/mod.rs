//! These modules measure a broker's lag, its traffic and the progress of its tasks for operators.
//!
//! | module | contents |
//! |---|---|
//! | [`consume_progress`], [`report`] | consumer lag, and a report on a consumer group |
//! | `event_writer` | stores elections, restarts and other events |
//! | [`lag`] | the lag of all consumer groups at once |
//! | [`traffic`], [`traffic_histograms`] | message counts and rates by queue; delivery times and sizes |
//! | [`tasks`] | background tasks that make no progress |
//! | [`table_usage`] | how full the tables are, and warnings before one is full |

pub mod consume_progress;
pub(crate) mod event_writer;
pub mod lag;
pub mod report;
pub mod table_usage;
pub mod tasks;
pub mod traffic;
pub mod traffic_histograms;
