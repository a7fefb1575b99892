//! [`Roster`]: keeps the table of broadcasting consumers in step with the consumers that run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raftmq_raft::{Change, Purpose};

use crate::clients::{ClientRegistry, Connection, ConsumeType, SubscriptionLookup};
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::limits::BROADCASTERS_MAX;
use crate::replica::Replica;
use crate::state::{BroadcastPlace, Broadcaster, BroadcasterKey, Named, NamedCommand, NamedTable};

/// A consumer is forgotten after it has been stopped for this long.
pub(crate) const STOPPED_TIME_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

pub(crate) struct Roster<'a, C: Connection> {
    pub(crate) replica: &'a Replica,
    pub(crate) clients: &'a ClientRegistry<C>,
}

impl<C: Connection> Roster<'_, C> {
    /// Returns the names of the entries that the heartbeats of the running consumers call for.
    pub(crate) fn running(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for (group, kind) in self.clients.broadcasting_groups() {
            if !self.replica.state().groups.has(&group) {
                continue;
            }
            for (variant, ids) in self.clients.variants(&group) {
                let assigns = kind == ConsumeType::Actively && variant.topics().next().is_none();
                let existing =
                    variant.topics().filter(|topic| self.replica.topic_or_light_queue(topic).is_ok());
                for topic in existing.map(Some).chain(assigns.then_some(None)) {
                    names.extend(
                        ids.iter().map(|client_id| BroadcasterKey { group: &group, topic, client_id }.name()),
                    );
                }
            }
        }
        names
    }

    fn addition(&self, name: String, first_queues: u32) -> NamedCommand<Broadcaster> {
        let since = self.replica.store().max_physical_offset();
        let value =
            Broadcaster { name, since, stopped_ms: None, first_queues, begun_queues: BTreeSet::new() };
        NamedCommand::Add { value, max: BROADCASTERS_MAX as u32 }
    }

    /// Enters consumers that another broker group knows. All queues of their topic on this broker group are new to them.
    pub(crate) async fn adopt(
        &self,
        leadership: &Leadership,
        keys: Vec<BroadcasterKey<'_>>,
    ) -> Result<(), Error> {
        let missing = keys
            .into_iter()
            .map(BroadcasterKey::name)
            .filter(|name| !self.replica.state().broadcasters.has(name));
        let commands = missing.map(|name| self.addition(name, 0)).collect();
        write_in_parts(leadership, commands).await
    }

    /// Stores the new queues in which consumers have saved an offset, and forgets those whose consumers have left before that.
    pub(crate) async fn enter_begun_queues(&self, leadership: &Leadership) -> Result<(), Error> {
        let state = self.replica.state();
        let mut changed = BTreeMap::new();
        let mut finished = Vec::new();
        for (queue, is_saved) in state.broadcast_pulls.begun() {
            let is_connected = |known: &Arc<Broadcaster>| {
                self.clients.client_id(known.key().group, queue.connection).is_some()
            };
            match state.broadcasters.get(&queue.name).filter(is_connected) {
                Some(_) if !is_saved => continue,
                Some(known) => {
                    let entry =
                        changed.entry(queue.name.clone()).or_insert_with(|| Broadcaster::clone(&known));
                    entry.begun_queues.insert(queue.queue_id);
                }
                None => {}
            }
            finished.push(queue);
        }
        write_in_parts(leadership, changed.into_values().map(NamedCommand::Put).collect()).await?;
        finished.iter().for_each(|queue| state.broadcast_pulls.forget(queue));
        Ok(())
    }

    /// Enters the consumers that have started. The cost depends only on the number of running consumers.
    pub(crate) async fn enter_running(&self, leadership: &Leadership) -> Result<(), Error> {
        let mut names = self.running();
        names.append(&mut self.replica.state().broadcast_pulls.take_assigned());
        self.enter(leadership, names).await
    }

    pub(crate) async fn enter(&self, leadership: &Leadership, names: BTreeSet<String>) -> Result<(), Error> {
        let table = &self.replica.state().broadcasters;
        let mut commands = Vec::new();
        let mut count = table.count();
        for name in names {
            match table.get(&name) {
                Some(known) if known.stopped_ms.is_none() => {}
                Some(known) => commands
                    .push(NamedCommand::Put(Broadcaster { stopped_ms: None, ..Broadcaster::clone(&known) })),
                None => {
                    count += 1;
                    let topic = BroadcasterKey::of_name(&name)
                        .topic
                        .and_then(|topic| self.replica.topic_or_light_queue(topic).ok());
                    let queues = topic.map_or(0, |topic| topic.read_queues);
                    commands.extend((count <= BROADCASTERS_MAX).then(|| self.addition(name, queues)));
                }
            }
        }
        write_in_parts(leadership, commands).await?;
        match count > BROADCASTERS_MAX {
            true => Err(Error::ChangeRejected(format!(
                "the broker cannot remember more than {BROADCASTERS_MAX} subscriptions of broadcasting \
                 consumers: run `raftmq group forget-stopped` for the consumer groups whose stopped \
                 consumers will not return"
            ))),
            false => Ok(()),
        }
    }

    /// Notes the consumers that have stopped. Removes those that stopped long ago, and those of deleted consumer groups and topics.
    pub(crate) async fn review(&self, leadership: &Leadership) -> Result<(), Error> {
        let state = self.replica.state();
        let now_ms = self.replica.group().clock().now_ms();
        let is_old =
            |stopped_ms: i64| now_ms.saturating_sub(stopped_ms) > STOPPED_TIME_MAX.as_millis() as i64;
        let command = |known: Broadcaster| {
            // The entry that a consumer with assigned queues has for a topic goes with the consumer's main entry.
            let main = state.broadcasters.get(&known.key().assigning_name());
            let stopped_ms = main.map_or(known.stopped_ms, |main| main.stopped_ms);
            // An adopted consumer can be entered just before its topic, so this waits for the second review.
            let has_lost_topic = known.stopped_ms.is_some()
                && known.key().topic.is_some_and(|topic| self.replica.topic_or_light_queue(topic).is_err());
            if !state.groups.has(known.key().group) || has_lost_topic || stopped_ms.is_some_and(is_old) {
                return Some(NamedCommand::Delete { name: known.name });
            }
            known
                .stopped_ms
                .is_none()
                .then_some(NamedCommand::Put(Broadcaster { stopped_ms: Some(now_ms), ..known }))
        };
        write_in_parts(leadership, self.stopped().into_iter().filter_map(command).collect()).await?;
        self.remove_ended_places(leadership, None).await
    }

    /// `forgotten` is a consumer group whose unnamed places end early.
    async fn remove_ended_places(
        &self,
        leadership: &Leadership,
        forgotten: Option<&str>,
    ) -> Result<(), Error> {
        let state = self.replica.state();
        let now_ms = self.replica.group().clock().now_ms();
        let ended = state.broadcast_places.all().into_iter().filter(|place| match place.expires_ms {
            Some(expires_ms) => {
                let BroadcasterKey { group, topic, .. } = BroadcasterKey::of_name(&place.name);
                expires_ms <= now_ms
                    || forgotten == Some(group)
                    || !state.groups.has(group)
                    || topic.is_some_and(|topic| self.replica.topic_or_light_queue(topic).is_err())
            }
            None => !state.broadcasters.has(&place.name),
        });
        let deletions = ended.map(|place| NamedCommand::Delete { name: place.name.clone() }).collect();
        write_in_parts::<BroadcastPlace>(leadership, deletions).await
    }

    /// Removes the stopped consumers of a consumer group, and returns their client ids.
    pub(crate) async fn forget_stopped(
        &self,
        leadership: &Leadership,
        group: &str,
    ) -> Result<BTreeSet<String>, Error> {
        let mut stopped = self.stopped();
        stopped.retain(|known| known.key().group == group);
        let places = self.replica.state().broadcast_places.of_group(group);
        let unnamed =
            places.iter().map(|place| BroadcasterKey::of_name(&place.name)).filter(|key| key.is_unnamed());
        let ids =
            stopped.iter().map(Broadcaster::key).chain(unnamed).map(|key| key.client_id.to_owned()).collect();
        write_in_parts::<Broadcaster>(
            leadership,
            stopped.into_iter().map(|known| NamedCommand::Delete { name: known.name }).collect(),
        )
        .await?;
        self.remove_ended_places(leadership, Some(group)).await?;
        Ok(ids)
    }

    fn stopped(&self) -> Vec<Broadcaster> {
        let running = self.running();
        let all = self.replica.state().broadcasters.all().into_iter();
        all.filter(|known| !known.key().is_among(&running)).map(Arc::unwrap_or_clone).collect()
    }
}

pub(crate) async fn write_in_parts<T: Named>(
    leadership: &Leadership,
    commands: Vec<NamedCommand<T>>,
) -> Result<(), Error> {
    write_in_parts_for(Purpose::Consumption, leadership, commands).await
}

pub(crate) async fn write_in_parts_for<T: Named>(
    purpose: Purpose,
    leadership: &Leadership,
    commands: Vec<NamedCommand<T>>,
) -> Result<(), Error> {
    for commands in commands.chunks(T::PER_CHANGE_MAX) {
        if let Some(change) = Change::from_commands::<NamedTable<T>>(commands.iter().cloned())? {
            leadership.write(Entry::Change(purpose, change)).in_time().await?;
        }
    }
    Ok(())
}
