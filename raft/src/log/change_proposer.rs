//! Proposes changes to the replicated tables.
//!
//! A *change* is a set of commands for the replicated tables, such as topics or offsets.

use std::sync::{Arc, OnceLock};

use raftmq_store::FRAME_HEADER_BYTES;
use tokio::sync::oneshot;

use crate::api::{LowLevelCause, MissingFeatureLevel, ProposeError, Purpose};
use crate::leadership::disk_space::GroupDiskSpace;
use crate::log::proposer::propose_error;
use crate::network::hello::PeerRegistry;
use crate::state::state_machine::RaftCore;
use crate::tables::members::Members;
use crate::tables::table::{Change, FIRST_LEVEL, Outcomes};
use crate::types::{ChangeProposal, Proposal, WriteResponder};

/// Checks changes to the replicated tables, and proposes them.
pub(crate) struct ChangeProposer {
    raft: RaftCore,
    members: Arc<Members>,
    peer_registry: Arc<PeerRegistry>,
    group_disk_space: Arc<GroupDiskSpace>,
    /// A change with more bytes than this does not fit into a segment.
    segment_payload_bytes: u64,
}

impl ChangeProposer {
    pub(crate) fn new(
        raft: RaftCore,
        members: Arc<Members>,
        peer_registry: Arc<PeerRegistry>,
        group_disk_space: Arc<GroupDiskSpace>,
        segment_bytes: u64,
    ) -> Self {
        Self {
            raft,
            members,
            peer_registry,
            group_disk_space,
            segment_payload_bytes: segment_bytes - FRAME_HEADER_BYTES as u64,
        }
    }

    /// Checks that every member's release can read `change`, that is, the group has reached the feature level that the change
    /// needs.
    pub(crate) fn check_level(&self, change: &Change) -> Result<(), ProposeError> {
        let (needed, level) = (change.level(), self.members.level());
        if needed <= level {
            return Ok(());
        }
        let addresses = self.peer_registry.member_infos();
        let behind = addresses.values().filter(|member| member.max_feature_level < needed);
        let behind: Vec<_> = behind
            .map(|member| {
                format!("node {} supports only feature level {}", member.id, member.max_feature_level)
            })
            .collect();
        let cause = match (behind.is_empty(), level) {
            (true, FIRST_LEVEL) => LowLevelCause::NotReported,
            (true, _) => LowLevelCause::UpgradeNotFinished,
            (false, _) => LowLevelCause::OlderMembers(behind),
        };
        Err(ProposeError::FeatureNotEnabled(MissingFeatureLevel { needed, level, cause }))
    }

    /// Proposes a change, and returns when it is applied on this member. If `term` is given, the change is appended only in that
    /// term.
    pub(crate) async fn propose(
        &self,
        change: Change,
        term: Option<u64>,
        purpose: Purpose,
    ) -> Result<Outcomes, ProposeError> {
        // Invariant 7 (ARCHITECTURE.md): a change that accompanies messages, such as the progress of delayed delivery, must share
        // their log entry.
        if change.is_with_messages() {
            return Err(ProposeError::Refused(
                "this change can be proposed only together with its messages".into(),
            ));
        }
        let (size, segment_payload_bytes) = (change.as_bytes().len(), self.segment_payload_bytes);
        if size as u64 > segment_payload_bytes {
            return Err(ProposeError::Refused(format!(
                "the change has {size} bytes, but a segment holds only {segment_payload_bytes}"
            )));
        }
        self.check_level(&change)?;
        let _admitted = self.group_disk_space.admit_change(purpose, (FRAME_HEADER_BYTES + size) as u64)?;
        let (responder, outcome) = oneshot::channel();
        let stopped = |what: &str| ProposeError::Stopped(what.to_owned());
        let rejection = Arc::new(OnceLock::new());
        let proposal = Proposal::Change(ChangeProposal { change, term, rejection: rejection.clone() });
        self.raft
            .client_write_ff(proposal, Some(WriteResponder(Box::new(responder))))
            .await
            .map_err(|e| stopped(&e.to_string()))?;
        let outcome = outcome.await;
        if let Some(rejection) = rejection.get() {
            return Err(rejection.clone());
        }
        match outcome {
            Ok(Ok(response)) => Ok(response.data),
            Ok(Err(e)) => Err(propose_error(&e)),
            Err(_) => Err(stopped("the Raft core ended before the outcome was known")),
        }
    }
}
