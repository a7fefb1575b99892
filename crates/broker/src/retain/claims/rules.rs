//! The settings and the time by which one decision is made.

use std::time::Duration;

use raftmq_raft::GroupTime;

use crate::metadata::dynamic_config::RetentionSettings;
use crate::replica::Replica;

#[derive(Clone, Debug)]
pub(crate) struct Rules {
    pub(crate) settings: RetentionSettings,
    pub(crate) time: GroupTime,
    /// True if segments have to be archived before they leave the disks.
    pub(crate) has_archive: bool,
    /// True if messages may leave the log because of their age now. `delete_when` can forbid that.
    pub(crate) is_deletion_time: bool,
    /// True if the broker group may have missed a longer retention. Nothing counts as old then.
    pub(crate) may_be_outdated: bool,
}

impl Rules {
    /// Returns `None` while the broker group's time is unknown. Nothing is deleted then.
    pub(crate) fn now(replica: &Replica, settings: RetentionSettings) -> Option<Self> {
        let time = replica.group().time()?;
        Some(Self {
            has_archive: replica.archive().is_expected(),
            is_deletion_time: settings.is_deletion_hour(time.now_ms()),
            may_be_outdated: replica.may_lack_changes(),
            settings,
            time,
        })
    }

    pub(crate) fn with_pause(&self, is_paused: bool) -> Self {
        Self { settings: RetentionSettings { is_paused, ..self.settings.clone() }, ..self.clone() }
    }

    /// Returns true if less than `age` has passed since the time `then_ms`.
    pub(crate) fn is_younger(&self, then_ms: i64, age: Duration) -> bool {
        self.may_be_outdated || then_ms > self.time.cutoff_ms(age)
    }
}
