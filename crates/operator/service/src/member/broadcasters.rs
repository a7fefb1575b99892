//! Decides whether queues can go without a loss for broadcasting consumers. A broker group knows such a consumer only while
//! it is connected, and a consumer that has lost its connection registers again only with its next heartbeat.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raftmq_api::Problem;
use raftmq_broker::state::Topic;
use raftmq_front::BroadcasterName;
use tokio::time::Instant;

use super::local::LocalMember;
use crate::call::Laggard;

impl LocalMember {
    /// Returns a broadcasting consumer that may still need queues of these topics which take no more sends.
    pub(super) async fn lagging_broadcaster(
        &self,
        topics: &[Arc<Topic>],
    ) -> Result<Option<Laggard>, Problem> {
        let leadership = self.leadership()?;
        let progress = self.server.broadcaster_progress(topics).await;
        // Clients send their heartbeats as often as they renew their routes.
        let patience = Duration::from_secs(self.node.record.drain_seconds);
        let lagging = remember_lagging(&mut self.lasting.lagging_broadcasters.lock(), progress, patience);
        Ok(match lagging {
            Some(BroadcasterName { group, client_id }) => {
                Some(Laggard::Broadcaster { group, client_id: client_id.to_string() })
            }
            None => (leadership.age() < patience).then_some(Laggard::Unknown),
        })
    }
}

/// Records when each consumer was last seen lagging, and returns one that has not finished since then. A consumer that has
/// been away for `patience` is given up.
fn remember_lagging(
    last_seen: &mut BTreeMap<BroadcasterName, Instant>,
    progress: BTreeMap<BroadcasterName, bool>,
    patience: Duration,
) -> Option<BroadcasterName> {
    last_seen.retain(|name, seen| !progress.contains_key(name) && seen.elapsed() < patience);
    let lagging = progress.into_iter().filter(|(_, has_finished)| !has_finished);
    last_seen.extend(lagging.map(|(name, _)| (name, Instant::now())));
    last_seen.keys().next().cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lagging_consumer_is_awaited_while_it_reconnects() {
        let name = BroadcasterName { group: "G".into(), client_id: "c".into() };
        let mut last_seen = BTreeMap::new();
        let mut lags = |has_finished: Option<bool>, patience_s| {
            let progress =
                has_finished.map(|has_finished| (name.clone(), has_finished)).into_iter().collect();
            remember_lagging(&mut last_seen, progress, Duration::from_secs(patience_s)).is_some()
        };
        assert!(lags(Some(false), 3600));
        assert!(lags(None, 3600));
        assert!(!lags(Some(true), 3600));
        assert!(lags(Some(false), 0));
        assert!(!lags(None, 0));
    }
}
