//! The state of the archive, and the taking over of a predecessor's objects.

use raftmq_api::tr;
use raftmq_api::{Archive, ArchiveCache, Problem, ProblemKind};
use raftmq_cluster::call::ArchiveSettings;
use raftmq_raft::GroupId;

use super::local::{LocalMember, problem_of};

impl LocalMember {
    pub(super) fn archive_report(&self) -> Option<Archive> {
        let status = self.broker().archiver().status()?;
        Some(Archive {
            broker: self.name().to_owned(),
            node: self.node.node_id,
            location: status.location,
            objects: status.objects,
            bytes: status.bytes,
            oldest_ms: status.oldest_ms,
            lag_bytes: status.lag_bytes,
            lag_ms: status.lag.map(|lag| lag.as_millis() as u64),
            unconfirmed_bytes: Some(status.unconfirmed_bytes),
            usable: Some(status.is_usable),
            problems: status.problems,
            predecessors: status.predecessors,
            uploads: status.uploads,
            failed_uploads: status.failed_uploads,
            cache: ArchiveCache {
                cached_bytes: status.cache.cached_bytes,
                reads: status.cache.reads,
                failed_reads: status.cache.failed_reads,
                damages: status.cache.damages,
            },
        })
    }

    pub(super) fn archive_settings(&self) -> ArchiveSettings {
        let settings = self.server.settings();
        let retention = &settings.retention;
        let group_id = self.broker().replica().group().status().group_id;
        ArchiveSettings {
            segment_bytes: self.broker().replica().store().log().segment_bytes(),
            has_local_limits: retention.local_time.is_some() || retention.local_bytes.is_some(),
            deletes_unarchived: retention.deletes_unarchived,
            capped_topics: self.capped_topics(),
            is_copy: group_id.is_some_and(|id| id.parse().is_ok_and(GroupId::is_copy)),
        }
    }

    pub(super) async fn take_over_archive(&self) -> Result<Vec<String>, Problem> {
        let missing = || ProblemKind::NotFound.with(tr!("answer-archive-missing"));
        let predecessors = self.archive_report().ok_or_else(missing)?.predecessors;
        self.broker().archiver().take_over().await.map_err(problem_of)?;
        let note = tr!("answer-take-over-needless", name = self.name());
        Ok(Vec::from_iter(predecessors.is_empty().then_some(note)))
    }
}
