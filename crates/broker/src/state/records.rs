//! The table with the records of the cluster's metadata, and with those among them that this broker group has yet to apply.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

use super::record_set::{Record, RecordSet};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordCommand {
    Merge {
        records: Vec<Record>,
        are_applied: bool,
    },
    /// The records with these numbers are no longer pending.
    Applied(Vec<u64>),
    /// Holds the records of a change while this broker group tries it, so that the next leader can go on.
    Propose(Vec<Record>),
    /// Merges the proposed records as applied ones, or drops them.
    Conclude {
        are_valid: bool,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordsImage {
    records: Vec<(u64, Arc<Record>)>,
    dropped_version: u64,
    pending: BTreeSet<u64>,
    proposed: Vec<Record>,
}

#[derive(Debug, Default)]
pub struct StoredRecords {
    pub set: RecordSet,
    /// The numbers of the records that are not applied yet. Some of these may have been replaced since.
    pub pending: BTreeSet<u64>,
    pub proposed: Vec<Record>,
}

#[derive(Debug, Default)]
pub struct Records(RwLock<StoredRecords>);

impl Records {
    pub const FEATURE_LEVEL: FeatureLevel = 10;

    pub fn read<T>(&self, read: impl FnOnce(&StoredRecords) -> T) -> T {
        read(&self.0.read())
    }
}

impl Table for Records {
    const ID: u8 = 34;
    const NAME: &'static str = "records";
    const IMAGE_VERSION: u8 = 1;
    type Command = RecordCommand;
    type Outcome = ();
    type Image = RecordsImage;

    fn level(_: &RecordCommand) -> FeatureLevel {
        Self::FEATURE_LEVEL
    }

    fn apply(&self, command: RecordCommand) -> Result<(), StoreError> {
        let StoredRecords { set, pending, proposed } = &mut *self.0.write();
        match command {
            RecordCommand::Merge { records, are_applied } => {
                for record in records {
                    pending.extend(set.merge(record.into()).filter(|_| !are_applied));
                }
            }
            RecordCommand::Applied(numbers) => {
                for number in numbers {
                    pending.remove(&number);
                }
            }
            RecordCommand::Propose(records) => *proposed = records,
            RecordCommand::Conclude { are_valid } => {
                for record in proposed.drain(..).filter(|_| are_valid) {
                    set.merge(record.into());
                }
            }
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        self.read(|stored| stored.set.last_number() > 0 || !stored.proposed.is_empty())
    }

    fn capture_image(&self) -> impl FnOnce() -> RecordsImage + Send + Sync + 'static {
        let image = self.read(|StoredRecords { set, pending, proposed }| RecordsImage {
            records: set.after(0).map(|(number, record)| (number, record.clone())).collect(),
            dropped_version: set.dropped_version,
            pending: pending.clone(),
            proposed: proposed.clone(),
        });
        move || image
    }

    fn restore(&self, image: RecordsImage) -> Result<(), StoreError> {
        let RecordsImage { records, dropped_version, pending, proposed } = image;
        let mut set = RecordSet::default();
        set.dropped_version = dropped_version;
        records.into_iter().for_each(|(number, record)| set.insert(number, record));
        *self.0.write() = StoredRecords { set, pending, proposed };
        Ok(())
    }
}
