//! Recognizes users that come from a backup or from a recovered directory. They lack all changes that the cluster has made
//! since, so they may include secrets that were replaced. The check is needed only if this broker group or another one
//! kept no records at the time of the backup.

use raftmq_cluster::records::roster;
use raftmq_raft::GroupId;

use crate::group::group_context::GroupContext;
use crate::group::user_lookup::UsersByGroup;

/// Running broker groups register at a name server within this time after its start.
const REGISTRATION_TIME_MS: u64 = 3000;

impl GroupContext {
    /// Returns the time at which this broker group was restored or recovered, if its users have not been checked since.
    ///
    /// The check ends with a change of the users that is dated at or after this time. So the replicated state tells every
    /// member whether the check is still due. A copy is not checked, because it is no part of the cluster.
    pub(crate) fn unchecked_restore_ms(&self) -> Option<i64> {
        let users = self.state.users.directory();
        let group_id: GroupId = self.replica.group().status().group_id?.parse().ok()?;
        let restore_ms = group_id.forced_ms().filter(|_| !group_id.is_copy())?;
        (users.version() > 0
            && users.changed_ms() < restore_ms
            && !self.recorder().read(|set| {
                roster::is_seeded(set, &self.config.broker_name)
                    && roster::without_records(set, restore_ms.cast_unsigned()).is_empty()
            }))
        .then_some(restore_ms)
    }

    /// Returns true if a lookup has reached every broker group. The name servers of a restored first broker group have only
    /// just started, so its layout has to say which broker groups exist, and those that were added since need time to register.
    pub(crate) fn is_whole_cluster(&self, found: &UsersByGroup) -> bool {
        found.is_complete()
            && self.process.uptime_ms() >= REGISTRATION_TIME_MS
            && (self.state.layout.get().is_none() || found.covers_layout)
    }
}
