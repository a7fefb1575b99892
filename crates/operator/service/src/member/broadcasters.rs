//! Decides whether queues can go without a loss for broadcasting consumers. Only such a consumer itself knows what it has
//! read, so one that does not run counts as lagging until an operator gives it up.

use std::sync::Arc;
use std::time::Duration;

use raftmq_api::Problem;
use raftmq_api::text::{counted, quoted};
use raftmq_api::tr;
use raftmq_broker::state::{BroadcasterKey, Topic};
use raftmq_cluster::call::Laggard;
use raftmq_front::{BroadcastProgress, BroadcasterName};

use super::local::{LocalMember, problem_of};

const NAMED_CONSUMERS_MAX: usize = 10;

impl LocalMember {
    /// Returns a broadcasting consumer that may still need queues of these topics which take no more sends.
    pub(super) async fn lagging_broadcaster(
        &self,
        topics: &[Arc<Topic>],
    ) -> Result<Option<Laggard>, Problem> {
        let leadership = self.leadership()?;
        let running = self.server.broadcaster_progress(topics).await;
        // A consumer that is found lagging may stop a moment later.
        self.broker().remember_broadcasters().await.map_err(problem_of)?;
        if let Some((name, progress)) = running.iter().min_by_key(|(_, progress)| **progress) {
            let group = name.group.clone();
            let client_id = name.client_id.to_string();
            match progress {
                BroadcastProgress::Behind => return Ok(Some(Laggard::Broadcaster { group, client_id })),
                BroadcastProgress::Unproven => {
                    return Ok(Some(Laggard::UnprovenBroadcaster { group, client_id }));
                }
                BroadcastProgress::Finished => {}
            }
        }
        // Clients send their heartbeats as often as they renew their routes.
        if leadership.age() < Duration::from_secs(self.node.record.drain_seconds) {
            return Ok(Some(Laggard::Unknown));
        }
        for known in self.broker().known_broadcasters(topics) {
            let BroadcasterKey { group, client_id, .. } = known.key();
            if !running
                .contains_key(&BroadcasterName { group: group.to_owned(), client_id: client_id.into() })
            {
                return Ok(Some(Laggard::StoppedBroadcaster {
                    group: group.to_owned(),
                    client_id: client_id.to_owned(),
                }));
            }
        }
        Ok(None)
    }

    /// Returns a sentence that names the first forgotten consumers, if there are any.
    pub(super) async fn forget_stopped(&self, group: &str) -> Result<Vec<String>, Problem> {
        self.leadership()?;
        self.existing_group(group)?;
        let ids = self.broker().forget_stopped_broadcasters(group).await.map_err(problem_of)?;
        let named: Vec<_> = ids.iter().take(NAMED_CONSUMERS_MAX).map(|id| quoted(id)).collect();
        let count = counted(ids.len() as u64, "stopped consumer");
        let sentence =
            tr!("answer-forget-stopped-count", name = self.name(), count, named = named.join(", "));
        Ok(Vec::from_iter((!ids.is_empty()).then_some(sentence)))
    }
}
