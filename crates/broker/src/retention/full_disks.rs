//! Finds disks that have been full for so long that messages are deleted before their retention time.

use std::time::Duration;

use raftmq_raft::DiskReport;

/// A disk that is so full that messages are deleted before their retention time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FullDisk {
    pub(super) disk: DiskReport,
    /// The disk usage in percent at which deletion is forced; see
    /// [`RetentionSettings::disk_forced`](crate::dynamic_config::RetentionSettings::disk_forced).
    pub(super) limit: u8,
}

impl FullDisk {
    pub(super) fn is_still_full(&self, disks: &[DiskReport]) -> bool {
        disks.iter().any(|disk| disk.node == self.disk.node && disk.used >= self.limit)
    }
}

/// Disks that were full enough to force deletion at every retention scan since the monotonic time `since`.
#[derive(Default)]
pub(super) struct FullDisks {
    /// The leader's term. The list of full disks is emptied when a new term begins.
    term: u64,
    since: Duration,
    disks: Vec<DiskReport>,
}

impl FullDisks {
    pub(super) fn is_empty(&self) -> bool {
        self.disks.is_empty()
    }

    /// Updates the set of full disks from the reports `disks`; `passed` is the current monotonic time. Returns the fullest of the
    /// disks whose usage has stayed at or above `limit` percent for at least `span`, if there is one.
    pub(super) fn update_full_disks(
        &mut self,
        term: u64,
        passed: Duration,
        disks: &[DiskReport],
        limit: u8,
        span: Duration,
    ) -> Option<FullDisk> {
        let was_full = |disk: &&DiskReport| self.disks.iter().any(|before| before.node == disk.node);
        let full = disks.iter().filter(|disk| disk.used >= limit);
        let still: Vec<_> = full.clone().filter(was_full).copied().collect();
        if still.is_empty() || term != self.term {
            *self = Self { term, since: passed, disks: full.copied().collect() };
            return None;
        }
        self.disks = still;
        let fullest = self.disks.iter().max_by_key(|disk| disk.used).filter(|_| passed >= self.since + span);
        fullest.map(|disk| FullDisk { disk: *disk, limit })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn disk_forces_deletion_only_if_full_at_every_scan() {
        let mut full = FullDisks::default();
        let mut passed = Duration::ZERO;
        let mut scan = |term, disks: &[(u64, u8)]| {
            passed += SECOND;
            let disks: Vec<_> =
                disks.iter().map(|(node, used)| DiskReport { node: *node, used: *used }).collect();
            full.update_full_disks(term, passed, &disks, 85, 10 * SECOND)
        };
        // Nodes 2 and 3 take turns being full. Neither stays full for the required 10 s, so nothing is deleted.
        for _ in 0..3 {
            assert!((0..9).all(|_| scan(1, &[(1, 30), (2, 89)]).is_none()));
            assert_eq!(scan(1, &[(1, 30), (2, 84), (3, 90)]), None);
        }
        assert!((0..9).all(|_| scan(1, &[(1, 30), (3, 85)]).is_none()));
        let disk = DiskReport { node: 3, used: 91 };
        assert_eq!(scan(1, &[(1, 90), (3, 91)]), Some(FullDisk { disk, limit: 85 }));
        // The 10 s start over in a new term, and again after a scan in which the full disk was not reported.
        assert!((0..10).all(|_| scan(2, &[(1, 30), (3, 91)]).is_none()));
        assert_eq!((scan(2, &[(1, 30)]), scan(2, &[(1, 30), (3, 91)])), (None, None));
    }
}
