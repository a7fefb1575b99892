//! Recognizes the offsets that consumers have kept from before a restore or a recovery. A consumer that has read 20 messages which
//! are now lost would skip the 20 that take their offsets. It is sent back instead, which at worst repeats messages.

use raftmq_message::topic::is_system_group;

use super::reader::QueueReader;
use crate::replica::{ReadRole, Replica};
use crate::state::{Asker, OffsetHolder, RESTORE};

/// Consumers are watched for this long after a restore.
const WATCH_MS: i64 = 30 * 24 * 3_600_000;
/// Any member of a consumer group may still run with its old offsets for this long, or restart with the ones that it has saved.
const RECONNECTION_MS: i64 = 6 * 3_600_000;

/// A queue of a restored broker group, as one connection reads it.
pub(crate) struct RestoredQueue<'a> {
    replica: &'a Replica,
    /// Its generation is the end of the restored log.
    asker: Asker<'a>,
    /// True while the leader checks each connection.
    pub(crate) is_fresh: bool,
}

impl<'a> RestoredQueue<'a> {
    pub(crate) fn of(replica: &'a Replica, connection: u64, topic: &'a str, queue_id: u32) -> Option<Self> {
        let generation = replica.state().removals.recent.generation(RESTORE)?;
        let restored_ms = replica.group().group_id().filter(|id| !id.is_copy())?.forced_ms()?;
        let asker = Asker { connection, topic, queue_id, generation };
        let age_ms = replica.group().clock().now_ms() - restored_ms;
        (age_ms < WATCH_MS).then_some(Self { replica, asker, is_fresh: age_ms < RECONNECTION_MS })
    }

    pub(crate) fn note_told(&self, offset: u64) {
        self.replica.state().removals.recent.queries.record(self.asker, offset);
    }

    /// Returns the offset at which a pull has to go on, if its own offset may be from the lost messages.
    pub(crate) fn restart_of_pull(
        &self,
        group: &str,
        broadcaster: Option<&str>,
        offset: u64,
        role: ReadRole,
    ) -> Option<u64> {
        let recent = &self.replica.state().removals.recent;
        let name = self.holder_name(broadcaster);
        let holder = self.holder(group, &name);
        let is_stored = offset <= self.queue().unexpired().end;
        let is_tool = is_system_group(group) && !self.is_light_queue();
        if is_tool || is_stored && !self.is_fresh && !recent.awaits(holder) {
            return None;
        }
        let committed = self.committed(group).filter(|_| broadcaster.is_none());
        let goes_on = is_stored && recent.queries.has_read(self.asker, group);
        // Only the leader can store the mark, and a follower sends the consumer there.
        if role == ReadRole::Leader && (goes_on || self.is_proven(offset, committed)) {
            recent.queries.record_reader(self.asker, group);
            recent.mark(holder);
            return None;
        }
        // The consumer drops the messages that it has fetched.
        Some(committed.unwrap_or_else(|| self.restored_end()))
    }

    /// Returns the offset to store for a consumer's commit.
    pub(crate) fn offset_to_commit(&self, group: &str, offset: u64) -> u64 {
        let name = self.holder_name(None);
        let recent = &self.replica.state().removals.recent;
        let has_begun = match self.is_fresh {
            true => recent.queries.has_read(self.asker, group),
            // rocketmq-mqtt commits for devices that never pull.
            false => !recent.awaits(self.holder(group, &name)) || self.is_light_queue(),
        };
        let committed = self.committed(group);
        if has_begun && offset <= self.queue().unexpired().end || self.is_proven(offset, committed) {
            return offset;
        }
        self.restored_end().max(committed.unwrap_or(0))
    }

    fn is_proven(&self, offset: u64, committed: Option<u64>) -> bool {
        Some(offset) <= committed
            || self.replica.state().removals.recent.queries.was_told(self.asker, offset)
            || offset <= self.restored_end()
    }

    fn is_light_queue(&self) -> bool {
        self.replica.is_light_queue(self.asker.topic)
    }

    fn queue(&self) -> QueueReader<'a> {
        QueueReader::new(self.replica, self.asker.topic, self.asker.queue_id)
    }

    fn restored_end(&self) -> u64 {
        self.queue().offset_from(self.asker.generation).unwrap_or_else(|_| self.queue().unexpired().start)
    }

    fn committed(&self, group: &str) -> Option<u64> {
        let committed = self.replica.state().offsets.get(group, self.asker.topic, self.asker.queue_id);
        committed.filter(|offset| *offset <= self.queue().unexpired().end)
    }

    /// All topics share the marks of the restore.
    fn holder_name(&self, broadcaster: Option<&str>) -> String {
        format!("{} {}", self.asker.topic, broadcaster.unwrap_or_default())
    }

    fn holder<'b>(&self, group: &'b str, name: &'b str) -> OffsetHolder<'b> {
        OffsetHolder { group, client_id: name, topic: RESTORE, queue_id: self.asker.queue_id }
    }
}
