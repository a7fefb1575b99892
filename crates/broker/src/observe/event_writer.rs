//! The leader's task that writes events to the log, among them its own election and the restarts of members.

use std::time::Duration;

use raftmq_raft::{Election, Purpose};
use tokio::time::Instant;

use crate::error::Error;
use crate::leader::{Entry, LeaderTask, Leadership};
use crate::replica::Replica;
use crate::state::{EventList, Events, HISTORY_FEATURE_LEVEL, Incident, Runs};

/// Restarts are noticed, and failed writes are repeated, at this interval.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Clients do not notice a shorter loss of the majority.
const OUTAGE_MIN: Duration = Duration::from_secs(1);
/// So many events fit into the smallest segment, even with the longest names.
const EVENTS_PER_CHANGE_MAX: usize = 32;

pub(crate) struct EventWriter<'a>(pub(crate) &'a Replica);

impl LeaderTask for EventWriter<'_> {
    async fn lead(&self, leadership: Leadership) {
        let Self(replica) = self;
        let Election { cause, former, duration } = replica.group().take_election();
        let duration_ms = duration.and_then(|time| time.as_millis().try_into().ok());
        replica.record_event(Incident::Election { leader: replica.node_id(), former, cause, duration_ms });
        tokio::join!(biased; self.keep_writing(&leadership), self.record_outages(&leadership));
    }
}

impl EventWriter<'_> {
    async fn record_outages(&self, leadership: &Leadership) {
        let mut role = self.0.watch_role();
        while role.wait_for(|role| !role.ready).await.is_ok() {
            let began = Instant::now();
            if !leadership.wait_until_ready().await {
                return;
            } else if began.elapsed() >= OUTAGE_MIN {
                self.0.record_event(Incident::Outage { duration_ms: began.elapsed().as_millis() as u64 });
            }
        }
    }

    async fn keep_writing(&self, leadership: &Leadership) {
        let Self(replica) = self;
        let mut added = replica.new_events.subscribe();
        replica.group().wait_for_first_feature_level().await;
        loop {
            added.mark_unchanged();
            if replica.group().feature_level() >= HISTORY_FEATURE_LEVEL
                && let Err(error) = self.write(leadership).await
            {
                tracing::debug!(%error, "events cannot be stored yet");
            }
            tokio::select! {
                biased;
                _ = added.changed() => {}
                () = leadership.next_tick(ROUND_INTERVAL) => {}
            }
        }
    }

    async fn write(&self, leadership: &Leadership) -> Result<(), Error> {
        let Self(replica) = self;
        let group = replica.group();
        let members = group
            .other_nodes()
            .into_iter()
            .chain([replica.node_id()])
            .filter_map(|node| group.member_info(node));
        let runs: Runs = members.map(|member| (member.id, (member.raft_id, member.boot.0))).collect();
        let known = replica.state().events.runs();
        let mut events =
            Vec::from_iter(replica.new_events.borrow().iter().take(EVENTS_PER_CHANGE_MAX).cloned());
        if events.is_empty() && runs == known {
            return Ok(());
        }
        let restarted =
            runs.iter().filter(|(node, run)| known.get(node).is_some_and(|before| before != *run));
        events.extend(restarted.map(|(&node, _)| (group.clock().now_ms(), Incident::Restart { node })));
        let list = EventList { events, runs };
        leadership.write(Entry::command::<Events>(Purpose::Ordinary, &list)?).await.stored()?;
        replica.new_events.send_modify(|events| events.retain(|event| !list.events.contains(event)));
        Ok(())
    }
}
