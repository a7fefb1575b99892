//! One member's part in a change of the queues of topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_api::Problem;
use raftmq_broker::metadata::{Definition, GroupChange, PermissionChange, TopicChange};
use raftmq_broker::state::{Barrier, BroadcasterKey, Reshaping, RoutePhase, Spread, Stage, Topic, perm};
use raftmq_cluster::call::{AddedQueues, Laggard, PhaseQuery, TopicShape};
use tokio::time::sleep;

use super::local::{LocalMember, problem_of};
use super::messages::unreadable;

/// One call names or changes this many topics at most, so that it is answered within its time limit.
const TOPICS_PER_CALL_MAX: usize = 50;
/// A delayed message or a transaction that got a queue before its removal is in that queue after this time.
const DELIVERY_TIME: Duration = Duration::from_millis(500);

impl LocalMember {
    /// Returns the next names of the topics of applications.
    pub(super) fn topic_names_after(&self, after: &str) -> Result<Vec<String>, Problem> {
        self.leadership()?;
        let topics = self.state().topics.all();
        let later = topics[topics.partition_point(|topic| topic.name.as_str() <= after)..].iter();
        let names = later.map(|topic| &topic.name).filter(|name| self.is_application_topic(name));
        Ok(names.take(TOPICS_PER_CALL_MAX).cloned().collect())
    }

    /// Describes those of the named topics of applications that this broker group has.
    pub(super) fn shapes(&self, names: &[String]) -> Result<BTreeMap<String, TopicShape>, Problem> {
        self.leadership()?;
        let topics = names
            .iter()
            .filter(|name| self.is_application_topic(name))
            .filter_map(|name| self.state().topics.get(name));
        let known = self.state().broadcasters.all();
        let shape = |topic: Arc<Topic>| {
            let readers = self.broker().readers_of(&topic.name);
            let keys = known.iter().map(|known| known.key());
            let of_topic =
                keys.filter(|key| key.topic == Some(&topic.name) && self.state().groups.has(key.group));
            let broadcasters: BTreeSet<_> =
                of_topic.map(|key| (key.group.to_owned(), key.client_id.to_owned())).collect();
            let groups =
                BTreeSet::from_iter(readers.iter().chain(broadcasters.iter().map(|(group, _)| group)));
            let definitions =
                groups.into_iter().flat_map(|group| self.definitions_of_reader(group, &topic.name)).collect();
            (
                topic.name.clone(),
                TopicShape {
                    topic: Arc::unwrap_or_clone(topic),
                    is_closed: self.broker().is_closed_to_producers(),
                    readers,
                    broadcasters,
                    definitions,
                },
            )
        };
        Ok(topics.map(shape).collect())
    }

    fn definitions_of_reader(&self, group: &str, topic: &str) -> impl Iterator<Item = Definition> + use<> {
        let settings = self.state().groups.get(group).map(Arc::unwrap_or_clone).map(Definition::Group);
        let mode =
            Some(self.broker().consumer_groups().request_mode(group, topic)).filter(|mode| mode.is_pop);
        settings.into_iter().chain(mode.map(Definition::RequestMode))
    }

    /// Lets consumers read queues to which no producer sends yet.
    pub(super) async fn add_queues(&self, added: AddedQueues) -> Result<(), Problem> {
        let AddedQueues { shape: TopicShape { topic, readers, broadcasters, definitions, .. }, queues } =
            added;
        let name = topic.name.clone();
        self.server.recorder().note_reshaping(&name).await;
        // This comes first, as the leader would otherwise take a running consumer for one that has just chosen its place.
        let keys = broadcasters.iter().map(|(group, client_id)| BroadcasterKey {
            group,
            topic: Some(&name),
            client_id,
        });
        self.broker().adopt_broadcasters(keys.collect()).await.map_err(problem_of)?;
        let new =
            Topic { read_queues: queues, write_queues: queues, perm: topic.perm & !perm::WRITE, ..topic };
        if !self.state().topics.has(&name) {
            self.keep_orderly(&definitions).await?;
        }
        self.inherit([vec![Definition::Topic(new)], definitions].concat()).await?;
        let read_queues = self.existing_topic(&name)?.read_queues.max(queues).cast_signed();
        // This also registers a topic that was just inherited.
        let change = TopicChange {
            name,
            read_queues: Some(read_queues),
            is_coordinated: true,
            ..TopicChange::default()
        };
        self.server.change_topic(&change).await.map_err(problem_of)?;
        self.broker().begin_topic(&change.name, &readers).await.map_err(problem_of)
    }

    /// Makes the readers of a new topic orderly, if they are so where the topic comes from.
    async fn keep_orderly(&self, definitions: &[Definition]) -> Result<(), Problem> {
        for definition in definitions {
            if let Definition::Group(other) = definition
                && other.consume_message_orderly
                && self.state().groups.get(&other.name).is_some_and(|own| !own.consume_message_orderly)
            {
                let change =
                    GroupChange { consume_message_orderly: Some(true), ..GroupChange::new(&other.name) };
                self.broker().consumer_groups().change_group(&change).await.map_err(problem_of)?;
            }
        }
        Ok(())
    }

    pub(super) async fn prepare_barriers(&self, reshapings: Vec<Reshaping>) -> Result<(), Problem> {
        let recorder = self.server.recorder();
        join_all(reshapings.iter().map(|reshaping| recorder.note_reshaping(&reshaping.topic))).await;
        let prepared =
            join_all(reshapings.into_iter().map(|reshaping| self.broker().prepare_barrier(reshaping))).await;
        prepared.into_iter().collect::<Result<(), _>>().map_err(problem_of)
    }

    pub(super) async fn prepare_spreads(&self, spreads: Vec<Spread>) -> Result<(), Problem> {
        self.broker().prepare_spreads(spreads).await.map_err(problem_of)
    }

    pub(super) fn sent_queues(&self, topic: &str) -> Result<u32, Problem> {
        self.leadership()?;
        let topic = self.state().topics.get(topic).filter(|_| !self.broker().is_closed_to_producers());
        Ok(topic.map_or(0, |topic| topic.sent_queues()))
    }

    /// Gives the next topics of a change their new queues. Returns true if all topics have them.
    pub(super) async fn switch_topics(&self, id: u64) -> Result<bool, Problem> {
        let barriers = self.barriers();
        let prepared =
            barriers.iter().filter(|barrier| barrier.reshaping.id == id && barrier.stage == Stage::Prepared);
        let changes: Vec<_> = prepared
            .filter_map(|barrier| self.switch_of(&barrier.reshaping))
            .take(TOPICS_PER_CALL_MAX)
            .collect();
        let results = join_all(changes.iter().map(|change| self.server.change_topic(change))).await;
        results.into_iter().collect::<Result<(), _>>().map_err(problem_of)?;
        self.server.recorder().note_queues(&changes).await;
        if changes.is_empty() {
            self.advance_barriers(id, Stage::Switched).await?;
        }
        Ok(changes.is_empty())
    }

    /// Returns `None` if the topic needs no change, or was deleted meanwhile.
    fn switch_of(&self, Reshaping { topic, before, after, .. }: &Reshaping) -> Option<TopicChange> {
        let topic = self
            .state()
            .topics
            .get(topic)
            .filter(|topic| before != after && topic.sent_queues() != *after)?;
        let write = if *after > 0 { perm::WRITE } else { 0 };
        Some(TopicChange {
            name: topic.name.clone(),
            read_queues: Some(topic.read_queues.max(*after).cast_signed()),
            write_queues: (*after > 0).then_some(after.cast_signed()),
            permission: Some(PermissionChange::ReadWrite(topic.perm & perm::READ | write)),
            is_coordinated: true,
            ..TopicChange::default()
        })
    }

    pub(crate) fn barriers(&self) -> Vec<Arc<Barrier>> {
        self.state().barriers.all()
    }

    pub(crate) async fn advance_barriers(&self, id: u64, stage: Stage) -> Result<(), Problem> {
        self.broker().advance_barriers(id, stage).await.map_err(problem_of)
    }

    pub(crate) async fn release_readers(
        &self,
        barrier: &Barrier,
        readers: Vec<(String, RoutePhase)>,
    ) -> Result<(), Problem> {
        self.broker().release_readers(barrier, readers).await.map_err(problem_of)
    }

    /// Returns the first unconsumed phase for each query. A barrier is gone only when all its readers have passed it. May
    /// block on the disk.
    pub(super) fn phases(&self, queries: &[PhaseQuery]) -> Result<Vec<RoutePhase>, Problem> {
        self.leadership()?;
        let phase = |PhaseQuery { topic, id, group }: &PhaseQuery| match self.state().barriers.get(topic, *id)
        {
            Some(barrier) => self.broker().first_unconsumed_phase(&barrier, group).map_err(unreadable),
            None => Ok(RoutePhase::New),
        };
        queries.iter().map(phase).collect()
    }

    /// Returns the topics in which the orderly consumers of a consumer group may be waiting at a barrier.
    pub(super) fn held_topics(&self, group: &str) -> Vec<String> {
        let has_order = self
            .state()
            .groups
            .get(group)
            .is_some_and(|group| group.consume_message_orderly || group.lite().is_some());
        let is_orderly = has_order || self.broker().locks().has_locks(group);
        let barriers =
            self.barriers().into_iter().filter(|barrier| is_orderly && barrier.held.contains_key(group));
        let mut topics: Vec<_> = barriers.map(|barrier| barrier.reshaping.topic.clone()).collect();
        topics.dedup();
        topics
    }

    /// Removes the queues of a topic that take no sends. Returns a reader that has not finished them yet instead,
    /// if there is one.
    pub(super) async fn trim_topic(&self, name: String) -> Result<Option<Laggard>, Problem> {
        let topic = self.state().topics.get(&name).filter(|topic| topic.sent_queues() > 0);
        let Some(topic) = topic.filter(|topic| topic.write_queues < topic.read_queues) else {
            return Ok(None);
        };
        let set_read_queues = async |count: u32| {
            let change = TopicChange {
                name: name.clone(),
                read_queues: Some(count.cast_signed()),
                is_coordinated: true,
                ..TopicChange::default()
            };
            self.server.change_topic(&change).await.map_err(problem_of)?;
            self.server.recorder().note_queues(&[change]).await;
            Ok::<_, Problem>(())
        };
        if let Some(reader) = self.reader_of_removed_queues(&topic).await? {
            return Ok(Some(reader));
        }
        set_read_queues(topic.write_queues).await?;
        sleep(DELIVERY_TIME).await;
        let reader = self.reader_of_removed_queues(&topic).await;
        if !matches!(reader, Ok(None)) {
            set_read_queues(topic.read_queues).await?;
        }
        reader
    }

    async fn reader_of_removed_queues(&self, topic: &Arc<Topic>) -> Result<Option<Laggard>, Problem> {
        let checked = topic.clone();
        let group = self.on_thread(move |member| Ok(member.group_in_removed_queues(&checked))).await?;
        let broadcaster = self.lagging_broadcaster(std::slice::from_ref(topic)).await?;
        Ok(group.map(Laggard::Group).or(broadcaster))
    }

    fn group_in_removed_queues(&self, topic: &Topic) -> Option<String> {
        let is_bound =
            |group: &str| self.state().groups.get(group).is_some_and(|group| group.lite().is_some());
        let lags = |group: &String| {
            !is_bound(group)
                && (topic.write_queues..topic.read_queues)
                    .any(|queue| self.is_behind(group, &topic.name, queue))
        };
        let awaited = || {
            self.awaited_backlog(|start| start.topic == topic.name && start.queue_id >= topic.write_queues)
        };
        self.broker().readers_of(&topic.name).into_iter().find(lags).or_else(|| Some(awaited()?.group))
    }
}
