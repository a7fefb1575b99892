//! Tracks subscription refreshes. If a pull names a newer subscription version than the broker knows, the broker asks the
//! consumer for its current subscriptions, and the pull waits here for the answer.

use parking_lot::Mutex;
use raftmq_remoting::Command;
use raftmq_world::hash::HashMap;

use crate::limits::{
    SUBSCRIPTION_REFRESH_INTERVAL, SUBSCRIPTION_REFRESH_PULLS_MAX, SUBSCRIPTION_REFRESHES_MAX,
};

/// Clients that are being asked for their subscriptions, or were asked recently.
#[derive(Default)]
pub(crate) struct SubscriptionRefreshes(Mutex<RefreshTable>);

#[derive(Default)]
struct RefreshTable {
    /// Refreshes of subscriptions, by connection id and consumer group.
    refreshes: HashMap<(u64, String), SubscriptionRefresh>,
    /// Number of pulls that wait for their clients' subscriptions.
    waiting_pulls: usize,
}

/// The refresh state of one consumer group on one client connection.
#[derive(Default)]
struct SubscriptionRefresh {
    /// Earliest time at which the client may be asked for its subscriptions again, in ms since the process started.
    not_before_ms: u64,
    /// Pulls that wait for the client's subscriptions. If there are any, a task is asking the client.
    pulls: Vec<Command>,
}

/// Result of adding a pull that needs a newer subscription.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum EnqueueOutcome {
    /// A refresh for this client is already under way, and the pull joins those that wait for it.
    Queued,
    /// The pull is the first one to wait. The caller has to ask the client for its subscriptions, after this many ms.
    First(u64),
    /// The pull cannot wait, because the limit on waiting pulls or on refreshes is reached.
    Full,
}

impl SubscriptionRefreshes {
    /// Queues a pull until its client, on the connection with the id `connection`, has reported its subscriptions for `group`.
    pub(crate) fn enqueue(&self, connection: u64, group: &str, pull: Command, now_ms: u64) -> EnqueueOutcome {
        let table = &mut *self.0.lock();
        let key = (connection, group.to_owned());
        if table.waiting_pulls >= SUBSCRIPTION_REFRESH_PULLS_MAX {
            return EnqueueOutcome::Full;
        }
        if table.refreshes.len() >= SUBSCRIPTION_REFRESHES_MAX && !table.refreshes.contains_key(&key) {
            table.refreshes.retain(|_, refresh| !refresh.pulls.is_empty() || refresh.not_before_ms > now_ms);
            if table.refreshes.len() >= SUBSCRIPTION_REFRESHES_MAX {
                return EnqueueOutcome::Full;
            }
        }
        let refresh = table.refreshes.entry(key).or_default();
        refresh.pulls.push(pull);
        table.waiting_pulls += 1;
        match refresh.pulls.len() {
            1 => EnqueueOutcome::First(refresh.not_before_ms.saturating_sub(now_ms)),
            _ => EnqueueOutcome::Queued,
        }
    }

    /// Records that a client is asked for its subscriptions now.
    pub(crate) fn record_request(&self, connection: u64, group: &str, now_ms: u64) {
        if let Some(refresh) = self.0.lock().refreshes.get_mut(&(connection, group.to_owned())) {
            refresh.not_before_ms = now_ms + SUBSCRIPTION_REFRESH_INTERVAL.as_millis() as u64;
        }
    }

    /// Returns the pulls that have waited for a client's subscriptions.
    pub(crate) fn take_pulls(&self, connection: u64, group: &str) -> Vec<Command> {
        let mut table = self.0.lock();
        let refresh = table.refreshes.get_mut(&(connection, group.to_owned()));
        let pulls = refresh.map(|refresh| std::mem::take(&mut refresh.pulls)).unwrap_or_default();
        table.waiting_pulls -= pulls.len();
        pulls
    }
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::Ext;

    use super::*;

    /// Queues a pull of the consumer group "g" from the connection with this id.
    fn enqueue(refreshes: &SubscriptionRefreshes, connection: u64, now_ms: u64) -> EnqueueOutcome {
        refreshes.enqueue(connection, "g", Command::request(11, Ext::new()), now_ms)
    }

    #[test]
    fn client_is_asked_once_a_second_for_all_waiting_pulls() {
        let refreshes = SubscriptionRefreshes::default();
        let gap = SUBSCRIPTION_REFRESH_INTERVAL.as_millis() as u64;
        assert_eq!(enqueue(&refreshes, 1, 5), EnqueueOutcome::First(0));
        refreshes.record_request(1, "g", 5);
        assert_eq!(
            (enqueue(&refreshes, 1, 6), enqueue(&refreshes, 2, 6)),
            (EnqueueOutcome::Queued, EnqueueOutcome::First(0))
        );
        assert_eq!(refreshes.take_pulls(1, "g").len(), 2);
        assert_eq!(enqueue(&refreshes, 1, 105), EnqueueOutcome::First(gap - 100));
        assert_eq!((refreshes.take_pulls(1, "g").len(), refreshes.take_pulls(1, "g").len()), (1, 0));
        assert_eq!(enqueue(&refreshes, 1, 6 + gap), EnqueueOutcome::First(0));
    }

    #[test]
    fn refreshes_and_their_pulls_are_limited_and_expire() {
        let refreshes = SubscriptionRefreshes::default();
        for connection in 0..SUBSCRIPTION_REFRESHES_MAX as u64 {
            assert_eq!(enqueue(&refreshes, connection, 0), EnqueueOutcome::First(0));
            refreshes.record_request(connection, "g", 0);
        }
        assert_eq!(enqueue(&refreshes, u64::MAX, 0), EnqueueOutcome::Full);
        while refreshes.0.lock().waiting_pulls < SUBSCRIPTION_REFRESH_PULLS_MAX {
            assert_eq!(enqueue(&refreshes, 0, 0), EnqueueOutcome::Queued);
        }
        assert_eq!(enqueue(&refreshes, 0, 0), EnqueueOutcome::Full);
        for connection in 0..SUBSCRIPTION_REFRESHES_MAX as u64 {
            refreshes.take_pulls(connection, "g");
        }
        let later = SUBSCRIPTION_REFRESH_INTERVAL.as_millis() as u64;
        assert_eq!(
            enqueue(&refreshes, u64::MAX, later - 1),
            EnqueueOutcome::Full,
            "they were asked just now"
        );
        assert_eq!(enqueue(&refreshes, u64::MAX, later), EnqueueOutcome::First(0));
        let table = refreshes.0.lock();
        assert_eq!((table.refreshes.len(), table.waiting_pulls), (1, 1));
    }
}
