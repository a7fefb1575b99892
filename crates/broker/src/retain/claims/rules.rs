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
}

impl Rules {
    /// Returns `None` while the broker group's time is unknown. Nothing is deleted then.
    pub(crate) fn now(replica: &Replica, settings: RetentionSettings) -> Option<Self> {
        let time = replica.group().time()?;
        Some(Self {
            has_archive: replica.archive().is_expected(),
            is_deletion_time: settings.is_deletion_hour(time.now_ms()),
            settings,
            time,
        })
    }

    pub(crate) fn with_pause(&self, is_paused: bool) -> Self {
        Self { settings: RetentionSettings { is_paused, ..self.settings.clone() }, ..self.clone() }
    }

    /// Returns true if less than `age` has passed since the time `then_ms`.
    pub(crate) fn is_younger(&self, then_ms: i64, age: Duration) -> bool {
        then_ms > self.time.cutoff_ms(age)
    }
}
