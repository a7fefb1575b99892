//! The parts of the broker that the rounds and the expiry of all terms use.

use std::sync::Arc;

use raftmq_world::Threads;

use super::inbox::Inbox;
use super::plan::PlanSources;
use crate::consume::owed::Retries;
use crate::consume::pull::ColdReader;
use crate::produce::group_clock::GroupClock;

pub(super) struct RoundParts {
    pub(super) sources: PlanSources,
    pub(super) inbox: Arc<Inbox>,
    pub(super) retries: Arc<Retries>,
    pub(super) clock: GroupClock,
    pub(super) threads: Arc<dyn Threads>,
    pub(super) cold_reader: ColdReader,
    /// A round takes no more requests once its commands have about this many bytes.
    pub(super) bytes_max: usize,
}
