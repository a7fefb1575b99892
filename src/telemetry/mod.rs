//! Reports what a process does.
//!
//! | module | content |
//! |---|---|
//! | `logging` | the log |
//! | `metrics` | the metrics for Prometheus |

pub(crate) mod logging;
pub(crate) mod metrics;
