//! The archive, which keeps old messages on object storage.

use clap::Args;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Show the archive as each member sees it. The leader of each broker group comes first
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListArchives {
    /// Only this broker group
    #[arg(long)]
    pub broker: Option<String>,
}

/// Allow a restored or recovered broker group to delete expired files from the archive, even if the old broker group wrote these files
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct TakeOverArchive {
    /// Only on this broker group. Default: all broker groups that have an archive
    #[arg(long)]
    pub broker: Option<String>,
}

/// The archive of a broker group, as one member sees it.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Archive {
    pub broker: String,
    pub node: u64,
    /// The URL, or null if the node was started without one.
    pub location: Option<String>,
    pub objects: u64,
    pub bytes: u64,
    /// The store time of the oldest message in these objects.
    pub oldest_ms: Option<i64>,
    /// The size of the complete segments that wait for their upload.
    pub lag_bytes: u64,
    /// The age of the last message in the first segment that waits for its upload, or null if that is not known yet.
    pub lag_ms: Option<u64>,
    /// The size of the segments that stay on the disks because no second member has found their objects.
    /// It is null if the node's release does not report it.
    pub unconfirmed_bytes: Option<u64>,
    /// False if the member cannot read from the archive or cannot write to it. It is null if the node's
    /// release does not report it.
    pub usable: Option<bool>,
    /// The reasons why the member cannot use the archive now.
    pub problems: Vec<String>,
    /// The ids of the earlier broker groups whose objects this broker group reads, but does not delete.
    pub predecessors: Vec<String>,
    /// The objects that the member has uploaded since its start.
    pub uploads: u64,
    pub failed_uploads: u64,
    pub cache: ArchiveCache,
}

impl Archive {
    /// Returns true if this member cannot use the archive now.
    pub fn is_failing(&self) -> bool {
        self.location.is_none() || !self.problems.is_empty()
    }
}

/// One member's reads from the archive since its start.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct ArchiveCache {
    pub cached_bytes: u64,
    pub reads: u64,
    pub failed_reads: u64,
    /// A sentence for each object that the member has found corrupt or missing.
    pub damages: Vec<String>,
}
