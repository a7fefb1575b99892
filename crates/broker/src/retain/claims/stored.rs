//! The things that can be deleted, and the limits that press on them.

use super::rules::Rules;

/// A part of the log that is deleted as a whole: a segment, or a single message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogRange {
    /// The physical offset after it.
    pub(crate) end: u64,
    /// The store time of its last message.
    pub(crate) last_ms: i64,
    /// The length of the log from its start on, as the size limits count it.
    pub(crate) bytes_to_end: u64,
}

/// The state of the disks, as far as it concerns one segment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskNeed {
    /// True if the disks are so full that this segment should leave them once it is archived.
    pub(crate) wants_space: bool,
    /// True if a disk has been full for so long that this segment is deleted whatever its age.
    pub(crate) is_forced: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Stored {
    /// A segment on the disks, with the messages of all topics. It is archived once every consumer can read it there.
    Segment { log_range: LogRange, is_archived: bool, disks: DiskNeed },
    /// One topic's messages in the log. They can expire before their segment does.
    LogMessages(LogRange),
    /// One topic's messages in an object of the archive.
    ArchivedMessages(LogRange),
    /// An object of the archive, with the messages of all topics in it.
    Object,
    /// A lite topic, with the store time of its last message. That is `None` if it has no message left.
    LiteTopic { last_ms: Option<i64> },
    /// A consumer group that has had no consumer since this time.
    ConsumerGroup { unused_since_ms: i64 },
}

/// The reasons for a deletion, the mildest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// No claim covers it.
    Unclaimed,
    /// A segment only moves to the archive, because of a local limit or for space.
    LocalLimit,
    /// The log is longer than `retention_bytes`.
    SizeLimit,
    /// A disk has been full for too long.
    FullDisk,
}

impl Stored {
    fn log_range(&self) -> Option<&LogRange> {
        match self {
            Self::Segment { log_range, .. }
            | Self::LogMessages(log_range)
            | Self::ArchivedMessages(log_range) => Some(log_range),
            Self::Object | Self::LiteTopic { .. } | Self::ConsumerGroup { .. } => None,
        }
    }

    /// Returns the time from which its age counts.
    pub(super) fn last_ms(&self) -> i64 {
        match *self {
            Self::LiteTopic { last_ms } => last_ms.unwrap_or(i64::MIN),
            Self::ConsumerGroup { unused_since_ms } => unused_since_ms,
            _ => self.log_range().map_or(i64::MAX, |log_range| log_range.last_ms),
        }
    }

    /// Returns true if it may have a message from the physical offset `from` on.
    pub(super) fn reaches(&self, from: u64) -> bool {
        self.log_range().is_none_or(|log_range| log_range.end > from)
    }

    /// Returns the reasons for a deletion that apply to it now, the mildest first.
    pub(super) fn reasons(&self, rules: &Rules) -> impl Iterator<Item = Reason> {
        let settings = &rules.settings;
        let exceeds = |limit: Option<u64>| {
            limit.zip(self.log_range()).is_some_and(|(bytes, log_range)| log_range.bytes_to_end > bytes)
        };
        let disks = match self {
            Self::Segment { disks, .. } => Some(disks),
            _ => None,
        };
        let is_beyond_local_limits = disks.is_some_and(|disks| {
            disks.wants_space
                || exceeds(settings.local_bytes)
                || settings.local_time.is_some_and(|time| !rules.is_younger(self.last_ms(), time))
        });
        // Messages that expire in the log before their segment free no space.
        let frees_space = !matches!(self, Self::LogMessages(_));
        [
            Some(Reason::Unclaimed),
            (rules.has_archive && is_beyond_local_limits).then_some(Reason::LocalLimit),
            (frees_space && exceeds(settings.bytes)).then_some(Reason::SizeLimit),
            disks.is_some_and(|disks| disks.is_forced).then_some(Reason::FullDisk),
        ]
        .into_iter()
        .flatten()
    }
}
