//! [`Roster`]: keeps the table of broadcasting consumers in step with the consumers that run.

use std::collections::BTreeSet;
use std::time::Duration;

use raftmq_raft::{Change, Purpose};

use crate::clients::{ClientRegistry, Connection, ConsumeType};
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::replica::Replica;
use crate::state::{Broadcaster, BroadcasterKey, Broadcasters, NamedCommand};

/// A consumer is forgotten after it has been stopped for this long.
const STOPPED_TIME_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// The table has at most this many pairs of a consumer and a topic.
const ENTRIES_MAX: usize = 200_000;
/// A change with this many entries fits the smallest segment, even with the longest names.
const COMMANDS_PER_CHANGE_MAX: usize = 32;

pub(crate) struct Roster<'a, C: Connection> {
    pub(crate) replica: &'a Replica,
    pub(crate) clients: &'a ClientRegistry<C>,
}

impl<C: Connection> Roster<'_, C> {
    /// Returns the names of the entries that the running consumers need.
    fn running(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for (group, kind) in self.clients.broadcasting_groups() {
            if !self.replica.state().groups.has(&group) {
                continue;
            }
            for (party, ids) in self.clients.parties(&group) {
                let assigns = kind == ConsumeType::Actively && party.topics().next().is_none();
                let existing =
                    party.topics().filter(|topic| self.replica.topic_or_light_queue(topic).is_ok());
                for topic in existing.map(Some).chain(assigns.then_some(None)) {
                    names.extend(
                        ids.iter().map(|id| BroadcasterKey { group: &group, topic, client_id: id }.name()),
                    );
                }
            }
        }
        names
    }

    /// Enters the consumers that have started. The cost depends only on the number of running consumers.
    pub(crate) async fn enter_running(&self, leadership: &Leadership) -> Result<(), Error> {
        let table = &self.replica.state().broadcasters;
        let since = self.replica.store().max_physical_offset();
        let mut commands = Vec::new();
        let mut count = table.count();
        for name in self.running() {
            match table.get(&name) {
                Some(known) if known.stopped_ms.is_none() => {}
                Some(known) => commands.push(NamedCommand::Put(Broadcaster {
                    name,
                    since: known.since,
                    stopped_ms: None,
                })),
                None => {
                    count += 1;
                    let new = Broadcaster { name, since, stopped_ms: None };
                    commands.extend((count <= ENTRIES_MAX).then_some(NamedCommand::Put(new)));
                }
            }
        }
        write(leadership, commands).await?;
        match count > ENTRIES_MAX {
            true => Err(Error::ChangeRejected(format!(
                "no more than {ENTRIES_MAX} subscriptions of broadcasting consumers can be remembered: run `raftmq group \
                 forget-stopped` for the consumer groups whose stopped consumers will not return"
            ))),
            false => Ok(()),
        }
    }

    /// Notes the consumers that have stopped. Removes those that stopped long ago, and those of deleted consumer groups.
    pub(crate) async fn review(&self, leadership: &Leadership) -> Result<(), Error> {
        let state = self.replica.state();
        let now_ms = self.replica.group().clock().now_ms();
        let is_old =
            |stopped_ms: i64| now_ms.saturating_sub(stopped_ms) > STOPPED_TIME_MAX.as_millis() as i64;
        let command = |known: Broadcaster| {
            if !state.groups.has(known.key().group) || known.stopped_ms.is_some_and(is_old) {
                return Some(NamedCommand::Delete { name: known.name });
            }
            known
                .stopped_ms
                .is_none()
                .then_some(NamedCommand::Put(Broadcaster { stopped_ms: Some(now_ms), ..known }))
        };
        write(leadership, self.stopped().into_iter().filter_map(command).collect()).await
    }

    /// Removes the stopped consumers of a consumer group, and returns their number.
    pub(crate) async fn forget_stopped(&self, leadership: &Leadership, group: &str) -> Result<usize, Error> {
        let mut stopped = self.stopped();
        stopped.retain(|known| known.key().group == group);
        let count = BTreeSet::from_iter(stopped.iter().map(|known| known.key().client_id)).len();
        write(
            leadership,
            stopped.into_iter().map(|known| NamedCommand::Delete { name: known.name }).collect(),
        )
        .await?;
        Ok(count)
    }

    fn stopped(&self) -> Vec<Broadcaster> {
        let running = self.running();
        let all = self.replica.state().broadcasters.all().into_iter();
        all.filter(|known| !running.contains(&known.name)).map(|known| Broadcaster::clone(&known)).collect()
    }
}

async fn write(leadership: &Leadership, commands: Vec<NamedCommand<Broadcaster>>) -> Result<(), Error> {
    for commands in commands.chunks(COMMANDS_PER_CHANGE_MAX) {
        if let Some(change) = Change::from_commands::<Broadcasters>(commands.iter().cloned())? {
            leadership.write(Entry::Change(Purpose::Consumption, change)).in_time().await?;
        }
    }
    Ok(())
}
