//! The log in the directory of a stopped member.

use std::path::Path;

use anyhow::anyhow;
use bytes::Bytes;
use raftmq_store::{StoppedStore, StoreError};
use raftmq_world::{PAGE_BYTES, World};

use super::{Extent, LogSource, ReadError};

const READ_BYTES: u64 = 1 << 20;

pub(crate) struct DirectoryLog(pub(crate) StoppedStore);

impl DirectoryLog {
    /// Locks the directory, so that no member starts in it meanwhile.
    pub(crate) fn open(dir: &Path, world: &World) -> anyhow::Result<Self> {
        StoppedStore::open(world.disk.clone(), dir).map(Self).map_err(|error| match error {
            StoreError::InUse { .. } => {
                anyhow!(
                    "{error}: stop the node that uses this directory, or use --addr to read the data \
                     through the running node"
                )
            }
            other => other.into(),
        })
    }

    pub(crate) fn extent(&self) -> Extent {
        Extent {
            segment_bytes: self.0.identity().segment_bytes,
            start: self.0.start(),
            certain_end: self.0.durable_end(),
            possible_end: self.0.possible_end(),
        }
    }
}

impl LogSource for DirectoryLog {
    async fn read(&mut self, at: u64) -> Result<Bytes, ReadError> {
        let page_end = (at + 1).next_multiple_of(PAGE_BYTES);
        // An unreadable sector costs only its own page.
        match self.0.read(at, READ_BYTES).or_else(|_| self.0.read(at, page_end - at)) {
            Ok(Some(bytes)) => Ok(bytes.into()),
            Ok(None) => {
                let cause = "the file is missing or too short".to_owned();
                Err(ReadError::Corrupt { until: self.extent().segment_end(at), cause })
            }
            Err(error) if error.is_lost_data() => {
                Err(ReadError::Corrupt { until: page_end, cause: "the disk cannot read a sector".to_owned() })
            }
            Err(error) => Err(ReadError::Failed(error.into())),
        }
    }

    fn place(&self, at: u64) -> String {
        let (path, position) = self.0.locate(at);
        format!("{}, at byte {position}", path.display())
    }
}
