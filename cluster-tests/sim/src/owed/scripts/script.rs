//! The requests, faults and waits that all scripts use.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use raftmq_api::{ChangeSetting, StepDown, TransferLeadership};
use raftmq_world::{Random, World};

use crate::cluster::MEMBER_COUNT;
use crate::corruption::Corruption;
use crate::disk::{DiskCopy, ProcessEnd};
use crate::fault::FaultKind;
use crate::network::HostId;
use crate::owed::actors::{Actors, READ_WRITE};
use crate::owed::arrivals::{ARRIVAL_TOPIC, Arrivals};
use crate::owed::controller::Controller;
use crate::owed::event::Event;
use crate::owed::operator::put_topic;
use crate::owed::producer::{FILLER_TOPIC, send_filler};
use crate::owed::reports::{LogExtent, read_log_extent};
use crate::owed::session::{BROKER, Session};
use crate::owed::step::{Names, SendKind, Step, Verdict, Via};
use crate::promise::Promise;
use crate::report::Report;

pub(super) const HOUR_S: u32 = 3600;
pub(super) const DAY_S: u32 = 24 * HOUR_S;
/// A group with a leader does within this time what it has to do.
pub(super) const PATIENCE_S: u32 = 60;
/// An idle log has to keep its end for this long, which exceeds the intervals of the background tasks.
const IDLE_S: u32 = 35;
const IDLE_TRIES: usize = 6;

pub(super) struct Script {
    pub(super) actors: Actors,
    pub(super) controller: Controller,
    pub(super) random: Random,
    pub(super) arrivals: Arrivals,
    pub(super) report: Report,
}

impl Script {
    pub(super) fn new(world: World, controller: Controller, random: Random) -> Self {
        let actors = Actors::new(Session::new(world, Names::Plain, MEMBER_COUNT));
        Self { actors, controller, random, arrivals: Arrivals::default(), report: Report::default() }
    }

    pub(super) async fn prepare(&mut self) -> Result<()> {
        self.find_leader().await?;
        // The simulator's nodes would check every second.
        self.set("transaction_check_interval_ms", "30000").await?;
        self.actors.open_all(1).await?;
        ensure!(self.create_topic(FILLER_TOPIC, 1).await, "a topic is refused");
        Ok(())
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.actors.session.now_ms()
    }

    pub(super) fn pick<T: Copy>(&self, values: &[T]) -> T {
        values[self.random.below(values.len() as u64) as usize]
    }

    pub(super) fn one_in(&self, times: u64) -> bool {
        self.random.below(times) == 0
    }

    pub(super) fn any_via(&self) -> Via {
        self.pick(&[Via::Remoting, Via::Grpc])
    }

    pub(super) fn count_fault(&mut self, kind: FaultKind) {
        *self.report.faults.entry(kind).or_default() += 1;
    }

    pub(super) async fn trace(&self, what: String) -> Result<()> {
        self.controller.control(move |cluster| cluster.trace.add_event(cluster.now(), what)).await
    }

    /// Executes a step, which may be refused or stay without an answer, and returns its events.
    pub(super) async fn attempt(&mut self, step: Step) -> Vec<Event> {
        if let Err(error) = Box::pin(self.actors.execute(step)).await {
            tracing::info!("a step has no answer: {error:#}");
            self.actors.disconnect_all();
        }
        self.take_events()
    }

    pub(super) fn take_events(&mut self) -> Vec<Event> {
        let events = std::mem::take(&mut self.actors.session.events);
        self.report.operations += events.len() as u64;
        events.iter().for_each(|(time_ms, event)| self.arrivals.note(*time_ms, event));
        events.into_iter().map(|(_, event)| event).collect()
    }

    /// Returns the number of the message if it is acknowledged. Plain ones go to the first topic.
    pub(super) async fn send(&mut self, kind: SendKind) -> Option<usize> {
        let topic = if kind == SendKind::Plain { 0 } else { ARRIVAL_TOPIC };
        let events = self.attempt(Step::Send { topic, queue: 0, count: 1, kind, via: self.any_via() }).await;
        if let [Event::Sent { message, .. }] = events[..] { Some(message) } else { None }
    }

    /// Asks for one message of the first topic, and returns those that arrive.
    pub(super) async fn consume(&mut self, group: usize, invisible_s: u32, verdict: Verdict) -> Vec<usize> {
        let step = Step::Consume { group, consumer: 0, topic: 0, invisible_s, verdicts: vec![verdict] };
        received_by(group, &self.attempt(step).await)
    }

    /// Returns true if the message is acknowledged.
    pub(super) async fn send_filler(&mut self, queue: (&str, u32), bytes: usize) -> bool {
        let is_stored = send_filler(&mut self.actors.session, queue, bytes).await.unwrap_or(false);
        self.report.operations += u64::from(is_stored);
        is_stored
    }

    pub(super) async fn create_topic(&mut self, topic: &str, queues: u32) -> bool {
        let session = &mut self.actors.session;
        put_topic(session, topic.to_owned(), (queues, queues), READ_WRITE, Via::Remoting)
            .await
            .unwrap_or(false)
    }

    /// Repeats an operator's action until it is accepted.
    pub(super) async fn insist(&mut self, action: impl Into<raftmq_api::Request> + Clone) -> Result<()> {
        for _ in 0..PATIENCE_S {
            if self.actors.session.act(action.clone()).await.unwrap_or(false) {
                return Ok(());
            }
            self.wait(1).await?;
        }
        let request = action.into().to_http();
        bail!("{} {} is refused for {PATIENCE_S} s", request.method, request.target)
    }

    pub(super) async fn set(&mut self, key: &str, value: &str) -> Result<()> {
        self.insist(ChangeSetting { key: key.to_owned(), value: value.to_owned(), broker: None }).await
    }

    /// Lets time pass, and checks the messages that arrive.
    pub(super) async fn wait(&mut self, seconds: u32) -> Result<()> {
        for _ in 0..seconds {
            self.controller.pause(1000).await?;
            self.arrivals.read(&mut self.actors.session).await?;
        }
        Ok(())
    }

    /// Waits for the messages that are due at this time.
    pub(super) async fn await_arrivals(&mut self, due_ms: i64) -> Result<()> {
        let end_ms = due_ms.max(self.now_ms()) + i64::from(PATIENCE_S) * 1000;
        while self.arrivals.require_due(due_ms).is_err() && self.now_ms() < end_ms {
            self.wait(1).await?;
        }
        self.arrivals.require_due(due_ms)
    }

    pub(super) async fn leap(&mut self, seconds: u32) -> Result<()> {
        self.actors.disconnect_all();
        self.controller.leap(MEMBER_COUNT, Duration::from_secs(seconds.into())).await?;
        self.find_leader().await.map(drop)
    }

    pub(super) async fn find_leader(&mut self) -> Result<HostId> {
        let leader = self.controller.find_leader(MEMBER_COUNT, self.actors.session.absent).await?;
        self.actors.session.api_node = leader;
        self.take_events();
        Ok(leader)
    }

    /// Ends the leader or all members, which start again, or lets the leader step down.
    pub(super) async fn fail_over(&mut self) -> Result<()> {
        let leader = self.find_leader().await?;
        if self.one_in(3) {
            // The leader may refuse, as when no other member has disk space.
            let _ = self.actors.session.act(StepDown { node: leader as u64 + 1, broker: None }).await;
        } else {
            let (kind, end) = self.pick(&[
                (FaultKind::Kill, ProcessEnd::Killed),
                (FaultKind::PowerLoss, ProcessEnd::PowerLost),
            ]);
            let nodes = if self.one_in(3) { 0..MEMBER_COUNT } else { leader..leader + 1 };
            self.count_fault(kind);
            self.actors.disconnect_all();
            self.controller
                .control(move |cluster| nodes.for_each(|node| cluster.kill(node, end, true)))
                .await?;
        }
        self.find_leader().await.map(drop)
    }

    /// Lets a member start again without views or with an empty disk, and makes it the leader.
    pub(super) async fn lose_files(&mut self, kind: FaultKind) -> Result<()> {
        let member = self.actors.session.any_member();
        self.count_fault(kind);
        self.actors.disconnect_all();
        let losing = self.controller.control(move |cluster| {
            cluster.kill(member, ProcessEnd::Killed, true);
            match kind {
                FaultKind::LostViews => {
                    Corruption::new(cluster, &cluster.random, member, false).remove_views(member)
                }
                _ => cluster.machine(member).replace_files(&DiskCopy::default()),
            }
        });
        losing.await?;
        self.trace(format!("member {member}: {kind}")).await?;
        self.wait(10).await?;
        self.insist(TransferLeadership { broker: BROKER.to_owned(), node: member as u64 + 1 }).await
    }

    /// Starts the member that is down, or else ends any member and keeps it down.
    pub(super) async fn toggle_outage(&mut self) -> Result<()> {
        if let Some(node) = self.actors.session.absent.take() {
            self.controller.control(move |cluster| cluster.start(node)).await?;
        } else {
            let node = self.random.below(MEMBER_COUNT as u64) as HostId;
            self.count_fault(FaultKind::Outage);
            self.actors.session.absent = Some(node);
            self.actors.disconnect_all();
            self.controller.control(move |cluster| cluster.kill(node, ProcessEnd::Killed, false)).await?;
        }
        self.find_leader().await.map(drop)
    }

    pub(super) async fn end_outage(&mut self) -> Result<()> {
        if self.actors.session.absent.is_some() { self.toggle_outage().await } else { Ok(()) }
    }

    pub(super) async fn log_extent(&mut self) -> Result<LogExtent> {
        self.find_leader().await?;
        read_log_extent(&self.actors.session).await
    }

    /// Fails if the log keeps growing although no client changes anything.
    pub(super) async fn require_idle_log(&mut self) -> Result<()> {
        let mut ends = vec![self.log_extent().await?.ends_at];
        for earlier in 0..IDLE_TRIES {
            self.wait(IDLE_S).await?;
            ends.push(self.log_extent().await?.ends_at);
            if ends[earlier] == ends[earlier + 1] {
                return Ok(());
            }
        }
        bail!(Promise::IdleLog.broken(format!("at intervals of {IDLE_S} s the log ends at {ends:?}")))
    }
}

pub(super) fn received_by(group: usize, events: &[Event]) -> Vec<usize> {
    let batches = events.iter().filter_map(|event| match event {
        Event::Received(batch) if batch.group == group => Some(&batch.messages),
        _ => None,
    });
    batches.flatten().copied().collect()
}
