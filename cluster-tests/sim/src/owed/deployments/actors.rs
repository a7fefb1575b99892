//! The consumers and the operator of a base group and its lanes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use raftmq_api::{ChangeGroup, CreateGroup, DeleteGroup, DeleteOffsets, DiscardDeferred, GetGroup};

use super::model::{BASE, DEFERRED, Group, LANE_DELETED, LAST_TOPIC, Model, RATE_LIMIT, Version};
use crate::owed::consumer::Consumer;
use crate::owed::controller::Controller;
use crate::owed::event::Event;
use crate::owed::operator;
use crate::owed::session::Session;
use crate::owed::step::*;
use crate::owed::violation::Rule;

const HEARTBEAT_INTERVAL_MS: i64 = 20_000;
/// The leader looks at the consumers and the lanes once a second, so it has recorded a change after this time.
const NOTICE_MS: u64 = 1300;
const LEASE_S: u32 = 5;
const IDLE_TIME: &str = "2s";
/// A new leader waits for 35 s before it takes a lane to have no consumers.
const IDLE_TIMEOUT_S: u32 = 45;
/// Once nothing is owed, an ended lane can be deleted within this many attempts.
const DELETION_ATTEMPTS: u32 = 5;
/// The pauses of healthy consumers at the end. The last pop of a consumer group counts for six seconds.
const DRAIN_PAUSES_S: [u32; 12] = [2, 4, 2, 2, 2, 2, 4, 4, 4, 4, 10, 20];

pub(in crate::owed) struct DeploymentActors {
    controller: Controller,
    model: Model,
    consumers: BTreeMap<Client, Consumer>,
    /// The running consumers that have sent no heartbeat since the last outage.
    unregistered: BTreeSet<Client>,
    next_heartbeat_ms: i64,
    batches: usize,
    isolates_lanes: bool,
}

fn require(rule: Rule, holds: bool, what: impl FnOnce() -> String) -> Result<()> {
    if holds { Ok(()) } else { Err(rule.broken(what()).into()) }
}

async fn show(session: &mut Session, group: usize) -> Result<raftmq_api::Group> {
    let request = GetGroup { group: session.names.group(group) };
    session.api(request).await?.context("a consumer group is not shown")
}

/// Makes a change that the broker has to accept. The broker stores it as `attribute`.
async fn change(session: &mut Session, group: usize, attribute: &str, change: ChangeGroup) -> Result<()> {
    let change = ChangeGroup { group: session.names.group(group), ..change };
    require(Rule::Refusal, session.act(change.clone()).await?, || format!("{change:?} is refused"))?;
    session.used.insert(attribute.to_owned());
    Ok(())
}

impl DeploymentActors {
    pub(in crate::owed) fn new(controller: Controller) -> Self {
        Self {
            controller,
            model: Model::default(),
            consumers: BTreeMap::new(),
            unregistered: BTreeSet::new(),
            next_heartbeat_ms: 0,
            batches: 0,
            isolates_lanes: false,
        }
    }

    /// Gives the base group offsets at the beginning of all queues.
    pub(in crate::owed) async fn open(&mut self, session: &mut Session) -> Result<()> {
        self.model.groups.insert(BASE, Group { name: session.names.group(BASE), ..Group::default() });
        for topic in 0..TOPICS {
            operator::reset(session, BASE, topic, Target::First, Via::Api).await?;
        }
        Ok(())
    }

    pub(in crate::owed) fn apply_events(&mut self, session: &mut Session) -> Result<()> {
        for (time_ms, event) in std::mem::take(&mut session.events) {
            self.model.apply(time_ms, event, &session.ids)?;
        }
        session.used.extend(self.model.situations.drain(..).map(str::to_owned));
        Ok(())
    }

    pub(in crate::owed) async fn wait(&mut self, session: &mut Session, seconds: u32) -> Result<()> {
        for _ in 0..seconds {
            self.send_due_heartbeats(session).await?;
            self.controller.pause(1000).await?;
        }
        Ok(())
    }

    async fn send_due_heartbeats(&mut self, session: &mut Session) -> Result<()> {
        if session.now_ms() >= self.next_heartbeat_ms {
            self.next_heartbeat_ms = session.now_ms() + HEARTBEAT_INTERVAL_MS;
            self.unregistered.extend(self.consumers.keys());
            self.register_all(session).await?;
        }
        Ok(())
    }

    async fn register_all(&mut self, session: &mut Session) -> Result<()> {
        for client in std::mem::take(&mut self.unregistered) {
            self.consumers[&client].send_heartbeat(session).await?;
        }
        Ok(())
    }

    /// Stops all consumers if an outage would cut them off for longer than a failover takes.
    pub(in crate::owed) async fn prepare_outage(&mut self, session: &mut Session, step: &Step) -> Result<()> {
        self.register_all(session).await?;
        if *step == (Step::ChangeLeader { how: LeaderChange::ToRebuiltMember }) {
            self.stop_all(session, |_| true);
        }
        self.model.note_outage(session.now_ms());
        Ok(())
    }

    /// The new leader hears of each consumer only when that consumer reads, or with its next regular heartbeat.
    pub(in crate::owed) fn note_outage(&mut self, session: &mut Session, step: &Step) {
        if matches!(step, Step::Restart { .. } | Step::ChangeLeader { how: LeaderChange::Kill }) {
            self.consumers.values().for_each(|consumer| consumer.disconnect(session));
        }
        self.unregistered.extend(self.consumers.keys());
        self.next_heartbeat_ms = session.now_ms() + HEARTBEAT_INTERVAL_MS;
    }

    pub(in crate::owed) async fn execute(&mut self, session: &mut Session, step: DeployStep) -> Result<()> {
        tracing::info!("{step:?}");
        self.send_due_heartbeats(session).await?;
        match step {
            DeployStep::UseProtocol { protocol } if self.consumers.is_empty() => {
                self.model.protocol = protocol
            }
            DeployStep::UseIsolation => self.isolates_lanes = true,
            DeployStep::Start { client, filter, drops_topic } if self.exists(client.group) => {
                let drops_topic = drops_topic && client.group == BASE;
                self.start(session, client, Version { filter, drops_topic, is_drained: false }).await?;
                self.controller.pause(NOTICE_MS).await?;
                self.model.pin_contested();
            }
            DeployStep::Stop { client } => {
                self.register_all(session).await?;
                self.stop_all(session, |running| running == client);
                self.controller.pause(NOTICE_MS).await?;
            }
            DeployStep::Consume { client, topic, verdicts } => {
                Box::pin(self.consume(session, client, topic, &verdicts)).await?;
                self.check_lag(session, client.group).await?;
            }
            DeployStep::SetRule { lane, rule } => Box::pin(self.set_rule(session, lane, rule)).await?,
            DeployStep::EndLane { lane } if self.is_open(lane) => {
                change(session, lane, "lane.ended", ChangeGroup { end_lane: true, ..Default::default() })
                    .await?;
                self.note_end(lane);
            }
            DeployStep::AbandonLane { lane } if self.is_open(lane) => {
                Box::pin(self.abandon(session, lane)).await?
            }
            DeployStep::Pause { group, is_on } if self.is_open(group) => {
                self.pause(session, group, is_on).await?
            }
            DeployStep::Limit { group, is_on } if self.is_open(group) => {
                self.limit(session, group, is_on).await?
            }
            DeployStep::Drain { client, is_on } => self.drain_consumer(session, client, is_on).await?,
            DeployStep::DeleteOffsets => Box::pin(self.delete_offsets(session)).await?,
            DeployStep::DiscardDeferred { group } if self.is_open(group) => {
                Box::pin(self.discard(session, group)).await?;
            }
            DeployStep::Replay => {
                Box::pin(self.reset(session, Target::First)).await?;
                self.model.note_replay(0);
            }
            DeployStep::SkipBacklog => {
                Box::pin(self.reset(session, Target::Last)).await?;
                self.model.note_skipped(0);
            }
            DeployStep::DeleteLane { lane } if self.exists(lane) => {
                Box::pin(self.delete_lane(session, lane)).await?;
            }
            _ => {}
        }
        Ok(())
    }

    fn exists(&self, group: usize) -> bool {
        self.model.groups.get(&group).is_some_and(|group| !group.is_deleted)
    }

    async fn reset(&mut self, session: &mut Session, target: Target) -> Result<()> {
        self.register_all(session).await?;
        self.apply_events(session)?;
        operator::reset(session, BASE, 0, target, Via::Api).await?;
        require(Rule::Refusal, !session.events.is_empty(), || format!("the reset to {target:?} is refused"))
    }

    /// Returns true if the lane is deleted. The messages that it had stay owed to its base group.
    async fn delete_lane(&mut self, session: &mut Session, lane: usize) -> Result<bool> {
        self.stop_all(session, |client| client.group == lane);
        self.controller.pause(NOTICE_MS).await?;
        let is_deleted = session.act(DeleteGroup { group: session.names.group(lane), broker: None }).await?;
        require(Rule::Refusal, !is_deleted || !self.is_open(lane), || {
            format!("the running lane {lane} is deleted")
        })?;
        self.group_mut(lane).is_deleted = is_deleted;
        session.used.extend(is_deleted.then(|| LANE_DELETED.to_owned()));
        Ok(is_deleted)
    }

    /// Returns true for the base group, and for a lane that exists and has not ended.
    fn is_open(&self, group: usize) -> bool {
        self.model.groups.get(&group).is_some_and(|group| !group.has_ended)
    }

    fn group_mut(&mut self, group: usize) -> &mut Group {
        self.model.groups.entry(group).or_default()
    }

    fn stop_all(&mut self, session: &mut Session, is_chosen: impl Fn(Client) -> bool) {
        for (client, consumer) in self.consumers.iter_mut().filter(|(client, _)| is_chosen(**client)) {
            consumer.crash(session);
            self.model.set_version(*client, None);
        }
    }

    async fn start(&mut self, session: &mut Session, client: Client, version: Version) -> Result<()> {
        self.register_all(session).await?;
        self.stop_all(session, |running| running == client);
        let consumer =
            self.consumers.entry(client).or_insert_with(|| Consumer::new(client.group, client.index));
        consumer.protocol = self.model.protocol;
        consumer.filter = version.filter;
        consumer.drops_topic = version.drops_topic;
        self.model.set_version(client, Some(version));
        consumer.start(session).await
    }

    /// Lets a running consumer read a topic to which it subscribes, and returns true if it gets a message.
    async fn consume(
        &mut self,
        session: &mut Session,
        client: Client,
        topic: usize,
        verdicts: &[Verdict],
    ) -> Result<bool> {
        let filter = self.model.version_of(client).and_then(|version| version.filter_of(topic));
        let Some((consumer, filter)) = self.consumers.get_mut(&client).zip(filter) else { return Ok(false) };
        if self.unregistered.remove(&client) {
            consumer.send_heartbeat(session).await?;
        }
        self.model.note_read(client, topic, filter);
        if consumer.protocol == Protocol::Pull && verdicts.contains(&Verdict::Hang) {
            self.model.note_held_commit(client.group);
        }
        self.batches += 1;
        Box::pin(consumer.consume(session, (self.batches, topic), LEASE_S, verdicts)).await?;
        let mut events = session.events.iter();
        let has_messages =
            events.any(|(_, event)| matches!(event, Event::Received(batch) if !batch.messages.is_empty()));
        self.apply_events(session).map(|()| has_messages)
    }

    /// A deferred message counts as lag, so the lag is never below the number of messages that are surely owed.
    async fn check_lag(&mut self, session: &mut Session, group: usize) -> Result<()> {
        if !self.is_open(group) {
            return Ok(());
        }
        let owed = self.model.lag_min(group) as u64;
        let mut summary = show(session, group).await?.summary;
        self.model.situations.extend((summary.deferred > 0).then_some(DEFERRED));
        // A report is not read at one instant, so it can miss a message that is just becoming a retry.
        if summary.lag < owed {
            self.controller.pause(200).await?;
            summary = show(session, group).await?.summary;
        }
        require(Rule::LagTooLow, summary.lag >= owed, || format!("{owed} messages are owed to {summary:?}"))
    }

    async fn set_rule(&mut self, session: &mut Session, lane: usize, rule: LaneRule) -> Result<()> {
        let name = session.names.group(lane);
        let lane_rule = Some(rule.text());
        let is_percentage = matches!(rule, LaneRule::Percent(_));
        let known = self.model.groups.get(&lane);
        let is_isolated = known.map_or(self.isolates_lanes && !is_percentage, |known| known.is_isolated);
        match known {
            None => {
                let lane_of = Some(session.names.group(BASE));
                let attributes = Vec::from_iter(is_isolated.then(|| "lane.isolated=true".to_owned()));
                let creation =
                    CreateGroup { group: name.clone(), lane_of, lane_rule, attributes, ..Default::default() };
                require(Rule::Refusal, session.act(creation).await?, || format!("{name} is not created"))?;
                session.used.insert("lane.base".to_owned());
                session.used.extend(is_isolated.then(|| "lane.isolated".to_owned()));
                self.controller.pause(NOTICE_MS).await?;
            }
            Some(known) if known.has_ended || is_isolated && is_percentage => {
                let request = ChangeGroup { group: name.clone(), lane_rule, ..Default::default() };
                let is_refused = known.rule == Some(rule) || !session.act(request).await?;
                return require(Rule::Refusal, is_refused, || {
                    format!("the ended or isolated {name} gets {rule:?}")
                });
            }
            Some(_) => {
                change(session, lane, "lane.rule", ChangeGroup { lane_rule, ..Default::default() }).await?
            }
        }
        let group = self.group_mut(lane);
        group.name = name;
        group.rule = Some(rule);
        group.is_isolated = is_isolated;
        group.has_had_percentage |= is_percentage;
        Ok(())
    }

    fn note_end(&mut self, lane: usize) {
        self.group_mut(lane).has_ended = true;
        self.model.note_hand_back();
    }

    async fn abandon(&mut self, session: &mut Session, lane: usize) -> Result<()> {
        self.stop_all(session, |client| client.group == lane);
        let lane_idle_time = Some(IDLE_TIME.to_owned());
        change(session, lane, "lane.idle.ms", ChangeGroup { lane_idle_time, ..Default::default() }).await?;
        for _ in 0..IDLE_TIMEOUT_S {
            if show(session, lane).await?.summary.lane.is_some_and(|shown| shown.has_ended) {
                self.note_end(lane);
                return Ok(());
            }
            self.wait(session, 1).await?;
        }
        Err(Rule::Leftover.broken(format!("lane {lane} has no consumers, but does not end")).into())
    }

    async fn pause(&mut self, session: &mut Session, group: usize, is_on: bool) -> Result<()> {
        self.group_mut(group).is_paused = is_on;
        change(session, group, "consume.paused", ChangeGroup { paused: Some(is_on), ..Default::default() })
            .await
    }

    async fn limit(&mut self, session: &mut Session, group: usize, is_on: bool) -> Result<()> {
        self.group_mut(group).limited_ms = is_on.then(Vec::new);
        let rate_limit = Some(if is_on { RATE_LIMIT } else { 0 });
        change(session, group, "consume.rate.limit", ChangeGroup { rate_limit, ..Default::default() }).await
    }

    async fn drain_consumer(&mut self, session: &mut Session, client: Client, is_on: bool) -> Result<()> {
        let version = self.model.version_of(client).filter(|version| version.is_drained != is_on);
        let Some(version) = version else { return Ok(()) };
        self.register_all(session).await?;
        let ids = vec![self.consumers[&client].id()];
        let request = match is_on {
            true => ChangeGroup { drain: ids, ..Default::default() },
            false => ChangeGroup { undrain: ids, ..Default::default() },
        };
        self.model.set_version(client, Some(Version { is_drained: is_on, ..version }));
        change(session, client.group, "consume.draining", request).await
    }

    async fn delete_offsets(&mut self, session: &mut Session) -> Result<()> {
        self.register_all(session).await?;
        let topic = session.names.topic(LAST_TOPIC);
        let has_queues = |shown: raftmq_api::Group| shown.queues.iter().any(|queue| queue.topic == topic);
        let is_allowed =
            self.model.groups[&BASE].filters(LAST_TOPIC).is_empty() && has_queues(show(session, BASE).await?);
        let is_deleted =
            session.act(DeleteOffsets { group: session.names.group(BASE), topic: topic.clone() }).await?;
        // A lane with a percentage wants the base group's messages too. The model does not know when an ended one is forgotten.
        let sharers =
            || self.model.groups.values().filter(|lane| lane.has_had_percentage && !lane.is_deleted);
        let is_wanted = sharers().any(|lane| !lane.has_ended && !lane.filters(LAST_TOPIC).is_empty());
        let is_allowed = is_allowed && !is_wanted;
        require(
            Rule::Refusal,
            is_deleted == is_allowed || sharers().next().is_some() && !is_deleted,
            || format!("the deletion of offsets succeeds: {is_deleted}, but is allowed: {is_allowed}"),
        )?;
        if !is_deleted {
            return Ok(());
        }
        self.model.note_deleted_offsets();
        let is_listed = has_queues(show(session, BASE).await?);
        require(Rule::Leftover, !is_listed, || format!("{topic} is listed after the deletion of its offsets"))
    }

    async fn discard(&mut self, session: &mut Session, group: usize) -> Result<()> {
        let deferred = show(session, group).await?.summary.deferred;
        let is_accepted =
            session.act(DiscardDeferred { group: session.names.group(group), topic: None }).await?;
        require(Rule::Refusal, is_accepted, || {
            format!("group {group} may not discard its deferred messages")
        })?;
        if deferred > 0 {
            self.model.note_discarded(group, deferred as usize);
        }
        let left = show(session, group).await?.summary.deferred;
        require(Rule::Leftover, left == 0, || format!("group {group} keeps {left} deferred messages"))
    }

    /// Lifts all restrictions, and lets one consumer of all messages in each consumer group get what is owed.
    pub(in crate::owed) async fn drain(&mut self, session: &mut Session) -> Result<()> {
        // The steps alone have to cover the tables.
        let used = session.used.clone();
        let groups: Vec<_> = self.model.groups.keys().copied().filter(|group| self.exists(*group)).collect();
        for &group in &groups {
            self.pause(session, group, false).await?;
            self.limit(session, group, false).await?;
            let version = Version { filter: Filter::All, drops_topic: false, is_drained: false };
            self.start(session, Client { group, index: 0 }, version).await?;
            self.stop_all(session, |client| client.group == group && client.index > 0);
        }
        session.used = used;
        let mut busy = Vec::new();
        for (round, pause_s) in DRAIN_PAUSES_S.into_iter().enumerate() {
            busy.clear();
            for &group in &groups {
                for topic in 0..TOPICS {
                    let client = Client { group, index: 0 };
                    while Box::pin(self.consume(session, client, topic, &[Verdict::Ack; 32])).await? {}
                }
            }
            for &group in &groups {
                busy.extend(Some(show(session, group).await?.summary).filter(|summary| summary.lag > 0));
            }
            // The first two pauses let all waiting retries become due.
            if round >= 2 && busy.is_empty() && self.model.require_all_consumed().is_ok() {
                break;
            }
            self.wait(session, pause_s).await?;
        }
        self.model.require_all_consumed()?;
        require(Rule::Leftover, busy.is_empty(), || format!("these consumer groups keep a lag: {busy:?}"))?;
        for lane in groups.into_iter().filter(|group| self.model.groups[group].has_ended).collect::<Vec<_>>()
        {
            let mut attempts = 0..DELETION_ATTEMPTS;
            while !Box::pin(self.delete_lane(session, lane)).await? {
                require(Rule::Leftover, attempts.next().is_some(), || {
                    format!("lane {lane} cannot be deleted")
                })?;
                self.wait(session, 2).await?;
            }
        }
        Ok(())
    }
}
