//! The reports about the archive that the members of a broker group exchange, and the choice of a leader that
//! follows from them. The server carries the reports over its connections to the other members.

use std::sync::Arc;

use parking_lot::Mutex;
use raftmq_archive::{Access, ArchiveReport, FoundObjects};
use raftmq_raft::LeaderFitness;
use raftmq_world::Clock;
use tokio::sync::watch;

use super::fitness::{CheckOutcome, Fitness};
use crate::replica::Replica;

pub struct Reports {
    replica: Arc<Replica>,
    clock: Arc<dyn Clock>,
    fitness: Mutex<Fitness>,
    published: watch::Sender<ArchiveReport>,
}

impl Reports {
    pub(super) fn new(replica: Arc<Replica>, clock: Arc<dyn Clock>) -> Self {
        let access =
            if replica.archive().location().is_some() { Access::Reads } else { Access::NotConfigured };
        let published = watch::Sender::new(ArchiveReport { access, found: FoundObjects::default() });
        Self { replica, clock, fitness: Mutex::default(), published }
    }

    /// Returns this member's report, which every other member needs after each change and on a new connection.
    pub fn subscribe(&self) -> watch::Receiver<ArchiveReport> {
        self.published.subscribe()
    }

    pub fn receive(&self, node: u64, report: ArchiveReport) {
        self.replica.archive().confirmations().record_report(node, report);
        self.note_other_archives();
    }

    /// Says which members should lead and which should not, as far as the archive is concerned.
    pub fn leader_fitness(&self) -> LeaderFitness {
        if !self.replica.archive().is_expected() {
            LeaderFitness::default()
        } else if self.fitness.lock().is_unfit(self.clock.monotonic()) {
            // No member is worse than this one, so a slow disk may still pass the leadership to any of them.
            LeaderFitness {
                successors: self.voters_with(|access| access == Access::Writes),
                unfit: Vec::new(),
            }
        } else {
            LeaderFitness { successors: Vec::new(), unfit: self.voters_with(|access| !access.is_usable()) }
        }
    }

    /// Returns true if another member leads and reports that it cannot use the archive.
    pub(super) fn is_leader_failing(&self) -> bool {
        let failing = self.voters_with(|access| !access.is_usable());
        self.replica.other_leader().is_some_and(|leader| failing.contains(&leader))
    }

    pub(super) fn record_check(&self, outcome: CheckOutcome) {
        self.fitness.lock().record_check(self.clock.monotonic(), outcome);
        self.publish();
        // The voters may have changed since the last report.
        self.note_other_archives();
    }

    pub(super) fn record_upload(&self) {
        self.fitness.lock().record_upload();
        self.publish();
    }

    pub(super) fn record_failed_upload(&self) {
        self.fitness.lock().record_failed_upload(self.clock.monotonic());
        self.publish();
    }

    /// Brings this member's report up to date.
    pub(super) fn publish(&self) {
        let archive = self.replica.archive();
        if archive.location().is_none() {
            return;
        }
        let access = match self.fitness.lock().access(self.clock.monotonic()) {
            // A member that may not lead would pass the leadership straight back.
            Access::Writes if !self.replica.group().config().can_lead => Access::Reads,
            access => access,
        };
        let found = archive.confirmations().found_objects(self.replica.store().expired_end());
        let report = ArchiveReport { access, found };
        self.published.send_if_modified(|published| std::mem::replace(published, report) != report);
    }

    fn note_other_archives(&self) {
        let configured = self.voters_with(|access| access != Access::NotConfigured);
        self.replica.archive().set_configured_elsewhere(!configured.is_empty());
    }

    /// Returns the other voters whose last report has an access that `is_wanted` accepts.
    fn voters_with(&self, is_wanted: impl Fn(Access) -> bool) -> Vec<u64> {
        let confirmations = self.replica.archive().confirmations();
        let mut voters = self.replica.archive_verifiers();
        voters.retain(|node| confirmations.report_of(*node).is_some_and(|report| is_wanted(report.access)));
        voters
    }
}
