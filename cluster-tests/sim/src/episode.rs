//! The episodes of the runs with an archive and with neighbours.

/// A part of a run of [`Archive`](crate::FaultKind::Archive) or [`Neighbours`](crate::FaultKind::Neighbours). No episode needs an
/// earlier one, so a run can have any selection of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Episode {
    /// Members and requests to the store fail at random, under sends and pulls.
    RandomFaults,
    /// The store hangs or fails, for the leader or for all members.
    StoreOutage,
    /// Only the leader cannot use the store, and then no member can write to it.
    UnfitLeader,
    /// The store is away until the disks are full.
    FullDisks,
    /// The upload of a dead leader completes after that of its successor, which has other content.
    LateUpload,
    /// The leader hears no follower from the end of an upload on, so its objects are listed unknown to it.
    UnconfirmedUpload,
    /// The leader dies or hangs between an upload and its commit.
    InterruptedUpload,
    /// A new leader enforces `retention_bytes`.
    SizeLimit,
    /// A member loses its views or its disk, and then leads.
    LostFiles,
    /// The broker's retention time passes, but not the longer one of a topic.
    Hours,
    /// All limited retention times pass.
    Expiry,
    /// The leader continues as a new broker group, which takes over the archive.
    Takeover,
    /// Other programs take the space of any disks, several times.
    CrowdedDisks,
    /// A member reports a full disk and goes down, and then the disk of another member fills.
    OutdatedReport,
    /// One disk stays full until its member needs a snapshot.
    LeftBehind,
}

impl Episode {
    pub const ALL: [Self; 15] = [
        Self::RandomFaults,
        Self::StoreOutage,
        Self::UnfitLeader,
        Self::FullDisks,
        Self::LateUpload,
        Self::UnconfirmedUpload,
        Self::InterruptedUpload,
        Self::SizeLimit,
        Self::LostFiles,
        Self::Hours,
        Self::Expiry,
        Self::Takeover,
        Self::CrowdedDisks,
        Self::OutdatedReport,
        Self::LeftBehind,
    ];
}
