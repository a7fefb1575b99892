//! The operations that the broker uses to serve requests: proposing entries, reading the group's clock, and opening byte streams
//! to other members.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use raftmq_world::{Clock, Stream};
use tokio::time::{Instant, sleep};

use super::handle::Group;
use crate::api::{MessageBatch, ProposeError, Purpose};
use crate::clock::{GroupTime, TimestampClock};
use crate::group_id::GroupId;
use crate::server::StreamHandler;
use crate::state::member_identity::node_of;
use crate::tables::table::{Change, FIRST_LEVEL, FeatureLevel, Outcomes};

/// The longest wait for a new group to raise its feature level.
const FIRST_RAISE_TIMEOUT: Duration = Duration::from_secs(3);
const FIRST_RAISE_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Group {
    /// Submits messages to be appended, and returns at once. The batch's completion receives the outcome.
    pub fn submit(&self, batch: MessageBatch) {
        let inner = &self.inner;
        let role = inner.role_publisher.current();
        let is_taken = match batch.term {
            Some(term) => role.ready && term == role.term,
            None => inner.role_publisher.takes_messages(&role),
        };
        if !is_taken {
            return batch.completion.complete(Err(&ProposeError::NotLeader { leader: role.leader }));
        }
        match batch.change.as_ref().map_or(Ok(()), |change| inner.change_proposer.check_level(change)) {
            Ok(()) => inner.proposer.submit(batch),
            Err(error) => batch.completion.complete(Err(&error)),
        }
    }

    /// Proposes a change to the replicated tables. Returns when it is applied on this member.
    pub async fn propose(&self, change: Change) -> Result<Outcomes, ProposeError> {
        self.inner.change_proposer.propose(change, None, Purpose::Ordinary).await
    }

    /// Proposes a change that frees disk space, so it is accepted even if the disks are full.
    pub async fn propose_freeing_space(&self, term: u64, change: Change) -> Result<Outcomes, ProposeError> {
        self.propose_for(Purpose::FreeingSpace, term, change).await
    }

    /// Proposes a change that is valid in one term only, as a leader of another term may have changed the
    /// state on which it is based. Its purpose decides whether full disks accept it.
    pub async fn propose_for(
        &self,
        purpose: Purpose,
        term: u64,
        change: Change,
    ) -> Result<Outcomes, ProposeError> {
        self.inner.change_proposer.propose(change, Some(term), purpose).await
    }

    /// Returns true once the group has accepted this directory as a voter or learner.
    pub fn has_joined(&self) -> bool {
        self.inner.member_identity.is_member()
    }

    /// Returns true while the group does not exist yet, and this directory waits for the other founders.
    pub fn awaits_founding(&self) -> bool {
        !self.has_joined() && self.inner.awaits_founding.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// `None` until this member has joined a group.
    pub fn group_id(&self) -> Option<GroupId> {
        self.inner.member_identity.group()
    }

    /// The feature level (format version of table changes) that the group uses. Changes of a higher level are refused.
    pub fn feature_level(&self) -> FeatureLevel {
        self.inner.members.level()
    }

    /// Waits until a new group has raised its feature level to that of its members' release, which takes about a second. Returns
    /// at once in an older group, and after a few seconds if a member has not reported its release.
    pub async fn wait_for_first_feature_level(&self) {
        let until = Instant::now() + FIRST_RAISE_TIMEOUT;
        while self.feature_level() == FIRST_LEVEL && Instant::now() < until {
            sleep(FIRST_RAISE_POLL_INTERVAL).await;
        }
    }

    /// Declares an upgrade finished: the group begins to use the feature level of the release that its members run, and refuses
    /// earlier releases from then on. Returns that level.
    ///
    /// # Errors
    /// This member does not lead, or the members run different releases.
    pub async fn finish_upgrade(&self) -> Result<FeatureLevel, ProposeError> {
        self.inner.member_table_updater().finish_upgrade().await
    }

    /// Checks that this member's disk and, as far as this member knows, the disks of a majority have enough free space
    /// for writes.
    ///
    /// # Errors
    /// [`ProposeError::DiskFull`].
    pub fn check_disk_space(&self) -> Result<(), ProposeError> {
        self.inner.group_disk_space.check_new_proposal()
    }

    /// Sets whether entries that are valid in one term only (deliveries of delayed messages, transaction decisions) are accepted
    /// on full disks. Pass true while expired messages cannot be deleted until such entries have been appended.
    pub fn allow_term_entries_on_full_disk(&self, free_space: bool) {
        self.inner.group_disk_space.allow_term_entries_on_full_disk(free_space);
    }

    /// Sets whether another broker group fills this member's disk. The leader learns it with the member's next disk report.
    pub fn set_disk_filled_by_neighbour(&self, is_filled: bool) {
        self.inner.group_disk_space.set_filled_by_neighbour(is_filled);
    }

    /// Returns the clock used for message timestamps. Times that are compared with message timestamps have to come from this
    /// clock.
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::new(TimestampClock(self.inner.clocks.clone()))
    }

    /// Returns the group's time (the median of the voters' clocks), which decides when messages expire. `None` if this member
    /// does not lead, or has not recently compared the clocks of a majority.
    pub fn time(&self) -> Option<GroupTime> {
        self.inner.clocks.group_time()
    }

    /// The group's time, by which delayed messages become due; `None` in the same cases as [`time`](Self::time).
    pub fn time_for_delayed_messages(&self) -> Option<GroupTime> {
        self.inner.clocks.time_for_delayed_messages()
    }

    /// Opens a byte stream to another member, whose [handler](Self::set_stream_handler) receives it.
    ///
    /// # Errors
    /// The node is not a member, cannot be reached, or accepts no streams now.
    pub async fn open_stream(&self, node: u64) -> io::Result<Stream> {
        let member = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            let mut members = metrics.membership_config.membership().nodes();
            members.find(|(id, _)| node_of(**id) == node).map(|(id, member)| (*id, member.addr.clone()))
        };
        let (id, address) = member
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("{node} is not a member")))?;
        self.inner.transport.open_stream(id, &address).await
    }

    /// Sets the handler for byte streams that other members open. Only the first call has an effect.
    pub fn set_stream_handler(&self, handler: StreamHandler) {
        // An error means that a handler is already set, and that one stays.
        let _ = self.inner.stream_handler.set(handler);
    }
}
