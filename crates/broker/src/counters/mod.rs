//! Counters that the layers above update as they work.
//!
//! | module | contents |
//! |---|---|
//! | [`tasks`] | background tasks that make no progress |
//! | [`traffic`] | message counts and rates by queue |
//! | [`traffic_histograms`] | delivery times and sizes |
//! | [`pullers`] | the connection that has last pulled each queue |

pub mod pullers;
pub mod tasks;
pub mod traffic;
pub mod traffic_histograms;
