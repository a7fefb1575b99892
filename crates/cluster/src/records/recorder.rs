//! [`Recorder`]: stores records in the log of the broker group that this member leads.

use std::sync::Arc;

use raftmq_access::{Directory, Edit};
use raftmq_api::{Problem, ProblemKind};
use raftmq_broker::Error;
use raftmq_broker::leader::{Entry, Leadership};
use raftmq_broker::replica::Replica;
use raftmq_broker::state::{Record, RecordCommand, RecordSet, Records};
use raftmq_raft::Purpose;

use super::roster;
use super::users::UserChange;

/// A command has this many bytes at most, unless one record is larger. That fits into the smallest segments.
const COMMAND_BYTES_MAX: usize = 16 * 1024;
/// A restore keeps this many digits at the start of a broker group's id.
const LINEAGE_DIGITS: usize = 8;

#[derive(Clone, Copy)]
pub struct Recorder<'a> {
    pub replica: &'a Arc<Replica>,
    pub broker: &'a str,
}

/// A failed write of records can always be repeated.
pub(crate) fn unavailable(error: Error) -> Problem {
    match error {
        Error::OutcomeUnknown(_) => ProblemKind::OutcomeUnknown.with(error),
        _ => ProblemKind::Unavailable.with(error),
    }
}

impl Recorder<'_> {
    pub fn read<T>(&self, read: impl FnOnce(&RecordSet) -> T) -> T {
        self.replica.state().records.read(|stored| read(&stored.set))
    }

    /// Returns false until the broker group has finished its upgrade from 0.4.0.
    pub fn is_enabled(&self) -> bool {
        self.replica.group().feature_level() >= Records::FEATURE_LEVEL
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.replica.group().clock().now_ms()
    }

    pub fn next_version(&self) -> u64 {
        self.now_ms().max(0).cast_unsigned().max(self.read(RecordSet::highest_version).saturating_add(1))
    }

    /// Full disks accept the command, because it may belong to a revocation or a deletion.
    pub(crate) async fn write(&self, command: RecordCommand) -> Result<(), Error> {
        let entry = Entry::command::<Records>(Purpose::FreeingSpace, &command)?;
        Leadership::current(self.replica)?.write(entry).in_time().await.map(drop)
    }

    /// Stores the records that are new, for the reconciler to apply.
    pub(crate) async fn merge(&self, records: Vec<Record>) -> Result<(), Error> {
        self.store(records, false).await
    }

    /// Stores records that leave nothing to do on this broker group.
    pub(crate) async fn note(&self, records: Vec<Record>) -> Result<(), Error> {
        self.store(records, true).await
    }

    async fn store(&self, mut rest: Vec<Record>, are_applied: bool) -> Result<(), Error> {
        self.read(|set| rest.retain(|record| set.lacks(record)));
        let mut rest = rest.into_iter().peekable();
        while let Some(first) = rest.next() {
            let mut bytes = first.to_bytes().len();
            let mut records = vec![first];
            records.extend(std::iter::from_fn(|| {
                rest.next_if(|record| {
                    bytes += record.to_bytes().len();
                    bytes <= COMMAND_BYTES_MAX
                })
            }));
            self.write(RecordCommand::Merge { records, are_applied }).await?;
        }
        Ok(())
    }

    pub(crate) async fn mark_applied(&self, numbers: &[u64]) -> Result<(), Error> {
        for part in numbers.chunks(COMMAND_BYTES_MAX / size_of::<u64>()) {
            self.write(RecordCommand::Applied(part.to_vec())).await?;
        }
        Ok(())
    }

    /// Lets this broker group get the changes of the cluster from a version on, unless it gets earlier ones already.
    pub async fn enter(&self, version: u64) -> Result<(), Error> {
        let id = self.replica.group().status().group_id.unwrap_or_default();
        let entry =
            roster::own_entry(self.broker, version, id.as_bytes().get(..LINEAGE_DIGITS).unwrap_or_default());
        let is_earlier = |known: &Record| known.value == entry.value && known.version <= version;
        let has_entered = self.read(|set| roster::entries(set, self.broker).any(is_earlier));
        if has_entered || !self.is_enabled() { Ok(()) } else { self.note(vec![entry]).await }
    }

    /// Stores the records of edits that the caller is about to make. If it fails then, the reconciler makes them.
    pub async fn record_edits(
        &self,
        change: &UserChange,
        users: &Directory,
        edits: &[Edit],
    ) -> Result<(), Error> {
        if !self.is_enabled() {
            return Ok(());
        }
        let version = self.next_version();
        let successors = self.read(|set| change.successors(set, self.broker, version, users, edits));
        self.merge([successors, change.records(self.broker, version, users, edits)].concat()).await
    }
}
