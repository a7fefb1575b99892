//! The leader's task that records each change of a consumer group's filters, so that timelines know which ones applied.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raftmq_raft::Purpose;
use tokio::time::Instant;

use crate::clients::{ClientRegistry, Connection, SubscriptionLookup};
use crate::consume::offsets::PendingOffsets;
use crate::consume::skips::step_command;
use crate::counters::traffic::Traffic;
use crate::error::Error;
use crate::leader::{Entry, LeaderTask, Leadership};
use crate::queue::filter::Filter;
use crate::replica::Replica;
use crate::state::{FilterTexts, HISTORY_FEATURE_LEVEL, ReadingStep, SkipCommand, Skips};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// All consumer groups are compared at this interval, as a deletion or a full table removes their records.
const REVIEW_INTERVAL: Duration = Duration::from_secs(30);
/// A full table empties itself. If the running filters alone fill it, they are written again only at this interval.
const REFILL_INTERVAL: Duration = Duration::from_secs(3600);
/// Longer filters are recorded as one that nobody can parse, which makes timelines say "unknown".
const FILTER_BYTES_MAX: usize = 8 << 10;

pub(crate) struct FilterRecorder<'a, C: Connection> {
    pub(crate) replica: &'a Replica,
    pub(crate) clients: &'a ClientRegistry<C>,
    pub(crate) offsets: &'a PendingOffsets,
    pub(crate) traffic: &'a Traffic,
}

impl<C: Connection> LeaderTask for FilterRecorder<'_, C> {
    async fn lead(&self, leadership: Leadership) {
        let mut due = BTreeSet::new();
        let mut review_at = Instant::now();
        let mut begin_at = Instant::now();
        self.replica.group().wait_for_first_feature_level().await;
        loop {
            let has_begun = self.replica.state().offsets.skips.has_begun();
            let due_at = if has_begun { review_at } else { begin_at };
            if due_at <= Instant::now() && self.begin(&leadership).await == Ok(true) {
                if !has_begun {
                    begin_at = Instant::now() + REFILL_INTERVAL;
                }
                review_at = Instant::now() + REVIEW_INTERVAL;
                due.extend(self.clients.consumer_groups());
            }
            while let Some(group) = due.pop_first() {
                if let Err(error) = self.record(&leadership, &group).await {
                    tracing::debug!(%error, group, "the filters of a consumer group cannot be recorded yet");
                    due.insert(group);
                    break;
                }
            }
            tokio::select! {
                biased;
                changed = self.clients.next_resubscribed(), if due.is_empty() => due = changed,
                () = leadership.next_tick(RETRY_INTERVAL) => {}
            }
        }
    }
}

impl<C: Connection> FilterRecorder<'_, C> {
    /// Returns false until the upgrade is finished.
    async fn begin(&self, leadership: &Leadership) -> Result<bool, Error> {
        let offsets = &self.replica.state().offsets;
        if self.replica.group().feature_level() >= HISTORY_FEATURE_LEVEL && !offsets.skips.has_begun() {
            let begin = SkipCommand::Begin { is_unread: offsets.count() + offsets.children.count() == 0 };
            leadership.write(Entry::command::<Skips>(Purpose::Consumption, &begin)?).await.stored()?;
        }
        Ok(offsets.skips.has_begun())
    }

    async fn record(&self, leadership: &Leadership, group: &str) -> Result<(), Error> {
        let state = self.replica.state();
        let mut commands = Vec::new();
        for (topic, filters) in self.running_filters(group) {
            if *state.offsets.skips.history(group, &topic).latest_filters() != filters {
                let queues = 0..state.topics.get(&topic).map_or(0, |known| known.queues());
                let cursors = queues
                    .filter_map(|id| {
                        let cursor = self.offsets.cursor(state, group, &topic, id).unwrap_or(0);
                        let pulled = self
                            .traffic
                            .last_pull(group, &topic, id)
                            .and_then(|pull| pull.offset.try_into().ok());
                        let end = pulled.unwrap_or(0).max(cursor);
                        (end > 0).then_some((id, cursor..end))
                    })
                    .collect();
                commands.extend(step_command(
                    self.replica,
                    group,
                    &topic,
                    ReadingStep::Filters { filters, cursors },
                ));
            }
        }
        for command in commands {
            leadership.write(Entry::command::<Skips>(Purpose::Consumption, &command)?).await.stored()?;
        }
        Ok(())
    }

    fn running_filters(&self, group: &str) -> BTreeMap<String, FilterTexts> {
        // Broadcasting consumers do not move the offsets of their consumer group.
        let audience = self.clients.audience(group, None).filter(|audience| !audience.is_broadcasting());
        let variants = audience.map(|audience| audience.variants).unwrap_or_default();
        let mut by_topic = BTreeMap::<_, FilterTexts>::new();
        for own in variants.iter().flat_map(|variant| variant.all()).filter(|own| own.filter.is_ok()) {
            let data = &own.data;
            by_topic
                .entry(data.topic.clone())
                .or_default()
                .insert((data.expression_type.clone(), data.expression.clone()));
        }
        for (topic, filters) in &mut by_topic {
            if variants.iter().any(|variant| variant.filter(topic) == Some(&Filter::All)) {
                filters.clear();
            } else if filters.iter().map(|(kind, expression)| kind.len() + expression.len()).sum::<usize>()
                > FILTER_BYTES_MAX
            {
                *filters = [("UNRECORDED".to_owned(), "?".to_owned())].into();
            }
        }
        by_topic
    }
}
