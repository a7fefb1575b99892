//! Keeps the spread of a topic current while gRPC producers need it. A planned change stores its spread itself, so a
//! comparison finds only new topics, and changes such as those of mqadmin. It asks the leaders, because a name server may be
//! outdated.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_broker::state::{RecordSet, SentQueues, Spread, Topic};
use raftmq_cluster::brokers::Brokers;
use raftmq_cluster::call::Call;
use raftmq_cluster::records::roster;
use tokio::time::{Instant, timeout};

use super::comparison_times::TopicComparison;
use super::group_context::GroupContext;
use crate::reply::Refusal;

/// A send starts a comparison in the background if the last one is this old.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(5);
/// A send waits for a comparison if the last one is this old.
const COMPARISON_AGE_MAX: Duration = Duration::from_secs(20);
/// The same if the stored spread may be wrong.
const DOUBTED_AGE_MAX: Duration = Duration::from_millis(500);
/// A new topic is on all its broker groups after this time.
const CREATION_TIME: Duration = Duration::from_secs(1);
const ANSWER_PATIENCE: Duration = Duration::from_millis(500);
/// Producers repeat a send within this time.
const FORMER_QUEUES_TIME: Duration = Duration::from_secs(20);

impl TopicComparison {
    fn is_older_than(&self, age: Duration) -> bool {
        self.ended_at.lock().is_none_or(|at| at.elapsed() > age)
    }
}

impl GroupContext {
    /// Returns once the stored spread of a topic is recent enough for a send.
    pub(crate) async fn refresh_spread(
        self: &Arc<Self>,
        topic: &str,
        is_doubted: bool,
    ) -> Result<(), Refusal> {
        let comparison = self.comparison_times.of(topic, &self.state.topics);
        let age_max =
            if is_doubted || !self.state.spreads.has(topic) { DOUBTED_AGE_MAX } else { COMPARISON_AGE_MAX };
        if comparison.is_older_than(age_max) {
            let mut turn = comparison.turn.lock().await;
            if comparison.is_older_than(age_max) {
                Box::pin(self.run_comparison(topic, &comparison, &mut turn)).await?;
            }
        } else if comparison.is_older_than(COMPARISON_INTERVAL)
            && let Ok(mut turn) = comparison.turn.clone().try_lock_owned()
        {
            let context = self.clone();
            let topic = topic.to_owned();
            // After a failure, the next send starts another one.
            raftmq_world::spawn(async move { context.run_comparison(&topic, &comparison, &mut turn).await });
        }
        Ok(())
    }

    async fn run_comparison(
        &self,
        topic: &str,
        comparison: &TopicComparison,
        former_since: &mut Option<Instant>,
    ) -> Result<(), Refusal> {
        self.store_spread(topic, former_since).await?;
        *comparison.ended_at.lock() = Some(Instant::now());
        Ok(())
    }

    async fn store_spread(&self, topic: &str, former_since: &mut Option<Instant>) -> Result<(), Refusal> {
        let stored = self.state.spreads.get(topic);
        let old = self.state.spread_of(topic);
        let Some(brokers) = self.process.brokers() else {
            return old
                .map(drop)
                .ok_or_else(|| Refusal::unavailable("this node is still starting: try again"));
        };
        if old.as_ref().is_none_or(|old| old.next.is_none()) {
            let found = self.find_queues(&brokers, topic, old.as_ref().map(|old| &old.queues)).await;
            if stored != old {
                *former_since = None;
            }
            let is_recent = former_since.get_or_insert_with(Instant::now).elapsed() < FORMER_QUEUES_TIME;
            let former = old.filter(|_| is_recent).map(|old| old.former.clone()).unwrap_or_default();
            let new = found.map(|queues| Spread { topic: topic.to_owned(), queues, former, next: None });
            self.broker.replace_spread(topic, stored, new).await?;
        }
        Ok(())
    }

    /// A silent broker group keeps its `known` queues until it is given up. Returns `None` if a broker takes sends of the topic
    /// to which none can be relayed, because then only the producers can choose.
    async fn find_queues(
        &self,
        brokers: &Brokers,
        topic: &str,
        known: Option<&SentQueues>,
    ) -> Option<SentQueues> {
        let listed = self.listed_queues(topic).await;
        if !listed.brokers().all(|broker| self.reaches(broker)) {
            return None;
        }
        let known = known.unwrap_or(&listed);
        let directory = brokers.directory(false).await;
        let names: BTreeSet<_> =
            directory.addresses.keys().map(String::as_str).chain(known.brokers()).collect();
        let query = Call::SentQueues(topic.to_owned());
        let count_on = async |broker: &str| {
            let count = match timeout(ANSWER_PATIENCE, brokers.call(&directory, broker, &query)).await {
                Ok(Ok(count)) => count,
                _ if self.recorder().read(|set| roster::is_in_service(set, broker)) == Some(false) => 0,
                _ => known.of(broker),
            };
            (broker.to_owned(), count)
        };
        let asked: Vec<_> = names
            .into_iter()
            .filter(|broker| self.reaches(broker) && !self.is_retired(broker))
            .map(count_on)
            .collect();
        let found: SentQueues = join_all(asked).await.into_iter().collect();
        // As in RocketMQ, a topic that is read-only everywhere still stores the sends of old routes.
        Some(if found == SentQueues::default() { known.clone() } else { found })
    }
}

/// Stores the spreads of FIFO topics and of parents before their first send, when one of their broker groups may be down. That send
/// still makes a comparison of its own. Runs until the task is aborted.
pub(crate) async fn compare_new_topics(context: Arc<GroupContext>) {
    let state = &context.state;
    let mut compared = None;
    let mut due: Vec<Arc<Topic>> = Vec::new();
    loop {
        context.process.wait_for_tick(CREATION_TIME).await;
        for topic in std::mem::take(&mut due) {
            let comparison = context.comparison_times.of(&topic.name, &state.topics);
            if context.store_spread(&topic.name, &mut *comparison.turn.lock().await).await.is_err() {
                compared = None;
                break;
            }
        }
        let versions = Some([state.topics.version(), context.recorder().read(RecordSet::last_number)]);
        if versions != compared && context.is_leader() && context.has_neighbours() {
            compared = versions;
            due = state.topics.all();
            due.retain(|topic| (topic.is_parent() || topic.is_fifo()) && !state.spreads.has(&topic.name));
        }
    }
}
