//! [`Cell`]: one combination of the axes, with its own topic, consumer group and messages.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use raftmq_api::*;
use raftmq_broker::queue::QueueKind;
use raftmq_broker::state::State;
use raftmq_cluster_tests::harness::BROKER_NAME;
use raftmq_message::RecordIter;
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};

use super::axes::{Kind, Message, Operation, Place};
use super::site::{OWNER, Site};
use crate::TIMEOUT;

/// Each cell has this many messages.
pub(super) const MESSAGES: usize = 3;
/// A lease of this length outlasts the test.
pub(super) const LONG_LEASE_MS: u64 = 3_600_000;
pub(super) const SHORT_LEASE_MS: u64 = 100;
/// All messages of the cells have this tag.
pub(super) const TAG: &str = "refund";
pub(super) const LITE_TOPIC: &str = "chat";

/// The reason why the messages of a cell cannot be received yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pending {
    /// The messages are delayed, or their transactions are open.
    Waiting,
    InFlight,
}

#[derive(Clone, Debug)]
pub(super) struct Cell {
    pub(super) queue: Kind,
    pub(super) message: Message,
    pub(super) place: Place,
    pub(super) operation: Operation,
    /// The name of the topic to which the messages are sent. It is also their key.
    pub(super) topic: String,
}

/// A message as a consumer gets it.
pub(super) struct Received {
    pub(super) body: String,
    pub(super) physical_offset: i64,
}

/// Repeats a check until it passes, and returns its last error if it never does.
pub(super) fn eventually<T>(mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match check() {
            Err(_) if began.elapsed() < TIMEOUT => std::thread::sleep(Duration::from_millis(20)),
            outcome => return outcome,
        }
    }
}

pub(super) fn require_equal<T: PartialEq + Debug>(what: &str, found: T, expected: T) -> Result<()> {
    ensure!(found == expected, "{what}: expected {expected:?}, but found {found:?}");
    Ok(())
}

pub(super) fn sorted(mut bodies: Vec<String>) -> Vec<String> {
    bodies.sort_unstable();
    bodies
}

impl Cell {
    pub(super) fn new(queue: Kind, message: Message, place: Place, operation: Operation) -> Self {
        Self { queue, message, place, operation, topic: format!("{operation:?}-{queue:?}-{message:?}") }
    }

    pub(super) fn pending(&self) -> Option<Pending> {
        match self.place {
            Place::Log | Place::Archive => None,
            Place::Carried if self.message.can_wait() && self.queue.is_filled_by_producers() => {
                Some(Pending::Waiting)
            }
            Place::Carried => Some(Pending::InFlight),
        }
    }

    /// Returns the consumer group that reads the queue.
    pub(super) fn group(&self) -> String {
        format!("{}-reader", self.topic)
    }

    /// Returns the consumer group that gives the messages up, if the queue is one of dead letters.
    pub(super) fn failing_group(&self) -> String {
        format!("{}-failing", self.topic)
    }

    /// Returns a second consumer group, which some operations let read the same queue.
    pub(super) fn other_group(&self) -> String {
        format!("{}-other", self.topic)
    }

    /// Returns the name under which a consumer asks for the messages.
    pub(super) fn subscribed_name(&self) -> String {
        match self.queue {
            Kind::Ordinary | Kind::Retries | Kind::LiteTopic => self.topic.clone(),
            Kind::DeadLetters => format!("%DLQ%{}", self.failing_group()),
            Kind::LightQueue => format!("%LMQ%{}/lamp+#", self.topic),
        }
    }

    /// Returns the name under which an operator looks at the queue.
    pub(super) fn queue_name(&self) -> String {
        match self.queue {
            Kind::Retries => format!("%RETRY%{}_{}", self.group(), self.topic),
            Kind::Ordinary | Kind::DeadLetters | Kind::LiteTopic | Kind::LightQueue => self.subscribed_name(),
        }
    }

    /// Returns the topic in which the queue's messages are stored.
    pub(super) fn storing_topic(&self) -> String {
        if self.queue.is_child() { self.topic.clone() } else { self.queue_name() }
    }

    pub(super) fn bodies(&self) -> Vec<String> {
        (0..MESSAGES).map(|number| format!("{}-{number}", self.topic)).collect()
    }

    pub(super) fn create_topic(&self, site: &Site) -> Result<()> {
        let topic_type = if self.queue == Kind::LiteTopic { "LITE" } else { self.message.topic_type() };
        let attributes = vec![format!("message.type={topic_type}")];
        let queues = Some(if topic_type == "PRIORITY" { MESSAGES as u32 } else { 1 });
        site.api(CreateTopic { topic: self.topic.clone(), queues, attributes, ..Default::default() })
            .map(drop)
    }

    pub(super) fn create_group(&self, site: &Site, group: String) -> Result<()> {
        let binding = [format!("lite.bind.topic={}", self.topic), "lite.sub.wildcard=true".to_owned()];
        let attributes = if self.queue == Kind::LiteTopic { binding.to_vec() } else { Vec::new() };
        site.api(CreateGroup { group, attributes, ..Default::default() }).map(drop)
    }

    /// Returns the properties with which a message is sent into the queue.
    fn properties_for_queue(&self) -> String {
        match self.queue {
            Kind::LiteTopic => format!("__LITE_TOPIC={LITE_TOPIC}"),
            Kind::LightQueue => format!("INNER_MULTI_DISPATCH={}", self.subscribed_name()),
            Kind::Ordinary | Kind::Retries | Kind::DeadLetters => String::new(),
        }
    }

    pub(super) fn send_plain(&self, site: &Site, body: &str) -> Result<()> {
        site.send(&self.topic, 0, &format!("UNIQ_KEY={body} {}", self.properties_for_queue()), body).map(drop)
    }

    /// Sends the messages.
    pub(super) fn send(&self, site: &Site) -> Result<()> {
        for (number, body) in self.bodies().iter().enumerate() {
            let of_kind = match self.message {
                Message::Plain => String::new(),
                Message::Ordered => "__SHARDINGKEY=account".to_owned(),
                // Only the wait for a delay level can be ended at will.
                Message::Delayed if self.pending() == Some(Pending::Waiting) => "DELAY=1".to_owned(),
                Message::Delayed => "TIMER_DELAY_MS=50".to_owned(),
                Message::Transactional => format!("TRAN_MSG=true PGROUP={}", self.topic),
                Message::WithPriority => format!("_SYS_MSG_PRIORITY_={number}"),
            };
            let properties = format!(
                "UNIQ_KEY={body} KEYS={} TAGS={TAG} {of_kind} {}",
                self.topic,
                self.properties_for_queue()
            );
            site.send(&self.topic, 0, &properties, body)?;
        }
        if self.pending() != Some(Pending::Waiting) {
            self.commit(site)?;
        }
        Ok(())
    }

    /// Commits the transactions, if the messages have any.
    fn commit(&self, site: &Site) -> Result<()> {
        if self.message != Message::Transactional {
            return Ok(());
        }
        let list = ListTransactions { group: Some(self.topic.clone()), ..Default::default() };
        let open = eventually(|| {
            let open = site.api(list.clone())?.items;
            require_equal("open transactions", open.len(), MESSAGES).map(|()| open)
        })?;
        for Transaction { broker, offset, .. } in open {
            site.api(EndTransaction { broker, offset, end: TransactionEnd::Commit })?;
        }
        Ok(())
    }

    /// Lets a consumer fail, if the queue is one of retries or of dead letters.
    pub(super) fn fail(&self, site: &Site) -> Result<()> {
        if self.queue.is_filled_by_producers() {
            return Ok(());
        }
        self.wait_for_messages(site, &self.topic)?;
        if self.queue == Kind::Retries {
            let answer = self.pop(site, OWNER, &self.group(), &self.topic, SHORT_LEASE_MS)?;
            return require_equal("popped messages", received_in(&answer)?.len(), MESSAGES);
        }
        let group = self.failing_group();
        self.create_group(site, group.clone())?;
        self.give_up(site, &group, &self.collect(site, &group, &self.topic, MESSAGES)?)
    }

    /// Makes dead letters of messages that a consumer group has in flight.
    pub(super) fn give_up(&self, site: &Site, group: &str, messages: &[Received]) -> Result<()> {
        for Received { physical_offset, .. } in messages {
            site.call(
                request::CONSUMER_SEND_MSG_BACK,
                &format!("group={group} offset={physical_offset} delayLevel=-1"),
            )?;
        }
        end_leases(site, group, LeaseEnd::Acknowledge)
    }

    /// Waits until the messages are in the queue, and lets the consumer group begin before them.
    pub(super) fn begin(&self, site: &Site) -> Result<()> {
        let name = self.queue_name();
        // The broker tells a lite topic by its id, which no client sees.
        if self.queue != Kind::LiteTopic {
            require_equal(
                "the kind of the queue",
                QueueKind::of(&State::default(), &name, 0).into(),
                self.queue,
            )?;
        }
        if self.pending() != Some(Pending::Waiting) {
            self.wait_for_messages(site, &name)?;
        }
        if self.pending() == Some(Pending::InFlight) {
            return self.collect(site, &self.group(), &self.subscribed_name(), MESSAGES).map(drop);
        }
        if !matches!(self.queue, Kind::Retries | Kind::LiteTopic) {
            let name = self.subscribed_name();
            let queues =
                if name == self.topic && self.message == Message::WithPriority { MESSAGES } else { 1 };
            for queue_id in 0..queues {
                let commit =
                    format!("consumerGroup={} topic={name} queueId={queue_id} commitOffset=0", self.group());
                site.call(request::UPDATE_CONSUMER_OFFSET, &commit)?;
            }
        }
        Ok(())
    }

    /// Ends the wait or the leases of the messages. The restart before has ended the delays.
    pub(super) fn release(&self, site: &Site) -> Result<()> {
        match self.pending() {
            Some(Pending::Waiting) => self.commit(site),
            Some(Pending::InFlight) => end_leases(site, &self.group(), LeaseEnd::Release),
            None => Ok(()),
        }
    }

    /// Returns the sorted bodies that an operator sees in a topic, in the cell's lite topic or in a light queue.
    pub(super) fn list(&self, site: &Site, name: &str) -> Result<Vec<String>> {
        let mut list = ListMessages {
            topic: name.to_owned(),
            lite_topic: (self.queue == Kind::LiteTopic).then(|| LITE_TOPIC.to_owned()),
            // This makes the list continue after a page.
            limit: Some(MESSAGES as u32 - 1),
            ..Default::default()
        };
        let mut bodies = Vec::new();
        loop {
            let page = site.api(list.clone())?;
            bodies.extend(page.items.iter().map(body_of));
            list.after = page.after;
            if list.after.is_none() {
                return Ok(sorted(bodies));
            }
        }
    }

    pub(super) fn wait_for_messages(&self, site: &Site, name: &str) -> Result<()> {
        eventually(|| require_equal("listed messages", self.list(site, name)?, self.bodies()))
    }

    /// Asks once for the messages that are there now, and returns any answer.
    pub(super) fn pop(
        &self,
        site: &Site,
        user: &str,
        group: &str,
        name: &str,
        lease_ms: u64,
    ) -> Result<Command> {
        let common = format!("consumerGroup={group} topic={name} invisibleTime={lease_ms} pollTime=0");
        if self.queue == Kind::LiteTopic {
            site.call_as(user, request::POP_LITE_MESSAGE, &format!("{common} clientId=client maxMsgNum=32"))
        } else {
            site.call_as(user, request::POP_MESSAGE, &format!("{common} queueId=-1 maxMsgNums=32 initMode=0"))
        }
    }

    /// Receives at least `count` messages, and all further ones that are there. The last ones stay in flight.
    pub(super) fn collect(
        &self,
        site: &Site,
        group: &str,
        name: &str,
        count: usize,
    ) -> Result<Vec<Received>> {
        let mut all = Vec::new();
        eventually(|| {
            loop {
                let more = received_in(&self.pop(site, OWNER, group, name, LONG_LEASE_MS)?)?;
                if more.is_empty() {
                    break;
                }
                all.extend(more);
                // A child gives nothing more while one of its messages is in flight.
                if self.queue.is_child() && all.len() < count {
                    end_leases(site, group, LeaseEnd::Acknowledge)?;
                }
            }
            ensure!(all.len() >= count, "{group} has received only {} of {count} messages", all.len());
            Ok(())
        })?;
        Ok(all)
    }

    /// Lets a consumer group consume a queue to its end, and returns the bodies in their order.
    pub(super) fn consume(&self, site: &Site, group: &str, name: &str, count: usize) -> Result<Vec<String>> {
        let mut bodies = Vec::new();
        loop {
            let more = self.collect(site, group, name, count.saturating_sub(bodies.len()))?;
            if more.is_empty() {
                return Ok(bodies);
            }
            bodies.extend(more.into_iter().map(|message| message.body));
            end_leases(site, group, LeaseEnd::Acknowledge)?;
        }
    }

    /// Fails unless a consumer group gets exactly these messages from the queue, and has no lag then.
    pub(super) fn require_delivery_to(&self, site: &Site, group: &str, expected: Vec<String>) -> Result<()> {
        let name = self.subscribed_name();
        let mut bodies = self.consume(site, group, &name, expected.len())?;
        // The consumer group has to go on asking, as only that takes it past messages which are gone.
        eventually(|| {
            bodies.extend(self.consume(site, group, &name, 0)?);
            require_equal("the lag at the end", lag_of(site, group)?, 0)
        })?;
        require_equal("received messages", sorted(bodies), sorted(expected))
    }

    pub(super) fn require_delivery(&self, site: &Site) -> Result<()> {
        self.require_delivery_to(site, &self.group(), self.bodies())
    }
}

pub(super) fn body_of(message: &raftmq_api::Message) -> String {
    String::from_utf8_lossy(&message.body.bytes()).into_owned()
}

pub(super) fn lag_of(site: &Site, group: &str) -> Result<u64> {
    Ok(site.api(GetGroup { group: group.to_owned() })?.summary.lag)
}

pub(super) fn received_in(answer: &Command) -> Result<Vec<Received>> {
    match answer.code {
        response::SUCCESS => {}
        response::POLLING_TIMEOUT => return Ok(Vec::new()),
        code => bail!("the pop is refused with {code}: {:?}", answer.remark),
    }
    let mut messages = Vec::new();
    for record in RecordIter::new(&answer.body) {
        let record = record.context("a record is invalid")?;
        let body = String::from_utf8_lossy(record.body()).into_owned();
        messages.push(Received { body, physical_offset: record.physical_offset() });
    }
    Ok(messages)
}

/// Ends all leases of a consumer group, as an operator does.
pub(super) fn end_leases(site: &Site, group: &str, end: LeaseEnd) -> Result<()> {
    let in_flight = site.api(ListInFlight { group: group.to_owned(), ..Default::default() })?.items;
    for InFlightMessage { topic, queue, offset, .. } in in_flight {
        site.api(EndLease {
            group: group.to_owned(),
            topic,
            broker: BROKER_NAME.to_owned(),
            queue,
            offset,
            end,
        })?;
    }
    Ok(())
}
