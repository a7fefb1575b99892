//! The kinds of faults, and the members that they hit.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The members that a fault hits, unless its kind decides that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aim {
    /// Any members, and often the leader.
    Any,
    Leader,
    /// All members at once. A run with changes of membership treats this like `Any`.
    All,
}

impl Aim {
    pub const ALL: [Self; 3] = [Self::Any, Self::Leader, Self::All];
}

/// A kind of fault that the simulator injects. A fault that is described for one member can affect several members at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FaultKind {
    /// A member's process is killed.
    Kill,
    /// A member's machine loses its power.
    PowerLoss,
    /// A member's machine loses its power directly after a randomly chosen disk operation.
    PowerLossBehind,
    /// A member is asked to stop.
    Stop,
    /// A member hangs for a while.
    Hang,
    /// Two members cannot communicate.
    Cut,
    /// The link between two members is cut in one direction only.
    CutOneWay,
    /// A member cannot communicate with any other one.
    Isolation,
    /// Messages between two members have a long delay.
    Delay,
    /// Connections between two members are reset.
    Reset,
    /// A disk is slow.
    SlowDisk,
    /// The next sync of a member's disk fails.
    FailedSync,
    /// For a while, a disk has less free space than the reserve that members try to keep free. Writes still succeed.
    FullDisk,
    /// For a while, a disk has no free space at all, so writes that need more space fail.
    SpentDisk,
    /// A member's wall clock jumps.
    ClockJump,
    /// A member's clock runs too fast or too slowly.
    ClockDrift,
    /// A bit of durable data flips while a machine is down.
    FlippedBit,
    /// A machine returns with an empty disk.
    EmptiedDisk,
    /// A machine returns with an old copy of its disk, while other members know of later entries.
    OldDisk,
    /// A member loses power right after the candidate it voted for has won. After its restart it can reach only a rival
    /// candidate, which tests that the vote was durable.
    LostVote,
    /// A follower's replies that renew the leader's lease are delayed, and then the leader can no longer reach any follower. This
    /// tests that late replies do not extend the lease too far.
    LateLease,
    /// Two members have acknowledged an entry. One of them loses it, and the other one is unreachable for a while.
    LostTail,
    /// Bytes in files change while machines are down, on several members at once.
    CorruptDisk,
    /// Bytes in files change while members run, as when a page is read again from a defective disk.
    CorruptPage,
    /// Bytes in views (files derived from the log, such as ConsumeQueues) change while members run. No member needs to keep an
    /// intact copy, because views can be rebuilt.
    CorruptView,
    /// Stopped machines lose views (files derived from the log), or the file that records the log position up to which the views
    /// were built.
    LostViews,
    /// A machine is off for a long time.
    Outage,
    /// Files of other programs fill part or all of some disks for a while.
    OtherFiles,
    /// A node with a nearly full disk joins as a learner or voter, and later leaves or is lost.
    JoiningNode,
    /// A member's clock is already wrong by hours when the group is created, and is corrected later.
    WrongClock,
    /// A consumer's process is killed.
    ClientKill,
    /// A client hangs for a while.
    ClientHang,
    /// A client and a member cannot communicate.
    ClientCut,
    /// Connections between a client and a member are reset.
    ClientReset,
    /// A new node replaces a member, whose machine is switched off or continues to run.
    ReplacedNode,
    /// A majority of the members is lost, the survivor continues alone as a new group, and the others return with their old
    /// directories.
    ForcedRecovery,
    /// A copy of a member's directory runs on another machine for a while.
    ClonedDirectory,
    /// A member's directory is restored from a backup.
    RestoredDirectory,
    /// The node that created the group alone returns with an empty disk and its original bootstrap flags, after the group has
    /// grown.
    EmptiedFounder,
    /// A member becomes the leader while it is being removed or made a learner.
    RemovedLeader,
    /// Members cannot communicate for half a minute or more, while clients can reach all of them.
    PartialPartition,
    /// A clock jumps by hours, and is corrected later or never.
    HoursOff,
    /// Messages fill the disks, while some of them are delayed, undecided or in flight.
    ManyMessages,
    /// The files of new queues fill the disks.
    ManyQueues,
    /// The files of new queues take all inodes.
    FewInodes,
    /// A clock is off by seconds or by years, also while another member is down.
    FarClock,
    /// Timers wait for many times the retention time.
    LongDelays,
    /// The store of an archive fails, hangs and completes requests late, while members fail too.
    Archive,
    /// Other programs take the blocks or inodes of any disks, which several broker groups may share.
    Neighbours,
    /// An operator adds and retires broker groups, moves replicas and resizes a topic, while nodes and links fail.
    Scaling,
    /// An operator changes users and settings through every entrance, while broker groups are down, cut off, added and restored.
    Metadata,
}

impl FaultKind {
    pub const ALL: [Self; 51] = [
        Self::Kill,
        Self::PowerLoss,
        Self::PowerLossBehind,
        Self::Stop,
        Self::Hang,
        Self::Cut,
        Self::CutOneWay,
        Self::Isolation,
        Self::Delay,
        Self::Reset,
        Self::SlowDisk,
        Self::FailedSync,
        Self::FullDisk,
        Self::SpentDisk,
        Self::ClockJump,
        Self::ClockDrift,
        Self::FlippedBit,
        Self::EmptiedDisk,
        Self::OldDisk,
        Self::LostVote,
        Self::LateLease,
        Self::LostTail,
        Self::CorruptDisk,
        Self::CorruptPage,
        Self::CorruptView,
        Self::LostViews,
        Self::Outage,
        Self::OtherFiles,
        Self::JoiningNode,
        Self::WrongClock,
        Self::ClientKill,
        Self::ClientHang,
        Self::ClientCut,
        Self::ClientReset,
        Self::ReplacedNode,
        Self::ForcedRecovery,
        Self::ClonedDirectory,
        Self::RestoredDirectory,
        Self::EmptiedFounder,
        Self::RemovedLeader,
        Self::PartialPartition,
        Self::HoursOff,
        Self::ManyMessages,
        Self::ManyQueues,
        Self::FewInodes,
        Self::FarClock,
        Self::LongDelays,
        Self::Archive,
        Self::Neighbours,
        Self::Scaling,
        Self::Metadata,
    ];

    /// Returns true if this kind has a run of its own, in which one program makes all requests and faults.
    pub(crate) fn has_script(self) -> bool {
        matches!(
            self,
            Self::ManyMessages
                | Self::ManyQueues
                | Self::FewInodes
                | Self::FarClock
                | Self::LongDelays
                | Self::Archive
                | Self::Neighbours
                | Self::Scaling
                | Self::Metadata
        )
    }

    /// Returns true if faults of this kind are injected only in separate runs, in which the group's members change
    /// ([`crate::membership`]).
    pub(crate) fn needs_membership_run(self) -> bool {
        self.needs_all_members() || self == Self::HoursOff
    }

    /// Returns true if a fault of this kind needs all members to be healthy. Only one such fault happens at a time.
    pub(crate) fn needs_all_members(self) -> bool {
        matches!(
            self,
            Self::ReplacedNode
                | Self::ForcedRecovery
                | Self::ClonedDirectory
                | Self::RestoredDirectory
                | Self::EmptiedFounder
                | Self::RemovedLeader
                | Self::PartialPartition
        )
    }

    /// Returns true if this fault can make a member lose data that it has acknowledged as durable.
    pub(crate) fn loses_durable_data(self) -> bool {
        matches!(self, Self::FlippedBit | Self::EmptiedDisk | Self::OldDisk | Self::LostTail)
    }

    /// Returns true if this fault corrupts data that was already synced to disk.
    pub(crate) fn corrupts_files(self) -> bool {
        matches!(
            self,
            Self::FlippedBit | Self::LostTail | Self::CorruptDisk | Self::CorruptPage | Self::CorruptView
        )
    }

    /// Returns true if faults of this kind are most likely to reveal bugs when they hit all members at once.
    pub(crate) fn often_hits_all_members(self) -> bool {
        matches!(self, Self::CorruptDisk | Self::CorruptPage | Self::CorruptView | Self::LostViews)
    }

    /// Returns true for the clock faults of normal runs. `HoursOff` is not included; it occurs only in runs in which the group's
    /// members change.
    pub(crate) fn affects_clocks(self) -> bool {
        matches!(self, Self::ClockJump | Self::ClockDrift | Self::WrongClock)
    }

    /// Returns true if the fault consists of several timed steps.
    pub(crate) fn is_staged(self) -> bool {
        matches!(self, Self::OldDisk | Self::LostVote | Self::LateLease | Self::LostTail)
    }

    /// Returns true if the fault affects a client.
    pub(crate) fn targets_client(self) -> bool {
        matches!(self, Self::ClientKill | Self::ClientHang | Self::ClientCut | Self::ClientReset)
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
