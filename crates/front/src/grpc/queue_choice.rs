//! Decides on a leader whether its broker group stores a send, and in which queue. The client's own choice counts only for
//! messages without an order.

use std::time::Duration;

use raftmq_broker::state::{OrderKey, SentQueues, Spread, Stage, Topic};
use raftmq_grpc::Metadata;
use raftmq_grpc::pb::{self, Code};
use raftmq_grpc::records::queue_of_message_group;
use tokio::time::{Instant, sleep};

use super::call::Call;
use super::failure::Failure;

/// A send whose message group is moving looks at this interval whether it may go on.
const MOVE_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// This broker group stores the send, and divides message groups over this many queues.
    Here(u32),
    Elsewhere(String),
    /// The message group has left its old queue, and may not enter its new one yet.
    Moving,
    /// The call only looks for an earlier attempt.
    Nowhere,
}

pub(super) fn order_key(message: &pb::Message) -> Option<OrderKey<'_>> {
    let system = message.system_properties.as_ref()?;
    match system.message_group() {
        _ if !system.lite_topic().is_empty() => Some(OrderKey::LiteTopic),
        "" => None,
        group => Some(OrderKey::MessageGroup(group)),
    }
}

/// All attempts of a send have the same id.
pub(super) fn id_of(messages: &[pb::Message]) -> &str {
    messages
        .first()
        .and_then(|first| first.system_properties.as_ref())
        .map_or("", |system| &system.message_id)
}

pub(super) struct QueueChoice<'a> {
    pub(super) call: &'a Call,
    pub(super) topic: &'a Topic,
    pub(super) messages: &'a [pb::Message],
}

impl QueueChoice<'_> {
    /// Returns false if the send stays here whatever the other broker groups have.
    pub(super) fn is_open(&self) -> bool {
        let context = &self.call.context;
        let is_closed = self.topic.sent_queues() == 0 || context.broker.is_closed_to_producers();
        (is_closed || self.messages.iter().any(|message| order_key(message).is_some()))
            && context.has_neighbours()
    }

    /// Waits for a recent spread, and for as long as the client allows while the message group is moving.
    pub(super) async fn settle(&self) -> Result<Place, Failure> {
        let Self { call, topic, .. } = self;
        let is_back = call.metadata.has_visited(&call.context.config.broker_name);
        call.context.refresh_spread(&topic.name, is_back && !matches!(self.place()?, Place::Here(_))).await?;
        loop {
            match self.place()? {
                Place::Moving if Instant::now() < call.leader_deadline() => sleep(MOVE_POLL_INTERVAL).await,
                place => return Ok(place),
            }
        }
    }

    pub(super) fn place(&self) -> Result<Place, Failure> {
        let Call { context, metadata, .. } = self.call;
        let own_queues = context.state.topics.existing_topic(&self.topic.name)?.write_queues;
        let Some(spread) = context.state.spread_of(&self.topic.name) else {
            return Ok(Place::Here(own_queues));
        };
        let is_closing = spread.stage(&context.state.barriers) >= Some(Stage::Renewed);
        let rule =
            Rule { spread: &spread, is_closing, own: &context.config.broker_name, own_queues, metadata };
        let keys = || self.messages.iter().filter_map(order_key);
        let Some(first) = keys().next() else { return Ok(rule.place_unordered(id_of(self.messages))) };
        if keys().skip(1).any(|key| spread.queues.owner(key) != spread.queues.owner(first)) {
            let reason = "these message groups are on different broker groups: send one request for each message group";
            return Err(Failure::new(Code::IllegalMessageGroup, reason));
        }
        Ok(if keys().any(|key| rule.is_moving(key)) { Place::Moving } else { rule.place(first) })
    }
}

struct Rule<'a> {
    spread: &'a Spread,
    /// True if another broker group may use the next queues already.
    is_closing: bool,
    own: &'a str,
    own_queues: u32,
    metadata: &'a Metadata,
}

impl<'a> Rule<'a> {
    fn is_moving(&self, key: OrderKey<'_>) -> bool {
        let queue_in = |queues: &'a SentQueues| {
            let broker = queues.owner(key)?;
            match key {
                OrderKey::MessageGroup(group) => {
                    Some((broker, queue_of_message_group(group, queues.of(broker))))
                }
                OrderKey::LiteTopic => Some((broker, 0)),
            }
        };
        self.is_closing
            && self.spread.next.iter().any(|next| queue_in(&next.queues) != queue_in(&self.spread.queues))
    }

    fn place(&self, key: OrderKey<'_>) -> Place {
        let Spread { queues, former, next, .. } = self.spread;
        let may_have_attempt = |broker: &&str| *broker != self.own && !self.metadata.has_visited(broker);
        match queues
            .owner(key)
            .filter(|owner| *owner != self.own)
            .or_else(|| former.owner(key).filter(may_have_attempt))
        {
            Some(other) => Place::Elsewhere(other.to_owned()),
            // The topic has its new queues from the switch on, but message groups keep the old ones until the barrier closes.
            None if next.is_some() => Place::Here(queues.of(self.own)),
            None => Place::Here(self.own_queues),
        }
    }

    /// Finds another broker group for a send that has come to read-only queues.
    fn place_unordered(&self, id: &str) -> Place {
        let queues = self.spread.next.as_ref().map_or(&self.spread.queues, |next| &next.queues);
        let mut brokers = queues.by_hash(id).into_iter().chain(queues.brokers());
        let other = brokers.find(|broker| *broker != self.own && !self.metadata.has_visited(broker));
        other.map_or(Place::Here(self.own_queues), |other| Place::Elsewhere(other.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use raftmq_broker::state::NextQueues;

    use super::*;

    /// Two broker groups are at most one stage apart, because the controller takes all of them through each stage.
    #[test]
    fn message_group_never_has_two_queues_at_once() {
        let queues = |[a, b]: [u32; 2]| SentQueues::from_iter([("a".to_owned(), a), ("b".to_owned(), b)]);
        let metadata = &Metadata { visited: "a,b,".to_owned(), ..Metadata::default() };
        for [before, after] in [[[4, 0], [4, 4]], [[4, 4], [4, 0]], [[2, 2], [3, 3]], [[3, 3], [1, 1]]] {
            let next = Some(NextQueues { barrier: 1, queues: queues(after) });
            let open = Spread { queues: queues(before), next, ..Spread::default() };
            let closed = open.completed();
            for group in (0..50).map(|number| format!("order-{number}")) {
                let key = OrderKey::MessageGroup(&group);
                let accepting = |spread, is_closing| {
                    let queue_on = |own| {
                        let rule =
                            Rule { spread, is_closing, own, own_queues: queues(after).of(own), metadata };
                        let Place::Here(count) = rule.place(key) else { return None };
                        (!rule.is_moving(key)).then(|| (own, queue_of_message_group(&group, count)))
                    };
                    Vec::from_iter(["a", "b"].into_iter().filter_map(queue_on))
                };
                let old = accepting(&open, false);
                let new = accepting(&closed, false);
                assert_eq!([old.len(), new.len()], [1, 1]);
                assert_eq!(accepting(&open, true), if old == new { old } else { Vec::new() });
            }
        }
    }
}
