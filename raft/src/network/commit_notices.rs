//! Lets the commit index travel with the next entries. openraft announces each commit with an append request without entries, a
//! *commit notice*, which costs a follower as many thread switches as an entry does. While entries follow each other closely, the
//! notice is held for a moment, and dropped if an entry comes meanwhile.

use std::time::Duration;

use tokio::time::Instant;

use crate::network::wire::AppendRequest;

/// A notice is held for this long at most, and only if the last entries came as soon after a request.
const HOLD_TIME: Duration = Duration::from_millis(3);

/// Decides when the requests of one replication stream are sent.
#[derive(Default)]
pub(super) struct CommitNotices {
    last_request_at: Option<Instant>,
    expects_entries: bool,
    /// The held notice, and the time at which it has to be sent.
    held: Option<(AppendRequest, Instant)>,
}

impl CommitNotices {
    /// Takes the next request of the stream, and returns it if it has to be sent now. It replaces a held notice, as its commit
    /// index is at least as high.
    pub(super) fn pass(&mut self, request: AppendRequest, now: Instant) -> Option<AppendRequest> {
        let due = self.held.take().map_or(now + HOLD_TIME, |(_, due)| due);
        let previous = self.last_request_at.replace(now);
        if !request.entries.is_empty() {
            self.expects_entries = previous.is_some_and(|at| now <= at + HOLD_TIME);
        } else if self.expects_entries {
            self.held = Some((request, due));
            return None;
        }
        Some(request)
    }

    /// Returns the time at which the held notice has to be sent.
    pub(super) fn due(&self) -> Option<Instant> {
        self.held.as_ref().map(|(_, due)| *due)
    }

    /// Returns the held notice, because no entries have come.
    pub(super) fn release(&mut self) -> Option<AppendRequest> {
        self.expects_entries = false;
        self.held.take().map(|(request, _)| request)
    }
}

#[cfg(test)]
mod tests {
    use raftmq_store::EntryId;

    use super::*;
    use crate::types::{Entry, Payload, Vote, log_id};

    fn request(commit: u64, entries: u64) -> AppendRequest {
        let id = |index| log_id(EntryId { term: 1, index });
        AppendRequest {
            vote: Vote { leader_id: openraft::vote::RaftLeaderId::new(1, 1), committed: true },
            prev_log_id: Some(id(commit)),
            entries: (1..=entries)
                .map(|n| Entry { log_id: id(commit + n), payload: Payload::Blank })
                .collect(),
            leader_commit: Some(id(commit)),
        }
    }

    #[test]
    fn notice_after_a_lone_entry_is_sent_at_once() {
        let (mut notices, start) = (CommitNotices::default(), Instant::now());
        for turn in 0..3 {
            let now = start + 2 * HOLD_TIME * turn;
            assert!(notices.pass(request(1, 1), now).is_some() && notices.pass(request(2, 0), now).is_some());
        }
    }

    #[test]
    fn notice_is_held_however_long_a_commit_takes() {
        let mut notices = CommitNotices::default();
        let start = Instant::now();
        let were_sent = [0, 1, 2].map(|turn| {
            notices.pass(request(1, 1), start + 10 * HOLD_TIME * turn);
            notices.pass(request(2, 0), start + 10 * HOLD_TIME * (turn + 1)).is_some()
        });
        assert_eq!(were_sent, [true, false, false]);
    }

    #[test]
    fn held_notice_is_dropped_for_entries_or_sent_in_time() {
        let (mut notices, now) = (CommitNotices::default(), Instant::now());
        assert!(notices.pass(request(1, 1), now).is_some() && notices.pass(request(2, 1), now).is_some());
        assert!(notices.pass(request(3, 0), now).is_none());
        assert!(notices.pass(request(3, 2), now).is_some() && notices.due().is_none());

        assert!(notices.pass(request(4, 0), now).is_none());
        assert!(notices.pass(request(5, 0), now + HOLD_TIME / 2).is_none());
        assert_eq!(notices.due(), Some(now + HOLD_TIME), "a later notice does not extend the wait");
        assert_eq!(notices.release().unwrap().leader_commit.unwrap().index, 5);
        assert!(notices.pass(request(5, 0), now + HOLD_TIME).is_some());
    }
}
